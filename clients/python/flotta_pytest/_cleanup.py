"""Resets the test server between tests.

Invariant: a kept schema gives a test the same tables, indexes, values and order of rows as creating it from scratch
would.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace

import pytest
from flotta import Client, Entry, IndexInfo, TableInfo
from flotta._core.arguments import as_ttl
from flotta_cluster.tables.namespaces import is_of_namespace
from flotta_cluster.tables.table_options import OPTIONS

from flotta_pytest._factory import renew_salt
from flotta_pytest._seed_rows import Write, plan_writes

CreateSchema = Callable[[Client], object]
_DROPS_AT_ONCE = 8
_TICK_S = 0.001  # the resolution of a row's times


@dataclass(frozen=True)
class _KeptTable:
    """A table that the test schema has created, with its indexes and rows."""

    info: TableInfo
    indexes: list[IndexInfo]
    rows: list[Entry]


class Cleaner:
    """Resets the test server between tests. Remembers what the last schema function has created."""

    def __init__(self) -> None:
        self._created_by: CreateSchema | None = None
        self._tables: dict[str, _KeptTable] = {}
        self._writes: list[list[Write]] = []

    def reset(self, client: Client, create_schema: CreateSchema | None) -> None:
        if create_schema is not None and create_schema == self._created_by:
            tables = client.tables()
            if all(_is_reusable(client, kept, tables) for kept in self._tables.values()):
                self._restore(client, tables)
                return
        self._created_by = None
        delete_all_data(client)
        if create_schema is not None:
            _create(client, create_schema)
            self._tables = {info.name: _record(client, info) for info in client.tables()}
            self._writes = plan_writes((kept.info, kept.indexes, kept.rows) for kept in self._tables.values())
            self._created_by = create_schema

    def _restore(self, client: Client, tables: list[TableInfo]) -> None:
        _drop_tables(client, [info.name for info in tables if info.name not in self._tables])
        for name in self._tables:
            client.table(name).delete_range(everything=True, count=False)
        _replay(client, self._writes)


def _create(client: Client, create_schema: CreateSchema) -> None:
    """Under another salt than the test's, so that the first test can use the same request ids as later ones."""
    with pytest.MonkeyPatch.context() as patch:
        renew_salt(patch)
        create_schema(client)


def _replay(client: Client, writes_by_time: list[list[Write]]) -> None:
    for simultaneous in writes_by_time:
        for table, rows, ttl_ms in simultaneous:
            client.table(table).put_many(rows, ttl_ms=as_ttl(ttl_ms), persist=not ttl_ms, atomic=False)
        time.sleep(_TICK_S)


def delete_all_data(client: Client) -> None:
    tables = {table.name: table for table in client.tables()}
    default = tables.pop("default")
    _drop_tables(client, tables)
    if defaults := {name: option.kind() for name, option in OPTIONS.items() if getattr(default, name)}:
        client.set_table_options(default.name, **defaults)
    for index in _list_indexes(client, "default"):
        client.drop_index(index.name)
    client.delete_range(everything=True, count=False)


def _drop_tables(client: Client, names: Iterable[str]) -> None:
    """A drop mostly waits for the cluster, so several run at once."""
    with ThreadPoolExecutor(_DROPS_AT_ONCE) as pool:
        list(pool.map(client.drop_table, names))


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
    return [replace(index, rows=0, shards_ready=0) for index in client.table(table).indexes()]
