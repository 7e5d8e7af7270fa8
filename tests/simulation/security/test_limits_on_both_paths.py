"""A gateway with the native router and one without it enforce the limits of a credential alike."""

import re
from typing import NamedTuple

import grpc
import pytest
from flotta_cluster.indexes.queries import set_range
from flotta_proto.flotta import access_pb2, indexes_pb2, txn_pb2
from flotta_proto.flotta import kv_tables_pb2 as kv
from flotta_proto.flotta.indexes_pb2_grpc import IndexesStub, IndexQueriesStub
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.txn_pb2_grpc import CrossShardStub, TransactionsStub
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition
from flotta_proto.kvdb.gateway_pb2 import Status

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.security.credential_users import Users, digest
from tests.simulation.transactions.cross_shard_steps import NUMBERS, absent, create, id_at, puts

pytestmark = pytest.mark.slow

CALLS_MAX = 12
ROW = b'{"a":1}'
TXN = txn_pb2.Txn(compares=absent(b"x").compares, success=puts(b"y").success)
WRITES = [{"put": {"key": b"p", "value": b"abc"}}, {"delete": {"key": b"d"}}]
TWO_TABLES = [{"name": "main", "txn": TXN}, {"name": "other", "txn": puts(b"z")}]
CALLS = {
    "get": (KvStub, "Get", kv.GetRequest(table="main", get={"key": b"row0"})),
    "put": (KvStub, "Put", kv.PutRequest(table="main", put={"key": b"key", "value": b"a value"})),
    "delete": (KvStub, "Delete", kv.DeleteRequest(table="main", delete={"key": b"absent key"})),
    "batch": (KvStub, "Batch", kv.BatchRequest(table="main", items=WRITES)),
    "scan": (KvStub, "Scan", kv.ScanRequest(table="main", scan={"prefix": b"row"})),
    "count": (KvStub, "Scan", kv.ScanRequest(table="main", scan={"prefix": b"row", "count_only": True})),
    "query": (IndexQueriesStub, "Query", indexes_pb2.QueryRequest(table="main", index="a")),
    "transaction": (TransactionsStub, "Commit", txn_pb2.CommitRequest(table="main", txn=TXN)),
    "across shards": (CrossShardStub, "Commit", txn_pb2.CrossShardRequest(tables=TWO_TABLES)),
}
READS = ("get", "scan", "count", "query")


class Result(NamedTuple):
    admitted: int
    refusal: str = ""  # without its time
    charged: int = 0


class Gateways:
    def __init__(self, cluster):
        self.cluster = cluster
        self.users = Users(cluster)
        self.python, self.native = sorted(cluster.world.gateways, key=lambda gateway: gateway.number % 2)
        create(self, "main", "other")
        index = {"name": "a", "fields": [{"path": "a", "type": "INT"}]}
        cluster.call(IndexesStub, "Create", indexes_pb2.CreateIndexRequest(table="main", index=index))
        for number in range(3):
            cluster.call(KvStub, "Put", kv.PutRequest(table="main", put={"key": b"row%d" % number, "value": ROW}))
        cluster.wait(2_000)
        self.definition = cluster.call(*CALLS["query"]).index_definition
        for gateway in (self.python, self.native):
            assert self.call(gateway, "across shards").code == Status.OK  # the router learns the home

    def grant(self, name, **limits):
        self.users.create(name)
        self.users.grant(name, access_pb2.WRITE, scope=access_pb2.ALL_TABLES, **limits)

    def begin(self, gateway, kind, token):
        stub, method, request = CALLS[kind]
        if kind == "across shards":
            request.ctx.request_id = f"{id_at(self)}{next(NUMBERS)}"  # the router needs its time
        if kind == "query":  # the router needs its range
            set_range(request, IndexDefinition.FromString(self.definition), self.definition)
        metadata = [("authorization", f"Bearer {token}")] if token else []
        return getattr(stub(self.cluster.channel(gateway.address)), method)(request, timeout=5, metadata=metadata)

    def call(self, gateway, kind, token=None):
        """The status; of a batch, that of its last item."""
        response = self.cluster.run(self.begin(gateway, kind, token))
        return response.results[-1].delete.status if kind == "batch" else response.status

    def call_until_refused(self, gateway, kind, token, limit):
        scheduler = self.cluster.world.world.scheduler
        began_ms = scheduler.now_ms
        for admitted in range(CALLS_MAX):
            asked_ms = scheduler.now_ms
            status = self.call(gateway, kind, token)
            if status.code not in (Status.OK, Status.NOT_FOUND):
                debt_ms = asked_ms - began_ms + 1_000 + status.retry_after_ms
                refusal = re.sub(r"[\d.]+ s more", "", f"{Status.Code.Name(status.code)}: {status.message}")
                return Result(admitted, refusal, round(debt_ms * limit / 1_000))
        return Result(CALLS_MAX)

    def native_answers(self):
        return self.cluster.world.world.transcript.counts["answered_without_python"]


