"""Many requests on one stream: each has its own reply, status, deadline and end."""

from __future__ import annotations

import asyncio
import queue
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import grpc
import pytest
from flotta._async.channels import AsyncChannels
from flotta._sync.channels import Channels
from flotta.transport.calls import Kind, Rpc
from flotta_proto.flotta.pipeline_pb2 import Header, ReplyFrame, Request, RequestFrame

from tests.harness.waiting import wait_until
from tests.unit.native.rpc_harness import METHODS, STREAM, TIMEOUT_S, UNARY, Served, channel_to, served

OPEN = "/flotta.pipeline.v1.Pipeline/Open"
ALL = [*METHODS, (OPEN, True)]


class Pipeline:
    """A client's end of the stream."""

    def __init__(self, channel: grpc.Channel, metadata: Sequence[tuple[str, str]] = ()) -> None:
        self._said: queue.Queue[RequestFrame | None] = queue.Queue()
        method = channel.stream_stream(
            OPEN, request_serializer=RequestFrame.SerializeToString, response_deserializer=ReplyFrame.FromString
        )
        self.call: Any = method(iter(self._said.get, None), metadata=metadata, timeout=TIMEOUT_S)
        self.first = next(self.call)

    def send(self, *requests: Request, cancelled: Sequence[int] = ()) -> None:
        self._said.put(RequestFrame(requests=requests, cancelled=cancelled))

    def end(self) -> None:
        self._said.put(None)

    def replies(self, count: int) -> dict[int, tuple[int, str, bytes]]:
        """Code, details and message of so many requests, by number, in the order in which they ended."""
        found: dict[int, tuple[int, str, bytes]] = {}
        parts: dict[int, bytes] = {}
        while len(found) < count:
            for reply in next(self.call).replies:
                parts[reply.number] = parts.get(reply.number, b"") + reply.message
                if not reply.more:
                    found[reply.number] = (reply.code, reply.details, parts.pop(reply.number))
        return found


def ask(number: int, message: bytes = b"", **more: Any) -> Request:
    return Request(**{"number": number, "method": UNARY, "message": message, **more})


@contextmanager
def pipeline(running: Served, *metadata: tuple[str, str]) -> Iterator[Pipeline]:
    with channel_to(running.address) as channel:
        yield Pipeline(channel, metadata)


def is_idle(running: Served) -> bool:
    stats = running.server.stats()
    return (stats.calls, stats.request_bytes, stats.reply_bytes) == (0, 0, 0)


def test_each_request_has_its_own_reply_and_waits_for_no_other() -> None:
    with served(echo=False, methods=ALL, streams_per_connection_max=100) as running, pipeline(running) as client:
        assert client.first.requests_max == 50
        client.send(ask(1, b"slow"), ask(2, b"quick"))
        slow, quick = wait_until(lambda: len(running.unary) == 2 and running.unary)
        running.server.reply_many([(quick[0], b"done"), (slow[0], 7, "no: 5 % of it", None, [("why", "b")])])
        frame = next(client.call)
        assert [(reply.number, reply.code, reply.details, reply.message) for reply in frame.replies] == [
            (2, 0, "", b"done"),
            (1, 7, "no: 5 % of it", b""),
        ]
        assert list(frame.replies[1].trailers) == [Header(name="why", value=b"b")]
        client.end()
        assert next(client.call, None) is None
        assert client.call.code() is grpc.StatusCode.OK
        wait_until(lambda: is_idle(running))


def test_a_thousand_requests_at_once_are_answered_in_few_frames() -> None:
    with served(methods=ALL, streams_per_connection_max=4_000) as running, pipeline(running) as client:
        client.send(*(ask(number, b"%d" % number) for number in range(1, 1_001)))
        replies = client.replies(1_000)
        assert replies == {number: (0, "", b"%d" % number) for number in range(1, 1_001)}
        assert running.server.stats().messages_out < 300


def test_metadata_of_the_stream_and_of_the_request_arrive_together() -> None:
    with served(methods=ALL) as running, pipeline(running, ("authorization", "Bearer x")) as client:
        own = [
            Header(name="lock", value=b"7"),
            Header(name="raw-bin", value=b"\x00\xff"),
            Header(name="te", value=b"x"),
        ]
        client.send(ask(1, metadata=own), ask(2))
        client.replies(2)
        assert [sorted(call[3]) for call in running.unary] == [
            [("authorization", "Bearer x"), ("lock", "7"), ("raw-bin", b"\x00\xff")],
            [("authorization", "Bearer x")],
        ]


