"""A backoff can last longer than planned, as on a busy machine. If that leaves no time for another attempt, the
caller gets the result of the last one, not an unknown outcome."""

from __future__ import annotations

import flotta
import pytest
from flotta import AsyncClient, Put
from flotta._core.requests.attempts import Attempts
from flotta_proto.kvdb import gateway_pb2 as gw

from tests.harness.client.fake_gateway import FakeGateway

BUSY = gw.Status(code=gw.Status.RATE_LIMITED, message="busy", retry_after_ms=30)
UNREACHABLE = "127.0.0.1:1"


@pytest.fixture(autouse=True)
def oversleep(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every pause lasts until after the deadline."""
    pause_s = Attempts.next_pause_s
    monkeypatch.setattr(Attempts, "next_pause_s", lambda attempts: pause_s(attempts) + 0.6)


async def test_overload_is_still_reported_after_a_long_backoff(gateway: FakeGateway) -> None:
    async with AsyncClient(gateway.address, timeout_ms=500) as client:
        await client.get("k", timeout_ms=20_000)  # connected
        gateway.seen.clear()
        gateway.script = [BUSY] * 4
        with pytest.raises(flotta.RateLimitedError):
            await client.put("k", "v")
        with pytest.raises(flotta.RateLimitedError):
            await client.count()
        (result,) = await client.batch([Put("k", "v")], return_errors=True)
        assert isinstance(result, flotta.RateLimitedError)
        assert len(gateway.seen) == 3


async def test_a_gateway_that_was_never_reached_leaves_no_doubt() -> None:
    async with AsyncClient(UNREACHABLE, timeout_ms=500) as client:
        with pytest.raises(flotta.UnavailableError, match="no gateway can be reached"):
            await client.put("k", "v")
