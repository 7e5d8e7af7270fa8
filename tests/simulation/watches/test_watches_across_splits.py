"""Watches that follow splits, in a whole cluster."""

from __future__ import annotations

from copy import deepcopy

import pytest
from flotta_cluster.hashing import key_hash
from flotta_gateway.routing import Routing
from flotta_gateway.watches import watch_service
from flotta_proto.flotta import txn_pb2, txn_pb2_grpc
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_storage.history.memory import History

from tests.simulation.calm_cluster import CalmCluster, small_cluster
from tests.simulation.watches.watch_steps import Watch, order, put

pytestmark = pytest.mark.slow

KEYS = [next(key for n in range(999) if key_hash(key := b"k%d" % n) % 6 == index) for index in range(6)]


def begin_split(cluster: CalmCluster, count: int) -> None:
    order(cluster, "SetShardCount", SetShardCountRequest(table="default", num_shards=count))


def split(cluster: CalmCluster, count: int) -> None:
    begin_split(cluster, count)
    cluster.world.settle(idle=False)


def write(cluster: CalmCluster, *numbers: int) -> None:
    for number in numbers:
        for key in KEYS:
            put(cluster, key, b"%d" % number)


def assert_delivers(watch: Watch, numbers: range) -> None:
    """Each key must get exactly these values, in this order."""
    watch.until(lambda: watch.error is not None or len(watch.copy.delivered) >= len(numbers) * len(KEYS))
    assert watch.error is None, watch.error.message
    changes = watch.next(0)
    for key in KEYS:
        assert [int(rows[key]) for rows in changes if key in rows] == list(numbers)


def histories(cluster: CalmCluster, shard_id: str) -> list[History]:
    """The history of each replica, the leader's first."""
    shard = cluster.world.map_rules.newest.shards[shard_id]
    nodes = sorted(cluster.world.storages, key=lambda node: node.name != shard.leader)
    return [node.table.histories.of(shard.group_id) for node in nodes]


def test_watches_and_positions_continue_across_several_splits():
    with small_cluster(nodes=3) as cluster:
        watch, released = Watch(cluster, follows_splits=True), Watch(cluster)
        positions, written = {0: deepcopy(watch.copy.position)}, 0
        for count in (2, 6):
            begin_split(cluster, count)
            first = written
            while cluster.world.map_rules.newest.default_table.num_shards != count or written < first + 2:
                write(cluster, written)
                written += 1
            assert_delivers(watch, range(first, written))
            watch.until(lambda count=count: len(watch.copy.position.shards) == count)
            positions[written] = deepcopy(watch.copy.position)
        write(cluster, written)
        for first, position in positions.items():
            assert_delivers(Watch(cluster, after=position, follows_splits=True), range(first, written + 1))
        assert (released.error.name, list(released.copy.revisions())) == ("COMPACTED", [(0, 1)])
        assert Watch(cluster, after=positions[0]).error.name == "COMPACTED"

        future = deepcopy(positions[0])
        future.shards[0].revision = watch.copy.revisions()[0, 6]  # the shard had fewer keys at this revision
        forged = Watch(cluster, after=future, follows_splits=True)
        forged.until(lambda: forged.error is not None)
        assert (forged.error.name, forged.copy.delivered) == ("COMPACTED", [])


def test_changes_are_whole_before_a_split_and_per_shard_after():
    with small_cluster() as cluster:
        start = deepcopy(Watch(cluster).copy.position)
        steps = [txn_pb2.Step(put=txn_pb2.PutStep(key=key, value=b"1")) for key in KEYS]
        commit = txn_pb2.CommitRequest(txn=txn_pb2.Txn(success=steps))
        assert cluster.call(txn_pb2_grpc.TransactionsStub, "Commit", commit).succeeded
        split(cluster, 2)
        watch = Watch(cluster, after=start, follows_splits=True)
        assert watch.next() == [dict.fromkeys(KEYS, b"1")]
        cluster.call(txn_pb2_grpc.RangesStub, "Clear", txn_pb2.ClearRequest(start=b"k", end=b"l"))
        watch.until(lambda: not watch.copy.rows)
        assert sorted((change.shard_index, change.shard_count) for change in watch.copy.delivered) == [(0, 2), (1, 2)]


def test_present_rows_before_a_split_precede_all_later_changes(monkeypatch):
    with small_cluster() as cluster:
        write(cluster, 0)

        async def wait(self, watcher, present):
            await watcher.flush()
            await watcher.sleep(100)

        monkeypatch.setattr(watch_service.Watches, "_send_page", wait)
        watch = Watch(cluster, waits=False, present=True, follows_splits=True)
        cluster.wait(500)
        write(cluster, 1)
        split(cluster, 2)
        write(cluster, 2)
        assert watch.copy.position is None
        monkeypatch.undo()
        watch.until(lambda: watch.copy.position is not None)
        assert {row.value for row in watch.copy.delivered.pop(0).rows} == {b"0"}
        assert_delivers(watch, range(1, 3))


def test_watch_with_present_rows_starts_on_a_pre_split_map(monkeypatch):
    async def former_number(*_):
        return 1

    with small_cluster() as cluster:
        write(cluster, 1)
        split(cluster, 3)
        monkeypatch.setattr(Routing, "shards", former_number)  # as until the last shard of a table has split
        watch = Watch(cluster, present=True, follows_splits=True)
        assert watch.error is None and watch.next() == [dict.fromkeys(KEYS, b"1")]
        write(cluster, 2)
        assert_delivers(watch, range(2, 3))


def test_one_replica_of_each_shard_with_the_history_is_enough():
    with small_cluster(nodes=3) as cluster:
        start = deepcopy(Watch(cluster).copy.position)
        write(cluster, 0)
        split(cluster, 2)
        write(cluster, 1)
        cluster.wait(1_000)
        for shard_id in ("shard-0", "shard-1"):
            for history in histories(cluster, shard_id)[:2]:
                history.replaced()
        watch = Watch(cluster, after=start, follows_splits=True)
        assert_delivers(watch, range(2))
        watch.close()
        histories(cluster, "shard-1")[2].replaced()
        watch = Watch(cluster, after=start, follows_splits=True)
        watch.until(lambda: watch.error is not None)
        assert (watch.error.name, "the history of shard-1 begins" in watch.error.message) == ("COMPACTED", True)


def test_a_gateway_whose_map_lacks_the_children_waits_for_a_new_one():
    with small_cluster(nodes=3, gateways=2) as cluster:
        watch = Watch(cluster, gateway=1, follows_splits=True)
        world = cluster.world
        maps = world.gateways[1].maps
        world.world.network.part(world.gateways[1].number, world.coordinators[0].number)
        begin_split(cluster, 2)
        watch.until(lambda: len(watch.copy.position.shards) == 2)
        write(cluster, 0)
        cluster.wait(12_000)
        assert watch.error is None and "shard-1" not in maps.current.shards
        world.world.network.heal()
        assert_delivers(watch, range(1))
