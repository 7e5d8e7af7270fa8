"""One deadline for all steps of a call whose steps have timeouts of their own, such as `close`."""

from __future__ import annotations

import math
import time
from contextvars import ContextVar
from typing import Final, Self

_INNERMOST: Final[ContextVar[Deadline | None]] = ContextVar("flotta_deadline", default=None)


class Deadline:
    """A block in which no request or wait outlasts `timeout_ms`, or the deadline of a block around it.

    The time counts from its creation, and it can be entered again. Run no function of the program in it. Background
    work is exempt (`leave_deadlines`).
    """

    def __init__(self, timeout_ms: float) -> None:
        self._end_s = time.monotonic() + within_deadline_s(timeout_ms / 1000)
        self.at_s = math.inf  # outside of the block, as for tasks that have copied the context
        self._outer = _INNERMOST.get()

    def __enter__(self) -> Self:
        self.at_s = self._end_s
        _INNERMOST.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        self.at_s = math.inf
        _INNERMOST.set(self._outer)  # a token could not be reset if the garbage collector ends the block


def within_deadline_s(timeout_s: float) -> float:
    """The timeout, shortened to what the enclosing `Deadline` leaves, which is at least a millisecond."""
    deadline = _INNERMOST.get()
    if deadline is None:
        return timeout_s
    return min(timeout_s, max(0.001, deadline.at_s - time.monotonic()))


def leave_deadlines() -> None:
    """Exempt the rest of the current context."""
    _INNERMOST.set(None)
