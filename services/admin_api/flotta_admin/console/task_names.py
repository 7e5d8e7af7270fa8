"""Reads the task names of listed jobs, and caches them, because a body can have 8 MiB and pages refresh themselves.

Invariant: callers pass only ids that the viewer's own token has just listed, so the cache bypasses no permission.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Sequence
from typing import Final

from flotta_admin.cluster.key_client import VALUES_MAX
from flotta_admin.cluster.queues.sdk_calls import OpenQueue
from flotta_admin.console.job_display import task_name_of

CACHED_MAX: Final = 5_000
PAGE_BYTES: Final = 4 << 20  # after so many bytes of bodies, a page leaves the others to its next refresh


class TaskNames:
    """Reads and caches the task names of listed jobs."""

    def __init__(self) -> None:
        self._names: OrderedDict[tuple[str, bytes], str] = OrderedDict()  # by table and key of the body

    async def read(self, queue: OpenQueue, job_ids: Sequence[str]) -> dict[str, str]:
        """By job id. A job that is no task has an empty name, and one whose body was not read yet is left out."""
        names: dict[str, str] = {}
        unread: list[str] = []
        for job_id in job_ids:
            cached = self._names.get((queue.table, queue.keys.body(job_id)))
            if cached is None:
                unread.append(job_id)
            else:
                names[job_id] = cached
        read_bytes = 0
        while unread and read_bytes < PAGE_BYTES:
            batch = unread[:VALUES_MAX]
            del unread[:VALUES_MAX]
            for job_id, body in zip(batch, await _read_bodies(queue, batch), strict=True):
                read_bytes += len(body)
                names[job_id] = task_name_of(body)
                self._remember(queue, job_id, names[job_id])
        return names

    def _remember(self, queue: OpenQueue, job_id: str, name: str) -> None:
        self._names[queue.table, queue.keys.body(job_id)] = name
        if len(self._names) > CACHED_MAX:
            self._names.popitem(last=False)


async def _read_bodies(queue: OpenQueue, job_ids: Sequence[str]) -> list[bytes]:
    """The body of a job that has finished meanwhile is empty."""
    reads = [queue.client.get(queue.token, queue.table, queue.keys.body(job_id)) for job_id in job_ids]
    bodies = []
    for row in await asyncio.gather(*reads, return_exceptions=True):
        if isinstance(row, BaseException):
            raise row
        bodies.append(b"" if row is None else row.value)
    return bodies