def test_deadline_affects_only_its_own_request() -> None:
    with served(echo=False, methods=ALL) as running, pipeline(running) as client:
        client.send(ask(1, timeout_ms=30), ask(2))
        assert client.replies(1) == {1: (4, "the deadline has passed", b"")}
        first, second = running.unary
        wait_until(lambda: running.ended == [first[0]])
        running.server.reply_many([(first[0], b"late"), (second[0], b"in time")])
        assert client.replies(1) == {2: (0, "", b"in time")}
        assert first[4] <= 30 and second[4] is None


def test_cancelled_request_is_reported_and_its_number_freed() -> None:
    with served(echo=False, methods=ALL) as running, pipeline(running) as client:
        client.send(ask(1), ask(2))
        wait_until(lambda: len(running.unary) == 2)
        client.send(cancelled=[1, 99])
        wait_until(lambda: running.ended == [running.unary[0][0]])
        client.send(ask(1, b"again"))
        wait_until(lambda: len(running.unary) == 3)
        running.server.reply_many([(call[0], call[2]) for call in running.unary])
        assert client.replies(2) == {2: (0, "", b""), 1: (0, "", b"again")}


def test_parked_request_is_reported_once_and_holds_no_place() -> None:
    with served(echo=False, methods=ALL, streams_per_connection_max=4) as running, pipeline(running) as client:
        client.send(ask(1), ask(2))
        first, second = wait_until(lambda: len(running.unary) == 2 and running.unary)
        running.server.park(first[0])
        assert next(client.call).parked == [1]
        running.server.park(first[0])
        running.server.park(second[0])
        assert next(client.call).parked == [2]
        running.server.reply_many([(first[0], b"")])
        assert client.replies(1).keys() == {1}
        client.send(ask(3), ask(4), ask(5), cancelled=[2])
        assert client.replies(1) == {5: (8, "too many requests are open on this stream: the limit is 2", b"")}


def test_unservable_request_is_refused_and_others_continue() -> None:
    with served(echo=False, methods=ALL, streams_per_connection_max=4) as running, pipeline(running) as client:
        client.send(ask(1, method="/test.Echo/Other"), ask(2, method=STREAM), ask(3, method=OPEN))
        client.send(ask(4), ask(5), ask(6))
        replies = client.replies(4)
        assert {number: code for number, (code, _, _) in replies.items()} == {1: 12, 2: 12, 3: 12, 6: 8}
        assert replies[1][1] == "there is no unary method /test.Echo/Other"
        assert replies[6][1] == "too many requests are open on this stream: the limit is 2"
        running.server.reply_many(
            [(call[0], b"") for call in wait_until(lambda: len(running.unary) == 2 and running.unary)]
        )
        assert client.replies(2).keys() == {4, 5}


@pytest.mark.parametrize(
    ("requests", "text"),
    [
        ([ask(1), ask(1)], "request number 1 is 0 or belongs to an open request"),
        ([ask(0)], "request number 0 is 0 or belongs to an open request"),
        ([ask(1, metadata=[Header(name="a b", value=b"x")])], '"a b" cannot be the name of metadata'),
    ],
)
def test_protocol_violation_is_reported_to_the_client(requests: list[Request], text: str) -> None:
    with served(echo=False, methods=ALL) as running, pipeline(running) as client:
        client.send(*requests)
        with pytest.raises(grpc.RpcError) as error:
            next(client.call)
        assert error.value.details() == text
        wait_until(lambda: is_idle(running) and len(running.ended) == len(running.unary))


def test_malformed_frame_is_refused() -> None:
    with served(methods=ALL) as running, channel_to(running.address) as channel:
        call: Any = channel.stream_stream(OPEN)(iter([b"\x0a\x05abc"]), timeout=TIMEOUT_S)
        with pytest.raises(grpc.RpcError) as error:
            list(call)
        assert error.value.details() == "a frame is no flotta.pipeline.v1.RequestFrame"


def test_long_reply_yields_to_others() -> None:
    """Also where the client takes only what fits its window."""
    long = bytes(range(256)) * 40_000
    with served(echo=False, methods=ALL) as running, pipeline(running) as client:
        client.send(ask(1), ask(2), ask(3))
        calls = wait_until(lambda: len(running.unary) == 3 and running.unary)
        running.server.reply_many([(calls[0][0], long), (calls[1][0], b"short"), (calls[2][0], long[1:])])
        replies = client.replies(3)
        assert next(iter(replies)) == 2
        assert replies == {1: (0, "", long), 2: (0, "", b"short"), 3: (0, "", long[1:])}
        wait_until(lambda: running.server.stats().reply_bytes == 0)


def test_a_cancelled_request_gets_no_more_of_its_reply() -> None:
    with served(echo=False, methods=ALL) as running, pipeline(running) as client:
        client.send(ask(1))
        (call,) = wait_until(lambda: running.unary)
        running.server.reply_many([(call[0], bytes(10 << 20))])
        assert next(client.call).replies[0].more
        client.send(cancelled=[1])
        wait_until(lambda: running.server.stats().reply_bytes < 1 << 20)


