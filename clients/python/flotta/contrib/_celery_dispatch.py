"""Passes a task to Celery's prefork pool only when one of its processes is free.

A task counts as started once the pool has it. Celery's own semaphore gains a permit whenever a process is replaced, as
with `worker_max_tasks_per_child`. Prefetched tasks would then wait inside the pool, and die with their worker.
"""

from __future__ import annotations

from collections import deque
from typing import Any

from flotta.contrib._celery_internals import dispatch_request, intercept_dispatch


class DispatchGate:
    """Holds back the tasks of one channel. `worker` is Celery's `WorkController`, whose event loop makes all calls.

    A pool forgets some of its tasks when the worker reconnects, so a gate must not outlive its channel.
    """

    def __init__(self, worker: Any) -> None:
        self._worker = worker
        self._waiting: deque[Any] = deque()
        self._in_pool: set[Any] = set()
        self._is_dispatching = False

    def add(self, request: Any) -> None:
        """The caller must call `note_end` when the request has run, or will not run."""
        intercept_dispatch(request, self._enqueue)

    def note_end(self, request: Any) -> None:
        self._in_pool.discard(request)
        self._dispatch()

    def _enqueue(self, request: Any) -> None:
        self._waiting.append(request)
        self._dispatch()

    def _dispatch(self) -> None:
        if self._is_dispatching:  # a request that does not run ends at once
            return
        processes = self._worker.max_concurrency or self._worker.pool.num_processes  # the first is for --autoscale
        self._is_dispatching = True
        try:
            while self._waiting and len(self._in_pool) < processes:
                request = self._waiting.popleft()
                self._in_pool.add(request)
                dispatch_request(self._worker, request)
        finally:
            self._is_dispatching = False
