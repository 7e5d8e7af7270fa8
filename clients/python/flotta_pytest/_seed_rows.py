"""Plans the writes that put a schema's rows back, in their order by `$created` and by `$updated`. Pure.

Rows that one shard committed together are written together again, so they again have equal times. An index orders such
rows by key, so the commits of one millisecond are in the order of their first keys.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from itertools import groupby
from typing import NamedTuple

from flotta import Entry, TableInfo
from flotta_cluster.hashing import table_key_hash


class Write(NamedTuple):
    """Rows of one shard with the same TTL. A `ttl_ms` of 0 means no expiry."""

    table: str
    rows: dict[bytes, bytes]
    ttl_ms: int


class _Commit(NamedTuple):
    """Identifies the commit that has written a row."""

    table: str
    shard: int
    version: int


def plan_writes(tables: Iterable[tuple[TableInfo, list[Entry]]]) -> list[list[Write]]:
    """The writes of each millisecond, oldest first. A row that was updated is written twice."""
    commits_by_time: dict[int, dict[_Commit, list[Entry]]] = defaultdict(lambda: defaultdict(list))
    for info, rows in tables:
        for row in sorted(rows, key=lambda row: row.key):
            commit = _Commit(info.name, table_key_hash(info.table_id, row.key) % info.shards, row.version)
            for time_ms in {row.create_time_ms, row.update_time_ms}:
                commits_by_time[time_ms][commit].append(row)
    return [_writes_of(commits) for _, commits in sorted(commits_by_time.items())]


def _writes_of(commits: dict[_Commit, list[Entry]]) -> list[Write]:
    return [
        Write(commit.table, {row.key: row.value for row in neighbours}, ttl_ms)
        for commit, rows in commits.items()
        for ttl_ms, neighbours in groupby(rows, _ttl_ms)
    ]


def _ttl_ms(row: Entry) -> int:
    return row.expire_time_ms - row.update_time_ms if row.expire_time_ms else 0
