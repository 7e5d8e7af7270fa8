"""Waits for a condition in real time: `wait_until` blocks, and `until` is its asynchronous form.

Both return the condition's result, and fail with an AssertionError after the timeout. A timeout only ends a test that
would hang, so it is generous. For virtual time, see `CalmCluster.until`.

Only the standard library is imported: the portable tests and those of frameworks run without the server's packages.
"""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable
from typing import Any

TIMEOUT_S = 60.0
STATE_PAUSE_S = 0.01
REQUEST_PAUSE_S = 0.25  # a request takes CPU time from the servers that the test waits for


def wait_until(
    condition: Callable[[], Any],
    what: str = "",
    timeout_s: float = TIMEOUT_S,
    *,
    accept: Callable[[Any], object] = bool,
    max_pause_s: float = 0.02,
    sleep: Callable[[float], object] = time.sleep,
) -> Any:
    """Polls until the result is true, or until `accept` takes it. `sleep` can do I/O that the condition depends on."""
    start_s = time.monotonic()
    while True:
        result = condition()
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError("an asynchronous condition needs `await until(...)`")
        if accept(result):
            return result
        waited_s = time.monotonic() - start_s
        if waited_s >= timeout_s:
            raise _timed_out(condition, what, timeout_s, result)
        sleep(_pause_s(waited_s, max_pause_s))


async def until(
    condition: Callable[[], Any],
    what: str = "",
    timeout_s: float = TIMEOUT_S,
    *,
    accept: Callable[[Any], object] = bool,
    retry_on: tuple[type[Exception], ...] = (),
    sleep: Callable[[float], Awaitable[object]] = asyncio.sleep,
) -> Any:
    """Like `wait_until`. An asynchronous condition counts as a request, and is polled less often.

    An exception of the condition ends the wait, unless it is listed in `retry_on`.
    """
    loop = asyncio.get_running_loop()
    start_s = loop.time()
    max_pause_s = STATE_PAUSE_S
    last: object = None
    try:
        async with asyncio.timeout(timeout_s) as timeout:
            while True:
                try:
                    result = condition()
                    if inspect.isawaitable(result):
                        max_pause_s = REQUEST_PAUSE_S
                        result = await result
                except retry_on as error:
                    last = error
                else:
                    if accept(result):
                        return result
                    last = result
                await sleep(_pause_s(loop.time() - start_s, max_pause_s))
    except TimeoutError as error:
        if timeout.expired():
            raise _timed_out(condition, what, timeout_s, last) from error
        raise


def _pause_s(waited_s: float, max_pause_s: float) -> float:
    """Backs off, so that short waits end promptly and long ones are cheap."""
    pause_s = max(waited_s / 2, max_pause_s / 10)
    return min(pause_s, max_pause_s)


def _timed_out(condition: object, what: str, timeout_s: float, last: object) -> AssertionError:
    return AssertionError(f"{what or condition}: not within {timeout_s:g} s; last result: {last!r}")
