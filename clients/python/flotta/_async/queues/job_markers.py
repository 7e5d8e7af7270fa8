"""Finds the markers of a queue's jobs by state. `flotta_cluster.queues.job_states` defines the states.

Invariant: ranges are read in the direction in which takes move markers, so a job that moves meanwhile is not missed.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import NamedTuple

from flotta_cluster.queue_rows import QueueKeys, RowKind, job_id_of
from flotta_cluster.queues.job_states import job_due_ms, job_state
from flotta_cluster.queues.round_robin import successor_position, take_position
from flotta_cluster.ranges import after_prefix
from flotta_proto.flotta.txn_pb2 import GetStep, Step, Txn

from flotta._async.calls import AsyncCalls
from flotta._async.commits.transactions import commit
from flotta._async.queues.group_heads import first_of_each_group, heads_among, key_after_group
from flotta._async.queues.queue_calls import JOBS_PER_COMMIT, read_rows
from flotta._async.queues.queue_stats import read_queue_time_ms
from flotta._async.scans import AsyncPager, AsyncScan
from flotta._core.entry_drafts import entry_in
from flotta._core.messages import scan_request
from flotta._core.requests.attempts import Attempts
from flotta.models import Duration, Entry, JobState


class JobMarker(NamedTuple):
    """A job's marker row, and the state that it stands for."""

    row: Entry
    state: JobState


class MarkerPage(NamedTuple):
    """Markers whose jobs have the same state."""

    state: JobState
    rows: list[Entry]


def due_ms_of(keys: QueueKeys, row: Entry) -> int:
    return job_due_ms(keys, row.key, row.value, row.update_time_ms)


