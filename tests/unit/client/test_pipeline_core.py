"""The core of a pipeline without sockets: bytes and requests in, bytes and finished requests out."""

import random

import grpc
import pytest
from flotta.pipeline.core import PipelineCore
from flotta.pipeline.requests import OpenRequest
from flotta_proto.flotta.pipeline_pb2 import Reply, ReplyFrame
from hyperframe.frame import GoAwayFrame
from pipeline_peer import PipelinePeer


def request(message=b"m", method="/a.B/C", lane="", metadata=()):
    return OpenRequest(method, message, 5.0, metadata, lane)


def exchange(core, peer, now_s=0.0):
    """All bytes to where they belong, until both are silent. Returns what was finished."""
    finished = []
    while data := core.to_send(now_s):
        peer.receive(data)
        if back := peer.to_send():
            finished += core.received(back, now_s)
    return finished


def said(core, peer):
    """What the peer's newest words finish."""
    return core.received(peer.to_send(), 0.0) + exchange(core, peer)


@pytest.fixture
def peer():
    return PipelinePeer()


@pytest.fixture
def core(peer):
    made = PipelineCore("localhost:7000", metadata=(("authorization", "Bearer t"),))
    exchange(made, peer)
    assert made.is_usable
    return made


def ask(core, *requests):
    assert all(core.ask(pipeline_request) for pipeline_request in requests)
    return requests


def test_the_stream_is_opened_as_grpc_has_it(core, peer):
    assert peer.headers[":path"] == "/flotta.pipeline.v1.Pipeline/Open"
    assert peer.headers["content-type"] == "application/grpc"
    assert peer.headers["te"] == "trailers"
    assert peer.headers["authorization"] == "Bearer t"


def test_no_request_is_taken_before_the_gateway_has_greeted():
    assert not PipelineCore("localhost:7000").ask(request())


def test_requests_of_one_moment_leave_in_one_frame_and_are_answered_in_any_order(core, peer):
    first, second, third = ask(core, request(b"1"), request(b"2"), request(b"3"))
    exchange(core, peer, now_s=2.0)
    assert [len(frame.requests) for frame in peer.frames] == [3]
    assert {pipeline_request.timeout_ms for pipeline_request in peer.requests.values()} == {3_000}
    peer.answer(third.number, first.number)
    assert said(core, peer) == [third, first]
    assert (first.reply, second.reply, third.reply) == (b"1", None, b"3")
    peer.answer(second.number)
    assert said(core, peer) == [second]
    assert core.is_idle


def test_a_reply_has_the_status_of_its_request_alone(core, peer):
    refused, served = ask(core, request(metadata=(("x-a", "b"),)), request())
    exchange(core, peer)
    (header,) = peer.requests[refused.number].metadata
    assert (header.name, header.value) == ("x-a", b"b")
    reply = Reply(number=refused.number, code=3, details="no")
    reply.trailers.add(name="x-flotta-error", value=b"E")
    peer.say(ReplyFrame(replies=[reply]))
    assert said(core, peer) == [refused]
    assert refused.failure.code() is grpc.StatusCode.INVALID_ARGUMENT
    assert refused.failure.details() == "no"
    assert refused.failure.trailing_metadata() == (("x-flotta-error", "E"),)
    assert not served.is_done


def test_a_long_reply_comes_in_parts_with_others_between(core, peer):
    long, short = ask(core, request(), request())
    exchange(core, peer)
    peer.say(ReplyFrame(replies=[Reply(number=long.number, message=b"a" * 70_000, more=True)]))
    peer.say(ReplyFrame(replies=[Reply(number=short.number, message=b"s")]))
    assert said(core, peer) == [short]
    peer.say(ReplyFrame(replies=[Reply(number=long.number, message=b"b")]))
    assert said(core, peer) == [long]
    assert long.reply == b"a" * 70_000 + b"b"


