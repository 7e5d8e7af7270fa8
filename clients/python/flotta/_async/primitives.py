"""Locks, events and background tasks for the asyncio client.

`flotta._sync.primitives` has the same names for threads. Both are written by hand, as are `connection` and
`admission`. All other modules of `flotta._sync` are generated from those here.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
import math
import os
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, TypeVar

from flotta._observers.running_calls import background_context
from flotta._threads import start_thread
from flotta.errors import InvalidArgumentError

_LOG = logging.getLogger("flotta")
G = TypeVar("G")
T = TypeVar("T")
RUNS_IN_TURNS = True  # spawned work starts only after all tasks that are ready have run
Lock = asyncio.Lock
current_caller = asyncio.current_task
Interrupt = asyncio.CancelledError
_DETACHED: set[asyncio.Task[object]] = set()


def current_owner() -> object:
    """The process and its event loop. All connections that are made now belong to them."""
    return os.getpid(), asyncio.get_running_loop()


def is_gone(owner: object) -> bool:
    """Whether the event loop is closed, and its connections with it."""
    return isinstance(owner, tuple) and bool(owner[1].is_closed())


def from_any_thread(function: Callable[..., None]) -> Callable[..., None]:
    """A function that has this event loop call `function`."""
    loop = asyncio.get_running_loop()

    def schedule(*arguments: object) -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed, so no caller is waiting
            loop.call_soon_threadsafe(function, *arguments)

    return schedule


def run_in_thread(work: Callable[[], Coroutine[Any, Any, object]]) -> bool:
    """Run `work` in a new daemon thread, with an event loop of its own. False: no thread can be had."""
    return start_thread(lambda: asyncio.run(work()))


def cancellations() -> int:
    """How many requests to cancel the running task are pending."""
    task = asyncio.current_task()
    return 0 if task is None else task.cancelling()


def call_back(function: Callable[[], object], name: str) -> None:
    """Call a function of the program in its event loop, and log what it raises. It and its tasks are no part of the
    running call, whose deadline would shorten their own calls."""
    try:
        background_context().run(function)
    except Exception:
        _LOG.exception("%s failed", name)


async def returned_by(function: Callable[[G], Awaitable[T]], given: G) -> T:
    """The result of an `async def` function of the caller."""
    running = function(given)
    if not inspect.isawaitable(running):
        raise InvalidArgumentError("function is not an `async def`, which an AsyncClient needs; nothing was written")
    result = await running
    await asyncio.sleep(0)  # tasks that it has created begin their calls, which shows that it did not wait for them
    return result


async def run_all(work: Sequence[Callable[[], Awaitable[T]]]) -> list[T]:
    """The results of all functions, which run at the same time."""
    if len(work) < 2:
        return [await function() for function in work]
    return list(await asyncio.gather(*(function() for function in work)))


def detach(work: Callable[[], Coroutine[Any, Any, object]]) -> None:
    """Clean up after an `Interrupt`, in the background. The work must have a short deadline."""
    task = background_context().run(asyncio.create_task, work())
    _DETACHED.add(task)
    task.add_done_callback(_DETACHED.discard)


class Event:
    """An event that is set once. Any number of tasks may wait for it."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiters: dict[asyncio.Future[None], None] = {}  # the garbage collector skips an empty dict, but no set

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        for waiter in self._waiters:
            _wake(waiter)

    async def wait(self, timeout_s: float) -> bool:
        """Whether the event was set in time. It catches no TimeoutError, which may be the program's."""
        if not self._is_set:
            waiter = asyncio.get_running_loop().create_future()
            timer = None if timeout_s == math.inf else waiter.get_loop().call_later(timeout_s, _wake, waiter)
            try:
                self._waiters[waiter] = None
                await waiter
            finally:
                self._waiters.pop(waiter, None)
                if timer is not None:
                    timer.cancel()
        return self._is_set


def _wake(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)


def spawn(work: Callable[[], Coroutine[Any, Any, object]], on_cancel: Callable[[], object]) -> object:
    """Run work that ends by itself, from the next turn on. The caller must keep the result until then.

    `on_cancel` is called if the program cancels the task. That may be before the work has begun, or entered its `try`.
    """

    def report(task: asyncio.Task[object]) -> None:
        if task.cancelled():
            on_cancel()

    loop = asyncio.get_running_loop()
    may_start_eagerly = loop.get_task_factory() is not None
    task = loop.create_task(_in_next_turn(work) if may_start_eagerly else work())
    task.add_done_callback(report)
    return task


async def _in_next_turn(work: Callable[[], Coroutine[Any, Any, object]]) -> object:
    await asyncio.sleep(0)
    return await work()


class Background:
    """A task that runs beside the calls until it ends or is stopped. `interrupt` ends its waiting;
    work that soon ends by itself needs none."""

    def __init__(
        self, work: Callable[[], Coroutine[Any, Any, object]], interrupt: Callable[[], object] = lambda: None
    ) -> None:
        self._interrupt = interrupt
        self._task = background_context().run(asyncio.create_task, work())

    def is_done(self) -> bool:
        return self._task.done()

    async def stop(self) -> None:
        """Return when the task has ended."""
        self._interrupt()
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)
