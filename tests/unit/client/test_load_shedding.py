"""The SDK's limiter before a simulated server, and the errors of calls that run out of time."""

from collections import Counter, deque

import flotta
import pytest
from flotta._async.channels import AsyncChannels
from flotta._core.load_shedding import Limiter
from flotta.transport.status import Code, RpcError
from flotta_proto.kvdb.gateway_pb2 import GetResponse, Status

TIMEOUT_S = 5
RATE = 200  # requests per second


def simulate(arrivals, requests=1, is_up=lambda _: True, counted_from_s=0):
    """The outcomes within a minute. A call makes its `requests` in sequence. Late ones cost work too."""
    limiter = Limiter()
    queue = deque()
    outcomes = Counter()
    for tick in range(60 * RATE):
        now_s = tick / RATE
        if now_s == counted_from_s:
            outcomes.clear()
        for number in range(arrivals(now_s)):
            if limiter.admits(TIMEOUT_S, now_s):
                queue.append((now_s, number, requests))
                limiter.open.add((now_s, number))
            else:
                outcomes["refused"] += 1
        if not queue or not (is_up(now_s) or now_s - queue[0][0] >= TIMEOUT_S):
            continue
        began_s, number, left = queue.popleft()
        is_served = now_s - began_s < TIMEOUT_S
        limiter.record(now_s - began_s, TIMEOUT_S, now_s, is_served=is_served)
        if is_served and left > 1:
            queue.append((began_s, number, left - 1))
        else:
            limiter.open.remove((began_s, number))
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
    limiter.open.update(range(500))
    limiter.record(4, TIMEOUT_S, 0, is_served=True)
    limiter.record(5, TIMEOUT_S, 0, is_served=False)
    admitted = []
    for tick in range(40):
        admitted.append(limiter.admits(TIMEOUT_S, tick / 10))
        limiter.record(0.001, TIMEOUT_S, tick / 10, is_served=True)
    assert (admitted[0], admitted[-1]) == (False, True)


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
