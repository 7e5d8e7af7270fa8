"""Failpoints of a simulated process: reaching an armed one kills the process.

`ProcessKilled` derives from BaseException, so that no `except Exception` of the tested code survives its own death.
"""

from __future__ import annotations

from collections.abc import Callable


class ProcessKilled(BaseException):
    """The simulated process has ended."""


class SimFailpoints:
    """Implements `Failpoints`: ends the process at an armed point. `on_death` lets a process stop its other
    coroutines at once."""

    def __init__(self, on_death: Callable[[BaseException], None] = lambda death: None) -> None:
        self._on_death = on_death
        self._armed: dict[str, int] = {}

    def arm(self, name: str, hits: int = 1) -> None:
        """End the process when it passes the point for the `hits`-th time from now."""
        if hits < 1:
            raise ValueError(f"hits {hits} must be at least 1")
        self._armed[name] = hits

    def disarm(self) -> None:
        self._armed.clear()

    def reach(self, name: str) -> None:
        left = self._armed.get(name)
        if left is None:
            return
        if left > 1:
            self._armed[name] = left - 1
            return
        self._armed.clear()
        death = ProcessKilled(name)
        self._on_death(death)
        raise death
