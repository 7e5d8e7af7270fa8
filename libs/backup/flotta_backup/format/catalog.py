"""The tables in a catalog of an archive (`flotta.archive.v1.Catalog`). Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Any, Final
from weakref import WeakValueDictionary

from flotta_proto.flotta.access_pb2 import AccessState
from flotta_proto.kvdb.coordinator_pb2 import TableRecord
from pydantic import ConfigDict, TypeAdapter, ValidationError

from flotta_backup.format.manifest import SavedTable, ShardFile, TableDefinition
from flotta_backup.format.saved_permissions import options_of


class ListedTable(TableDefinition):
    """A table as a manifest describes it, without its shards."""

    model_config = ConfigDict(extra="ignore")

    @classmethod
    def of(cls, table: SavedTable) -> ListedTable:
        return cls(**table.model_dump(exclude={"shards"}))

    def with_shards(self, shards: list[ShardFile]) -> SavedTable:
        return SavedTable(**self.model_dump(exclude={"num_shards"}), num_shards=len(shards), shards=shards)


_TABLES: Final = TypeAdapter(tuple[ListedTable, ...])
_SHARED: Final = WeakValueDictionary[str, ListedTable]()  # thousands of catalogs differ in one table each


def definition_of(table: TableRecord, access: AccessState) -> dict[str, Any]:
    return {name: getattr(table, name) for name in TableDefinition.model_fields} | {
        "options": options_of(table, access)
    }


def encode_tables(tables: Iterable[TableRecord], access: AccessState) -> str:
    return json.dumps([definition_of(table, access) for table in tables], separators=(",", ":"))


@lru_cache(maxsize=64)
def tables_in(text: str) -> Sequence[ListedTable]:
    """ValueError if the text is not a list of tables."""
    try:
        return tuple(_SHARED.setdefault(table.model_dump_json(), table) for table in _TABLES.validate_json(text))
    except ValidationError as error:
        raise ValueError("its list of tables cannot be read") from error
