"""The pipeline of a connection, without sockets and with a clock that the test sets."""

import random

import pytest
from flotta.transport.calls import CallQueue, Kind, Rpc
from flotta.transport.liveness import TICK_S
from flotta.transport.pipeline import CALL_BYTES_MAX, GREETING_S, PAUSE_S, SOON_S, STALL_S, UNKNOWN_PAUSE_S
from flotta.transport.status import Code
from flotta_proto.flotta.pipeline_pb2 import Header, Reply, ReplyFrame, RequestFrame
from h2.errors import ErrorCodes
from h2.settings import SettingCodes
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.harness.network.http2_peer import Peer, Wired

pytestmark = pytest.mark.slow

MIB = 1 << 20


def round_trip(wired, message=b"m", **named):
    """Make a call that succeeds. Returns whether it used a pipeline."""
    call = wired.submit(message, **named)
    wired.settle()
    is_pipelined = call.number in wired.peer.requests
    wired.peer.echo_all()
    wired.settle()
    assert call.reply == message
    return is_pipelined


def pipelined(peer=None):
    wired = Wired(peer=peer)
    assert [round_trip(wired), round_trip(wired)] == [False, True]
    wired.peer.frames.clear()
    return wired


@pytest.fixture
def wired():
    return pipelined()


def say(wired, *replies, **named):
    wired.peer.send(wired.peer.pipelines[-1], ReplyFrame(replies=replies, **named))
    return wired.settle()


def test_the_stream_has_the_token_and_no_deadline(wired):
    (stream,) = wired.peer.pipelines
    assert stream.headers["authorization"] == "Bearer t"
    assert "grpc-timeout" not in stream.headers


def test_parked_call_holds_no_place():
    wired = pipelined(Peer(requests_max=1))
    parked, second, third = (wired.submit(message) for message in (b"1", b"2", b"3"))
    notices = []
    parked.on_parked = lambda: notices.append(parked)
    wired.settle()
    assert second.stream is None
    say(wired, parked=[parked.number])
    assert notices == [parked] and second.stream is not None
    wired.peer.echo(parked.number)
    assert wired.settle() == [parked] and third.stream is None
    wired.peer.echo(second.number)
    assert wired.settle() == [second] and third.stream is not None


def test_rare_calls_open_no_pipeline():
    wired = Wired()
    for _ in range(3):
        assert not round_trip(wired)
        wired.wait(SOON_S + 0.5)
    assert wired.peer.pipelines == []


def test_simultaneous_calls_share_a_frame_and_complete_in_any_order(wired):
    first, second, third = (wired.submit(message) for message in (b"1", b"2", b"3"))
    wired.now_s += 2
    wired.settle()
    assert [[request.timeout_ms for request in frame.requests] for frame in wired.peer.frames] == [[3_000] * 3]
    wired.peer.echo(third.number, first.number)
    assert wired.settle() == [third, first]
    assert (first.reply, second.reply, third.reply) == (b"1", None, b"3")
    wired.peer.echo(second.number)
    assert wired.settle() == [second]
    assert wired.core.is_idle


def test_metadata_and_status_belong_to_one_call(wired):
    refused, other = wired.submit(metadata=(("x-a", "b"),)), wired.submit()
    wired.settle()
    assert [list(request.metadata) for request in wired.peer.frames[0].requests] == [
        [Header(name="x-a", value=b"b")],
        [],
    ]
    reply = Reply(number=refused.number, code=3, details="no", trailers=[Header(name="x-flotta-error", value=b"E")])
    assert say(wired, reply) == [refused]
    assert str(refused.failure) == "INVALID_ARGUMENT: no"
    assert refused.failure.trailers == {"x-flotta-error": "E"}
    assert not other.is_done()


def test_long_reply_is_chunked_and_interleaved_with_others(wired):
    long, short = wired.submit(), wired.submit()
    wired.settle()
    assert say(wired, Reply(number=long.number, message=b"a" * 70_000, more=True), Reply(number=short.number)) == [
        short
    ]
    assert say(wired, Reply(number=long.number, message=b"b")) == [long]
    assert long.reply == b"a" * 70_000 + b"b"


