"""Measures an observed call. The layers below it add their counts through a context variable.

That variable is never reset, because a call can be interrupted, or end in another context. Ended calls are skipped.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from contextlib import ExitStack
from contextvars import Context, ContextVar, copy_context
from dataclasses import replace
from itertools import islice
from typing import Any, Final, Self

from flotta._core.requests.deadlines import leave_deadlines
from flotta._core.tracing import leave_trace
from flotta._core.transactions.running_functions import leave_transactions
from flotta._observers.call_info import KEYS_MAX, CallInfo, SpanDetails
from flotta._observers.registry import BLOCK_OBSERVERS, OnEnd, current_observers, notify
from flotta.models import Data

_INNERMOST: Final[ContextVar[CallCounts | None]] = ContextVar("flotta_call", default=None)


class CallCounts:
    """A block that gets the counts of the requests in it, instead of the call around it."""

    outer: CallCounts | None = None
    has_ended = False
    rows: int | None = None
    retries = 0
    reruns = 0
    keys: tuple[bytes, ...] = ()
    error: type[BaseException] | None = None
    details: SpanDetails | None = None

    def __enter__(self) -> Self:
        self.outer = innermost()
        _INNERMOST.set(self)
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        self.has_ended = True


class RunningCall(CallCounts):
    """An observed call in progress.

    Reports its block to the observers that exist when it begins. With `only_tracer`, it only has a span.
    """

    details: SpanDetails
    outcome = ""

    def __init__(self, call: CallInfo, details: SpanDetails, *, only_tracer: bool = False) -> None:
        self.call = call
        self.details = details
        self._only_tracer = only_tracer

    def __enter__(self) -> Self:
        with ExitStack() as endings:
            for observer in current_observers(only_tracer=self._only_tracer):
                if (on_end := notify(observer.begin, self.call, self.details)) is not None:
                    endings.callback(self._report, on_end, wants_keys=observer.wants_keys)
            self._endings = endings.pop_all()
        self._began_s = time.perf_counter()
        return super().__enter__()

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        with self._endings:
            super().__exit__(error)
            duration_ms = (time.perf_counter() - self._began_s) * 1000
            self.call = replace(
                self.call,
                rows=self.rows,
                duration_ms=duration_ms,
                retries=self.retries,
                reruns=self.reruns,
                error=error or self.error,
                outcome=self.outcome,
            )
        del self.details  # the context keeps this object, which must not keep the client's connections

    def _report(self, on_end: OnEnd, *, wants_keys: bool) -> None:
        notify(on_end, replace(self.call, keys=self.keys) if wants_keys else self.call)


def details_of(owner: Any) -> SpanDetails:
    """For a call of a client, or of one of its handles."""
    return SpanDetails(owner._calls.connections.server_address)


def innermost() -> CallCounts | None:
    counts = _INNERMOST.get()
    while counts is not None and counts.has_ended:
        counts = counts.outer
    return counts


def note_retries(count: int = 1) -> None:
    if (counts := innermost()) is not None:
        counts.retries += count


def note_rerun() -> None:
    if (counts := innermost()) is not None:
        counts.reruns += 1


def note_rows(rows: int) -> None:
    if (counts := innermost()) is not None:
        counts.rows = rows


def note_keys(keys: Iterable[object]) -> None:
    """Invalid keys are left to the call's own checks."""
    if (counts := innermost()) is not None:
        valid = [key for key in islice(keys, KEYS_MAX) if isinstance(key, Data)]
        counts.keys = tuple(key.encode(errors="replace") if isinstance(key, str) else bytes(key) for key in valid)


def note_error(error: type[BaseException]) -> None:
    """For a failure that is handled within the call, so that the call itself raises nothing."""
    if (counts := innermost()) is not None:
        counts.error = error


def background_context() -> Context:
    """For a task that outlives the call that starts it. It belongs neither to that call nor to the caller's blocks,
    deadline, trace or transaction."""
    context = copy_context()
    context.run(_INNERMOST.set, None)
    context.run(BLOCK_OBSERVERS.set, ())
    context.run(leave_deadlines)
    context.run(leave_trace)
    context.run(leave_transactions)
    return context