@pytest.fixture(scope="module")
def gateways():
    with small_cluster(gateways=2) as cluster:
        yield Gateways(cluster)


@pytest.mark.parametrize(("option", "limit"), [("rate", 6), ("bytes", 37), ("keys", 9)])
def test_both_paths_charge_and_refuse_alike(gateways, option, limit):
    gateways.grant(option, **{option: limit})
    for kind in CALLS:
        expected = gateways.call_until_refused(gateways.python, kind, option, limit)
        before = gateways.native_answers()
        assert gateways.call_until_refused(gateways.native, kind, option, limit) == expected, kind
        # Python takes the first call and the refused one, so it must see what the router has charged in between.
        assert gateways.native_answers() - before == expected.admitted - 1 > 0, kind
        is_free = option == "bytes" and kind in READS
        assert is_free or expected.refusal.startswith(f"RATE_LIMITED: credential {option} is over its limit"), kind
        gateways.cluster.wait(3_000)


@pytest.mark.parametrize(("kind", "rate"), [("get", 1), ("scan", 1), ("across shards", 2)])
def test_a_call_that_python_takes_over_counts_once(gateways, kind, rate):
    """Each call uses the limit of one second. The router gives up after 1.5 s."""
    token = f"once-{kind.split()[0]}"
    gateways.grant(token, rate=rate)
    (node,) = gateways.cluster.world.storages
    assert gateways.call(gateways.native, kind, token).code == Status.OK
    node.pause()
    task = gateways.cluster.begin(gateways.begin(gateways.native, kind, token))
    gateways.cluster.wait(1_600)
    node.resume()
    assert gateways.call_until_refused(gateways.native, "get", token, rate).admitted == rate
    gateways.cluster.until(task.done)
    assert task.result().status.code == Status.OK


def test_a_lowered_limit_and_a_revocation_hold_at_once(gateways):
    gateways.grant("lowered", rate=1_000)
    assert gateways.call_until_refused(gateways.native, "get", "lowered", 1_000) == Result(CALLS_MAX)
    gateways.users.grant("lowered", access_pb2.WRITE, scope=access_pb2.ALL_TABLES, rate=2)
    assert gateways.call_until_refused(gateways.native, "get", "lowered", 2).admitted == 3
    gateways.grant("dropped", rate=1_000)
    assert gateways.call_until_refused(gateways.native, "get", "dropped", 1_000) == Result(CALLS_MAX)
    gateways.users.order("Drop", access_pb2.DropRequest(name="dropped", by="ann"))
    with pytest.raises(grpc.aio.AioRpcError, match="may have been revoked"):
        gateways.call(gateways.native, "get", "dropped")


def test_the_router_serves_no_expired_token(gateways):
    gateways.grant("rotated", rate=1_000)
    gateways.users.order("Rotate", access_pb2.RotateRequest(name="rotated", digest=digest("new"), keep_ms=700, by="a"))
    assert gateways.call_until_refused(gateways.native, "get", "rotated", 1_000) == Result(CALLS_MAX)
    gateways.cluster.wait(500)
    with pytest.raises(grpc.aio.AioRpcError, match="has expired"):
        gateways.call(gateways.native, "get", "rotated")