def test_an_endless_reply_fails_only_its_call(wired):
    endless, other = wired.submit(), wired.submit()
    wired.settle()
    while not say(wired, Reply(number=endless.number, message=bytes(MIB), more=True)):
        pass
    assert endless.failure.code is Code.RESOURCE_EXHAUSTED
    assert wired.peer.cancelled == [endless.number]
    assert not other.is_done()


def test_open_calls_respect_gateway_limit_and_flows_alternate():
    wired = pipelined(Peer(requests_max=2))
    busy = [wired.submit(flow="busy") for _ in range(5)]
    other = wired.submit(flow="other")
    wired.settle()
    assert list(wired.peer.requests) == [busy[0].number, other.number]
    wired.peer.echo(other.number)
    assert wired.settle() == [other]
    assert list(wired.peer.requests) == [busy[0].number, busy[1].number]


@given(st.lists(st.sampled_from("abc") | st.integers(0, 20), max_size=40))
def test_queue_keeps_each_call_until_it_is_removed_and_serves_flows_in_rounds(steps):
    """A letter adds a call to that flow. A number removes a call, which may have left already."""
    queue, calls, removed = CallQueue(), [], set()
    for step in steps:
        if isinstance(step, str):
            calls.append(Rpc(Kind.SHORT, step, b"", 1))
            queue.add(calls[-1])
        elif calls:
            removed.add(call := calls[step % len(calls)])
            queue.remove(call, 0)
    waiting, served = [call for call in calls if call not in removed], []
    assert sorted(queue, key=calls.index) == waiting
    while call := queue.first:
        served.append(call)
        queue.remove(call, 0)
    assert sorted(served, key=calls.index) == waiting
    rounds = [[other for other in waiting if other.flow == call.flow].index(call) for call in served]
    assert rounds == sorted(rounds)
    assert not queue._flows


def test_abandoned_call_frees_its_slot_and_gets_no_reply():
    wired = pipelined(Peer(requests_max=1))
    written, queued, last = wired.submit(), wired.submit(), wired.submit()
    wired.settle()
    assert [wired.give_up(call).was_sent for call in (written, queued)] == [True, False]
    wired.settle()
    assert wired.peer.cancelled == [written.number]
    assert list(wired.peer.requests) == [written.number, last.number]
    wired.peer.echo_all()
    assert wired.settle() == [last]
    assert wired.core.is_idle


@pytest.mark.parametrize("make", [pipelined, Wired])
def test_a_call_that_was_reported_as_not_sent_is_never_sent(make):
    """Another thread may send between `abandon` and `forget`."""
    wired = make()
    call = wired.submit(b"never")
    assert not wired.core.abandon(call, wired.now_s).was_sent
    assert b"never" not in wired.output()


@pytest.mark.parametrize("how", ["leaving", "goaway"])
def test_stopping_gateway_answers_open_calls_and_gets_no_more(wired, how):
    written = wired.submit(b"1")
    wired.settle()
    queued, (stream,) = wired.submit(b"2"), wired.peer.pipelines
    if how == "leaving":
        wired.peer.send(stream, ReplyFrame(leaving=True))
    else:
        wired.peer.go_away(stream.number)
    assert wired.settle() == [queued]
    assert not queued.failure.was_sent
    assert wired.core.is_leaving == (how == "leaving") and not wired.core.is_usable()
    wired.peer.echo(written.number)
    assert wired.settle() == [written]
    assert written.reply == b"1"
    assert wired.core.ended


