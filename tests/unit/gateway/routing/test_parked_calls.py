"""Calls that wait for a shard are parked, within limits of their own."""

import asyncio

import pytest
from flotta_cluster.shard_map import ShardMap
from flotta_gateway.dispatch.node_call import reply_to
from flotta_gateway.dispatch.parked_calls import PROBES_MAX
from flotta_gateway.dispatch.reply_memory import LARGE_LIMIT_BYTES
from flotta_gateway.faces.flotta.kv_handlers import TableKvHandlers
from flotta_proto.flotta import kv_tables_pb2 as pb
from flotta_proto.flotta.kv_pb2 import BatchResponse
from flotta_proto.flotta.storage_pb2 import GET, Operation, Reply
from flotta_proto.kvdb.coordinator_pb2 import DEAD, ClusterState
from flotta_proto.kvdb.gateway_pb2 import EVENTUAL, GetResponse, PutResponse, Status
from flotta_runtime.rpc.turn_service import PARK, TurnCall

from tests.harness.waiting import until
from tests.unit.gateway.gateway_support import NODES, Cluster, Peer, Replies
from tests.unit.gateway.routed_requests import Routed

READ = pb.GetRequest(table="default", get={"key": b"k"})
STALE_READ = pb.GetRequest(table="default", get={"key": b"k", "options": {"consistency": EVENTUAL}})
MIB = 1 << 20


class Gateway(Cluster, Replies):
    """A dispatcher with its handlers, and the server that they answer to."""

    def __init__(self, **settings):
        Cluster.__init__(self, **settings)
        Replies.__init__(self)
        self.parked = []
        self._handlers = TableKvHandlers(self.door())
        self._calls = 0

    def park(self, call):
        self.parked.append(call)

    def take(self, method, request, count=1):
        number = [path.rpartition("/")[2] for path in self._handlers.paths].index(method)
        numbers = range(self._calls, self._calls + count)
        self._calls += count
        message = request.SerializeToString()
        self._handlers.take([TurnCall(call, number, message, None, None, Peer()) for call in numbers], self)

    def lose_quorum(self):
        self.current = map_without_quorum()
        self.dispatcher.map_changed()

    def codes(self, response=GetResponse):
        return [response.FromString(reply).status.code for reply in self.replies.values()]


def map_without_quorum():
    nodes = {"up": {"node_id": "up", "address": NODES[0]}, "down": {"node_id": "down", "address": NODES[1]}}
    nodes["down"]["status"] = DEAD
    shards = {"shard-0": {"shard_id": "shard-0", "leader": "up", "replicas": list(nodes)}}
    return ShardMap().with_state(
        ClusterState(map_version=2, partitioning={"num_shards": 1}, nodes=nodes, shards=shards)
    )


@pytest.fixture
async def start():
    started = []

    def start(**settings):
        started.append(Gateway(**settings))
        return started[-1]

    yield start
    for gateway in started:
        gateway.dispatcher.close()
        assert (gateway.dispatcher._parked.calls, gateway.dispatcher._parked._bytes) == ({}, 0)


async def test_request_is_parked_once_when_it_first_backs_off(start):
    gateway = start()
    gateway.take("Get", READ)
    for code in (Status.TIMEOUT, Status.TIMEOUT, Status.OK):
        await until(gateway.sent)
        assert not gateway.replies
        gateway.answer(code)
        assert gateway.parked == [0]
    gateway.take("Get", READ)
    gateway.answer()
    assert (gateway.parked, gateway.codes()) == ([0], [Status.OK] * 2)


async def test_request_of_a_handler_task_is_parked(start):
    gateway = start()

    def park():
        gateway.park(7)
        asyncio.get_running_loop().call_soon(task.cancel)

    async def handle():
        PARK.set(park)
        await reply_to(gateway.dispatcher, "default", Operation(kind=GET, key=b"k"), 60_000)

    task = asyncio.create_task(handle())
    await until(gateway.sent)
    gateway.answer(Status.TIMEOUT)
    assert gateway.parked == [7]
    await asyncio.wait([task])


async def test_waiting_calls_leave_half_of_the_gateway_to_others(start):
    gateway = start(requests_max=10)
    gateway.take("Get", READ, 10)
    gateway.answer(Status.TIMEOUT)
    assert (len(gateway.parked), gateway.codes()) == (5, [Status.RATE_LIMITED] * 5)
    gateway.take("Get", READ, 5)
    gateway.answer()
    assert gateway.codes()[5:] == [Status.OK] * 5


async def test_write_in_doubt_waits_beyond_that_limit(start):
    gateway = start(requests_max=10)
    put = {"key": b"k", "ctx": {"request_id": "r"}, "options": {"require_idempotency": True}}
    gateway.take("Put", pb.PutRequest(table="default", put=put), 10)
    gateway.answer(Status.TIMEOUT)
    assert (len(gateway.parked), gateway.codes(PutResponse)) == (5, [])


async def test_results_of_a_waiting_batch_count_against_the_limit(start):
    gateway = start(request_bytes_max=32 * MIB)
    gateway.take("Batch", pb.BatchRequest(table="default", items=[{"get": {"key": key}} for key in (b"a", b"b")]), 3)
    large = Reply(code=Status.OK, value=bytes(6 * MIB))
    for key, reply in ((b"a", large), (b"b", Reply(code=Status.TIMEOUT))):
        for node in gateway.nodes.values():
            attempts = [attempt for frame in node.frames for attempt in frame if attempt.owner.key == key]
            gateway.dispatcher.replied(node.address, [(attempt, reply) for attempt in attempts])
    assert gateway.parked == [0, 1]
    assert [result.get.status.code for result in BatchResponse.FromString(gateway.replies[2]).results] == [
        Status.OK,
        Status.RATE_LIMITED,
    ]


async def test_replies_to_parked_reads_need_memory(start):
    gateway = start()
    gateway.dispatcher.reply_memory.hold(LARGE_LIMIT_BYTES - 2 * MIB)
    gateway.take("Get", READ, 5)
    gateway.answer(Status.TIMEOUT)
    await until(lambda: len(gateway.sent()) == 5)
    gateway.answer(value=bytes(MIB))
    assert gateway.codes() == [Status.OK] * 2 + [Status.RATE_LIMITED] * 3


async def test_shard_without_a_quorum_gets_only_probes_until_one_succeeds(start):
    gateway = start()
    gateway.lose_quorum()
    gateway.take("Get", READ, 100)
    assert (len(gateway.parked), len(gateway.sent())) == (100, PROBES_MAX)
    gateway.answer()
    await until(lambda: len(gateway.sent()) == 100 - PROBES_MAX)
    gateway.answer()
    assert gateway.codes() == [Status.OK] * 100


async def test_stale_reads_need_no_quorum(start):
    gateway = start()
    gateway.lose_quorum()
    gateway.take("Get", STALE_READ, 100)
    assert (gateway.parked, len(gateway.sent())) == ([], 100)


def test_router_sends_only_stale_reads_to_a_shard_without_a_quorum():
    routed = Routed(map_without_quorum())
    routed.router.serve(["/flotta.kv.v2.Kv/Get"])
    assert not routed.offer(1, 0, READ)
    assert routed.offer(2, 0, STALE_READ)
