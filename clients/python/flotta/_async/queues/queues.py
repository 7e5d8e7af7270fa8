"""A queue's handle: adding, inspecting and removing jobs. `flotta_cluster.queue_rows` describes the rows."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from datetime import tzinfo
from functools import partial
from types import EllipsisType
from typing import Generic, TypeVar, overload

from flotta_cluster import queue_rows as layout
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.queues.queue_txns import (
    GroupRows,
    cancel_txn,
    drop_traceparents,
    grouped_txn,
    marker_in,
    redrive_txn,
)
from flotta_cluster.queues.schedules import CATCH_UP_MS_DEFAULT
from flotta_cluster.requests.omitted import OMITTED
from flotta_cluster.requests.txn_checks import STEPS_MAX
from flotta_proto.flotta.txn_pb2 import Txn

from flotta._async.calls import AsyncCalls
from flotta._async.commits.shared_commits import commit_with_others
from flotta._async.observed_methods import observed, on_queue, one_row
from flotta._async.queues.consumers import AsyncConsumer
from flotta._async.queues.group_markers import AsyncGroupMarkers
from flotta._async.queues.group_positions import read_position
from flotta._async.queues.job_markers import AsyncJobMarkers, MarkerPage, due_ms_of
from flotta._async.queues.job_scans import AsyncJobScan
from flotta._async.queues.jobs import AsyncJob
from flotta._async.queues.queue_calls import commit_new_rows, commit_unchanged, in_commits, read_rows
from flotta._async.queues.queue_limits import change_limits
from flotta._async.queues.queue_stats import read_queue_stats
from flotta._async.queues.schedules import declare_schedule, list_schedules, remove_schedule, replace_schedules
from flotta._core import arguments
from flotta._core.error_fields import in_steps
from flotta._core.queues.handlers import handler_decorator
from flotta._core.queues.queue_spec import QueueSpec, checked_group, selected_group
from flotta._core.queues.schedule_spec import (
    checked_set,
    new_declaration,
    new_declarations,
    schedule_key,
)
from flotta._core.request_ids import WriteIds
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.deadlines import Deadline
from flotta._core.requests.flow_window import JOBS, flow_key
from flotta._observers.observed_jobs import traced_send
from flotta.errors import DecodeError, InvalidArgumentError, NoTableError, PayloadTooLargeError
from flotta.models import Data, Duration, Entry, JobInfo, JobState, QueueStats, Schedule, ScheduleInfo, V

PUT_JOBS_MAX = STEPS_MAX // 2
PUT_GROUP_JOBS_MAX = 3_000  # each has three rows
PEEK_JOBS_MAX = 100_000
_PEEKED_JOBS = 10
_DEAD_JOBS = 100
_STATES: tuple[JobState, ...] = ("ready", "delayed", "blocked", "running", "dead")
_R = TypeVar("_R")
_TxnBuilder = Callable[[list[Entry]], Awaitable[Txn]]
_Markers = list[Entry]
CommitStep = Callable[[AsyncCalls, _Markers, _TxnBuilder, Attempts], Awaitable[_Markers]]


class AsyncQueue(Generic[V]):
    """A durable queue, returned by `AsyncClient.queue`. `name` is its name, and `table` the name of its table."""

    def __init__(self, calls: AsyncCalls, spec: QueueSpec) -> None:
        self.name = spec.name
        self.table = calls.table
        self._calls = calls
        self._spec = spec
        self._keys = spec.keys
        self._commit_step: CommitStep = commit_unchanged  # of a change of all jobs

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r} in table {self.table!r}>"

    @overload
    async def put(
        self,
        value: V,
        *,
        delay_ms: Duration = 0,
        priority: int = 0,
        dedup: Data = "",
        dedup_ms: Duration | None = None,
        group: str = "",
        timeout_ms: Duration | None = None,
    ) -> str | None: ...

    @overload
    async def put(
        self: AsyncQueue[bytes],
        value: Data,
        *,
        delay_ms: Duration = 0,
        priority: int = 0,
        dedup: Data = "",
        dedup_ms: Duration | None = None,
        group: str = "",
        timeout_ms: Duration | None = None,
    ) -> str | None: ...

    @observed("queue.put", on_queue, rows=one_row)
    async def put(
        self,
        value: V | Data,
        *,
        delay_ms: Duration = 0,
        priority: int = 0,
        dedup: Data = "",
        dedup_ms: Duration | None = None,
        group: str = "",
        timeout_ms: Duration | None = None,
    ) -> str | None:
        """Add a job and return its id. It becomes ready after `delay_ms`. Jobs with a higher `priority`, from -100 to
        100, are taken first.

        If an earlier job has the same `dedup` key, nothing is added and None is returned. A job keeps its key until it
        is first taken, or for `dedup_ms` if that is set.

        Jobs with the same `group` run one at a time, in the order in which they were added. They have no `priority`.

        When a job of a group is finished or dead, the next one goes behind the ready jobs of priority 0, unless it is
        still delayed or locked. A group's first job keeps its place. A job's delay counts from its enqueue, not from
        the end of the previous job.
        """
        group = checked_group(group, priority)
        (job_id,), txn = self._enqueue_txn([value], delay_ms, priority, dedup, dedup_ms)
        return job_id if await self._add(txn, group, timeout_ms) else None

    @overload
    async def put_many(
        self,
        values: Iterable[V],
        *,
        delay_ms: Duration = 0,
        priority: int = 0,
        group: str = "",
        timeout_ms: Duration | None = None,
    ) -> list[str]: ...

    @overload
    async def put_many(
        self: AsyncQueue[bytes],
        values: Iterable[Data],
        *,
        delay_ms: Duration = 0,
        priority: int = 0,
        group: str = "",
        timeout_ms: Duration | None = None,
    ) -> list[str]: ...

    @observed("queue.put_many", on_queue, rows=len)
    async def put_many(
        self,
        values: Iterable[V | Data],
        *,
        delay_ms: Duration = 0,
        priority: int = 0,
        group: str = "",
        timeout_ms: Duration | None = None,
    ) -> list[str]:
        """Add up to 5,000 jobs and 16 MiB atomically, in order; 3,000 with a `group`. Returns their ids."""
        group = checked_group(group, priority)
        jobs_max = PUT_GROUP_JOBS_MAX if group else PUT_JOBS_MAX
        if isinstance(values, Data | Mapping) or not isinstance(values, Iterable):
            raise InvalidArgumentError(f"values is of type {type(values).__name__}; it must be a list")
        if len(listed := list(values)) > jobs_max:
            raise InvalidArgumentError(
                f"values has {len(listed)} items; the limit is {jobs_max}", reason=ErrorReason.TOO_MANY_ITEMS
            )
        job_ids, txn = self._enqueue_txn(listed, delay_ms, priority, "", None)
        if job_ids:
            await self._add(txn, group, timeout_ms)
        return job_ids

    def consume(
        self,
        *,
        lease_ms: Duration = 30_000,
        prefetch: int = 1,
        run_ms_max: Duration | None = None,
        idle_ms: Duration | None = None,
    ) -> AsyncConsumer[V]:
        """Return a consumer. Use it as `async for job in queue.consume()`.

        Its lease is renewed in the background. If renewals stop for `lease_ms`, other consumers get its jobs. A job
        that runs longer than `run_ms_max` is retried, although its code is not interrupted; None means no limit.

        The loop takes up to `prefetch` jobs per request, and `with job` acknowledges quick ones together. It ends after
        `idle_ms` without a job: 0 ends it when none is ready, and None never does.

        After a lost lease, a job's second attempt gets 4 times `lease_ms`, its third 16 times, and later ones 64 times.
        If that consumer dies, the job waits until this longer lease expires. A lease grows only while the consumer
        holds no other job and asks for none, so give each thread or task its own consumer.
        """
        return AsyncConsumer(self._calls, self._spec, lease_ms, prefetch, run_ms_max, idle_ms)

    @observed("queue.pause", on_queue)
    async def pause(self, *, timeout_ms: Duration | None = None) -> None:
        """Hand out no more jobs until `resume`. The queue still accepts jobs, and those that consumers have already
        taken still run."""
        await change_limits(self._calls, self.name, self._calls.attempts(timeout_ms), paused=True)

    @observed("queue.resume", on_queue)
    async def resume(self, *, timeout_ms: Duration | None = None) -> None:
        """End a pause. The limits stay."""
        await change_limits(self._calls, self.name, self._calls.attempts(timeout_ms), paused=False)

    @observed("queue.limit", on_queue)
    async def limit(
        self,
        *,
        rate: str | EllipsisType | None = ...,
        running: int | EllipsisType | None = ...,
        timeout_ms: Duration | None = None,
    ) -> None:
        """Limit all consumers together. None removes a limit, and one that you omit stays as it is.

        `rate` is the most jobs that they get in any period, such as "10/s", "100/m", "5/10s", "500/h" or "1000/d".
        `running` is the most that they hold at once. With either limit, each take returns one job.

        A rate may hand out all jobs of a period at once, and does not control when they start. Every delivery counts,
        also of a retried, released or snoozed job, and for up to 1/32 longer than the period. Setting the rate again
        does not reset the count.

        A new leader keeps the rate, but may wait up to a minute, or one period if that is less, longer than necessary.
        A wrong clock lets it exceed the rate only if both the period and the clock's error are over a minute.

        `running` counts the jobs of a dead consumer until its lease expires. It does not count code that keeps running
        after its lease or `run_ms_max` has ended.

        With a limit, `prefetch` has no effect, so use more consumers for more throughput. `consume(idle_ms=…)` also
        ends while only a limit holds jobs back.
        """
        await change_limits(self._calls, self.name, self._calls.attempts(timeout_ms), rate=rate, running=running)

    def handler(
        self, *, concurrency: int = 1, lease_ms: Duration = 30_000, run_ms_max: Duration | None = None
    ) -> Callable[[Callable[[AsyncJob[V]], _R]], Callable[[AsyncJob[V]], _R]]:
        """Return a decorator that makes a function this queue's handler in `flotta worker`, and leaves it unchanged.

        The function gets a job. If it returns, the job is acknowledged; if it raises, the job is retried with backoff.
        Each process of the worker runs up to `concurrency` jobs at once: coroutines in tasks, and others in threads.

        A job that runs longer than `run_ms_max` is killed and retried; None means no limit. If the whole worker dies,
        others get its jobs after `lease_ms`.

        An asynchronous client needs a coroutine function as the handler. With a blocking client, the job's methods
        block too.

        If the handler returns a coroutine, task, future or other awaitable, the job ends when that has ended, and fails
        if it fails. If it returns an unfinished generator or a `map`, the job fails. The worker cannot see work that
        the handler neither awaits nor returns; mypy reports such a coroutine.

        If a handler calls `sys.exit(0)`, its job is done. If a signal handler exits in the middle of a job, that job is
        not done.
        """
        return handler_decorator(self, concurrency, lease_ms, run_ms_max)

    @observed("queue.stats", on_queue)
    async def stats(self, *, timeout_ms: Duration | None = None) -> QueueStats:
        """Count the jobs and consumers as of one moment. The first count reads every job; later ones skip the
        ready, delayed and dead jobs that have not changed. Shortly before the timeout, it returns lower bounds and sets
        `partial`."""
        return next(iter(await read_queue_stats(self._calls, self.name, timeout_ms)), QueueStats(self.name))

    @observed("queue.get", on_queue, rows=one_row)
    async def get(self, job_id: str, *, timeout_ms: Duration | None = None) -> JobInfo[V] | None:
        """Return a job's state, or None if it is finished, cancelled or unknown."""
        attempts = self._calls.attempts(timeout_ms)
        markers = self._markers(timeout_ms)
        with suppress(NoTableError), Deadline(attempts.timeout_s * 1000):
            if (row := await markers.find(_checked(job_id), attempts)) is not None:
                jobs = await self._describe([row], await markers.state_of(row), attempts)
                return next(iter(jobs), None)
        return None

    @observed("queue.peek", on_queue, rows=len)
    async def peek(
        self,
        limit: int | None = _PEEKED_JOBS,
        *,
        state: JobState = OMITTED,
        group: str = OMITTED,
        timeout_ms: Duration | None = None,
    ) -> list[JobInfo[V]]:
        """List the first jobs that are `ready` (the default), `delayed`, `blocked`, `running` or `dead`, without taking
        them. Ready jobs come in the order in which consumers get them, and blocked ones group by group. `limit` is 1 to
        100,000; `scan` lists any number. `timeout_ms` applies to each step of 500 jobs.

        With `group`, it lists only that group, by default in all states: in the order of its jobs, the dead ones last.
        """
        wanted = _checked_state(state)
        limit = arguments.within("limit", _PEEKED_JOBS if limit is None else limit, 1, PEEK_JOBS_MAX)
        markers = self._markers(timeout_ms, selected_group(group))
        jobs: dict[str, JobInfo[V]] = {}
        with suppress(NoTableError):
            async for page in markers.first_pages(wanted, limit):
                described = await self._describe(page.rows, page.state, self._calls.attempts(timeout_ms))
                jobs.update((job.id, job) for job in described)
        return list(jobs.values())

    def scan(
        self, *, state: JobState = OMITTED, group: str = OMITTED, timeout_ms: Duration | None = None
    ) -> AsyncJobScan[V]:
        """Iterate over all jobs that `peek` would list, in no particular order and without taking them. You may cancel
        jobs meanwhile. `timeout_ms` applies to each step of 500 jobs.

        A job that has this state throughout is never missed. While consumers run or groups move, it may appear twice.
        """
        wanted = _checked_state(state)
        name = selected_group(group)
        if timeout_ms is not None:
            arguments.timeout_ms(timeout_ms)

        async def read_pages() -> AsyncIterator[list[JobInfo[V]]]:
            pages = self._markers(timeout_ms, name).listed(wanted)
            while (jobs := await self._next_jobs(pages, timeout_ms)) is not None:
                yield jobs

        return AsyncJobScan(read_pages, self.name, f"group {name!r}" if name else wanted or "ready")

    @observed("queue.scan", on_queue, rows=lambda jobs: len(jobs or ()))
    async def _next_jobs(
        self, pages: AsyncIterator[MarkerPage], timeout_ms: Duration | None
    ) -> list[JobInfo[V]] | None:
        """None after the last page."""
        with suppress(NoTableError):
            async for page in pages:
                return await self._describe(page.rows, page.state, self._calls.attempts(timeout_ms))
        return None

    async def dead(self, limit: int | None = _DEAD_JOBS, *, timeout_ms: Duration | None = None) -> list[JobInfo[V]]:
        """List dead jobs, as `peek` does. They stay until you redrive, cancel or purge them.

        Each keeps its last error, cut to fit the table's `value_bytes_max`.
        """
        return await self.peek(_DEAD_JOBS if limit is None else limit, state="dead", timeout_ms=timeout_ms)

    @observed("queue.redrive", on_queue, rows=int)
    async def redrive(self, job_id: str = OMITTED, *, timeout_ms: Duration | None = None) -> int:
        """Make one dead job ready again, or all of them if you omit `job_id`, with their attempts reset. Returns how
        many. A job with a group runs before the later jobs that are still blocked. `timeout_ms` applies to each step of
        500 jobs."""

        async def build(rows: list[Entry]) -> Txn:
            return redrive_txn(self._keys, rows, await self._group_rows(rows, self._calls.attempts(timeout_ms)))

        if job_id is None:
            raise InvalidArgumentError("job_id is None. Check the variable; omit the argument to redrive all dead jobs")
        if job_id is not OMITTED:
            return int(await self._change_one(_checked(job_id), ("dead",), build, timeout_ms))
        return await self._change_all(self._markers(timeout_ms).in_state("dead"), build, timeout_ms)

    @observed("queue.cancel", on_queue, rows=int)
    async def cancel(self, job_id: str, *, timeout_ms: Duration | None = None) -> bool:
        """Delete a job that is not running, and free its `dedup` key and its group. Returns whether it did."""
        build = partial(self._cancel_txn, timeout_ms)
        return await self._change_one(_checked(job_id), ("ready", "dead"), build, timeout_ms)

    @observed("queue.purge", on_queue, rows=int)
    async def purge(self, *, dead: bool = OMITTED, group: str = OMITTED, timeout_ms: Duration | None = None) -> int:
        """Cancel all ready, delayed and blocked jobs or, with `dead`, all dead ones. Returns how many. `timeout_ms`
        applies to each step of 500 jobs.

        With `group`, it cancels only that group's jobs, including the dead ones unless you pass `dead`. A running job
        always stays.
        """
        is_dead = None if dead is OMITTED else arguments.flag("dead", dead)
        pages = self._markers(timeout_ms, selected_group(group)).removable(dead=is_dead)
        return await self._change_all(pages, partial(self._cancel_txn, timeout_ms), timeout_ms)

    @overload
    async def schedule(
        self,
        name: str,
        cron: str,
        value: V,
        *,
        zone: str | tzinfo = "UTC",
        priority: int = 0,
        catch_up_ms: Duration = CATCH_UP_MS_DEFAULT,
        overlap: bool = True,
        timeout_ms: Duration | None = None,
    ) -> bool: ...

    @overload
    async def schedule(
        self: AsyncQueue[bytes],
        name: str,
        cron: str,
        value: Data,
        *,
        zone: str | tzinfo = "UTC",
        priority: int = 0,
        catch_up_ms: Duration = CATCH_UP_MS_DEFAULT,
        overlap: bool = True,
        timeout_ms: Duration | None = None,
    ) -> bool: ...

    @observed("queue.schedule", on_queue)
    async def schedule(
        self,
        name: str,
        cron: str,
        value: V | Data,
        *,
        zone: str | tzinfo = "UTC",
        priority: int = 0,
        catch_up_ms: Duration = CATCH_UP_MS_DEFAULT,
        overlap: bool = True,
        timeout_ms: Duration | None = None,
    ) -> bool:
        """Have the cluster add a job with this value at each tick of `cron`, in the IANA time `zone`. This replaces the
        schedule of that name. Returns False, and writes nothing, if it is already the same.

        After an outage, the ticks of the last `catch_up_ms` get their jobs. If there are none, the latest tick does.
        With `overlap=False`, a tick is skipped while the schedule's previous job waits or runs.
        """
        schedule = Schedule(name, cron, value, zone=zone, priority=priority, catch_up_ms=catch_up_ms, overlap=overlap)
        declared = new_declaration(self._spec, schedule)
        return await declare_schedule(self._calls, declared, timeout_ms)

    @observed("queue.set_schedules", on_queue)
    async def set_schedules(
        self, schedules: Iterable[Schedule[V] | Schedule[str] | Schedule[bytes]], *, timeout_ms: Duration | None = None
    ) -> bool:
        """Declare up to 1,000 schedules, and remove all others of this queue, in one commit. Returns False, and writes
        nothing, if the queue already has exactly these.

        A new value, `priority`, `attempts_max`, `catch_up_ms` or `overlap` applies to all jobs that are not enqueued
        yet, and no tick is lost. A new expression or zone applies from now; if ticks at the old times are overdue, only
        the first of them gets its job. With a new name, the old schedule ends, with any tick that is still due, and the
        new one starts now.
        """
        declarations = new_declarations((self._spec, schedule) for schedule in checked_set(schedules, Schedule))
        return await replace_schedules(self._calls, [self.name], declarations, timeout_ms)

    @observed("queue.schedules", on_queue)
    async def schedules(self, *, timeout_ms: Duration | None = None) -> list[ScheduleInfo[V]]:
        """List the schedules by name. `timeout_ms` applies to each step of 500 schedules."""
        return await list_schedules(self._calls, self._spec, timeout_ms)

    @observed("queue.unschedule", on_queue)
    async def unschedule(self, name: str, *, timeout_ms: Duration | None = None) -> bool:
        """Remove a schedule. The jobs that it has added stay. Returns False if there is none of that name."""
        return await remove_schedule(self._calls, self._spec, schedule_key(self._spec, name), timeout_ms)

    def _markers(self, timeout_ms: Duration | None, group: str = "") -> AsyncJobMarkers:
        if group:
            return AsyncGroupMarkers(self._calls, self.name, timeout_ms, group)
        return AsyncJobMarkers(self._calls, self.name, timeout_ms)

    def _enqueue_txn(
        self, values: Iterable[object], delay_ms: Duration, priority: int, dedup: Data, dedup_ms: Duration | None
    ) -> tuple[list[str], Txn]:
        shared = self._calls.cluster.job_queues
        now_ms = (self._calls.ids or WriteIds()).now_ms()
        send = traced_send()
        traceparent = "" if send is None else send.traceparent
        job_ids, txn = self._spec.enqueue_txn(
            partial(shared.next_position, now_ms), values, delay_ms, priority, dedup, dedup_ms, traceparent
        )
        if send is not None and len(job_ids) == 1:
            send.sent_job_id = job_ids[0]
        return job_ids, txn

    async def _add(self, txn: Txn, group: str, timeout_ms: Duration | None) -> bool:
        attempts = self._calls.attempts(timeout_ms)
        cluster = self._calls.cluster
        if cluster.is_busy():  # here, because calls that share a request would count as one
            await cluster.admission.admit(flow_key(self.table, JOBS), attempts)
        try:
            return await self._commit_jobs(txn, group, attempts)
        except PayloadTooLargeError:
            if not drop_traceparents(txn):
                raise
        return await self._commit_jobs(txn, group, attempts)

    async def _commit_jobs(self, txn: Txn, group: str, attempts: Attempts) -> bool:
        if not group and not txn.compares:  # a deduplication row may be locked
            commit_rows = partial(commit_with_others, (self.name, "put"))
            return await commit_new_rows(self._calls, txn, attempts, commit_rows=commit_rows)

        async def in_group() -> Txn:
            return grouped_txn(self._keys, txn, group, await read_position(self._calls, self.name, attempts))

        return await commit_new_rows(self._calls, txn, attempts, in_group if group else None)

    async def _group_rows(self, markers: list[Entry], attempts: Attempts) -> GroupRows:
        keys = self._keys
        place_rows = await read_rows(self._calls, [keys.place(layout.job_id_of(row.key)) for row in markers], attempts)
        places = {layout.job_id_of(key): row for key, row in place_rows.items()}
        groups = dict.fromkeys(self._group_at(place) for place in places.values())
        owners = await read_rows(self._calls, map(keys.owner, groups), attempts)
        return GroupRows(places, [row for row in owners.values() if layout.job_id_of(row.value) in places])

    def _group_at(self, place: Entry | None) -> str:
        return "" if place is None else self._keys.group_of(self._keys.prefix + place.value)

    async def _describe(self, rows: list[Entry], state: JobState, attempts: Attempts) -> list[JobInfo[V]]:
        by_id = {job_id: row for row in rows if (job_id := layout.job_id_of(row.key))}
        wanted = [*map(self._keys.body, by_id), *map(self._keys.place, by_id)]
        stored = await read_rows(self._calls, wanted, attempts)
        jobs: list[JobInfo[V]] = []
        for job_id, row in by_id.items():
            body = stored.get(self._keys.body(job_id))
            value = None
            if body is not None:
                with suppress(DecodeError):
                    value = self._spec.decode(job_id, body.value)
            elif state != "dead":
                continue  # it has finished meanwhile
            marker = marker_in(row)
            if state != "running" and row.key.startswith(self._keys.held()):
                marker.error = layout.LEASE_ENDED
            jobs.append(
                JobInfo(
                    id=job_id,
                    state=state,
                    value=value,
                    body=b"" if body is None else body.value,
                    priority=layout.priority_of(job_id),
                    attempts=marker.attempts,
                    attempts_max=marker.attempts_max,
                    enqueued_ms=(row if body is None else body).create_time_ms,
                    due_ms=due_ms_of(self._keys, row) if state == "delayed" else 0,
                    error=marker.error,
                    group=self._group_at(stored.get(self._keys.place(job_id))),
                )
            )
        return jobs

    async def _cancel_txn(self, timeout_ms: Duration | None, rows: list[Entry]) -> Txn:
        dedup_keys = [self._keys.dedup(dedup) for row in rows if (dedup := marker_in(row).dedup)]
        attempts = self._calls.attempts(timeout_ms)
        dedup_rows = await read_rows(self._calls, dedup_keys, attempts)
        return cancel_txn(self._keys, rows, dedup_rows.values(), await self._group_rows(rows, attempts))

    async def _change_one(
        self, job_id: str, states: tuple[JobState, ...], build: _TxnBuilder, timeout_ms: Duration | None
    ) -> bool:
        """Commit the transaction for a job's marker, if the job has one of these states. Delays and groups are
        ignored."""
        attempts = self._calls.attempts(timeout_ms)
        markers = self._markers(timeout_ms)
        with suppress(NoTableError), Deadline(attempts.timeout_s * 1000):
            while (row := await markers.find(job_id, attempts)) is not None:
                if await markers.state_when_due(row) not in states:
                    break
                if await commit_unchanged(self._calls, [row], build, attempts):
                    return True
        return False

    async def _change_all(
        self, pages: AsyncIterator[list[Entry]], build: _TxnBuilder, timeout_ms: Duration | None
    ) -> int:
        count = 0
        calls = self._calls.continued()  # the first page was admitted

        async def change(rows: list[Entry]) -> None:
            nonlocal count
            attempts = calls.attempts(timeout_ms)
            while rows:
                changed = {row.key for row in await self._commit_step(self._calls, rows, build, attempts)}
                count += len(changed)
                # A worker rewrites a dead marker when its hooks have run.
                missed = [row.key for row in rows if row.key not in changed and row.key.startswith(self._keys.dead())]
                rows = list((await read_rows(self._calls, missed, attempts)).values()) if missed else []

        with suppress(NoTableError), in_steps():
            async for rows in pages:
                await in_commits(rows, change)
        return count