def test_unread_replies_pause_further_requests() -> None:
    """More replies than a client of grpc takes unread."""
    with served(methods=ALL, streams_per_connection_max=20) as running, pipeline(running) as client:
        for frame in range(200):
            client.send(*(ask(20 * frame + number, method="x" * 10_000) for number in range(1, 21)))
        wait_until(lambda: running.server.stats().request_bytes >= 1 << 20)
        assert {code for code, _, _ in client.replies(4_000).values()} == {12}
        wait_until(lambda: running.server.stats().request_bytes == 0)


def test_request_metadata_has_the_same_limit_as_a_call() -> None:
    with served(echo=False, methods=ALL, metadata_bytes_max=1_024) as running, pipeline(running) as client:
        client.send(ask(1, metadata=[Header(name="a", value=b"x")] * 100), ask(2, metadata=[Header(name="a")] * 20))
        assert client.replies(1) == {1: (8, "the request has 3800 bytes of metadata: the limit is 1024", b"")}
        wait_until(lambda: [len(call[3]) for call in running.unary] == [20])
        assert running.server.stats().request_bytes > 20 * 32


def test_requests_per_frame_are_limited() -> None:
    with served(methods=ALL) as running, channel_to(running.address) as channel:
        for empty in (b"\x0a\x00" * 200_000, b"\x10\x07" * 200_000, b"\x12\xc0\x9a\x0c" + b"\x07" * 200_000):
            call: Any = channel.stream_stream(OPEN)(iter([empty]), timeout=TIMEOUT_S)
            with pytest.raises(grpc.RpcError) as error:
                list(call)
            assert error.value.details() == "a frame has too many requests: the limit is 131072"


def test_disconnected_client_leaves_nothing_behind() -> None:
    with served(echo=False, methods=ALL) as running:
        with pipeline(running) as client:
            client.send(*(ask(number, b"x" * 1_000, timeout_ms=60_000) for number in range(1, 101)))
            wait_until(lambda: len(running.unary) == 32)  # more of one connection are shown once some have replies
        wait_until(lambda: sorted(running.ended) == sorted(call[0] for call in running.unary))
        wait_until(lambda: is_idle(running))
        assert running.server.stats().timers == 0


def test_nothing_is_sent_on_a_stream_that_ended_unread() -> None:
    """A blocking client that is idle answers no pings, nor does a loop that is busy: these are there before the end."""
    with served(methods=ALL, keepalive_ms=500, keepalive_timeout_ms=500) as running:

        def is_ended(count: int) -> bool:
            stats = running.server.stats()
            return (stats.keepalive_timeouts, stats.connections) == (count, 0)

        def request() -> Rpc:
            return Rpc(Kind.SHORT, UNARY, b"echo", time.monotonic() + TIMEOUT_S)

        async def call_twice() -> None:
            channels = AsyncChannels(None)
            await channels.call(running.address, request())
            wait_until(lambda: is_ended(2))
            assert (await channels.call(running.address, request())).reply == b"echo"
            await channels.close()

        channels = Channels(None)
        channels.call(running.address, request())
        wait_until(lambda: is_ended(1))
        assert channels.call(running.address, request()).reply == b"echo", "only calls that were not sent are retried"
        channels.close()
        asyncio.run(call_twice())


def test_open_requests_are_answered_after_the_client_has_half_closed() -> None:
    """The SDK relies on this when it replaces its stream."""
    with served(echo=False, methods=ALL) as running, pipeline(running) as client:
        client.send(ask(1), ask(2, timeout_ms=50))
        client.end()
        assert client.replies(1).keys() == {2}
        running.server.reply_many([(running.unary[0][0], b"late")])
        assert client.replies(1) == {1: (0, "", b"late")}
        assert next(client.call, None) is None
        assert client.call.code() is grpc.StatusCode.OK


def test_stopping_server_answers_open_requests_and_notifies_the_client() -> None:
    with served(echo=False, methods=ALL) as running, pipeline(running) as busy, pipeline(running) as idle:
        busy.send(ask(1))
        (call,) = wait_until(lambda: running.unary)
        running.server.drain()
        assert next(busy.call) == ReplyFrame(leaving=True)
        running.server.reply_many([(call[0], b"last")])
        assert busy.replies(1) == {1: (0, "", b"last")}
        for client in (busy, idle):
            with pytest.raises(grpc.RpcError) as error:
                list(client.call)
            assert (error.value.code(), error.value.details()) == (
                grpc.StatusCode.UNAVAILABLE,
                "the server is stopping",
            )
