"""The lazy result of a queue's `scan`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Generic

from flotta._async.scans import LazyResult
from flotta.models import JobInfo, V


class AsyncJobScan(LazyResult, Generic[V]):
    """The jobs of one state or group, returned by `AsyncQueue.scan`. Each iteration restarts the scan. As with
    `AsyncScan`, testing it with `if` raises TypeError."""

    def __init__(self, read_pages: Callable[[], AsyncIterator[list[JobInfo[V]]]], queue: str, subject: str) -> None:
        self._read_pages = read_pages
        self._queue = queue
        self._subject = subject

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of the {self._subject} jobs of queue {self._queue!r}>"

    async def __aiter__(self) -> AsyncIterator[JobInfo[V]]:
        async for jobs in self._read_pages():
            for job in jobs:
                yield job

    async def first(self) -> JobInfo[V] | None:
        """Return one of the jobs, or None if there is none."""
        async for jobs in self._read_pages():
            if jobs:
                return jobs[0]
        return None
