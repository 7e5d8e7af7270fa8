"""Locks, events and background threads for the blocking client.

`flotta._async.primitives` has the same names for asyncio. Both are written by hand, as are `connection` and
`admission`. All other modules here are generated from those of `flotta._async`.
"""

from __future__ import annotations

import inspect
import logging
import math
import os
import threading
from collections.abc import Callable, Sequence
from contextvars import copy_context
from functools import partial
from typing import TypeVar

from flotta._core.requests.deadlines import within_deadline_s
from flotta._observers.running_calls import background_context
from flotta._spare_threads import run_in_spare_thread
from flotta._threads import Event as Event
from flotta._threads import start_thread
from flotta.errors import InvalidArgumentError

_LOG = logging.getLogger("flotta")
G = TypeVar("G")
T = TypeVar("T")
RUNS_IN_TURNS = False  # spawned work may start at once
Lock = threading.RLock  # a signal handler may call while its own thread has it
current_owner = os.getpid  # all connections that are made now belong to the process
run_in_thread = start_thread
Interrupt = KeyboardInterrupt
_STOP_TIMEOUT_S = 5.0


def current_caller() -> object:
    """The running thread; with gevent, the greenlet."""
    return threading.current_thread()


def is_gone(owner: object) -> bool:
    """Always False: closing connections of a parent process here would end them there, too."""
    return False


def from_any_thread(function: Callable[..., None]) -> Callable[..., None]:
    return function


def cancellations() -> int:
    """Always 0: threads are not cancelled."""
    return 0


def _new_thread(work: Callable[[], object]) -> threading.Thread:
    def run() -> None:
        try:
            work()
        finally:
            # A forked child inherits greenlets, but `threading` has forgotten them there, and raises KeyError when one
            # ends. Asking for the current thread registers it again.
            threading.current_thread()

    return threading.Thread(target=run, name="flotta", daemon=True)


def call_back(function: Callable[[], object], name: str) -> None:
    """Call a function of the program in a thread of its own, because it may take long, or wait for a thread that is in
    a call. Without a thread, it runs here, but outside the deadline of the running call."""

    def run() -> None:
        try:
            background_context().run(function)
        except BaseException:  # a sys.exit would otherwise go unnoticed
            _LOG.exception("%s failed", name)

    try:
        _new_thread(run).start()
    except RuntimeError:  # no further thread can be had
        run()


def returned_by(function: Callable[[G], T], given: G) -> T:
    """The result of a function of the caller."""
    result = function(given)
    if inspect.isawaitable(result):
        if inspect.iscoroutine(result):
            result.close()
        raise InvalidArgumentError("function is an `async def`: it needs an AsyncClient; nothing was written")
    return result


def run_all(work: Sequence[Callable[[], T]]) -> list[T]:
    """The results of all functions, which run at the same time."""
    if len(work) < 2:
        return [one() for one in work]
    results: dict[int, T] = {}
    errors: list[Exception] = []

    def run(position: int, done: Event) -> None:
        try:
            results[position] = work[position]()
        except Exception as error:
            errors.append(error)
        finally:
            done.set()

    others = {position: Event() for position in range(1, len(work))}
    for position, done in others.items():
        if not start_thread(partial(copy_context().run, run, position, done)):
            run(position, done)
    results[0] = work[0]()
    for done in others.values():
        done.wait(math.inf)  # each function has a deadline
    if errors:
        raise errors[0]
    return [results[position] for position in range(len(work))]


def detach(work: Callable[[], object]) -> None:
    """Clean up after an `Interrupt`, in the background, if a thread can be had. The work must have a short deadline."""
    start_thread(work)


def spawn(work: Callable[[], object], _on_cancel: Callable[[], object]) -> object:
    """Run work that ends by itself. Cheaper than `Background`, because `Thread.start` waits for the new thread, and for
    a lock that all threads need to start and end. RuntimeError if no thread can be had."""
    run_in_spare_thread(work)
    return None


class Background:
    """A thread that runs beside the calls until it ends or is stopped. `interrupt` ends its waiting;
    work that soon ends by itself needs none. RuntimeError if no thread can be had."""

    def __init__(self, work: Callable[[], object], interrupt: Callable[[], object] = lambda: None) -> None:
        self._interrupt = interrupt
        self._thread = _new_thread(work)
        self._thread.start()

    def is_done(self) -> bool:
        return not self._thread.is_alive()

    def stop(self) -> None:
        """Return when the thread has ended. When the thread calls this itself, it ends afterwards."""
        self._interrupt()
        if self._thread is not threading.current_thread():
            self._thread.join(within_deadline_s(_STOP_TIMEOUT_S))
