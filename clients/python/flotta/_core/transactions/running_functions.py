"""Tracks whether the calling thread or task is within the function of a transaction."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Final

_INNERMOST: Final[ContextVar[RunningFunction | None]] = ContextVar("flotta_transaction", default=None)


class RunningFunction:
    """Created when a function begins. Its end is a flag, because tasks that it starts keep copies of its context."""

    __slots__ = ("is_running", "outer")

    def __init__(self) -> None:
        self.is_running = True
        self.outer = running_function()
        _INNERMOST.set(self)


def running_function() -> RunningFunction | None:
    function = _INNERMOST.get()
    while function is not None and not function.is_running:
        function = function.outer
    return function
