"""Concurrent callers share one read of each key."""

from __future__ import annotations

import asyncio
from unittest import mock

import pytest
from flotta_runtime.single_flight import SingleFlight


async def test_only_a_current_read_may_have_begun_before_the_call() -> None:
    flights: SingleFlight[str, int] = SingleFlight()
    has_begun = asyncio.Event()
    may_end = asyncio.Event()
    reads = 0

    async def read() -> int:
        nonlocal reads
        reads += 1
        has_begun.set()
        await may_end.wait()
        return reads

    early = [flights.next("a", read), flights.next("a", read)]
    await has_begun.wait()
    late = [flights.current("a", read), flights.next("a", read), flights.next("a", read)]
    assert await flights.next("b", mock.AsyncMock(return_value=7)) == 7
    may_end.set()
    assert await asyncio.gather(*early, *late) == [1, 1, 1, 2, 2]
    assert not flights.pending


async def test_error_is_shared_and_the_next_read_is_new() -> None:
    flights: SingleFlight[str, int] = SingleFlight()
    read = mock.AsyncMock(side_effect=[ZeroDivisionError, 5])
    for outcome in [flights.current("a", read), flights.current("a", read)]:
        with pytest.raises(ZeroDivisionError):
            await outcome
    assert await flights.current("a", read) == 5