@pytest.mark.parametrize("how", ["error", "ok", "reset", "refused", "goaway"])
def test_closed_stream_leaves_only_written_calls_in_doubt(wired, how):
    written = wired.submit()
    wired.settle()
    queued, (stream,) = wired.submit(), wired.peer.pipelines
    {
        "error": lambda: wired.peer.end(stream, 3, "broken%20pipe"),
        "ok": lambda: wired.peer.end(stream),
        "reset": lambda: wired.peer.reset(stream, ErrorCodes.INTERNAL_ERROR),
        "refused": lambda: wired.peer.reset(stream, ErrorCodes.REFUSED_STREAM),
        "goaway": lambda: wired.peer.go_away(0, ErrorCodes.INTERNAL_ERROR),
    }[how]()
    wired.settle()
    assert (written.failure.code, written.failure.was_sent) == (Code.UNAVAILABLE, True)
    assert how != "error" or written.failure.details == "broken pipe"
    wired.peer.requests.clear()
    wired.peer.echo_all()
    wired.settle()
    assert not queued.failure.was_sent if how == "goaway" else queued.reply == b"m"


def test_stalled_stream_is_half_closed_and_still_delivers_replies(wired):
    """Traefik reports a lost gateway only then."""
    slow = wired.submit()
    wired.settle()
    wired.wait(STALL_S - 1)
    assert not slow.stream.is_closing
    wired.wait(2)
    assert slow.stream.is_closing and not slow.is_done()
    assert say(wired, Reply(number=slow.number, message=b"late")) == [slow] and slow.reply == b"late"


def test_a_frame_that_cannot_be_parsed_ends_the_connection(wired):
    wired.peer.send(wired.peer.pipelines[0], b"\xff")
    wired.settle()
    assert "violated the protocol" in wired.core.ended


@pytest.mark.parametrize(
    ("how", "pause_s"), [("unknown", UNKNOWN_PAUSE_S), ("denied", PAUSE_S), ("leaving", PAUSE_S), ("silent", PAUSE_S)]
)
def test_missing_greeting_falls_back_to_single_calls_temporarily(how, pause_s):
    """A proxy that buffers requests makes the stream silent."""
    wired = Wired(peer=Peer(requests_max=0))
    round_trip(wired)
    call = wired.submit()
    wired.settle()
    (stream,) = wired.peer.pipelines
    assert call.stream is None, "it waits for the greeting"
    if how == "silent":
        wired.wait(GREETING_S + TICK_S)
        assert stream.is_reset
    elif how == "leaving":
        wired.peer.send(stream, ReplyFrame(leaving=True))
    else:
        wired.peer.end(stream, 12 if how == "unknown" else 7)
    wired.settle()
    wired.peer.echo_all()
    assert wired.settle() == [call]
    assert (call.reply, stream.messages) == (b"m", [])
    wired.peer.requests_max = 10
    for _ in range(10):
        assert not round_trip(wired) and not round_trip(wired)
        wired.now_s += pause_s / 10
    round_trip(wired)
    assert round_trip(wired)


@pytest.mark.parametrize("streams_max", [1, 2])
def test_calls_succeed_if_the_server_allows_few_streams(streams_max):
    wired = Wired(peer=Peer(settings={SettingCodes.MAX_CONCURRENT_STREAMS: streams_max}))
    calls = [wired.submit(bytes(60_000)) for _ in range(30)]
    for _ in calls:
        wired.settle()
        wired.peer.echo_all()
    wired.settle()
    assert all(call.reply == call.message for call in calls)


@pytest.mark.parametrize(
    ("count", "message", "metadata"),
    [(50, bytes(CALL_BYTES_MAX), ()), (3_000, b"key", (("traceparent", "0" * 55), ("tracestate", "a" * 512)))],
    ids=["long messages", "long metadata"],
)
def test_the_stream_is_replaced_before_the_body_limit_of_nginx(count, message, metadata):
    wired = pipelined(Peer(10_000, {SettingCodes.INITIAL_WINDOW_SIZE: 16 * MIB}))
    wired.peer.h2.increment_flow_control_window(16 * MIB)
    calls = [wired.submit(message, metadata=metadata) for _ in range(count)]
    wired.settle()
    assert len(wired.peer.requests) == count
    assert max(sum(stream.frame_sizes) for stream in wired.peer.pipelines) < MIB
    wired.peer.echo_all()
    wired.settle()
    assert all(call.reply == message for call in calls)
    assert [stream.has_ended for stream in wired.peer.pipelines[:-1]] == [True] * (len(wired.peer.pipelines) - 1)