def test_an_endless_reply_ends_its_request_alone(core, peer):
    endless, other = ask(core, request(), request())
    exchange(core, peer)
    finished = []
    while endless not in finished:
        peer.say(ReplyFrame(replies=[Reply(number=endless.number, message=bytes(1 << 20), more=True)]))
        finished += said(core, peer)
    assert endless.failure.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    assert peer.cancelled == [endless.number]
    assert not other.is_done


def test_no_more_requests_are_open_than_the_gateway_takes_and_every_lane_has_its_turn():
    core, peer = PipelineCore("localhost:7000"), PipelinePeer(requests_max=2)
    exchange(core, peer)
    busy = ask(core, *(request(lane="busy") for _ in range(5)))
    (pipeline_request,) = ask(core, request(lane="other"))
    exchange(core, peer)
    assert list(peer.requests) == [busy[0].number, pipeline_request.number]
    peer.answer(pipeline_request.number)
    assert said(core, peer) == [pipeline_request]
    assert list(peer.requests) == [busy[0].number, busy[1].number]


def test_what_is_given_up_makes_room_and_gets_no_reply():
    core, peer = PipelineCore("localhost:7000"), PipelinePeer(requests_max=1)
    exchange(core, peer)
    written, waiting, last = ask(core, request(), request(), request())
    exchange(core, peer)
    core.give_up(written)
    core.give_up(waiting)
    exchange(core, peer)
    assert peer.cancelled == [written.number]
    assert list(peer.requests) == [written.number, last.number]
    peer.answer(written.number, last.number)
    assert said(core, peer) == [last]
    assert core.is_idle


def test_a_request_whose_time_is_over_tells_whether_it_was_sent_and_others_were_answered():
    core, peer = PipelineCore("localhost:7000"), PipelinePeer(requests_max=2)
    exchange(core, peer)
    first, second, unsent = ask(core, request(), request(), request())
    exchange(core, peer, now_s=1.0)
    core.expire_one(unsent, 5.0)
    assert (unsent.failure.was_sent, unsent.failure.others_answered) == (False, False)
    peer.answer(second.number)
    assert core.received(peer.to_send(), 4.5) == [second]
    core.expire_one(first, 5.0)
    assert (first.failure.was_sent, first.failure.others_answered) == (True, True)


def test_a_gateway_that_hangs_answers_no_others_however_short_the_timeouts_are(core, peer):
    (answered,) = ask(core, request())
    exchange(core, peer, now_s=10.0)
    peer.answer(answered.number)
    assert core.received(peer.to_send(), 10.1) == [answered]
    first, second = ask(core, request(), request())
    exchange(core, peer, now_s=10.2)
    core.expire_one(first, 10.5)
    assert not first.failure.others_answered
    (third,) = ask(core, request())
    exchange(core, peer, now_s=10.6)
    peer.answer(second.number)
    core.received(peer.to_send(), 10.7)
    core.expire_one(third, 10.8)
    assert third.failure.others_answered


def test_a_gateway_that_leaves_answers_what_it_has_and_gets_no_more(core, peer):
    (written,) = ask(core, request(b"1"))
    exchange(core, peer)
    (waiting,) = ask(core, request(b"2"))
    peer.say(ReplyFrame(leaving=True))
    assert core.received(peer.to_send(), 0.0) == [waiting]
    assert not waiting.failure.was_sent
    assert not core.ask(request())
    peer.answer(written.number)
    assert said(core, peer) == [written]
    assert written.reply == b"1"


def test_goaway_is_the_same_as_leaving(core, peer):
    (written,) = ask(core, request(b"1"))
    exchange(core, peer)
    peer.answer(written.number)
    goaway = GoAwayFrame(last_stream_id=1).serialize()
    assert core.received(goaway + peer.to_send(), 0.0) == [written]
    assert written.reply == b"1"
    assert not core.is_usable


