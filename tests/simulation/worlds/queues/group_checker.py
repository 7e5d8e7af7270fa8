"""Checks the groups of one queue, besides all that `checker.py` checks.

1. From its first delivery until it is finished, dead or cancelled, a job is the only one of its group to be delivered.
2. A job is delivered only after those of its group that were confirmed before its enqueue began, or that precede it in
   its commit. That includes jobs whose rows are still locked. A job that has been dead precedes none.
3. A consumer learns its job's group.
4. Once faults stop, no group stays blocked, and no row of a finished job remains.
5. The job that follows a finished one waits for those that were ready at its promotion, and for none with a newer id.

The first two follow from what clients saw, and not from the rows by which the product keeps the order.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from tests.simulation.worlds.queues.checker import JobRecord, PlannedTake, QueueChecker, require
from tests.simulation.worlds.queues.state import BLOCKED, DEAD, HELD, READY, WAITING, QueueState, StoredJob

ID_AHEAD_MS_MAX = 60_000  # no job has to wait for one whose producer's clock is further ahead


class Successor(NamedTuple):
    marker: StoredJob  # as it was promoted
    ahead: dict[str, int]  # the versions of the markers that were ready then, by job id
    newest_id: str  # of the jobs of its priority, from when the queue was last empty until then


class GroupChecker(QueueChecker):
    def __init__(self, attempts_max: int, count: Callable[[str], None] = lambda event: None) -> None:
        super().__init__(attempts_max, count)
        self._predecessors: dict[bytes, list[bytes]] = {}  # by body, like the sets
        self._started: set[bytes] = set()  # since the last redrive
        self._have_died: set[bytes] = set()
        self._successors: dict[str, Successor] = {}  # by id, until their markers move
        self._newest_id = ""

    def check_entry(self, after: QueueState, applied_us: int, take: PlannedTake | None = None) -> None:
        if take is not None:
            self._note_successors(after, take)
        super().check_entry(after, applied_us, take)
        if not after.jobs:
            self._newest_id = ""
        for job_id, successor in list(self._successors.items()):
            job = after.jobs.get(job_id)
            if job is None or job.place == HELD or job.row.version != successor.marker.row.version:
                del self._successors[job_id]

    def expect(self, body: bytes, record: JobRecord) -> JobRecord:
        self._predecessors[body] = [other for other in self._members(record) if self.records[other].is_committed]
        return super().expect(body, record)

    def expect_in_order(self, bodies: Sequence[bytes]) -> None:
        """For the jobs of one commit, after `expect`."""
        for index, body in enumerate(bodies):
            self._predecessors[body] += bodies[:index]

    def check_group(self, body: bytes, group: str) -> None:
        require(group == self.records[body].group, f"{body!r} was delivered with the group {group!r}")

    def leftovers(self) -> list[str]:
        """The rows of groups that name no job. A cancellation by an older release may leave a job's place."""
        rows = self.state.rows
        excused = {record.job_id for record in self.records.values() if record.removed_by == "cancel"}
        places = [key for key in rows if key.startswith("j/") and key[2:] not in {*self.state.jobs, *excused}]
        owners = [key for key in rows if key.startswith("o/") and self.state.owner_of(key[2:]) is None]
        return places + owners

    def _note_successors(self, after: QueueState, take: PlannedTake) -> None:
        for job_id, job in after.jobs.items():
            old = self.state.jobs.get(job_id)
            is_delayed = job.key == f"w/{0:016x}/{job_id}"
            if old is None or old.place != BLOCKED or job.place in (BLOCKED, DEAD) or is_delayed:
                continue
            # An operator may have removed the dead owner since the plan.
            if f"o/{self.state.group_of(old)}" in self.state.rows or job.place == WAITING:
                self._successors[job_id] = Successor(job, self._ready_before(after, take), self._newest_id)

    def _ready_before(self, after: QueueState, take: PlannedTake) -> dict[str, int]:
        versions = {}
        for job_id, since_us in self._ready_since_us.items():
            job = after.jobs[job_id]
            is_timely = int(job_id[2:14], 16) < take.stamp_ms + ID_AHEAD_MS_MAX
            if since_us < take.at_us and is_timely and (job.place == READY or job_id in self._successors):
                versions[job_id] = job.row.version
        return versions

    def _may_precede(self, granted: JobRecord, ready: JobRecord) -> bool:
        if granted.priority != ready.priority:
            return granted.priority > ready.priority
        if (successor := self._successors.get(granted.job_id)) is not None:
            return successor.ahead.get(ready.job_id) != self.state.jobs[ready.job_id].row.version
        if (successor := self._successors.get(ready.job_id)) is not None:
            self._count("turns_compared")
            return granted.job_id <= successor.newest_id
        return super()._may_precede(granted, ready)

    def _members(self, record: JobRecord) -> list[bytes]:
        return [body for body, other in self.records.items() if record.group and other.group == record.group]

    def _check_enqueue(self, job_id: str, job: StoredJob) -> None:
        super()._check_enqueue(job_id, job)
        if not self.records[job.body].priority:
            self._newest_id = max(self._newest_id, job_id)
        for body in self._members(self.records[job.body]):
            has_overtaken = job.body in self._predecessors[body] and self.records[body].grants
            require(not has_overtaken, f"{body!r} ran while the earlier {job.body!r} of its group was locked")

    def _check_take(self, old: StoredJob, new: StoredJob, take: PlannedTake) -> None:
        super()._check_take(old, new, take)
        if new.place == DEAD:
            self._note_death(new.body)
        if (old.place, new.place) == (READY, BLOCKED):
            self._count("redriven_jobs_blocked_again")
        if new.place == HELD and self.records[new.body].group:
            self._check_rank(new.body)

    def _check_rank(self, body: bytes) -> None:
        stored = {job.body for job in self.state.jobs.values()}
        for other in self._members(self.records[body]):
            if other == body or other not in stored:
                continue
            require(other not in self._started, f"{body!r} ran while {other!r} held its group")
            is_earlier = other in self._predecessors[body] and other not in self._have_died
            require(not is_earlier, f"{body!r} overtook {other!r} in its group")
        self._started.add(body)
        self._count("grouped_jobs_granted")

    def _check_settlement(self, old: StoredJob, new: StoredJob | None) -> None:
        super()._check_settlement(old, new)
        if new is not None and new.place == DEAD:
            self._note_death(old.body)

    def _check_removal_from_holder(self, old: StoredJob, new: StoredJob | None) -> None:
        super()._check_removal_from_holder(old, new)
        self._note_death(old.body)

    def _note_death(self, body: bytes) -> None:
        self._started.discard(body)
        self._have_died.add(body)

    def _can_be_taken(self, job: StoredJob) -> bool:
        """The order among groups counts only from the promotion on."""
        group = self.state.group_of(job)
        return (not group or self.state.owner_of(group) == job) and super()._can_be_taken(job)
