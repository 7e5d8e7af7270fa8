"""An operator sees what a split waits for after its switch, and can end the wait."""

import pytest
from flotta_coordinator.core.state import NodeStatus
from flotta_proto.flotta import cluster_pb2, operator_pb2
from flotta_proto.flotta.cluster_pb2_grpc import ClusterStub
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.kvdb.coordinator_pb2 import SetShardLeaderRequest
from flotta_proto.kvdb.coordinator_pb2_grpc import CoordinatorStub
from flotta_storage.core.keys import data_key

from tests.harness.cluster.earlier_states import prepare_no_splits
from tests.simulation.cluster.slow_splits import (
    KEYS,
    ask,
    calm_fixture,  # noqa: F401 - a fixture
    job,
    reshard,
)

pytestmark = pytest.mark.slow


def followers_and_leader(calm):
    for node in calm.world.storages:
        node.backend.copies.step_pause_s = 0
    return sorted(calm.world.storages, key=lambda node: node.backend.duties.leads(node.table.of_shard("shard-0")))


def stored_rows(node):
    return sum(replica.machine.view().get(data_key(key)) is not None for replica in node.table for key in KEYS)


def split_notes(calm):
    notes = ask(calm, ClusterStub, "ListNotes", cluster_pb2.ListNotesRequest()).notes
    return [note.text for note in notes if note.kind == "split-incomplete"]


def split_without_a_follower(calm):
    absent, _, leader = followers_and_leader(calm)
    absent.pause()
    calm.until(lambda: calm.world.map_rules.newest.nodes[absent.name].status is NodeStatus.DEAD)
    reshard(calm)
    calm.wait(10_000)
    assert stored_rows(leader) > len(KEYS)
    return absent, leader


def test_status_names_the_dead_node_that_pruning_waits_for(calm):
    absent, _ = split_without_a_follower(calm)
    notes = split_notes(calm)
    assert len(notes) == 1
    assert notes[0].startswith(f"the split of shard-0 waits for {absent.name}, which is DEAD")
    assert notes[0].endswith(f"`flotta drain {absent.name}`")


def test_draining_the_dead_node_lets_pruning_finish(calm):
    absent, leader = split_without_a_follower(calm)
    ask(calm, OperatorStub, "DrainNode", operator_pb2.DrainNodeRequest(node_id=absent.name))
    calm.wait(5_000)
    assert stored_rows(leader) == len(KEYS)
    assert split_notes(calm) == []

    ask(calm, OperatorStub, "DrainNode", operator_pb2.DrainNodeRequest(node_id=absent.name, cancel=True))
    absent.resume()
    calm.until(lambda: len(absent.table) == 3 and stored_rows(absent) == len(KEYS), step_ms=200)


def test_switched_split_names_the_full_leader_and_a_way_around_it(calm, monkeypatch):
    prepare_no_splits(monkeypatch)
    *followers, leader = followers_and_leader(calm)
    for node in followers:
        node.backend.copies.step_pause_s = 0
    leader.backend.disk_account.spare_bytes = lambda: -1
    number = reshard(calm)
    calm.until(lambda: job(calm, number).waits_for, 15_000, step_ms=1_000)
    reason = job(calm, number).waits_for
    assert reason.startswith(f"the split of shard-0 lacks disk space on {leader.name}, and cannot be cancelled")
    (successor,) = (node for node in followers if f"`flotta transfer shard-0 {node.name}`" in reason)

    epoch = calm.world.map_rules.newest.shards["shard-0"].epoch
    transfer = SetShardLeaderRequest(shard_id="shard-0", epoch=epoch, leader_node_id=successor.name)
    assert ask(calm, CoordinatorStub, "SetShardLeader", transfer).success
    calm.wait(12_000)
    assert calm.world.map_rules.newest.tables["default"].num_shards == 3
    assert not job(calm, number).waits_for
