"""The rows of one queue after one log entry, parsed independently of the product."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from flotta_proto.flotta.queues_pb2 import Marker
from flotta_sim.checkers import SafetyViolation

MARKERS = READY, WAITING, HELD, DEAD = "r", "w", "h", "x"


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


class QueueState:
    """Keys lack the queue's prefix. `locked`: the keys that transactions across shards have locked."""

    def __init__(self, rows: Mapping[str, QueueRow], now_ms: int, locked: Collection[str] = ()) -> None:
        self.rows, self.now_ms, self.locked = rows, now_ms, locked
        self.consumers = {key[2:] for key, row in rows.items() if key[0] == "c" and row.expire_ms > now_ms}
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

    def is_locked(self, job: StoredJob) -> bool:
        return job.key in self.locked or f"k/{job.marker.dedup.decode()}" in self.locked
