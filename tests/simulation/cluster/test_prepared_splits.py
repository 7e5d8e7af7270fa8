"""A split as its operator sees it: it is prepared while the table serves, reports progress, and can be cancelled."""

import pytest
from flotta_proto.flotta import cluster_pb2, operator_pb2
from flotta_proto.flotta.cluster_pb2_grpc import ClusterStub
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_storage.split.early_copy import EarlyCopy

from tests.simulation.cluster.slow_splits import (
    KEYS,
    ask,
    calm_fixture,  # noqa: F401 - a fixture
    job,
    put,
    reshard,
    spaces,
)

pytestmark = pytest.mark.slow


def test_a_split_waits_for_copies_and_a_backup_and_then_copies_nothing(calm, monkeypatch):
    number = reshard(calm)
    calm.wait(5_000)
    assert job(calm, number).progress.startswith("preparing the split: 0 of 3 replicas are ready")
    assert not job(calm, number).waits_for
    backup = ask(calm, OperatorStub, "BeginCopy", operator_pb2.BeginCopyRequest(directory="/backups/one")).job.number
    for key in KEYS:
        put(calm, key, b"second")
        calm.wait(450)
        ask(calm, OperatorStub, "ReportCopy", operator_pb2.ReportCopyRequest(number=backup))
    waits_for = f"the replicas are ready, but operation {backup}, the backup to /backups/one, is in progress"
    assert job(calm, number).waits_for == waits_for
    why = ask(calm, ClusterStub, "ExplainShard", cluster_pb2.ExplainShardRequest(shard_id="shard-0"))
    assert "the replica on node-11 is ready (30 rows read)" in why.now
    assert why.next == [f"the split waits: {waits_for}"]
    notes = ask(calm, ClusterStub, "ListNotes", cluster_pb2.ListNotesRequest()).notes
    assert [note.kind for note in notes if waits_for in note.text] == ["operation-waits"]

    monkeypatch.setattr(EarlyCopy, "step", lambda *_: pytest.fail("rows were copied after the switch"))
    ask(calm, OperatorStub, "EndCopy", operator_pb2.EndCopyRequest(number=backup, outcome="done"))
    calm.wait(10_000)
    assert (job(calm, number).status, job(calm, number).progress) == ("DONE", "")
    assert {calm.call(KvGatewayStub, "Get", kv.GetRequest(key=key)).kv.value for key in KEYS} == {b"second"}


def test_copies_lost_after_the_switch_are_made_again_while_the_parent_serves(calm):
    number = reshard(calm)
    calm.until(lambda: len(calm.world.map_rules.newest.shards) == 3, step_ms=1)
    parents = {node: node.table.of_shard("shard-0") for node in calm.world.storages}
    followers = [node for node, parent in parents.items() if not node.backend.duties.leads(parent)]
    for node in followers:
        parents[node].machine.follower.stop()
    calm.wait(12_000)
    assert [parent.open_split() for parent in parents.values()] == [None] * 3
    for key in KEYS:
        put(calm, key, b"second")
    waits_for = f"the replica of shard-0 on {followers[0].name} is copying the rows of the new shards"
    assert job(calm, number).waits_for == waits_for
    notes = ask(calm, ClusterStub, "ListNotes", cluster_pb2.ListNotesRequest()).notes
    assert [note.kind for note in notes if waits_for in note.text] == ["operation-waits"]
    calm.until(lambda: job(calm, number).status == "DONE", step_ms=1_000)
    assert {calm.call(KvGatewayStub, "Get", kv.GetRequest(key=key)).kv.value for key in KEYS} == {b"second"}


def test_a_cancelled_split_frees_its_disk_space(calm):
    before, number = spaces(calm), reshard(calm)
    calm.wait(2_000)
    assert [len(names) for names in spaces(calm)] == [len(names) + 2 for names in before]
    assert ask(calm, OperatorStub, "CancelJob", operator_pb2.CancelJobRequest(number=number)).success
    calm.wait(2_000)
    assert (job(calm, number).status, spaces(calm)) == ("CANCELLED", before)


def test_a_split_without_disk_space_waits_can_be_cancelled_and_resumes(calm):
    account, before = calm.world.storages[0].backend.disk_account, spaces(calm)
    for node in calm.world.storages:
        node.backend.copies.step_pause_s = 0
    account.spare_bytes = lambda: -1
    number = reshard(calm)
    calm.wait(4_000)
    assert "has no disk space" in job(calm, number).waits_for
    assert list(account.waiting) == ["the split of shard-0"]
    assert ask(calm, OperatorStub, "CancelJob", operator_pb2.CancelJobRequest(number=number)).success
    calm.wait(1_000)
    assert (spaces(calm), account.waiting) == (before, {})
    number = reshard(calm)
    calm.wait(1_000)
    del account.spare_bytes
    calm.wait(6_000)
    assert job(calm, number).left == 0
    assert {calm.call(KvGatewayStub, "Get", kv.GetRequest(key=key)).kv.value for key in KEYS} == {b"first"}


def test_copy_that_filled_the_disk_is_not_restarted_immediately(calm):
    node, before = calm.world.storages[0], spaces(calm)[0]
    node.backend.disk_account.spare_bytes = lambda: 10 if node.durable.engine.spaces() == before else -1
    reshard(calm)
    calm.wait(4_000)
    for _ in range(10):
        calm.wait(500)
        assert spaces(calm)[0] == before
    why = ask(calm, ClusterStub, "ExplainShard", cluster_pb2.ExplainShardRequest(shard_id="shard-0"))
    assert sum("has no disk space" in line for line in why.now) == 1
    del node.backend.disk_account.spare_bytes
    calm.wait(2_500)
    assert spaces(calm)[0] != before, "a larger disk ends the wait"
