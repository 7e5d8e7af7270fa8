"""Leader zones and local reads in a cluster with one node per zone. Both gateways are in the first node's zone; one
has the native router."""

from contextlib import contextmanager
from functools import partial

import grpc
import pytest
from flotta_cluster.health.findings import findings_of_notes
from flotta_cluster.tables.table_options import encode_options
from flotta_proto.flotta import cluster_pb2, operator_pb2
from flotta_proto.flotta import tables_pb2 as pb
from flotta_proto.flotta.cluster_pb2_grpc import ClusterStub
from flotta_proto.flotta.kv_pb2 import ScanRequest
from flotta_proto.flotta.kv_pb2_grpc import KvStub
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_proto.kvdb.coordinator_pb2 import ALIVE
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_runtime.rpc.server import token_metadata
from flotta_sim.rpc import TOKEN

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.worlds.cluster import settings, world

pytestmark = pytest.mark.slow


@pytest.fixture
def calm(monkeypatch):
    zones = iter("abc")

    def in_next_zone(*arguments):
        return settings.storage_settings(*arguments).model_copy(update={"zone": next(zones)})

    monkeypatch.setattr(world, "storage_settings", in_next_zone)
    monkeypatch.setattr(world, "gateway_settings", lambda known: settings.gateway_settings(known, zone="a"))
    with small_cluster(nodes=3, gateways=2) as cluster:
        yield cluster


def prefer(calm, zone):
    calm.call(TablesStub, "SetLeaderZone", pb.SetLeaderZoneRequest(options={"name": "default"}, leader_zone=zone))


def leaders(calm):
    (table,) = calm.call(TablesStub, "List", pb.ListTablesRequest(with_shards=True)).tables
    return [shard.leader for shard in table.shards]


def ask(calm, service, method, request):
    stub = service(calm.channel(calm.world.coordinator_addresses[0]))
    return calm.run(getattr(stub, method)(request, timeout=5, metadata=token_metadata(TOKEN)))


def problems(calm):
    notes = ask(calm, ClusterStub, "ListNotes", cluster_pb2.ListNotesRequest())
    return [finding.kind for finding in findings_of_notes(notes) if finding.is_problem]


@contextmanager
def paused(*nodes):
    for node in nodes:
        node.pause()
    yield
    for node in nodes:
        node.resume()


def test_leader_zone_survives_split_outage_and_merge(calm):
    node = calm.world.storages[2]
    prefer(calm, "c")
    calm.until(lambda: leaders(calm) == [node.name], 60_000, step_ms=500)
    ask(calm, OperatorStub, "SetShardCount", operator_pb2.SetShardCountRequest(table="default", num_shards=4))
    calm.until(lambda: leaders(calm) == [node.name] * 4, 60_000, step_ms=500)
    with paused(node):
        calm.until(lambda: "leader-zone-unmet" in problems(calm), 60_000, step_ms=500)
    calm.until(lambda: leaders(calm) == [node.name] * 4 and not problems(calm), 60_000, step_ms=500)
    ask(calm, OperatorStub, "SetShardCount", operator_pb2.SetShardCountRequest(table="default", num_shards=2))
    calm.until(lambda: leaders(calm) == [node.name] * 2, 60_000, step_ms=500)


def test_gateway_and_coordinator_apply_or_refuse_option_sets(calm):
    for name, call in (("gateway", calm.call), ("coordinator", partial(ask, calm))):
        create = partial(pb.CreateWithOptionsRequest, table={"name": name})
        alter = partial(pb.AlterTableRequest, name=name)
        with pytest.raises(grpc.aio.AioRpcError, match="read_only can be set only after"):
            call(TablesStub, "CreateWithOptions", create(options=encode_options({"read_only": True})))
        for method, request, zone in (("CreateWithOptions", create, "b"), ("Alter", alter, "")):
            with pytest.raises(grpc.aio.AioRpcError, match="colour needs release level 999"):
                call(TablesStub, method, request(options={"level": 999, "names": ["colour"]}))
            reply = call(TablesStub, method, request(options=encode_options({"leader_zone": zone})))
            assert reply.table.options.leader_zone == zone


@pytest.mark.parametrize("gateway", [0, 1])
def test_reads_use_the_local_replica_and_fall_back(calm, gateway):
    local, *remote = calm.world.storages
    prefer(calm, "c")
    calm.until(lambda: leaders(calm) == [remote[1].name], 60_000, step_ms=500)
    version = calm.call(KvGatewayStub, "Put", kv.PutRequest(key=b"k", value=b"v")).version
    calm.wait(1_000)

    def check_reads(timeout_s):
        session = {"read_mode": kv.READ_YOUR_WRITES, "session_revision": version}
        for options in ({}, {"read_mode": kv.LOW_LATENCY}, session):
            request = kv.GetRequest(key=b"k", options={"consistency": kv.EVENTUAL, **options})
            for _ in range(3):
                address = calm.world.gateways[gateway].address
                assert calm.call(KvGatewayStub, "Get", request, timeout=timeout_s, address=address).kv.value == b"v"

    with paused(*remote):
        check_reads(0.1)  # too short for a retry
    with paused(local):
        check_reads(1.5)  # enough for one
        calm.until(
            lambda: calm.world.gateways[gateway].maps.current.nodes[local.name].status != ALIVE, 60_000, step_ms=500
        )
        check_reads(0.1)
    calm.wait(3_000)
    with paused(*remote):
        check_reads(0.1)
    local.crash(power=False, why="zone outage")
    check_reads(0.5)


def test_reads_do_not_wait_at_a_local_replica_without_a_leader(calm):
    local, *remote = calm.world.storages
    for node in remote:
        calm.world.world.network.part(local.number, node.number)
    calm.wait(5_000)
    version = calm.call(KvGatewayStub, "Put", kv.PutRequest(key=b"k", value=b"v")).version
    for gateway in calm.world.gateways:
        for options in ({"max_staleness_ms": 1}, {"read_mode": kv.READ_YOUR_WRITES, "session_revision": version}):
            request = kv.GetRequest(key=b"k", options={"consistency": kv.EVENTUAL, **options})
            assert calm.call(KvGatewayStub, "Get", request, timeout=0.3, address=gateway.address).kv.value == b"v"
        scan = ScanRequest(options={"consistency": kv.EVENTUAL, "max_staleness_ms": 1})
        assert calm.call(KvStub, "Scan", scan, timeout=0.3, address=gateway.address).status.code == kv.Status.OK
