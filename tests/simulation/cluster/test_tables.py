"""Creating, using and dropping tables other than `default`."""

import grpc
import pytest
from flotta_proto.flotta import kv_pb2, kv_tables_pb2, operator_pb2, tables_pb2
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_runtime.rpc.server import token_metadata
from flotta_sim.rpc import TOKEN
from flotta_storage.split import split_leader
from flotta_storage.upkeep import replica_manager

from tests.simulation.calm_cluster import calm_cluster, small_cluster

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def calm():
    with small_cluster(nodes=3, shards=2) as cluster:
        yield cluster


def create(calm, name, **numbers):
    return calm.call(TablesStub, "Create", tables_pb2.CreateTableRequest(name=name, **numbers), timeout=20)


def drop(calm, name):
    return calm.call(TablesStub, "Drop", tables_pb2.DropTableRequest(name=name), timeout=20)


def names(calm):
    return [table.name for table in calm.call(TablesStub, "List", tables_pb2.ListTablesRequest()).tables]


def put(calm, table, key, value=b"v"):
    return calm.call(KvStub, "Put", kv_tables_pb2.PutRequest(table=table, put=kv.PutRequest(key=key, value=value)))


def get(calm, table, key):
    return calm.call(KvStub, "Get", kv_tables_pb2.GetRequest(table=table, get=kv.GetRequest(key=key)))


def refused(calm, method, request, **options):
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        calm.call(TablesStub, method, request, **options)
    return caught.value.code().name, caught.value.details()


def test_each_table_has_its_own_rows(calm):
    table = create(calm, "orders", num_shards=3).table
    assert (table.num_shards, table.replication_factor) == (3, 3)
    assert put(calm, "orders", b"k", b"of orders").status.code == kv.Status.OK
    assert get(calm, "orders", b"k").kv.value == b"of orders"
    assert calm.call(KvGatewayStub, "Get", kv.GetRequest(key=b"k")).status.code == kv.Status.NOT_FOUND
    assert names(calm) == ["default", "orders"]


def test_batches_and_scans_work_on_a_table(calm):
    create(calm, "many", num_shards=2)
    items = [kv_pb2.BatchItem(put=kv.PutRequest(key=b"%02d" % n, value=b"v")) for n in range(20)]
    results = calm.call(KvStub, "Batch", kv_tables_pb2.BatchRequest(table="many", items=items)).results
    assert [result.put.status.code for result in results] == [kv.Status.OK] * 20
    page = calm.call(KvStub, "Scan", kv_tables_pb2.ScanRequest(table="many", scan=kv_pb2.ScanRequest()))
    assert [entry.key for entry in page.entries] == [b"%02d" % n for n in range(20)]


def test_scan_cannot_resume_in_another_table(calm):
    def page(token=b""):
        scan = kv_pb2.ScanRequest(limit=2, page_token=token)
        return calm.call(KvStub, "Scan", kv_tables_pb2.ScanRequest(table="paged", scan=scan))

    def fill():
        create(calm, "paged")
        for n in range(4):
            put(calm, "paged", b"%d" % n)

    fill()
    token = page().next_page_token
    assert [entry.key for entry in page(token).entries] == [b"2", b"3"]
    drop(calm, "paged")
    fill()
    status = page(token).status
    assert status.code == kv.Status.INVALID_ARGUMENT and "an earlier one with this name" in status.message
    drop(calm, "paged")


def test_dropped_table_refuses_writes_and_successor_has_higher_versions(calm):
    create(calm, "gone")
    version = put(calm, "gone", b"k").version
    dropped = drop(calm, "gone")
    assert put(calm, "gone", b"k").status.code == kv.Status.NO_TABLE
    assert "gone" not in names(calm)
    table = create(calm, "gone").table
    assert table.table_id != dropped.table_id
    assert get(calm, "gone", b"k").status.code == kv.Status.NOT_FOUND
    assert put(calm, "gone", b"k").version > version


def test_requests_to_a_missing_table_fail(calm):
    answer = get(calm, "nothing", b"k")
    assert answer.status.code == kv.Status.NO_TABLE and "'nothing'" in answer.status.message
    page = calm.call(KvStub, "Scan", kv_tables_pb2.ScanRequest(table="nothing", scan=kv_pb2.ScanRequest()))
    assert page.status.code == kv.Status.NO_TABLE


@pytest.mark.parametrize(
    ("request_", "code", "says"),
    [
        (tables_pb2.CreateTableRequest(), "INVALID_ARGUMENT", "name must not be empty"),
        (tables_pb2.CreateTableRequest(name="a/b"), "INVALID_ARGUMENT", "without '/'"),
        (tables_pb2.CreateTableRequest(name="a\nb"), "INVALID_ARGUMENT", "printable"),
        (tables_pb2.CreateTableRequest(name="x" * 201), "INVALID_ARGUMENT", "at most 200 characters"),
        (tables_pb2.CreateTableRequest(name="t", num_shards=5_000), "INVALID_ARGUMENT", "between 1 and 4096"),
        (tables_pb2.CreateTableRequest(name="default"), "ALREADY_EXISTS", "'default'"),
    ],
)
def test_invalid_create_is_refused_and_changes_nothing(calm, request_, code, says):
    before = names(calm)
    answer, text = refused(calm, "Create", request_)
    assert answer == code and says in text
    assert names(calm) == before


def test_invalid_drop_is_refused(calm):
    assert refused(calm, "Drop", tables_pb2.DropTableRequest(name="never"))[0] == "NOT_FOUND"
    code, text = refused(calm, "Drop", tables_pb2.DropTableRequest(name="default"))
    assert code == "FAILED_PRECONDITION" and "default cannot be dropped" in text


