"""The tables of a cluster as an archive describes them (`flotta.archive.v1.Catalog`). Pure."""

from __future__ import annotations

import json
from typing import Final

from flotta_cluster.hashing import shard_name
from pydantic import ValidationError

from flotta_backup.format.manifest import SavedTable

_UNREAD: Final = {
    "epoch": 0, "applied_index": 0, "revision": 0, "group_time_ms": 0, "rows": 0, "file_bytes": 0, "sha256": "0" * 64
}  # fmt: skip


def tables_in(text: str) -> list[SavedTable]:
    """Their shards have no facts about rows. ValueError if the text is not a list of tables."""
    found = json.loads(text)
    if not isinstance(found, list) or not all(isinstance(one, dict) for one in found):
        raise ValueError("a catalog is not a list of tables")
    try:
        return [_table({name: value for name, value in one.items() if name != "shards"}) for one in found]
    except (KeyError, TypeError, ValidationError) as error:
        raise ValueError("a catalog has a table that cannot be read") from error


def ids_in(text: str) -> frozenset[str]:
    """The ids of the tables. ValueError as in `tables_in`."""
    return frozenset(table.table_id for table in tables_in(text))


def _table(facts: dict[str, object]) -> SavedTable:
    table_id, count = str(facts["table_id"]), facts["num_shards"]
    if type(count) is not int:
        raise TypeError("no number of shards")
    shards = [
        {"shard_id": shard_name(table_id, index), "shard_index": index, "shard_count": count, **_UNREAD}
        for index in range(count)
    ]
    return SavedTable.model_validate({**facts, "shards": shards})
