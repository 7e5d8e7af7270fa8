"""Merges, mirror copies, and splits that cannot be cancelled wait for disk space, and the table keeps serving."""

import pytest
from flotta_proto.flotta import operator_pb2
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_storage.core.keys import data_key

from tests.harness.cluster.earlier_states import prepare_no_splits
from tests.simulation.cluster.slow_splits import (
    KEYS,
    ask,
    calm_fixture,  # noqa: F401 - a fixture
    job,
    put,
    reshard,
    spaces,
)
from tests.simulation.mirrors.mirrored_sites import (
    copy_of,
    sites_fixture,  # noqa: F401 - a fixture
    values,
)
from tests.simulation.worlds.cluster.splits import check_indexes

pytestmark = pytest.mark.slow


def test_a_mirror_serves_reads_until_its_split_has_space(sites):
    sites.put_all(b"before")
    sites.begin()
    paris = sites.paris.world
    account = paris.storages[0].backend.disk_account
    account.spare_bytes = lambda: -1
    sites.reshard(2)
    sites.put_all(b"after")
    sites.until(lambda: account.waiting)
    sites.rome.wait(3_000)
    assert any(operation.is_preparing for operation in paris.map_rules.newest.operations.values())
    assert values(sites) == {b"before"}
    del account.spare_bytes
    sites.until_equal()
    assert (copy_of(sites), values(sites)) == (1, {b"after"})


def test_unprepared_split_waits_for_its_leader_but_not_full_followers(calm, monkeypatch):
    prepare_no_splits(monkeypatch)
    nodes, before = calm.world.storages, spaces(calm)
    for node in nodes:
        node.backend.copies.step_pause_s = 0
        node.backend.disk_account.spare_bytes = lambda: -1
    number = reshard(calm)
    calm.wait(3_000)
    for key in KEYS:
        put(calm, key, b"second")
    assert spaces(calm) == before

    follower = next(node for node in nodes if not node.backend.duties.leads(node.table.of_shard("shard-0")))
    for node in nodes:
        if node is not follower:
            del node.backend.disk_account.spare_bytes
    calm.wait(5_000)
    assert {calm.call(KvGatewayStub, "Get", kv.GetRequest(key=key)).kv.value for key in KEYS} == {b"second"}
    assert [len(node.table) for node in nodes] == [1 if node is follower else 3 for node in nodes]
    assert list(follower.backend.disk_account.waiting) == ["the split of shard-0"]

    del follower.backend.disk_account.spare_bytes
    calm.wait(10_000)
    assert (len(follower.table), job(calm, number).status) == (3, "DONE")


@pytest.mark.parametrize("status", ["DONE", "CANCELLED"])
def test_merge_waits_for_the_disk_of_a_follower(calm, status):
    nodes = calm.world.storages
    for node in nodes:
        node.backend.copies.step_pause_s = 0
    reshard(calm)
    calm.wait(15_000)
    follower = next(node for node in nodes if not node.backend.duties.leads(node.table.of_shard("shard-0")))
    follower.backend.disk_account.spare_bytes = lambda: -(5 << 20)
    calm.wait(3_000)
    request = operator_pb2.SetShardCountRequest(table="default", num_shards=1)
    number = ask(calm, OperatorStub, "SetShardCount", request).job.number
    calm.wait(5_000)
    for key in KEYS:
        put(calm, key, b"second")
    notices = "".join(node.backend.disk_account.notice() for node in nodes)
    assert f"the merge into shard-0 on {follower.name} needs at least another 5MiB" in notices
    assert job(calm, number).status == "RUNNING"
    if status == "DONE":
        del follower.backend.disk_account.spare_bytes
    else:
        assert ask(calm, OperatorStub, "CancelJob", operator_pb2.CancelJobRequest(number=number)).success
    calm.wait(12_000)
    assert job(calm, number).status == status
    assert not any(node.backend.disk_account.notice() for node in nodes)
    assert {calm.call(KvGatewayStub, "Get", kv.GetRequest(key=key)).kv.value for key in KEYS} == {b"second"}


def test_mirror_copy_waits_for_space_but_changes_do_not(sites):
    sites.begin()
    account = sites.paris.world.storages[0].backend.disk_account
    account.spare_bytes = lambda: -1
    sites.put_all(b"before")
    sites.until_equal()
    sites.order_copy()
    sites.until(lambda: account.notice().startswith("the mirror copy of shard-0 needs at least another 1MiB"))
    sites.put_all(b"after")
    sites.rome.wait(3_000)
    assert not any(status.whole for status in sites.statuses())
    del account.spare_bytes
    sites.until_equal()


@pytest.mark.parametrize("fault", ["down", "full"])
def test_rows_expire_while_a_follower_lacks_the_children(calm, monkeypatch, fault):
    prepare_no_splits(monkeypatch)
    nodes = calm.world.storages
    follower, _, leader = sorted(nodes, key=lambda node: node.backend.duties.leads(node.table.of_shard("shard-0")))

    def stored(node):
        rows = ((replica, key) for replica in node.table for key in KEYS if replica.state().own([key])[0])
        return [key for replica, key in rows if replica.machine.view().get(data_key(key))]

    for key in KEYS[1:]:
        calm.call(KvGatewayStub, "Put", kv.PutRequest(key=key, value=b"v", options=kv.WriteOptions(ttl_ms=5_000)))
    if fault == "down":
        follower.pause()
    else:
        follower.backend.disk_account.spare_bytes = lambda: -1
    reshard(calm)
    calm.wait(10_000)
    assert leader.table.of_shard("shard-0").is_held_by_split() and stored(leader) == KEYS[:1]
    check_indexes(leader, leader.table.of_shard("shard-0"))
    if fault == "down":
        follower.resume()
    else:
        del follower.backend.disk_account.spare_bytes
    calm.wait(10_000)
    assert len(follower.table) == 3 and stored(follower) == KEYS[:1]
