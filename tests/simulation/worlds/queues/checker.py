"""Checks every change of one queue against what its clients have requested and received.

1. A committed job has exactly one marker until it is acknowledged or cancelled. A failed enqueue stores nothing.
2. A job is redelivered only after its holder has returned it or the lease has ended, and then with a higher token.
3. A stale token changes nothing, and the writes beside `t.ack` happen once.
4. No job is delivered early, or more often than its limit allows.
5. A take gets the first unlocked ready jobs, including due and abandoned ones, and acknowledged but unapplied ones.
6. A live deduplication key admits no second job. A transaction may store its job without the key, and that job is then
   dropped only for one that is taken later.
7. Once faults stop, every job completes or is dead. `scenarios.py` checks that no consumer waits beside a ready job.
8. Only jobs that are not running are cancelled. `inspections.py` checks statistics and purges.

Each job has a unique body, which identifies it before its producer knows the id.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from flotta_sim.checkers import SafetyViolation

from tests.simulation.worlds.queues.state import BLOCKED, DEAD, HELD, READY, WAITING, QueueState, StoredJob

ACK, TXN_ACK, RETRY, RELEASE, BURY = "ack", "t.ack", "retry", "release", "bury"
SNOOZE = "snooze"
TOMORROW_MS = 86_400_000


class PlannedTake(NamedTuple):
    at_us: int  # when the leader chose its jobs
    job_ids: Collection[str] = ()  # one stays ready if its consumer's lease has ended since
    moved_ids: Collection[str] = ()  # by its upkeep
    is_full: bool = False  # its upkeep may have left due jobs unmoved
    stamp_ms: int = 0


@dataclass
class JobGrant:
    """One delivery of a job."""

    attempt: int
    is_received: bool = False  # by the application
    request: str = ""  # how the application has asked to settle it
    delay_ms: int = 0  # of that retry or snooze
    is_confirmed: bool | None = None  # whether that call succeeded; None: unknown
    settled_by: str = ""  # empty while it is held, and after a take has recovered it
    is_contested: bool = False  # its lease had ended, so a cancellation or redrive may have settled it instead


@dataclass
class JobRecord:
    """Clients set the first group of fields, and the checker the second."""

    delay_ms: int = 0
    priority: int = 0
    dedup: str = ""
    dedup_ms: int | None = None
    group: str = ""
    is_in_transaction: bool = False
    is_committed: bool | None = None  # None: its producer does not know
    may_be_cancelled: bool = False
    returned_id: str | None = None  # by `put`; empty: it was a duplicate

    job_id: str = ""  # empty until it is stored
    may_be_duplicate: bool = False
    is_unmerged: bool = False  # it was stored without its key
    is_absorbed: bool = False  # another job has had the key since
    dedup_until_ms: float = 0
    due_ms: int = 0
    attempts: int = 0
    grants: dict[int, JobGrant] = field(default_factory=dict)  # by token
    removed_by: str = ""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise SafetyViolation(problem)


class QueueChecker:
    def __init__(self, attempts_max: int, count: Callable[[str], None] = lambda event: None) -> None:
        self.records: dict[bytes, JobRecord] = {}  # by body
        self.state = QueueState({}, 0)
        self.history = [self.state]
        self.purges_running = 0
        self.is_calm = False  # no fault delays the upkeep, so takes must wait for all of it
        self._attempts_max, self._count = attempts_max, count
        self._ended_leases: set[str] = set()
        self._ready_since_us: dict[str, int] = {}  # of unlocked ready jobs, by id
        self._won: dict[str, set[tuple[str, int]]] = {}  # ids and tokens, by the request id of a take

    # --- log entries

    def check_entry(self, after: QueueState, applied_us: int, take: PlannedTake | None = None) -> None:
        before, self.state = self.state, after
        self.history.append(after)
        self._note_absorbed(after)
        for key in before.locked:
            require(key not in after.locked or before.rows.get(key) == after.rows.get(key), f"locked {key} changed")
        require(not after.consumers & self._ended_leases, "a lease that had ended is live again")
        self._ended_leases |= before.consumers - after.consumers
        for job_id in before.jobs | after.jobs:
            old, new = before.jobs.get(job_id), after.jobs.get(job_id)
            if old == new:
                continue
            require(not (old and new) or old.body == new.body, f"the body of {job_id} changed")
            if take is not None:
                require(old and new, f"a take added or removed {job_id}")
                self._check_take(old, new, take)
            elif old is None:
                self._check_enqueue(job_id, new)
            elif old.place == HELD and self._may_be_removed_from_holder(old, new):
                self._check_removal_from_holder(old, new)
            elif old.place == HELD:
                self._check_settlement(old, new)
            elif new is not None and new.key == old.key:
                self._check_claim(job_id, new)
            else:
                self._check_cancel_or_redrive(old, new)
            if new and (stored := new.marker.attempts) != (made := self.records[new.body].attempts):
                raise SafetyViolation(f"{new.body!r} counts {stored} attempts after {made}")
        ready = (job_id for job_id, job in after.jobs.items() if self._can_be_taken(job))
        self._ready_since_us = {job_id: self._ready_since_us.get(job_id, applied_us) for job_id in ready}

    def _can_be_taken(self, job: StoredJob) -> bool:
        return self.state.state_of(job, self.state.now_ms) == "ready" and not self.state.is_locked(job)

    def _note_absorbed(self, state: QueueState) -> None:
        for job_id, job in self.history[-2].jobs.items():
            record = self.records[job.body]
            owners = {self.history[-2].key_owner(record.dedup), state.key_owner(record.dedup)}
            record.is_absorbed |= record.is_unmerged and bool(owners - {"", job_id})

    def _check_enqueue(self, job_id: str, job: StoredJob) -> None:
        record, written_ms = self.records.get(job.body), job.row.update_ms
        require(record and job.place in (READY, WAITING, BLOCKED), f"no client has enqueued {job.key}")
        require(not record.job_id, f"{job.body!r} was stored twice")
        require(record.returned_id in (None, job_id), f"the put of {job.body!r} returned {record.returned_id!r}")
        record.job_id, record.due_ms = job_id, written_ms + record.delay_ms
        if record.dedup and record.is_in_transaction and not record.dedup_ms:
            record.is_unmerged = self.state.key_owner(record.dedup) != job_id
        if record.is_unmerged:
            self._count("jobs_stored_unmerged")
        else:
            self._check_key_is_free(record, job)

    def _check_claim(self, job_id: str, job: StoredJob) -> None:
        record = self.records[job.body]
        require(record.is_unmerged and self.state.key_owner(record.dedup) == job_id, f"a client rewrote {job.key}")
        record.is_unmerged = False
        self._check_key_is_free(record, job)
        self._count("keys_claimed")

    def _check_key_is_free(self, record: JobRecord, job: StoredJob) -> None:
        written_ms = job.row.update_ms
        for rival in self._rivals(record):
            require(rival.dedup_until_ms <= written_ms, f"{job.body!r} passed the live key {record.dedup}")
            rival.may_be_duplicate |= rival.is_committed is None
        record.dedup_until_ms = written_ms + record.dedup_ms if record.dedup_ms else math.inf

    def _rivals(self, record: JobRecord) -> list[JobRecord]:
        return [other for other in self.records.values() if record.dedup and other.dedup == record.dedup]

    def _check_take(self, old: StoredJob, new: StoredJob, take: PlannedTake) -> None:
        record, state, name = self.records[old.body], self.state, repr(old.body)
        require(old.place != DEAD, f"a take moved the dead job {name}")
        if old.place == HELD:
            require(old.consumer not in state.consumers, f"{name} was taken from a live consumer")
            self._count("jobs_recovered")
        if new.place == DEAD:
            require(record.attempts >= self._attempts_max, f"{name} is dead with attempts left")
            self._count("jobs_dead_by_expiry")
        elif new.place != WAITING:
            require(state.now_ms >= record.due_ms, f"{name} is {record.due_ms - state.now_ms} ms early")
        if new.place != HELD:
            return
        record.attempts += 1
        require(new.consumer in state.consumers, f"{name} went to a consumer without a lease")
        require(record.attempts <= self._attempts_max, f"{name} exceeds its limit of attempts")
        require(new.row.version > max(record.grants, default=0), f"the token of {name} did not grow")
        record.grants[new.row.version] = JobGrant(record.attempts)
        if not record.dedup_ms:
            record.dedup_until_ms = 0
        for job_id, since_us in self._ready_since_us.items():
            other = state.jobs[job_id]
            if since_us < take.at_us and self._was_available(job_id, other, take):
                require(self._may_precede(record, self.records[other.body]), f"{name} overtook {other.body!r}")
                self._count("orders_compared")

    def _may_precede(self, granted: JobRecord, ready: JobRecord) -> bool:
        return (-granted.priority, granted.job_id) < (-ready.priority, ready.job_id)

    def _was_available(self, job_id: str, job: StoredJob, take: PlannedTake) -> bool:
        """Whether a job that was ready before a take could have been granted by it, and was not."""
        if job_id in take.job_ids or not self._can_be_taken(job):
            return False
        if job.place == READY:
            return True
        return job_id not in take.moved_ids and (self.is_calm or not take.is_full)

    def _may_be_cancelled(self, record: JobRecord) -> bool:
        return record.may_be_cancelled or self.purges_running > 0

    def _may_be_removed_from_holder(self, old: StoredJob, new: StoredJob | None) -> bool:
        state = self.state.state_of(old, self.state.now_ms)
        if new is None:
            return state != "running" and self._may_be_cancelled(self.records[old.body])
        return state == "dead" and new.place in (READY, BLOCKED) and not new.marker.attempts

    def _check_removal_from_holder(self, old: StoredJob, new: StoredJob | None) -> None:
        record = self.records[old.body]
        grant = record.grants[old.row.version]
        grant.is_contested = grant.request in ((RELEASE,) if new else (ACK, TXN_ACK))
        if new is None:
            record.removed_by = "cancel"
            if self.state.key_owner(record.dedup) != record.job_id:
                record.dedup_until_ms = 0
        else:
            record.attempts = 0
        self._count("abandoned_jobs_removed")

    def _check_settlement(self, old: StoredJob, new: StoredJob | None) -> None:
        record = self.records[old.body]
        grant = record.grants[old.row.version]
        request = grant.request if grant.is_received else RELEASE  # the SDK returns jobs that it never passed on
        if request == TXN_ACK and new:  # `with job` follows a failed transaction by a retry
            request = RETRY
        retried = (DEAD,) if record.attempts >= self._attempts_max else (READY, WAITING)
        removals = {ACK: (None,), TXN_ACK: (None,)}
        moves = {RELEASE: (READY,), SNOOZE: (WAITING,), BURY: (DEAD,), RETRY: retried}
        allowed = (removals | moves).get(request, ())
        place = new and new.place
        require(place in allowed, f"{old.body!r} went to {place}, but its holder asked for {request or 'nothing'}")
        grant.settled_by = request
        record.attempts -= request in (RELEASE, SNOOZE)
        if new is None:
            record.removed_by = request
        elif place != DEAD:
            record.due_ms = new.row.update_ms + grant.delay_ms
        self._count(f"settled_by_{request}" if grant.is_received else "unreceived_jobs_released")

    def _check_cancel_or_redrive(self, old: StoredJob, new: StoredJob | None) -> None:
        record = self.records[old.body]
        if new is None and record.is_absorbed and not self._may_be_cancelled(record):
            record.removed_by = "merge"
            self._count("duplicates_merged")
            return
        if new is None:
            require(self._may_be_cancelled(record), f"{old.body!r} disappeared from {old.key}")
            record.removed_by, record.dedup_until_ms = "cancel", 0
        else:
            require(old.place == DEAD and new.place in (READY, BLOCKED), f"a client moved {old.key} to {new.key}")
            record.attempts = 0
        self._count("jobs_redriven" if new else "jobs_cancelled")

    # --- clients

    def expect(self, body: bytes, record: JobRecord) -> JobRecord:
        """Call it before the enqueue."""
        record.may_be_duplicate = any(rival.dedup_until_ms > self.state.now_ms for rival in self._rivals(record))
        self.records[body] = record
        return record

    def check_put(self, body: bytes, job_id: str | None) -> None:
        """`put` has returned `job_id`, perhaps before its entry is applied."""
        record = self.records[body]
        record.returned_id = job_id or ""
        require(record.job_id in ("", job_id), f"the put of {body!r} returned {job_id}")
        self._count("jobs_put" if job_id else "duplicates_dropped")

    def check_reply(self, request_id: str, jobs: Collection[tuple[str, int]]) -> None:
        """The ids and tokens in a reply to a take, even if that is lost on its way to the client."""
        if jobs and request_id in self._won:
            self._count("takes_replayed")
        won = self._won.setdefault(request_id, set()) if jobs else set()
        won.update(jobs)
        require(len({token for _, token in won}) <= 1, f"the take {request_id} won jobs twice")

    def check_delivery(self, body: bytes, job_id: str, token: int, attempt: int) -> JobGrant:
        record = self.records.get(body)
        grant = record.grants.get(token) if record and record.job_id == job_id else None
        require(grant and grant.attempt == attempt, f"no take granted attempt {attempt} of {body!r} with token {token}")
        require(not grant.is_received, f"{body!r} was delivered twice with one token")
        require(not grant.settled_by, f"{body!r} was delivered after its consumer had released it")
        grant.is_received = True
        return grant

    def unfinished(self) -> list[str]:
        """Without the jobs for tomorrow."""
        jobs = [job for job in self.state.jobs.values() if self.records[job.body].delay_ms < TOMORROW_MS]
        return [job.key for job in jobs if job.place != DEAD] + list(self.state.locked)

    def check_end(self, orders: Mapping[bytes, bool], effects: Mapping[bytes, int]) -> None:
        """By body: whether the row beside `t.enqueue` exists, and how often the write beside `t.ack` happened."""
        for body, record in self.records.items():
            require(record.job_id or not record.returned_id, f"{body!r} was lost")
            for is_committed in (record.is_committed, orders.get(body)):
                require(not is_committed or record.job_id or record.may_be_duplicate, f"{body!r} was lost")
                require(is_committed is not False or not record.job_id, f"{body!r} exists though its enqueue failed")
            allowed_times = [record.removed_by == TXN_ACK]
            for grant in record.grants.values():
                if grant.is_contested:
                    if grant.request == TXN_ACK:
                        allowed_times = [0, 1] if grant.is_confirmed is None else [grant.is_confirmed]
                    continue
                is_done = grant.settled_by == grant.request
                require(grant.is_confirmed in (None, is_done), f"{grant.request} of {body!r} had the wrong result")
            times = effects.get(body, 0)
            require(times in allowed_times, f"the effect of {body!r} happened {times} times")
