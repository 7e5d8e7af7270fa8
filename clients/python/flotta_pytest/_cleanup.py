"""Resets the test server between tests.

Invariant: a kept schema gives a test the same tables, indexes and values as creating it from scratch would.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace

from flotta import Client, Entry, IndexInfo, InvalidArgumentError, TableInfo
from flotta_cluster.namespaces import is_of_namespace
from flotta_cluster.tables.table_options import OPTIONS

CreateSchema = Callable[[Client], object]


@dataclass(frozen=True)
class _KeptTable:
    info: TableInfo
    indexes: list[IndexInfo]
    rows: list[Entry]


class Cleaner:
    """Remembers what the last schema function has created."""

    def __init__(self) -> None:
        self._created_by: CreateSchema | None = None
        self._tables: dict[str, _KeptTable] = {}

    def reset(self, client: Client, create_schema: CreateSchema | None) -> None:
        if create_schema is not None and create_schema == self._created_by:
            tables = client.tables()
            if all(_is_reusable(client, kept, tables) for kept in self._tables.values()):
                self._restore(client, tables)
                return
        self._created_by = None
        delete_all_data(client)
        if create_schema is not None:
            create_schema(client)
            self._tables = {info.name: _record(client, info) for info in client.tables()}
            self._created_by = create_schema

    def _restore(self, client: Client, tables: list[TableInfo]) -> None:
        for info in tables:
            if info.name not in self._tables:
                client.drop_table(info.name)
                continue
            table = client.table(info.name)
            table.delete_range(everything=True, count=False)
            for row in self._tables[info.name].rows:
                ttl_ms = row.expire_time_ms - row.update_time_ms if row.expire_time_ms else 0
                table.put(row.key, row.value, ttl_ms=ttl_ms)


def delete_all_data(client: Client) -> None:
    for table in client.tables():
        if table.name != "default":
            client.drop_table(table.name)
        elif defaults := {name: option.kind() for name, option in OPTIONS.items() if getattr(table, name)}:
            client.set_table_options(table.name, **defaults)
    for index in _list_indexes(client, "default"):
        client.drop_index(index.name)
    client.delete_range(everything=True, count=False)


def _record(client: Client, info: TableInfo) -> _KeptTable:
    if not _can_be_emptied(info):
        return _KeptTable(info, [], [])
    return _KeptTable(info, _list_indexes(client, info.name), list(client.table(info.name).scan()))


def _is_reusable(client: Client, kept: _KeptTable, tables: list[TableInfo]) -> bool:
    return _can_be_emptied(kept.info) and kept.info in tables and _list_indexes(client, kept.info.name) == kept.indexes


def _can_be_emptied(info: TableInfo) -> bool:
    """A namespace's locks are also in its leader's memory."""
    return not (info.read_only or info.mirror or is_of_namespace(info.name))


def _list_indexes(client: Client, table: str) -> list[IndexInfo]:
    """Without the progress of their builds."""
    with suppress(InvalidArgumentError):  # a server of an earlier release has no indexes
        return [replace(index, rows=0, shards_ready=0) for index in client.table(table).indexes()]
    return []
