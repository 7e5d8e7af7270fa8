"""A pytest plugin that makes timeouts end asynchronous tests, and shows what their tasks were waiting for.

pytest-timeout raises once, in whatever code is running. If that is a callback or a background task, the event loop
keeps the exception, and the test would hang forever. So would a teardown that waits for the same thing as its test.
"""

from __future__ import annotations

import asyncio
import inspect
import signal
import sys
from collections.abc import Generator
from types import FrameType
from typing import Any

import pytest

REPEAT_S = 30


@pytest.hookimpl(wrapper=True, optionalhook=True)
def pytest_timeout_set_timer(settings: Any) -> Generator[None, object, object]:
    result = yield
    fail = signal.getsignal(signal.SIGALRM)
    if settings.method != "signal" or not callable(fail):
        return result

    def on_alarm(number: int, frame: FrameType | None) -> None:
        _print_tasks()
        fail(number, frame)

    signal.signal(signal.SIGALRM, on_alarm)
    signal.setitimer(signal.ITIMER_REAL, settings.timeout, min(settings.timeout, REPEAT_S))
    return result


def _print_tasks() -> None:
    """`Task.print_stack` would show only the outermost coroutine."""
    try:
        tasks = asyncio.all_tasks()
    except RuntimeError:  # no event loop is running
        return
    for task in tasks:
        print(f"task {task.get_name()}, cancelled {task.cancelling()} times:", file=sys.stderr)
        coroutine: object = task.get_coro()
        while inspect.iscoroutine(coroutine) and (frame := coroutine.cr_frame):
            print(f"  {frame.f_code.co_filename}:{frame.f_lineno} in {frame.f_code.co_name}", file=sys.stderr)
            coroutine = coroutine.cr_await