@pytest.mark.parametrize("how", ["trailers", "reset", "goaway", "nonsense"])
def test_when_the_stream_ends_what_was_written_is_lost_and_what_was_not_may_go_elsewhere(core, peer, how):
    (written,) = ask(core, request())
    exchange(core, peer)
    (waiting,) = ask(core, request())
    if how == "trailers":
        peer.end(13, "broken%20pipe")
    elif how == "reset":
        peer.connection.reset_stream(1)
    elif how == "goaway":
        peer.connection.close_connection(error_code=2)
    else:
        peer.connection.send_data(1, b"\0\0\0\0\1\xff")
    finished = core.received(peer.to_send(), 0.0)
    assert finished == [written, waiting]
    assert [pipeline_request.failure.was_sent for pipeline_request in finished] == [True, False]
    assert {pipeline_request.failure.code() for pipeline_request in finished} == {grpc.StatusCode.UNAVAILABLE}
    if how == "trailers":
        assert written.failure.details() == "broken pipe"


def test_an_older_gateway_says_that_it_does_not_know_the_method():
    core, peer = PipelineCore("localhost:7000"), PipelinePeer(requests_max=0)
    exchange(core, peer)
    peer.end(12)
    core.received(peer.to_send(), 0.0)
    assert core.ended.code() is grpc.StatusCode.UNIMPLEMENTED
    assert not core.has_greeted


def test_a_gateway_that_says_nothing_is_asked_and_then_given_up(core, peer):
    """Also when every request has timed out before."""
    for now_s in (1.0, 6.0):
        (pipeline_request,) = ask(core, request())
        peer.receive(core.to_send(now_s))
        assert not core.is_silent(now_s + 4.0)
        core.give_up(pipeline_request)
    assert not core.is_silent(12.0)
    ping = core.to_send(12.0)
    assert core.is_silent(17.0)
    peer.receive(ping)
    core.received(peer.to_send(), 17.0)
    assert not core.is_silent(100.0)


@pytest.mark.parametrize("seed", range(4))
def test_bytes_may_be_cut_anywhere(seed):
    """Random requests, answers, parts and cancellations; each wire hands over a random number of bytes at a time."""
    chance = random.Random(seed)
    core, peer = PipelineCore("localhost:7000"), PipelinePeer(requests_max=chance.choice([1, 7, 1_000]))
    sent, back = b"", b""
    messages, finished, given_up = {}, [], set()
    left = 200
    while left or not core.is_idle:
        sent += core.to_send(0.0)
        cut = chance.randint(0, min(len(sent), chance.choice([3, 100, 100_000])))
        peer.receive(sent[:cut])
        sent = sent[cut:]
        if core.is_usable and left and chance.random() < 0.5:
            left -= 1
            pipeline_request = request(
                chance.randbytes(chance.choice([0, 1, 300, 60_000])), lane=str(chance.randint(0, 3))
            )
            messages[pipeline_request] = pipeline_request.message
            ask(core, pipeline_request)
        if messages and chance.random() < 0.05:
            pipeline_request = chance.choice([*messages])
            if not pipeline_request.is_done and pipeline_request not in given_up:
                core.give_up(pipeline_request)
                given_up.add(pipeline_request)
        if peer.requests and chance.random() < 0.5:
            number = chance.choice([*peer.requests])
            message = peer.requests.pop(number).message
            half = chance.randint(0, len(message))
            if chance.random() < 0.3:
                peer.say(ReplyFrame(replies=[Reply(number=number, message=message[:half], more=True)]))
                message = message[half:]
            peer.say(ReplyFrame(replies=[Reply(number=number, message=message)]))
        back += peer.to_send()
        cut = chance.randint(0, min(len(back), chance.choice([3, 100, 100_000])))
        finished += core.received(back[:cut], 0.0)
        back = back[cut:]
    assert len(finished) == len(set(finished))
    assert set(finished) == set(messages) - given_up
    assert all(pipeline_request.reply == messages[pipeline_request] for pipeline_request in finished)