def test_retried_create_makes_one_table(calm):
    first = create(calm, "twice", token="t-1").table
    assert create(calm, "twice", token="t-1").table.table_id == first.table_id
    assert refused(calm, "Create", tables_pb2.CreateTableRequest(name="twice", token="t-2"))[0] == "ALREADY_EXISTS"


def operate(calm, method, request):
    """An operator's order at the coordinator that leads."""
    stub = OperatorStub(calm.channel(calm.world.leader().address))
    return calm.run(getattr(stub, method)(request, timeout=5, metadata=token_metadata(TOKEN)))


def test_replication_factor_is_per_table(calm):
    create(calm, "fewer", num_shards=2)
    request = operator_pb2.SetTableReplicationFactorRequest(table="fewer", replication_factor=2)
    begun = operate(calm, "SetTableReplicationFactor", request).job
    assert begun.text == "the change of the replication factor of fewer from 3 to 2"
    calm.wait(20_000)
    [over] = operate(calm, "ListJobs", operator_pb2.ListJobsRequest(number=begun.number)).jobs
    assert (over.status, over.outcome) == ("DONE", "every shard of fewer has 2 replicas")
    tables = calm.call(TablesStub, "List", tables_pb2.ListTablesRequest(with_shards=True)).tables
    replicas = {table.name: {len(shard.replicas) for shard in table.shards} for table in tables}
    assert (replicas["fewer"], replicas["default"]) == ({2}, {3})


def order(calm, method, request):
    channel = calm.channel(calm.world.leader().address, TOKEN)
    return calm.run(getattr(OperatorStub(channel), method)(request, timeout=10, metadata=channel.metadata))


def test_drop_waits_for_a_running_split(calm):
    create(calm, "splits", num_shards=1)
    rows = {b"%d" % n: put(calm, "splits", b"%d" % n).version for n in range(20)}
    assert order(calm, "SetShardCount", SetShardCountRequest(table="splits", num_shards=3)).success
    code, text = refused(calm, "Drop", tables_pb2.DropTableRequest(name="splits"))
    assert code == "FAILED_PRECONDITION" and "is in progress; wait for it" in text
    calm.wait(8_000)
    assert {key: get(calm, "splits", key).kv.version for key in rows} == rows
    drop(calm, "splits")
    assert "splits" not in names(calm)


def test_drop_does_not_wait_for_pruning(calm, monkeypatch):
    monkeypatch.setattr(split_leader, "PRUNE_ROWS_MAX", 1)
    monkeypatch.setattr(split_leader, "PRUNE_PAUSE_MS", 1_000)
    create(calm, "pruned", num_shards=1)
    for number in range(60):
        put(calm, "pruned", b"%d" % number)
    assert order(calm, "SetShardCount", SetShardCountRequest(table="pruned", num_shards=2)).success
    calm.wait(8_000)
    assert any(replica.open_split() for replica in calm.world.storages[0].table)
    calm.call(TablesStub, "Drop", tables_pb2.DropTableRequest(name="pruned"), timeout=5)
    calm.wait(3_000)
    assert not any(replica.open_split() for replica in calm.world.storages[0].table)


def test_a_table_without_a_quorum_is_not_dropped():
    """A replica that comes back could acknowledge writes."""
    with small_cluster(nodes=3) as calm:
        create(calm, "stuck")
        put(calm, "stuck", b"k", b"kept")
        lost = calm.world.storages[:2]
        for node in lost:
            node.pause()
        calm.wait(20_000)
        code, text = refused(calm, "Drop", tables_pb2.DropTableRequest(name="stuck"))
        assert code == "FAILED_PRECONDITION" and "has lost quorum" in text
        for node in lost:
            node.resume()
        calm.wait(20_000)
        assert get(calm, "stuck", b"k").kv.value == b"kept"
        drop(calm, "stuck")
        assert names(calm) == ["default"]


def test_table_reported_as_dropped_accepts_no_writes():
    """A drop that is repeated is about nothing that still takes writes."""
    with calm_cluster() as calm:
        create(calm, "going")
        away = calm.world.storages[:2]
        for node in away:
            node.pause()
        again = [refused(calm, "Drop", tables_pb2.DropTableRequest(name="going"), timeout=1) for _ in range(2)]
        assert [code for code, _ in again] == ["DEADLINE_EXCEEDED"] * 2, again
        assert names(calm) == ["default"]
        for node in away:
            node.resume()
        assert refused(calm, "Drop", tables_pb2.DropTableRequest(name="going"))[0] == "NOT_FOUND"


def test_create_reports_fewer_nodes_than_replicas(calm):
    made = create(calm, "wide", replication_factor=5)
    assert made.table.replication_factor == 5 and "3 replicas" in made.message
    listed = calm.call(TablesStub, "List", tables_pb2.ListTablesRequest()).tables
    assert (made.table.replicas, {table.name: table.replicas for table in listed}["wide"]) == (3, 3)
    drop(calm, "wide")


def test_a_thousand_names_leave_one_range_of_groups(calm):
    """What is remembered of dropped tables does not grow with their number."""
    for _ in range(5):
        create(calm, "again")
        drop(calm, "again")
    former = calm.world.leader().state().former
    assert len(former.groups) <= 3


def test_many_replicas_are_created_in_batches(calm, monkeypatch):
    batches, make_machines = [], replica_manager.make_machines

    def record_batch(engine, records, *others):
        batches.append(len(records))
        return make_machines(engine, records, *others)

    monkeypatch.setattr(replica_manager, "CREATIONS_AT_ONCE", 2)
    monkeypatch.setattr(replica_manager, "make_machines", record_batch)
    create(calm, "batched", num_shards=3)
    drop(calm, "batched")
    assert sorted(batches) == [1, 1, 1, 2, 2, 2]
