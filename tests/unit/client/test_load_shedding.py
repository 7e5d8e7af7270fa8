"""The SDK's limiter before a simulated server, and the errors of calls that run out of time."""

from collections import Counter, deque

import flotta
import pytest
from flotta._async.channels import AsyncChannels
from flotta._core.load_shedding import Limiter, Limiters
from flotta.transport.calls import SHORT, Rpc
from flotta.transport.status import Code, RpcError
from flotta_proto.kvdb.gateway_pb2 import GetResponse, Status

from tests.harness.network.http2_peer import Wired

TIMEOUT_S = 5
RATE = 200  # requests per second


def request_at(now_s, timeout_s=TIMEOUT_S):
    return Rpc(SHORT, "", b"", now_s + timeout_s)


def simulate(arrivals, requests=1, is_up=lambda _: True, counted_from_s=0):
    """The outcomes within a minute. A call makes its `requests` in sequence. Late ones cost work too."""
    limiter = Limiter()
    queue = deque()
    outcomes = Counter()
    for tick in range(60 * RATE):
        now_s = tick / RATE
        if now_s == counted_from_s:
            outcomes.clear()
        for _ in range(arrivals(now_s)):
            if limiter.admits(TIMEOUT_S, now_s):
                request = request_at(now_s)
                queue.append((now_s, request, requests))
                limiter.open[request] = False  # it is sent at once
            else:
                outcomes["refused"] += 1
        if not queue or not (is_up(now_s) or now_s - queue[0][0] >= TIMEOUT_S):
            continue
        began_s, request, left = queue.popleft()
        is_served = now_s - began_s < TIMEOUT_S
        limiter.record(now_s - began_s, TIMEOUT_S, now_s, is_served=is_served)
        if is_served and left > 1:
            queue.append((began_s, request, left - 1))
        else:
            del limiter.open[request]
            outcomes["ok" if is_served else "late"] += 1
    return outcomes


def test_bursts_that_fit_are_never_refused():
    assert simulate(lambda now_s: 990 if now_s % 5 == 0 else 0) == {"ok": 12 * 990}


@pytest.mark.parametrize("requests", [1, 4])
def test_overload_keeps_the_rate(requests):
    outcomes = simulate(lambda _: 2, requests, counted_from_s=30)
    assert outcomes["ok"] > 0.95 * 30 * RATE / requests
    assert set(outcomes) == {"ok", "refused"}


def test_burst_after_an_overload_is_not_refused():
    assert simulate(lambda now_s: {0: 1_200, 7: 900}.get(now_s, 0), counted_from_s=7) == {"ok": 900}


def test_outage_is_not_taken_for_overload():
    assert set(simulate(lambda _: 1, is_up=lambda now_s: now_s < 10)) == {"ok", "late"}


def test_limit_outgrows_calls_that_wait_for_a_lost_shard():
    limiter = Limiter()
    limiter.open.update({request_at(0): False for _ in range(500)})
    limiter.record(4, TIMEOUT_S, 0, is_served=True)
    limiter.record(5, TIMEOUT_S, 0, is_served=False)
    admitted = []
    for tick in range(40):
        admitted.append(limiter.admits(TIMEOUT_S, tick / 10))
        limiter.record(0.001, TIMEOUT_S, tick / 10, is_served=True)
    assert (admitted[0], admitted[-1]) == (False, True)


def test_overload_sheds_only_old_calls_that_have_not_begun():
    limiter = Limiter()
    limiter.open = {request_at(1): True, request_at(2): False, request_at(5): True, request_at(1, 60): True}
    limiter.record(4, TIMEOUT_S, 5, is_served=True)
    assert not any(request.is_shed for request in limiter.open)
    limiter.record(5, TIMEOUT_S, 5, is_served=False)
    assert [request.is_shed for request in limiter.open] == [True, False, False, False]


@pytest.mark.parametrize(
    ("others", "age_s", "page_s", "ends"),
    [(99, 6, 2, True), (99, 4.6, 4.6, True), (9, 6, 2, False), (99, 4.6, 2, False), (99, 60, 1, False)],
)
def test_count_ends_only_if_it_is_late_in_a_slow_crowd_that_keeps_growing(others, age_s, page_s, ends):
    limiter = Limiter()
    limiter.open = {request_at(0): False for _ in range(others)}
    limiter.record(page_s, TIMEOUT_S, age_s, is_served=True)
    assert not limiter.ends_count(age_s, page_s, TIMEOUT_S, age_s)
    assert limiter.admits(TIMEOUT_S, age_s) != ends
    assert limiter.ends_count(age_s, page_s, TIMEOUT_S, age_s) == ends


