"""Plans the writes that put a schema's rows back, in their order by `$created` and by `$updated`. Pure.

Rows that one shard committed together are written together again, so they again have equal times. An index orders such
rows by key. So the commits of one millisecond are in the order of their first keys, and in a table with an index on a
time, they are divided where the keys of different commits alternate.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from itertools import groupby
from typing import NamedTuple

from flotta import Entry, IndexInfo, TableInfo
from flotta_cluster.hashing import table_key_hash


class Write(NamedTuple):
    """Rows of one shard with the same TTL. A `ttl_ms` of 0 means no expiry."""

    table: str
    rows: dict[bytes, bytes]
    ttl_ms: int


class _Commit(NamedTuple):
    """Identifies the commit that has written a row."""

    shard: int
    version: int


def plan_writes(tables: Iterable[tuple[TableInfo, list[IndexInfo], list[Entry]]]) -> list[list[Write]]:
    """The writes of each millisecond, oldest first. A row that was updated is written twice."""
    writes_by_time: dict[int, list[Write]] = defaultdict(list)
    for info, indexes, rows in tables:
        rows_by_time = defaultdict(list)
        for row in sorted(rows, key=lambda row: row.key):
            for time_ms in {row.create_time_ms, row.update_time_ms}:
                rows_by_time[time_ms].append(row)
        has_time_index = any(field.path in ("$created", "$updated") for index in indexes for field in index.fields)
        for time_ms, simultaneous in rows_by_time.items():
            writes_by_time[time_ms] += _writes_of(info, simultaneous, keeps_key_order=has_time_index)
    return [writes for _, writes in sorted(writes_by_time.items())]


def _writes_of(info: TableInfo, rows: list[Entry], *, keeps_key_order: bool) -> list[Write]:
    def commit_of(row: Entry) -> _Commit:
        return _Commit(table_key_hash(info.table_id, row.key) % info.shards, row.version)

    if not keeps_key_order:
        places = {commit: place for place, commit in enumerate(dict.fromkeys(map(commit_of, rows)))}
        rows = sorted(rows, key=lambda row: places[commit_of(row)])
    runs = groupby(rows, lambda row: (commit_of(row), _ttl_ms(row)))
    return [Write(info.name, {row.key: row.value for row in run}, ttl_ms) for (_, ttl_ms), run in runs]


def _ttl_ms(row: Entry) -> int:
    return row.expire_time_ms - row.update_time_ms if row.expire_time_ms else 0
