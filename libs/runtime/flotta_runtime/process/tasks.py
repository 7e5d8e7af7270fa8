"""Supervised background tasks: each has a name, and an owner that notices its failure.

A `Supervisor` owns a task group that outlives single functions, so a service can `start()` and later `stop()`. When a
critical task fails, all others are cancelled and `wait()` raises `TaskFailed` with the reason. Later failures of
critical tasks are dropped. An `InvariantError` in any task ends the process at once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Final

from flotta_runtime.errors import InvariantError, StartupError
from flotta_runtime.logging import get_logger
from flotta_runtime.process import fatal

CANCEL_AGAIN_S: Final = 10  # long, because a second cancellation interrupts a task's cleanup


class TaskFailed(Exception):
    """A critical task failed; `__cause__` is its error."""

    def __init__(self, name: str, reason: BaseException) -> None:
        super().__init__(f"task {name} failed: {type(reason).__name__}: {reason}")
        self.name = name
        self.__cause__ = reason


class Supervisor:
    """Owns the tasks of one service.

    Call `start()` before the first `spawn`. `stop()` cancels every task and waits for its end. `wait()` returns after a
    stop, and raises TaskFailed after a failure. `on_fatal` handles an InvariantError (tests replace it).
    """

    def __init__(self, name: str, *, on_fatal: fatal.OnFatal = fatal.end_process) -> None:
        self.name = name
        self._on_fatal = on_fatal
        self._log = get_logger("tasks", supervisor=name)
        self._group: asyncio.TaskGroup | None = None
        self._root: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[Any]] = set()
        self._stopping = asyncio.Event()
        self.failure: TaskFailed | None = None

    async def start(self) -> None:
        if self._root is not None:
            raise RuntimeError(f"supervisor {self.name} was already started")
        opened = asyncio.Event()
        self._root = asyncio.create_task(self._hold(opened), name=f"{self.name}.supervisor")
        await opened.wait()

    async def _hold(self, opened: asyncio.Event) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                self._group = group
                opened.set()
                try:
                    await self._stopping.wait()
                except asyncio.CancelledError:  # by the group, which cancels its tasks too
                    if self.failure is not None:
                        await self._cancel_survivors()
                    raise
                for task in tuple(self._tasks):
                    task.cancel()
                await self._cancel_survivors()
        except* Exception:
            # `failure` already has the first reason, and its task was logged by name.
            if self.failure is None:
                raise
        finally:
            self._group = None

    async def _cancel_survivors(self) -> None:
        """A cancellation can be lost. Before Python 3.13, a task group drops one if a child fails at the same time, and
        a loop that logs errors then continues."""
        while self._tasks:
            _, survivors = await asyncio.wait(self._tasks, timeout=CANCEL_AGAIN_S)
            for task in survivors:
                self._log.warning("a cancelled task is still running; cancelling it again", task=task.get_name())
                task.cancel()

    def spawn(self, name: str, work: Coroutine[Any, Any, object], *, critical: bool = True) -> asyncio.Task[None]:
        """Run `work`. If it raises, a critical task ends the service, any other is logged."""
        if self._group is None or self._stopping.is_set():
            work.close()
            raise RuntimeError(f"supervisor {self.name} is not running, so task {name} cannot start")
        task = self._group.create_task(self._guard(name, work, critical), name=f"{self.name}.{name}")
        self._tasks.add(task)

        def ended(done: asyncio.Task[None]) -> None:
            self._tasks.discard(done)
            work.close()  # needed if the task was cancelled before its first step

        task.add_done_callback(ended)
        return task

    async def wait(self) -> None:
        if self._root is None:
            raise RuntimeError(f"supervisor {self.name} was never started")
        await asyncio.wait([self._root])
        if self.failure is not None:
            raise self.failure
        if not self._root.cancelled():
            self._root.result()

    async def stop(self) -> None:
        """Cancel all tasks and wait until each has ended. May be called twice, and after a failure."""
        self._stopping.set()
        if self._root is not None and not self._root.done():  # its event loop may have ended
            await asyncio.wait([self._root])

    async def _guard(self, name: str, work: Coroutine[Any, Any, object], critical: bool) -> None:
        try:
            await work
        except InvariantError as error:
            self._on_fatal(error)
            self.failure = self.failure or TaskFailed(name, error)
            raise RuntimeError("invariant broken") from error
        except Exception as error:
            if not critical:
                self._log.error("task failed", task=name, exc_info=error)
                return
            if self.failure is None:
                self.failure = TaskFailed(name, error)
                known = isinstance(error, StartupError)  # its text is for the operator and needs no traceback
                self._log.error("critical task failed", task=name, reason=str(error), exc_info=not known and error)
            raise
