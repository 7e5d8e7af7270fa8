"""Runs synchronous code inside an asynchronous context manager.

Invariants: one task enters and exits the manager, as task groups and the tokens of context variables require. The code
stays in its own thread, and sees the context variables that the manager has set. The manager exits only after the code
has ended, even if its own timeout fires, because a thread cannot be interrupted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from contextvars import Context, copy_context
from typing import Any

RunOnLoop = Callable[[Coroutine[Any, Any, None]], object]
"""Runs a coroutine to its end, always on the same event loop. It is called only for asynchronous hooks, and for
awaitables that a synchronous function returns."""


def call_inside(manager: AbstractAsyncContextManager[object], body: Callable[[], None], run: RunOnLoop) -> None:
    block = _AsyncBlock(manager)
    run(block.enter(copy_context()))
    if block.context is not None:
        try:
            block.context.run(body)
        except BaseException as error:
            block.body_error = error
    run(block.exit())
    if block.error is not None:
        raise block.error


class _AsyncBlock:
    """Enters and exits an asynchronous context manager from synchronous code."""

    _task: asyncio.Task[None]

    def __init__(self, manager: AbstractAsyncContextManager[object]) -> None:
        self.context: Context | None = None  # set once the manager is entered
        self.body_error: BaseException | None = None
        self.error: BaseException | None = None  # what has left the `async with`
        self._manager = manager
        self._entered_or_failed = asyncio.Event()
        self._body_ended = asyncio.Event()

    async def enter(self, context: Context) -> None:
        self._task = asyncio.create_task(self._hold_open(), context=context)
        await self._entered_or_failed.wait()

    async def exit(self) -> None:
        self._body_ended.set()
        await self._task

    async def _hold_open(self) -> None:
        try:
            async with self._manager:
                self.context = copy_context()
                self._entered_or_failed.set()
                await self._wait_for_body()
        except BaseException as error:  # SystemExit would stop the loop if it left the task
            self.error = error
        self._entered_or_failed.set()

    async def _wait_for_body(self) -> None:
        """The body's error comes first, or a manager that ignores its own timeout would hide a failure."""
        cancellation = None
        while not self._body_ended.is_set():
            try:
                await self._body_ended.wait()
            except asyncio.CancelledError as error:  # anyio repeats it, and so do nested timeouts
                cancellation = error
        if self.body_error is not None:
            raise self.body_error
        if cancellation is not None:
            raise cancellation