@pytest.mark.parametrize("gap_s", [0.5, 9])
def test_the_stream_is_replaced_before_the_read_timeout_of_traefik(wired, gap_s):
    """One call is always open, so each replacement leaves one on the old stream."""
    opened_s, calls = {}, []
    for _ in range(int(70 / gap_s) + 1):
        calls.append(wired.submit(timeout_s=60))
        wired.settle()
        wired.peer.echo(*list(wired.peer.requests)[:-1])
        for stream in wired.peer.pipelines:
            assert stream.is_half_closed or wired.now_s + gap_s - opened_s.setdefault(stream, wired.now_s) < 60
        wired.wait(gap_s)
    wired.peer.echo_all()
    wired.settle()
    assert {call.reply for call in calls} == {b"m"}
    assert len(wired.peer.singles) == 1, "only the very first call went alone"


def test_a_single_slow_call_does_not_keep_the_request_open(wired):
    call = wired.submit(timeout_s=100)
    wired.wait(59)
    assert wired.peer.pipelines[0].is_half_closed
    wired.peer.echo_all()
    assert wired.settle() == [call]
    assert call.reply == b"m"


def test_new_token_opens_new_stream_while_old_one_drains(wired):
    calls = [wired.submit(token=token) for token in ("t", "new", "new")]
    wired.settle()
    old, new = wired.peer.pipelines
    assert [stream for stream, _ in wired.peer.requests.values()] == [old, new]
    assert (old.is_half_closed, new.headers["authorization"]) == (True, "Bearer new")
    wired.peer.echo_all()
    wired.settle()
    assert [call.reply for call in calls] == [b"m"] * 3


@settings(max_examples=settings().max_examples // 2)
@given(st.integers(0, 2**32), st.sampled_from([1, 7, 1_000]))
def test_each_call_is_sent_once_with_matching_token_and_reply(seed, requests_max):
    """Calls, tokens, cancellations and time are random, and both directions are split at random bytes."""
    chance, wired = random.Random(seed), Wired(peer=Peer(requests_max))
    wired.core._liveness.round_trip_s = 60  # bytes are held back for long, which must not cause a failover here
    peer, calls, token = wired.peer, [], "a"
    outgoing = incoming = b""

    def cut(data):
        size = chance.randint(0, min(len(data), chance.choice([3, 100, 200_000, 200_000])))
        return data[:size], data[size:]

    for number in range(60):
        token = chance.choice([token] * 6 + ["a", "b"])
        padding = bytes(chance.choice([0, 300, 60_000]))
        calls.append(wired.submit(f"{token} {number} ".encode() + padding, token=token, flow=chance.choice("xy")))
        if chance.random() < 0.1 and not (call := chance.choice(calls)).is_done():
            call.is_abandoned = True
            wired.core.forget(call, wired.now_s)
        wired.now_s += chance.choice([0, 0, 0, 0.3])
        data, outgoing = cut(outgoing + wired.output())
        peer.receive(data)
        peer.echo(*(number for number in peer.requests if chance.random() < 0.5))
        data, incoming = cut(incoming + peer.to_send())
        wired.deliver(data)
    peer.receive(outgoing)
    wired.deliver(incoming)
    for _ in calls:
        wired.settle()
        peer.echo_all()
    wired.settle()
    assert all(call.reply == call.message for call in calls if not call.is_abandoned)
    assert wired.core.is_idle
    sent = [(stream, message) for stream in peer.singles for message in stream.messages]
    for stream in peer.pipelines:
        frames = map(RequestFrame.FromString, stream.messages)
        sent += [(stream, request.message) for frame in frames for request in frame.requests]
    assert all(stream.headers["authorization"] == f"Bearer {message[:1].decode()}" for stream, message in sent)
    assert len({message for _, message in sent}) == len(sent)
