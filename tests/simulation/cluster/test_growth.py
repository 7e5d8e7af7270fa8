"""Tables with the option `grow`, from the nodes' counts to the split and its messages."""

import pytest
from flotta_cluster.health.findings import findings_of_notes
from flotta_coordinator.api import split_switch
from flotta_coordinator.core.health import capacity_advice
from flotta_proto.flotta import cluster_pb2, kv_pb2, kv_tables_pb2, operator_pb2
from flotta_proto.flotta import tables_pb2 as pb
from flotta_proto.flotta.cluster_pb2_grpc import ClusterStub
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_runtime.rpc.server import token_metadata
from flotta_sim.rpc import TOKEN

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.worlds.cluster import settings, world

SHARD_BYTES = 8 << 10


@pytest.fixture(scope="module")
def calm():
    def quick(*arguments):
        changes = {"shard_bytes": SHARD_BYTES, "grow_after_ms": 1_000}
        return settings.coordinator_settings(*arguments).model_copy(update=changes)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(world, "coordinator_settings", quick)
        with small_cluster() as cluster:
            yield cluster


def create(calm, name, *, tags=False):
    request = pb.CreateGrowingRequest(table=pb.CreateTableRequest(name=name, replication_factor=1), tags=tags)
    return calm.call(TablesStub, "CreateGrowing", request, timeout=20)


def set_grow(calm, name, grow=True, **options):
    request = pb.SetGrowRequest(options=pb.SetTableOptionsRequest(name=name, **options), grow=grow)
    return calm.call(TablesStub, "SetGrow", request, timeout=20)


def table(calm, name):
    return calm.call(TablesStub, "List", pb.ListTablesRequest(name=name, with_shards=True)).tables[0]


def fill(calm, name, keys):
    items = [kv_pb2.BatchItem(put=kv.PutRequest(key=key, value=b"v" * 200)) for key in keys]
    results = calm.call(KvStub, "Batch", kv_tables_pb2.BatchRequest(table=name, items=items)).results
    assert {result.put.status.code for result in results} == {kv.Status.OK}


def ask(calm, method, request, service=ClusterStub):
    stub = service(calm.channel(calm.world.coordinator_addresses[0]))
    return calm.run(getattr(stub, method)(request, timeout=5, metadata=token_metadata(TOKEN)))


def notes(calm, name):
    """Only advice: the command lines of 0.3.0 would count these kinds as problems."""
    listed = ask(calm, "ListNotes", cluster_pb2.ListNotesRequest())
    assert not [note for note in listed.notes if note.subject == name]
    return [
        f"{one.kind}: {one.text}" for one in findings_of_notes(listed) if one.subject == name and not one.is_problem
    ]


def test_large_table_gets_advice_and_splits_with_grow_enabled(calm):
    calm.call(TablesStub, "Create", pb.CreateTableRequest(name="carts", replication_factor=1), timeout=20)
    keys = sorted(b"user:%d:cart:%d" % (number, number) for number in range(100, 190))
    fill(calm, "carts", keys)
    calm.until(lambda: notes(calm, "carts"), step_ms=1_000)
    (advice,) = notes(calm, "carts")
    assert advice.startswith("table-large: carts has a shard larger than 16KiB") and "set carts --grow`" in advice
    assert table(calm, "carts").num_shards == 1

    assert "no longer the whole table" in set_grow(calm, "carts").message
    calm.until(lambda: table(calm, "carts").num_shards > 1 and not notes(calm, "carts"), step_ms=1_000)
    grown = table(calm, "carts")
    assert (grown.num_shards, grown.options.grow) == (3, True)
    why = ask(calm, "ExplainShard", cluster_pb2.ExplainShardRequest(shard_id=grown.shards[2].shard_id))
    assert any("is larger than 8KiB, so carts grows from 1 to 3 shards (a smaller factor" in line for line in why.now)
    page = calm.call(KvStub, "Scan", kv_tables_pb2.ScanRequest(table="carts", scan=kv_pb2.ScanRequest(limit=100)))
    assert [entry.key for entry in page.entries] == keys

    fill(calm, "carts", [b"order:%d" % number for number in range(90)])
    calm.until(lambda: table(calm, "carts").num_shards > 3, step_ms=1_000)


