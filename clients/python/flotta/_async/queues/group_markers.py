"""Finds the markers of one group's jobs. Each is blocked, the group's owner, or dead.

Invariant: they are read in that order, in which jobs move, so a job that moves meanwhile is not missed. Dead jobs are
not stored by group, so finding them reads all dead markers of the queue.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

from flotta_cluster.queue_rows import job_id_of

from flotta._async.calls import AsyncCalls
from flotta._async.queues.job_markers import AsyncJobMarkers, MarkerPage
from flotta._async.queues.queue_calls import read_rows
from flotta.models import Duration, Entry, JobState


class AsyncGroupMarkers(AsyncJobMarkers):
    """Like `AsyncJobMarkers`, for the jobs of one group."""

    def __init__(self, calls: AsyncCalls, name: str, timeout_ms: Duration | None, group: str, **paging: Any) -> None:
        super().__init__(calls, name, timeout_ms, **paging)
        self._group = group

    async def listed(self, state: JobState | None) -> AsyncIterator[MarkerPage]:
        """The jobs of this state or, for None, all: in the order in which they run, and then the dead ones."""
        if state != "dead":
            async for page in self._unfinished(0 if state in (None, "blocked") else 1):
                if state in (None, page.state):
                    yield page
        if state in (None, "dead"):
            async for rows in self._dead():
                yield MarkerPage("dead", rows)

    async def first(self, state: JobState, limit: int) -> list[Entry]:
        if state == "dead":
            return list((await self._first_taken(self._dead(), state, limit)).values())
        by_id: dict[str, Entry] = {}
        async for page in self.listed(state):
            by_id.update((job_id_of(row.key), row) for row in page.rows if self.position(row, state) > self._after)
            if len(by_id) >= limit:
                break
        return list(by_id.values())[:limit]

    async def first_pages(self, state: JobState | None, limit: int) -> AsyncIterator[MarkerPage]:
        async for page in self.listed(state):
            yield page._replace(rows=page.rows[:limit])
            limit -= len(page.rows)
            if limit <= 0:
                return

    async def removable(self, *, dead: bool | None) -> AsyncIterator[list[Entry]]:
        """For None, both the dead jobs and the others."""
        if not dead:
            async for rows in self._pages(self._keys.blocked(self._group)):
                yield rows
            # A take may move the owner's marker before it is deleted.
            while (owner := await self._owner()) and owner.state != "running":
                yield owner.rows
        if dead is not False:
            async for rows in self._dead():
                yield rows

    async def _unfinished(self, limit: int) -> AsyncIterator[MarkerPage]:
        """The owner, and at most `limit` blocked markers; 0: all. Only the first of those can have another state."""
        owner_ids = set()
        if owner := await self._owner():
            owner_ids.add(job_id_of(owner.rows[0].key))
            yield owner
        is_first = True
        async for rows in self._pages(self._keys.blocked(self._group), limit=limit):
            heads = rows[:1] if is_first else []
            for head in heads:
                owner_ids.add(job_id_of(head.key))
                yield MarkerPage(await self.state_of(head), [head])
            is_first = False
            yield MarkerPage("blocked", rows[len(heads) :])
        if (owner := await self._owner()) and job_id_of(owner.rows[0].key) not in owner_ids:
            yield owner

    async def _owner(self) -> MarkerPage | None:
        """The group's current job, unless that is finished or dead."""
        attempts = self._calls.attempts(self._timeout_ms)
        for owner in (await read_rows(self._calls, [self._keys.owner(self._group)], attempts)).values():
            row = await self.find(job_id_of(owner.value), attempts)
            if row is not None and (state := await self.state_of(row)) != "dead":
                return MarkerPage(state, [row])
        return None

    async def _dead(self) -> AsyncIterator[list[Entry]]:
        keys = self._keys
        async for rows in self.in_state("dead"):
            by_place = {keys.place(job_id_of(row.key)): row for row in rows}
            places = await read_rows(self._calls, by_place, self._calls.attempts(self._timeout_ms))
            yield [
                by_place[key] for key, row in places.items() if keys.group_of(keys.prefix + row.value) == self._group
            ]
