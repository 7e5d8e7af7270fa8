"""The rows of one queue after one log entry, parsed independently of the product."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from flotta_proto.flotta.queues_pb2 import Marker
from flotta_sim.checkers import SafetyViolation

MARKERS = READY, WAITING, HELD, DEAD, BLOCKED = "r", "w", "h", "x", "g"


class QueueRow(NamedTuple):
    value: bytes
    version: int
    update_ms: int
    expire_ms: int = 0


class StoredJob(NamedTuple):
    body: bytes
    key: str  # of its marker, like `row`
    row: QueueRow

    @property
    def place(self) -> str:
        return self.key[0]

    @property
    def consumer(self) -> str:
        return self.key.split("/")[1]

    @property
    def marker(self) -> Marker:
        return Marker.FromString(self.row.value)

    @property
    def has_delay(self) -> bool:
        return self.place == WAITING or (self.place == BLOCKED and self.marker.delay_ms > 0)

    @property
    def due_ms(self) -> int:
        """Of a waiting or blocked job."""
        sorted_ms = int(self.key.split("/")[1], 16) if self.place == WAITING else 0
        return sorted_ms or self.row.update_ms + self.marker.delay_ms


class QueueState:
    """Keys lack the queue's prefix. `locked`: the keys that transactions across shards have locked."""

    def __init__(self, rows: Mapping[str, QueueRow], now_ms: int, locked: Collection[str] = ()) -> None:
        self.rows, self.now_ms, self.locked = rows, now_ms, locked
        self.consumers = self.consumers_at(now_ms)
        self.jobs: dict[str, StoredJob] = {}  # by id
        for key in rows:
            if key[0] in MARKERS:
                self._add_job(key)
        for key, row in rows.items():
            job = self.jobs.get(key[2:])
            if key[0] == "b" and job is None:
                raise SafetyViolation(f"{row.value!r} has no marker")
            if key[0] == "d" and not (job and row.value.decode().endswith(job.key)):
                raise SafetyViolation(f"{key} points to no marker")

    def _add_job(self, key: str) -> None:
        job_id = key.rpartition("/")[2]
        if job_id in self.jobs:
            raise SafetyViolation(f"a job has two markers, {self.jobs[job_id].key} and {key}")
        if f"b/{job_id}" not in self.rows:
            raise SafetyViolation(f"the marker {key} has no body")
        self.jobs[job_id] = StoredJob(self.rows[f"b/{job_id}"].value, key, self.rows[key])

    def consumers_at(self, now_ms: int) -> set[str]:
        return {key[2:] for key, row in self.rows.items() if key[0] == "c" and row.expire_ms > now_ms}

    def state_of(self, job: StoredJob, now_ms: int) -> str:
        """As users see it."""
        if job.place == BLOCKED and self._is_blocked(job, now_ms):
            return "blocked"
        if job.has_delay and job.due_ms > now_ms:
            return "delayed"
        if job.place == HELD:
            lease = self.rows.get(f"c/{job.consumer}")
            if lease is not None and lease.expire_ms > now_ms:
                return "running"
            return "ready" if job.marker.attempts < job.marker.attempts_max else "dead"
        return "dead" if job.place == DEAD else "ready"

    def group_of(self, job: StoredJob) -> str:
        """As it is written in keys; empty if the job has none."""
        place = self.rows.get(f"j/{job.key.rpartition('/')[2]}")
        return "" if place is None else place.value.decode()[2:].rsplit("/", 2)[0]

    def owner_of(self, group: str) -> StoredJob | None:
        row = self.rows.get(f"o/{group}")
        return None if row is None else self.jobs.get(row.value.decode().rpartition("/")[2])

    def _is_blocked(self, job: StoredJob, now_ms: int) -> bool:
        group = self.group_of(job)
        owner = self.owner_of(group)
        if owner is not None and self.state_of(owner, now_ms) != "dead":
            return True
        return any(f"g/{group}/" < other.key < job.key for other in self.jobs.values())

    def key_owner(self, dedup: str) -> str:
        """The id of the job that has this deduplication key; empty if it is free."""
        row = self.rows.get(f"k/{dedup}")
        return "" if row is None or 0 < row.expire_ms <= self.now_ms else row.value.decode()

    def is_locked(self, job: StoredJob) -> bool:
        return job.key in self.locked or f"k/{job.marker.dedup.decode()}" in self.locked