def _checked_state(state: JobState) -> JobState | None:
    if state is OMITTED:
        return None
    if state not in _STATES:
        raise InvalidArgumentError(f"state is {state!r:.80}; it must be one of {', '.join(_STATES)}")
    return state


def _checked(job_id: object) -> str:
    if not isinstance(job_id, str) or not layout.JOB_ID.fullmatch(job_id):
        raise InvalidArgumentError(f"job_id is {job_id!r:.80}; it must be {layout.JOB_ID_CHARS} hexadecimal digits")
    return job_id


def calls_of(queue: AsyncQueue[V]) -> AsyncCalls:
    """Internal accessors are functions, because the class's members are public API."""
    return queue._calls


def spec_of(queue: AsyncQueue[V]) -> QueueSpec:
    return queue._spec


def stepwise_queue(calls: AsyncCalls, name: str, commit_step: CommitStep) -> AsyncQueue[bytes]:
    """A queue whose `redrive` and `purge` of all jobs call `commit_step` instead of `commit_unchanged`."""
    queue: AsyncQueue[bytes] = AsyncQueue(calls, QueueSpec(name, bytes, None, None, None))
    queue._commit_step = commit_step
    return queue


def new_job(
    queue: AsyncQueue[V], value: object, delay_ms: Duration, priority: int, dedup: Data, dedup_ms: Duration | None
) -> tuple[str, Txn]:
    """The job's id, and the transaction that would add it without a group."""
    (job_id,), txn = queue._enqueue_txn([value], delay_ms, priority, dedup, dedup_ms)
    return job_id, txn
