"""The tables in a catalog of an archive (`flotta.archive.v1.Catalog`). Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Annotated, Any, Final
from weakref import WeakValueDictionary

from flotta_proto.flotta.access_pb2 import AccessState
from flotta_proto.kvdb.coordinator_pb2 import TableRecord
from pydantic import BaseModel, ConfigDict, Field, TypeAdapter, ValidationError

from flotta_backup.format.manifest import CountOfReplicas, CountOfShards, SavedTable, ShardFile
from flotta_backup.format.saved_permissions import options_of


class ListedTable(BaseModel):
    """A table as a manifest describes it, without its shards."""

    model_config = ConfigDict(frozen=True, strict=True)

    name: Annotated[str, Field(min_length=1)]
    table_id: Annotated[str, Field(pattern=r"^(default|[tg][0-9]{1,19})$")]
    num_shards: CountOfShards
    replication_factor: CountOfReplicas
    options: dict[str, Any] = {}

    @classmethod
    def of(cls, table: SavedTable) -> ListedTable:
        return cls(**table.model_dump(exclude={"shards"}))

    def with_shards(self, shards: list[ShardFile]) -> SavedTable:
        return SavedTable(**self.model_dump(exclude={"num_shards"}), num_shards=len(shards), shards=shards)


_TABLES: Final = TypeAdapter(tuple[ListedTable, ...])
_SHARED: Final = WeakValueDictionary[str, ListedTable]()  # thousands of catalogs differ in one table each


def encode_tables(tables: Iterable[TableRecord], access: AccessState) -> str:
    fields = ("name", "table_id", "num_shards", "replication_factor")
    listed = [{name: getattr(one, name) for name in fields} | {"options": options_of(one, access)} for one in tables]
    return json.dumps(listed, separators=(",", ":"))


@lru_cache(maxsize=64)
def tables_in(text: str) -> Sequence[ListedTable]:
    """ValueError if the text is not a list of tables."""
    try:
        return tuple(_SHARED.setdefault(table.model_dump_json(), table) for table in _TABLES.validate_json(text))
    except ValidationError as error:
        raise ValueError("its list of tables cannot be read") from error