class AsyncJobMarkers:
    """Finds the markers of a queue's jobs by state, for one call. `timeout_ms` applies to each page.

    The other arguments are for the console's pages. `now_ms`: the shard's time, if it is known. `after`: the
    `position` after which `first` begins. `searched_max`: the most markers to read of one range; 0: all.
    """

    def __init__(
        self,
        calls: AsyncCalls,
        name: str,
        timeout_ms: Duration | None,
        *,
        now_ms: int | None = None,
        after: bytes = b"",
        searched_max: int = 0,
    ) -> None:
        self._calls = calls
        self._name = name
        self._keys = QueueKeys(name)
        self._timeout_ms = timeout_ms
        self._after = after
        self._searched_max = searched_max
        self.is_partial = False  # a search stopped at `searched_max`, so jobs may be missing
        self._now_ms = now_ms  # it is read once
        self._abandoned_dead: set[str] | None = None  # job ids, likewise
        self._successors: set[bytes] = set()  # the keys of heads that follow a finished job

    async def find(self, job_id: str, attempts: Attempts) -> Entry | None:
        """A job's marker, or None if there is no such job."""
        while (row := await self._find_unheld(job_id, attempts)) is None:
            if not await read_rows(self._calls, [self._keys.body(job_id)], attempts, head_only=True):
                return None
            async for rows in self._pages(self._keys.held()):
                for held in rows:
                    if job_id_of(held.key) == job_id:
                        return held
        return row

    async def state_of(self, row: Entry) -> JobState:
        kind = self._keys.kind_of(row.key)
        if kind == RowKind.HELD:
            return await self.state_when_due(row)
        is_head = kind != RowKind.BLOCKED or await self._is_head(row)
        is_due = is_head and not await self._is_delayed(row)
        return job_state(kind, row.value, is_head=is_head, is_due=is_due)

    async def state_when_due(self, row: Entry) -> JobState:
        """As if the job had no delay and no group."""
        kind = self._keys.kind_of(row.key)
        if kind == RowKind.HELD:
            return (await self._held_states([row]))[0].state
        return job_state(kind, row.value, is_head=True)

    async def first(self, state: JobState, limit: int) -> list[Entry]:
        """Ready jobs come in the order of takes, and dead ones by id."""
        by_id: dict[str, Entry] = {}
        if state == "blocked":
            return [row async for rows in self._blocked(limit) for row in rows][:limit]
        if state == "delayed":
            by_id = await self._first_taken(self._heads_in(state), state, limit)
            async for rows in self._waiting(state, limit):
                by_id.update((job_id_of(row.key), row) for row in rows)
        else:
            by_id = await self._first_taken(self.in_state(state, limit), state, limit)
        return list(by_id.values())[:limit]

    def position(self, row: Entry, state: JobState) -> bytes:
        """The sort key of a marker that `first` has found. It stays valid while other jobs come and go."""
        if state == "blocked":
            return row.key.removeprefix(self._keys.blocked())
        if state == "delayed" and self._keys.kind_of(row.key) == RowKind.BLOCKED:
            return b"-" + job_id_of(row.key).encode()  # heads sort before the digits of all due times
        if state == "delayed":
            return row.key.removeprefix(self._keys.waiting())
        if row.key in self._successors:
            return successor_position(job_id_of(row.key))
        return take_position(self._keys, row.key, row.value)

    async def in_state(self, state: JobState, limit: int = 0) -> AsyncIterator[list[Entry]]:
        """The markers of all jobs of this state or, with `limit`, at least those of the first so many."""
        if state == "blocked":
            async for rows in self._blocked(limit):
                yield rows
            return
        if state in ("ready", "delayed"):
            async for rows in self._heads_in(state):
                yield rows
        if state != "delayed":
            async for rows in self.held(state):
                yield rows
        if state in ("ready", "delayed"):
            async for rows in self._waiting(state, limit):
                yield rows
        if state in ("ready", "dead"):
            prefix = self._keys.ready() if state == "ready" else self._keys.dead()
            async for rows in self._pages(self._start_in(prefix), after_prefix(prefix), limit):
                yield rows

    async def held(self, state: JobState) -> AsyncIterator[list[Entry]]:
        """The held markers whose jobs have this state."""
        async for rows in self._pages(self._keys.held()):
            yield [marker.row for marker in await self._held_states(rows) if marker.state == state]

    async def listed(self, state: JobState | None) -> AsyncIterator[MarkerPage]:
        """The markers that `scan` lists. None: the ready ones."""
        state = state or "ready"
        async for rows in self.in_state(state):
            yield MarkerPage(state, rows)

    async def first_pages(self, state: JobState | None, limit: int) -> AsyncIterator[MarkerPage]:
        """The markers that `peek` lists. None: the ready ones."""
        state = state or "ready"
        rows = await self.first(state, limit)
        for at in range(0, len(rows), JOBS_PER_COMMIT):
            yield MarkerPage(state, rows[at : at + JOBS_PER_COMMIT])

    async def removable(self, *, dead: bool | None) -> AsyncIterator[list[Entry]]:
        """The markers that `purge` deletes."""
        async for rows in self.in_state("dead") if dead else self._queued():
            yield rows

    async def _queued(self) -> AsyncIterator[list[Entry]]:
        """The markers of all ready, delayed and blocked jobs."""
        keys = self._keys
        async for rows in self._pages(keys.blocked()):
            yield rows
        async for rows in self.held("ready"):
            yield rows
        first_sorted = keys.waiting(due_ms=1)
        for start, end in ((keys.waiting(), first_sorted), (first_sorted, after_prefix(keys.waiting()))):
            async for rows in self._pages(start, end):
                yield rows
        async for rows in self._pages(keys.ready()):
            yield rows

    async def _first_taken(self, pages: AsyncIterator[list[Entry]], state: JobState, limit: int) -> dict[str, Entry]:
        """By job id. Markers are sorted only when they have doubled, so that a high limit is not quadratic."""
        by_id: dict[str, Entry] = {}
        async for rows in pages:
            await self._note_successors(rows)
            later = [row for row in rows if self.position(row, state) > self._after]
            by_id.update((job_id, row) for row in later if (job_id := job_id_of(row.key)))
            if len(by_id) > 2 * limit:
                by_id = self._sorted(by_id, state, limit)
        return self._sorted(by_id, state, limit)

    def _sorted(self, by_id: dict[str, Entry], state: JobState, limit: int) -> dict[str, Entry]:
        rows = sorted(by_id.values(), key=lambda row: self.position(row, state))
        return {job_id_of(row.key): row for row in rows[:limit]}

    def _start_in(self, prefix: bytes) -> bytes:
        """The first key to read of a range whose keys end in their positions."""
        return prefix + self._after + b"\0" if self._after else prefix

    def _stops_at(self, searched: int) -> bool:
        """Whether the search of a range that has more markers ends here."""
        is_over = 0 < self._searched_max <= searched
        self.is_partial |= is_over
        return is_over

    async def _note_successors(self, rows: list[Entry]) -> None:
        blocked = [row for row in rows if self._keys.kind_of(row.key) == RowKind.BLOCKED]
        heads = [row for row in blocked if not await self._is_delayed(row)]
        by_owner = {self._keys.owner(self._keys.group_of(row.key)): row.key for row in heads}
        owners = await read_rows(self._calls, by_owner, self._calls.attempts(self._timeout_ms), head_only=True)
        self._successors.update(by_owner[key] for key in owners)

    async def _blocked(self, limit: int) -> AsyncIterator[list[Entry]]:
        count = 0
        last_group = ""
        prefix = self._keys.blocked()
        async for rows in self._pages(self._start_in(prefix), after_prefix(prefix)):
            if self._after and not last_group and not await self._is_first(rows[0]):
                last_group = self._keys.group_of(rows[0].key)
            heads = await self._heads_among(first_of_each_group(self._keys, rows, last_group))
            head_keys = {row.key for row in heads}
            blocked = [row for row in rows if row.key not in head_keys]
            yield blocked
            count += len(blocked)
            if 0 < limit <= count:
                break
            last_group = self._keys.group_of(rows[-1].key)

    async def _heads_in(self, state: JobState) -> AsyncIterator[list[Entry]]:
        """The heads that are ready, or those that are delayed."""
        async for rows in self._heads():
            yield [row for row in rows if await self._is_delayed(row) == (state == "delayed")]

    async def _heads(self) -> AsyncIterator[list[Entry]]:
        """The first markers of all free groups. A long group costs one page."""
        keys = self._keys
        start = keys.blocked()
        searched = 0
        while rows := await self._first_rows(start, after_prefix(keys.blocked()), JOBS_PER_COMMIT):
            if self._stops_at(searched):
                return
            searched += JOBS_PER_COMMIT
            yield await self._heads_among(first_of_each_group(keys, rows))
            start = key_after_group(keys, rows[-1])

    async def _is_head(self, row: Entry) -> bool:
        return await self._is_first(row) and bool(await self._heads_among({self._keys.group_of(row.key): row}))

    async def _is_first(self, row: Entry) -> bool:
        """Whether no blocked marker of its group precedes this one."""
        group = self._keys.group_of(row.key)
        return bool(group) and not await self._first_rows(self._keys.blocked(group), row.key, 1)

    async def _heads_among(self, firsts: dict[str, Entry]) -> list[Entry]:
        if self._abandoned_dead is None:
            self._abandoned_dead = {job_id_of(row.key) async for rows in self.held("dead") for row in rows}
        attempts = self._calls.attempts(self._timeout_ms)
        return await heads_among(self._calls, self._keys, firsts, self._abandoned_dead, attempts)

    async def _is_delayed(self, row: Entry) -> bool:
        due_ms = due_ms_of(self._keys, row)
        return due_ms > 0 and due_ms > await self._time_ms()

    async def _first_rows(self, start: bytes, end: bytes, limit: int) -> list[Entry]:
        return [row async for rows in self._pages(start, end, limit) for row in rows]

    async def _waiting(self, state: JobState, limit: int) -> AsyncIterator[list[Entry]]:
        """The waiting markers that may be among the first `limit` of this state. 0: all."""
        keys = self._keys
        first_sorted = keys.waiting(due_ms=1)
        unsorted = keys.waiting("0").removesuffix(b"0")  # the prefix of markers without a due time in their keys
        start = self._start_in(unsorted if state == "ready" and self._after else keys.waiting())
        count = 0
        async for rows in self._pages(start, first_sorted):
            matching = [row for row in rows if await self.state_of(row) == state]
            yield matching
            count += len(matching)
            if 0 < limit <= count:
                break
        first_delayed = keys.waiting(due_ms=await self._time_ms() + 1)
        if state == "ready":
            pages = self._pages(first_sorted, first_delayed)
        else:
            pages = self._pages(max(start, first_delayed), after_prefix(keys.waiting()), limit)
        async for rows in pages:
            yield rows

    async def _held_states(self, rows: list[Entry]) -> list[JobMarker]:
        """A lease that has ended never becomes live again."""
        lease_keys = [self._keys.lease(self._keys.consumer_of(row.key)) for row in rows]
        leases = await read_rows(self._calls, dict.fromkeys(lease_keys), self._calls.attempts(self._timeout_ms))
        return [
            JobMarker(row, job_state(RowKind.HELD, row.value, has_lease=lease_key in leases))
            for row, lease_key in zip(rows, lease_keys, strict=True)
        ]

    async def _find_unheld(self, job_id: str, attempts: Attempts) -> Entry | None:
        """All places are read at one moment, because the job may be moving."""
        keys = self._keys
        places = keys.ready(job_id), keys.waiting(job_id), keys.dead(job_id), keys.pointer(job_id), keys.place(job_id)
        txn = Txn(success=[Step(get=GetStep(key=key)) for key in places])
        while True:
            *markers, pointer, place = (await commit(self._calls, txn, attempts)).results
            for result in markers:
                if result.rows:
                    return entry_in(result.rows[0], None)
            if not pointer.rows and place.rows:
                blocked_key = keys.prefix + place.rows[0].value
                return (await read_rows(self._calls, [blocked_key], attempts)).get(blocked_key)
            if not pointer.rows:
                return None
            sorted_key = pointer.rows[0].value
            if rows := await read_rows(self._calls, [sorted_key], attempts):
                return rows[sorted_key]

    async def _time_ms(self) -> int:
        if self._now_ms is None:
            self._now_ms = await read_queue_time_ms(self._calls, self._name, self._timeout_ms)
        return self._now_ms

    async def _pages(self, start: bytes, end: bytes = b"", limit: int = 0) -> AsyncIterator[list[Entry]]:
        """Without `end`, the keys that begin with `start`."""
        if end and start >= end:
            return
        request = scan_request(b"", start, end or after_prefix(start))
        searched = 0
        scan: AsyncScan[bytes] = AsyncScan(AsyncPager(self._calls, self._timeout_ms), request, limit, JOBS_PER_COMMIT)
        async for page in scan.pages():
            if page.entries:
                yield list(page.entries)
            searched += len(page.entries)
            if page.token and self._stops_at(searched):
                return
