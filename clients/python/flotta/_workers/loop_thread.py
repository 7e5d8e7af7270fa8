"""An event loop in a thread of its own."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from concurrent.futures import Future
from contextlib import suppress
from threading import Thread
from typing import Any, TypeVar

T = TypeVar("T")
STOP_TIMEOUT_S = 5.0


class LoopThread:
    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._stopped = asyncio.Event()
        self._tasks: set[asyncio.Task[None]] = set()  # the loop has only weak references
        self._thread = Thread(target=self._run, name="flotta-loop", daemon=True)
        self._thread.start()

    def call(self, work: Coroutine[Any, Any, T]) -> T:
        """Wait for the result."""
        result: Future[T] = asyncio.run_coroutine_threadsafe(work, self._loop)
        return result.result()

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        self._loop.call_soon_threadsafe(self._create_task, work)

    def stop(self) -> None:
        """Cancel the remaining tasks."""
        self._loop.call_soon_threadsafe(self._stopped.set)
        self._thread.join(STOP_TIMEOUT_S)

    def _create_task(self, work: Coroutine[Any, Any, None]) -> None:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            while not self._stopped.is_set():
                # asyncio stops its loop if any task raises these. They are also raised where that task is awaited.
                with suppress(SystemExit, KeyboardInterrupt):
                    runner.run(self._stopped.wait())
