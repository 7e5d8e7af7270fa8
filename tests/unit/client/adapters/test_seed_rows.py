"""The fixtures write seed rows in batches, without changing their order."""

from __future__ import annotations

from unittest.mock import Mock

from flotta import Entry, IndexField, IndexInfo, TableInfo
from flotta_cluster.hashing import shard_index
from flotta_pytest._seed_rows import plan_writes

ONE_SHARD = TableInfo("posts", "t1", 1, 1)


def row(key: bytes, version: int, created_ms: int, updated_ms: int = 0, expires_ms: int = 0) -> Entry:
    return Entry(key, b"", version, created_ms, updated_ms or created_ms, expires_ms)


def planned(table: TableInfo, *rows: Entry, index_on: str = "name") -> list[list[bytes]]:
    index = Mock(IndexInfo, fields=[Mock(IndexField, path=index_on)])
    return [[b"".join(write.rows) for write in writes] for writes in plan_writes([(table, [index], list(rows))])]


def test_one_commit_is_one_write_and_an_update_is_another() -> None:
    rows = (row(b"c", 1, 10), row(b"a", 1, 10), row(b"b", 3, 5, 20))
    assert planned(ONE_SHARD, *rows) == [[b"b"], [b"ac"], [b"b"]]


def test_different_ttls_keep_the_key_order() -> None:
    rows = (row(b"a", 1, 10), row(b"b", 1, 10, expires_ms=70), row(b"c", 1, 10), row(b"d", 1, 10))
    assert planned(ONE_SHARD, *rows) == [[b"a", b"b", b"cd"]]


def test_equal_versions_of_different_shards_are_different_commits() -> None:
    keys = [bytes([letter]) for letter in b"abcdefgh"]
    writes = planned(TableInfo("posts", "t1", 2, 1), *(row(key, 1, 10) for key in keys))
    assert writes == [sorted(b"".join(key for key in keys if shard_index(key, 2) == shard) for shard in range(2))]


def test_index_on_a_time_keeps_the_key_order_across_shards() -> None:
    rows = [row(bytes([letter]), 1, 10) for letter in b"abcdefgh"]
    (writes,) = planned(TableInfo("posts", "t1", 2, 1), *rows, index_on="$created")
    assert b"".join(writes) == b"abcdefgh"
