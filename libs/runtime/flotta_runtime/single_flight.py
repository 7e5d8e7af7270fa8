"""Lets the concurrent callers in a service share one read (single-flight)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Generic, TypeVar

K = TypeVar("K")
T = TypeVar("T")
Spawn = Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]


class SingleFlight(Generic[K, T]):
    """Has one read of each key in flight, and one next. All reads of a key must be alike.

    Reads run in tasks, so they outlast a caller that leaves. Call `close()` at the end, unless `spawn` owns its tasks.
    """

    def __init__(self, spawn: Spawn = asyncio.create_task) -> None:
        self._spawn = spawn
        self._tasks: set[asyncio.Task[None]] = set()
        self._next: dict[K, asyncio.Future[T]] = {}
        self.pending: dict[K, asyncio.Future[T]] = {}  # the newest read of each key that has one

    def current(self, key: K, read: Callable[[], Awaitable[T]]) -> asyncio.Future[T]:
        """The outcome of a pending read, or else of a new one. Others share it, so do not cancel it."""
        return self.pending.get(key) or self.next(key, read)

    def next(self, key: K, read: Callable[[], Awaitable[T]]) -> asyncio.Future[T]:
        """Like `current`, but of a read that begins after this call."""
        outcome = self._next.get(key)
        if outcome is None:
            is_idle = key not in self.pending
            outcome = self._next[key] = self.pending[key] = asyncio.get_running_loop().create_future()
            if is_idle:
                task = self._spawn(self._serve(key, read))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)
        return outcome

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _serve(self, key: K, read: Callable[[], Awaitable[T]]) -> None:
        try:
            while (outcome := self._next.pop(key, None)) is not None:
                try:
                    outcome.set_result(await read())
                except Exception as error:
                    outcome.set_exception(error)
        finally:
            del self.pending[key]
