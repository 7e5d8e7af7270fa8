"""How a storage node sends replies: frames, limits, budget accounting, and shutdown."""

from __future__ import annotations

import asyncio

import grpc.aio
from flotta_proto.flotta import storage_pb2 as pb
from flotta_storage.requests.budget import OVERHEAD_BYTES, Budget
from flotta_storage.requests.connection import FRAME_BYTES, UNSENT_BYTES_MAX, Answer, Connection, Connections
from flotta_storage.serving.shards_service import ShardsService

from tests.harness.waiting import until
from tests.unit.storage.handler_setup import Silent


def new_connection(wakes: list[None] | None = None) -> tuple[Budget, Connection]:
    budget = Budget(10, 1 << 30)
    return budget, Connection(budget, Silent(), lambda: None if wakes is None else wakes.append(None))


def calls(frame: pb.ReplyFrame | None) -> list[int]:
    assert frame is not None
    return [reply.call for reply in frame.replies]


def test_frames_are_bounded_and_lose_nothing() -> None:
    budget, connection = new_connection()
    sizes = [0, FRAME_BYTES * 2, 10, FRAME_BYTES, 1]
    connection.answer([pb.Reply(call=number, value=b"v" * size) for number, size in enumerate(sizes)], 0)
    assert budget.bytes == sum(sizes) + 5 * OVERHEAD_BYTES
    observed = []
    while (frame := connection.take()) is not None:
        size = sum(len(reply.value) + OVERHEAD_BYTES for reply in frame.replies)
        assert size <= FRAME_BYTES or len(frame.replies) == 1
        observed += calls(frame)
        before = budget.bytes
        connection.sent()
        assert budget.bytes == connection.unsent_bytes == before - size
    assert observed == [0, 1, 2, 3, 4]
    assert budget.bytes == 0


def test_reply_replaces_its_request_in_the_budget_until_sent() -> None:
    budget, connection = new_connection()
    assert budget.take(1_000) and budget.take(2_000)
    connection.answer([pb.Reply(value=b"v" * 10)], 1_000)
    assert (budget.requests, budget.bytes) == (1, 2_000 + 10 + OVERHEAD_BYTES)
    connection.answer([pb.Reply()], 0)  # of a request that was never admitted
    assert (budget.requests, budget.bytes) == (1, 2_000 + 10 + 2 * OVERHEAD_BYTES)
    assert connection.take() is not None
    connection.sent(left=100)
    assert (budget.bytes, connection.unsent_bytes) == (2_100, 100)
    connection.sent(left=200)
    assert connection.unsent_bytes == 100, "what is sent never counts again"
    connection.sent()
    connection.close()
    connection.answer([pb.Reply(value=b"late")], 2_000)
    assert (budget.requests, budget.bytes) == (0, 0)


def test_unsent_frame_is_retried_before_the_rest() -> None:
    budget, connection = new_connection()
    connection.answer([pb.Reply(call=number, value=b"v" * (FRAME_BYTES // 2)) for number in range(3)], 0)
    assert calls(connection.take()) == [0]
    second = connection.take()
    assert second is not None and calls(second) == [1]
    connection.put_back(second)
    connection.answer([pb.Reply(call=3)], 0)
    assert [calls(connection.take()) for _ in range(2)] == [[1], [2, 3]]
    assert connection.take() is None
    connection.leave()
    last = connection.take()
    assert last is not None and last.leaving
    connection.put_back(last)
    last = connection.take()
    assert last is not None and last.leaving and connection.take() is None
    assert budget.bytes == connection.unsent_bytes > 0
    connection.sent()
    assert budget.bytes == connection.unsent_bytes == 0


def test_replies_for_a_closed_connection_hold_no_budget() -> None:
    wakes: list[None] = []
    budget, connection = new_connection(wakes)
    connection.answer([pb.Reply(value=b"v" * 1_000)], 0)
    assert budget.bytes and len(wakes) == 1
    connection.close()
    assert budget.bytes == 0
    connection.answer([pb.Reply(value=b"late")], 0)
    assert budget.bytes == 0 and len(wakes) == 1


async def test_leave_waits_for_every_gateway_until_its_timeout() -> None:
    def open_one() -> Connection:
        return connections.open(lambda: None)

    connections = Connections(Budget(10, 1 << 30), Silent())
    await connections.leave(60_000)  # no connections
    both = open_one(), open_one()
    leaving = asyncio.create_task(connections.leave(60_000))
    await asyncio.sleep(0)
    for connection in both:
        frame = connection.take()
        assert frame is not None and frame.leaving
    connections.close(both[0])
    await asyncio.sleep(0)
    assert not leaving.done() and connections.leaving
    connections.close(both[1])
    await leaving
    open_one()
    await connections.leave(1)  # this one never goes
    assert len(connections) == 1


class Context:
    """A gRPC stream whose other end is the test."""

    def __init__(self) -> None:
        self.incoming: asyncio.Queue[object] = asyncio.Queue()
        self.written: list[pb.ReplyFrame] = []
        self.writable = asyncio.Event()
        self.writable.set()
        self.reads = 0

    def invocation_metadata(self) -> tuple[tuple[str, str], ...]:
        return ()

    async def send_initial_metadata(self, metadata: object) -> None:
        pass

    async def read(self) -> object:
        self.reads += 1
        return await self.incoming.get()

    async def write(self, frame: pb.ReplyFrame) -> None:
        await self.writable.wait()
        self.written.append(frame)


async def test_slow_gateway_gets_backpressure_and_all_replies_after_half_close() -> None:
    big = b"v" * (UNSENT_BYTES_MAX // 2)

    class Handler:
        def handle(self, requests: list[pb.Operation], answer: Answer) -> None:
            answer([pb.Reply(call=request.call, value=big) for request in requests], 0)

    budget, context = Budget(10, 1 << 30), Context()
    connections = Connections(budget, Silent())
    handler: object = Handler()
    service = ShardsService(handler, handler, None, connections, None)  # type: ignore[arg-type]
    context.writable.clear()
    serving = asyncio.create_task(service.Execute(None, context))  # type: ignore[arg-type]
    for call in range(4):
        context.incoming.put_nowait(pb.OperationFrame(operations=[pb.Operation(call=call)]))
    await until(lambda: budget.bytes > UNSENT_BYTES_MAX)
    for _ in range(20):
        await asyncio.sleep(0)
    assert context.reads == 2, "no further frame is read"
    context.incoming.put_nowait(grpc.aio.EOF)
    context.writable.set()
    async with asyncio.timeout(60):
        await serving
    assert [call for frame in context.written for call in calls(frame)] == [0, 1, 2, 3]
    assert budget.bytes == 0 and len(connections) == 0
