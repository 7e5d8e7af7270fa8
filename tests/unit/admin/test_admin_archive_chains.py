"""When a table can be restored, when it needs a full backup, and what a later archiver knows of it."""

from __future__ import annotations

import pytest
from flotta_admin.backups.archiver.chains import Chains, Gap, LostShard, Root
from flotta_admin.backups.archiver.follower import Follower
from flotta_admin.backups.archiver.state import decode, encode, replay
from flotta_backup.format.names import ShardKey
from flotta_proto.flotta.archive_pb2 import Behind, Block, Round, ShardBlock

ONE, TWO = ShardKey("t1", 0, 2), ShardKey("t1", 1, 2)
ROOT = Root("full-1", 100, 200)
DAY = 1_000


def rooted() -> Chains:
    chains = Chains()
    chains.tables_are({"t1": ("orders", [ONE, TWO])}, 0)
    for key in (ONE, TWO):
        chains.begin(key, 10, 100)
    assert chains.take_root("t1", ROOT, {ONE: 10, TWO: 15})
    return chains


def test_a_full_backup_counts_only_with_the_changes_since() -> None:
    chains = Chains()
    chains.tables_are({"t1": ("orders", [ONE, TWO])}, 0)
    chains.begin(ONE, 10, 100)
    assert not chains.take_root("t1", ROOT, {ONE: 10, TWO: 10})  # nobody follows the other shard
    chains.begin(TWO, 11, 100)
    assert not chains.take_root("t1", ROOT, {ONE: 10, TWO: 10})  # revision 11 is missing
    assert not chains.take_root("t1", ROOT, {ONE: 10})
    assert chains.take_root("t1", ROOT, {ONE: 10, TWO: 11})


def test_lost_changes_open_a_gap_that_the_next_full_backup_ends() -> None:
    chains = rooted()
    chains.shards[ONE].covered_ms, chains.shards[TWO].covered_ms = 500, 400
    chains.lose(ONE, "they are forgotten")
    chains.lose(TWO, "too")
    assert chains.gaps == [Gap("t1", "orders", 400, 0, "they are forgotten")]
    assert chains.due(500, DAY, []) == {"t1"}
    chains.begin(ONE, 50, 600)
    chains.begin(TWO, 50, 600)
    assert chains.take_root("t1", Root("full-2", 600, 700), {ONE: 50, TWO: 50})
    assert (chains.gaps[0].upto_ms, list(chains.lost()), chains.due(700, DAY, [])) == (700, [], set())


def test_a_split_needs_a_full_backup() -> None:
    chains = rooted()
    chains.tables_are({"t1": ("orders", [ShardKey("t1", index, 4) for index in range(4)])}, 300)
    assert [gap.why for gap in chains.gaps] == ["its shards have split or merged"]
    assert (chains.shards, chains.due(300, DAY, [])) == ({}, {"t1"})


def test_full_backups_come_together() -> None:
    chains = rooted()
    keys = {name: ShardKey(name, 0, 1) for name in ("t2", "t3")}
    chains.tables_are({"t1": ("orders", [ONE, TWO])} | {name: (name, [key]) for name, key in keys.items()}, 0)
    for (name, key), begun_ms in zip(keys.items(), (500, 900), strict=True):
        chains.begin(key, 1, 0)
        chains.take_root(name, Root("full", begun_ms, begun_ms), {key: 1})
    assert chains.due(1_099, DAY, []) == set()
    assert chains.due(1_100, DAY, []) == {"t1", "t2"}
    assert chains.due(1_100, DAY, ["t1"]) == set()


def test_a_dropped_table_is_remembered_while_full_backups_have_it() -> None:
    chains = rooted()
    chains.tables_are({}, 300)
    chains.saved_tables_are(["t1", "t7"], 400)
    assert (chains.dropped, chains.shards, chains.due(400, DAY, [])) == ({"t1": 300, "t7": 400}, {}, set())
    chains.saved_tables_are(["t7"], 500)
    assert chains.dropped == {"t7": 400}


def test_a_state_comes_back_with_what_was_stored_since() -> None:
    chains, cluster_id = decode(encode(rooted(), "c1"))
    assert (chains, cluster_id) == (rooted(), "c1")
    told = ShardBlock(table_id="t1", shard_index=0, shard_count=2, after=8, upto=30)
    replay(chains, Block(shard=told))
    replay(chains, Block(round=Round(time_ms=900, behind=[Behind(table_id="t1", shard_index=1, shard_count=2)])))
    one, two = chains.shards[ONE], chains.shards[TWO]
    assert (one.saved, one.upto, one.covered_ms, two.upto, two.covered_ms) == (30, 30, 900, 10, 100)
    replay(chains, Block(shard=ShardBlock(table_id="t1", shard_index=0, shard_count=2, after=31, upto=40)))
    assert (one.saved, one.upto) == (30, 30)


def test_a_later_archiver_names_lost_shards_until_their_table_has_a_full_backup() -> None:
    before = rooted()
    before.lose(ONE, "they are forgotten")
    before.begin(ONE, 50, 600)  # by a full backup that is interrupted
    chains, _ = decode(encode(before, "c1"))
    chains.tables_are({"t1": ("orders", [ONE, TWO])}, 700)
    _, behind = Follower(chains, lambda *_: None, lambda _: None, lambda: True).covered(700)
    assert behind == [Behind(table_id="t1", shard_index=0, shard_count=2, since_ms=100, why="they are forgotten")]
    assert list(chains.lost()) == [LostShard(ONE, 100, "they are forgotten")]
    assert chains.take_root("t1", Root("full-2", 800, 900), {ONE: 60, TWO: 60})
    assert list(decode(encode(chains, "c1"))[0].lost()) == []


@pytest.mark.parametrize("document", [b"", b"[]", b"{}", b'{"flotta_archive_state": 2}', encode(rooted(), "c")[:-9]])
def test_a_damaged_state_is_refused(document: bytes) -> None:
    with pytest.raises(ValueError):
        decode(document)
