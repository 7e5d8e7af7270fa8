"""An event loop in a thread of its own, which starts when it is first needed."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from concurrent.futures import Future
from contextlib import suppress
from threading import Lock, Thread
from typing import Any, TypeVar

T = TypeVar("T")
STOP_TIMEOUT_S = 5.0


class LoopThread:
    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._start_lock = Lock()
        self._stopped = asyncio.Event()
        self._tasks: set[asyncio.Task[None]] = set()  # the loop has only weak references
        self._thread = Thread(target=self._run, name="flotta-loop", daemon=True)

    def call(self, work: Coroutine[Any, Any, T]) -> T:
        """Wait for the result."""
        result: Future[T] = asyncio.run_coroutine_threadsafe(work, self._ensure_loop())
        return result.result()

    def start(self, coroutines: list[Coroutine[Any, Any, None]]) -> None:
        """Each gets a task, with a copy of the caller's context."""
        self._ensure_loop().call_soon_threadsafe(self._create_tasks, coroutines)

    def stop(self) -> None:
        """Cancel the remaining tasks."""
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._stopped.set)
            self._thread.join(STOP_TIMEOUT_S)

    def _ensure_loop(self) -> asyncio.AbstractEventLoop:
        with self._start_lock:
            if self._loop is None:
                self._loop = asyncio.new_event_loop()
                self._thread.start()
            return self._loop

    def _create_tasks(self, coroutines: list[Coroutine[Any, Any, None]]) -> None:
        for coroutine in coroutines:
            task = asyncio.create_task(coroutine)
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=self._ensure_loop) as runner:
            while not self._stopped.is_set():
                # asyncio stops its loop if any task raises these. They are also raised where that task is awaited.
                with suppress(SystemExit, KeyboardInterrupt):
                    runner.run(self._stopped.wait())