def test_short_timeouts_do_not_shed_calls_with_long_ones():
    limiters = Limiters()
    assert limiters.of("Get", "a", 0.3) is not limiters.of("Get", "a", 5)
    assert limiters.of("Get", "a", 4.9) is limiters.of("Get", "a", 5)


def test_shed_request_fails_only_if_it_was_not_sent():
    wired = Wired()
    sent = wired.submit(b"sent")
    wired.settle()
    before, shed, after = map(wired.submit, [b"before", b"shed", b"after"])
    sent.is_shed = True
    shed.is_shed = True
    assert wired.settle() == [shed]
    assert not shed.failure.was_sent
    wired.peer.echo_all()
    wired.settle()
    assert [call.reply for call in (sent, before, shed, after)] == [b"sent", b"before", None, b"after"]


@pytest.mark.parametrize(("was_sent", "error"), [(False, flotta.RateLimitedError), (True, flotta.OutcomeUnknownError)])
async def test_shed_write_is_in_doubt_if_it_was_sent(monkeypatch, was_sent, error):
    async def shed(_channels, _address, call, *_):
        call.is_shed = True
        raise RpcError(Code.DEADLINE_EXCEEDED, "Deadline Exceeded", was_sent=was_sent)

    monkeypatch.setattr(AsyncChannels, "call", shed)
    async with flotta.AsyncClient("127.0.0.1:1") as client:
        with pytest.raises(error):
            await client.put("k", "v")


@pytest.fixture(params=["client", "gateway"])
async def late_client(request, monkeypatch):
    """All its calls time out. The parameter says who notices first."""

    async def time_out(_channels, _address, call, *_):
        if request.param == "client":
            raise RpcError(Code.DEADLINE_EXCEEDED, "Deadline Exceeded")
        call.reply = GetResponse(status=Status(code=Status.TIMEOUT, message="too late")).SerializeToString()
        return call

    monkeypatch.setattr(AsyncChannels, "call", time_out)
    async with flotta.AsyncClient("127.0.0.1:1") as client:
        yield client


READS = {
    "get": lambda client: client.get("k"),
    "scan": lambda client: anext(aiter(client.scan())),
    "count": lambda client: client.count(),
    "query": lambda client: anext(aiter(client.table("t").index("i").scan(1))),
    "index count": lambda client: client.table("t").index("i").count(1),
    "snapshot": lambda client: client.table("t").snapshot().__aenter__(),
    "queue stats": lambda client: client.queue("q").stats(),
}


@pytest.mark.parametrize("read", READS)
async def test_late_read_is_unavailable_and_keeps_its_earlier_class(late_client, read):
    with pytest.raises(flotta.UnavailableError) as caught:
        await READS[read](late_client)
    assert isinstance(caught.value, flotta.OutcomeUnknownError)
    assert "quorum" not in str(caught.value)


async def test_late_write_is_never_unavailable(late_client):
    for write in (late_client.put("k", "v"), late_client.delete("k"), late_client.conditional().put("k", "v").commit()):
        with pytest.raises(flotta.OutcomeUnknownError) as caught:
            await write
        assert not isinstance(caught.value, flotta.UnavailableError)


async def test_shedding_refuses_only_new_calls_of_its_kind(late_client, monkeypatch):
    with pytest.raises(flotta.UnansweredReadError):
        await READS["scan"](late_client)
    (limiter,) = late_client._calls.cluster._limiters.values()
    assert not limiter.open
    limiter.is_shedding = True
    monkeypatch.setattr(limiter, "admits", lambda *_: False)
    with pytest.raises(flotta.RateLimitedError, match="overloaded"):
        await READS["scan"](late_client)
    for admitted in (late_client.get("k"), anext(aiter(late_client.scan(token=b"next")))):
        with pytest.raises(flotta.UnansweredReadError):
            await admitted


async def test_shed_batch_is_not_built(monkeypatch):
    limiter = Limiter()
    limiter.is_shedding = True
    monkeypatch.setattr(limiter, "admits", lambda *_: False)
    monkeypatch.setattr(Limiters, "of", lambda *_: limiter)
    async with flotta.AsyncClient("127.0.0.1:1") as client:
        assert await client.batch([]) == []
        monkeypatch.delattr("flotta._async.calls.requests_of")
        with pytest.raises(flotta.RateLimitedError, match="overloaded"):
            await client.get_many(["a", "b"])