def test_a_huge_tag_is_named_and_splits_nothing(calm):
    created = create(calm, "tagged", tags=True)
    assert created.message == "tagged is created; it has 3 shards, and splits by itself as it grows"
    fill(calm, "tagged", [b"{ann}:%d" % number for number in range(50)])
    calm.until(lambda: notes(calm, "tagged"), step_ms=1_000)
    reason = "a shard of tagged is larger than 8KiB, but no split would divide it: most of its data has one tag or key"
    assert notes(calm, "tagged") == [f"growth-waits: {reason}"]
    shard_id = table(calm, "tagged").shards[0].shard_id
    assert reason in ask(calm, "ExplainShard", cluster_pb2.ExplainShardRequest(shard_id=shard_id)).next
    changed = set_grow(calm, "tagged", False, value_bytes_max=9).table
    assert (changed.num_shards, changed.options.grow, changed.options.value_bytes_max) == (3, False, 9)
    calm.until(lambda: not notes(calm, "tagged"), step_ms=1_000)


@pytest.mark.parametrize(("is_preparing", "status"), [(True, "CANCELLED"), (False, "DONE")])
def test_a_drop_cancels_an_automatic_split_or_waits_for_its_end(calm, monkeypatch, is_preparing, status):
    if is_preparing:
        monkeypatch.setattr(split_switch, "preparations", lambda member, state: {})  # so it never switches
    table_id = create(calm, "dropped").table.table_id
    fill(calm, "dropped", [b"order:%d" % number for number in range(150)])

    def split():
        operations = calm.world.coordinators[0].state().operations.values()
        return next((operation for operation in operations if operation.subject == table_id), None)

    calm.until(lambda: split() is not None and split().is_preparing == is_preparing, step_ms=20)
    assert split().status.value == "RUNNING"
    calm.call(TablesStub, "Drop", pb.DropTableRequest(name="dropped"), timeout=30)
    assert (split().status.value, split().by) == (status, "the planner")


def test_automatic_split_waits_for_backups_reports_space_and_stops_if_disabled(calm, monkeypatch):
    (node,) = calm.world.storages
    monkeypatch.setattr(node.backend.disk_account, "spare_bytes", lambda: -1)
    create(calm, "undone")
    fill(calm, "undone", [b"order:%d" % number for number in range(150)])

    def blocked():
        return [note for note in ask(calm, "ListNotes", cluster_pb2.ListNotesRequest()).notes if "undone" in note.text]

    calm.until(blocked, step_ms=1_000)
    (note,) = blocked()
    assert note.kind == "operation-waits" and "has no disk space" in note.text
    number = int(note.subject)
    backup = ask(calm, "BeginCopy", operator_pb2.BeginCopyRequest(directory="/backup"), OperatorStub).job.number
    monkeypatch.undo()

    def job():
        return ask(calm, "ListJobs", operator_pb2.ListJobsRequest(number=number), OperatorStub).jobs[0]

    calm.until(lambda: job().waits_for.startswith("the replicas are ready, but"), step_ms=1_000)
    assert not blocked()
    assert set_grow(calm, "undone", False).message.endswith(f"operation {number}, its automatic split, is cancelled")
    ask(calm, "EndCopy", operator_pb2.EndCopyRequest(number=backup, outcome="done"), OperatorStub)
    calm.wait(3_000)
    assert (job().status, table(calm, "undone").num_shards) == ("CANCELLED", 3)


def test_node_advice_never_counts_as_a_problem(calm):
    (node,), texts = calm.world.storages, ["set something"]
    node.backend.notices.add("history-files-off", lambda: "".join(texts))
    calm.until(lambda: notes(calm, node.name), step_ms=1_000)
    assert notes(calm, node.name) == [f"history-files-off: {node.name}: set something"]
    texts.clear()
    calm.until(lambda: not notes(calm, node.name), step_ms=1_000)


def test_an_emptied_table_gets_merge_advice(calm, monkeypatch):
    monkeypatch.setattr(capacity_advice, "SHRUNK_BYTES_MIN", 1_000)
    request = pb.CreateTableRequest(name="emptied", num_shards=16, replication_factor=1)
    calm.call(TablesStub, "Create", request, timeout=20)
    keys = [b"%d" % number for number in range(10)]
    fill(calm, "emptied", keys)
    calm.wait(11_000)
    assert not notes(calm, "emptied")
    deletes = [kv_pb2.BatchItem(delete=kv.DeleteRequest(key=key)) for key in keys]
    calm.call(KvStub, "Batch", kv_tables_pb2.BatchRequest(table="emptied", items=deletes))
    calm.until(lambda: notes(calm, "emptied"), step_ms=1_000)
    (advice,) = notes(calm, "emptied")
    assert advice.startswith("many-shards: emptied has 16 shards") and "watches must reload" in advice
