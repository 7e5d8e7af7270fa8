"""Reads the markers of one queue, and gives each job its state. `flotta_cluster.queue_rows` describes the rows.

Only a take moves the marker of a job that is due or *abandoned*, which means that its consumer's lease has ended. Such
a job has the state that the next take would give it, as in the SDK's `peek` and `stats`.

Invariant: ranges are listed in the direction in which takes move markers, so a job that moves meanwhile is not missed.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Container, Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from flotta.models import JobState
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.queue_rows import LEASE_ENDED, QueueKeys, job_id_of, queue_name_fault
from flotta_cluster.queue_txns import marker_in
from flotta_cluster.ranges import after_prefix
from flotta_proto.flotta.queues_pb2 import Marker
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_proto.kvdb.gateway_pb2 import KeyValue

from flotta_admin.cluster.key_client import KeyClient

PAGE_ROWS: Final = 500


class KeyRange(NamedTuple):
    start: bytes
    end: bytes


class MarkedJob(NamedTuple):
    id: str
    state: JobState
    row: KeyValue  # of its marker
    marker: Marker
    due_ms: int  # 0 unless its marker is a waiting one


class MarkerPage(NamedTuple):
    jobs: list[MarkedJob]
    has_more: bool  # in its range


@dataclass(frozen=True, slots=True)
class OpenQueue:
    """A queue for the time of one request. `now_ms`: the time of its shard when the request began."""

    client: KeyClient
    token: str
    table: str
    keys: QueueKeys
    now_ms: int

    async def pages(self, markers: KeyRange) -> AsyncIterator[MarkerPage]:
        start = markers.start
        has_more = start < markers.end
        while has_more:
            rows, has_more = await self.client.rows_between(self.token, self.table, start, markers.end, PAGE_ROWS)
            if not rows:
                return
            start = rows[-1].key + b"\0"
            held = [row.key for row in rows if row.key.startswith(self.keys.held())]
            leases = await self.read(_lease_key(self.keys, key) for key in held)
            jobs = [_marked_job(self.keys, row, leases, self.now_ms) for row in rows if job_id_of(row.key)]
            yield MarkerPage(jobs, has_more)

    async def read(self, keys: Iterable[bytes]) -> dict[bytes, KeyValue]:
        return await self.client.rows_at(self.token, self.table, keys)

    async def commit(self, txn: Txn) -> bool:
        return await self.client.commit(self.token, self.table, txn)


async def open_queue(client: KeyClient, token: str, table: str, name: str, own_time_ms: int) -> OpenQueue:
    """`own_time_ms` stands in for the time of a shard whose release does not report it."""
    check_queue_name(name)
    shard = await client.queue_shard(token, table, name)
    return OpenQueue(client, token, table, QueueKeys(name), shard.time_ms or own_time_ms)


def check_queue_name(name: str) -> None:
    if fault := queue_name_fault(name):
        raise InvalidArgument(f"queue {fault}")


def with_prefix(prefix: bytes) -> KeyRange:
    return KeyRange(prefix, after_prefix(prefix))


def _lease_key(keys: QueueKeys, held_key: bytes) -> bytes:
    return keys.lease(keys.consumer_of(held_key))


def _marked_job(keys: QueueKeys, row: KeyValue, leases: Container[bytes], now_ms: int) -> MarkedJob:
    marker = marker_in(row)
    due_ms = 0
    state: JobState = "ready"
    if row.key.startswith(keys.dead()):
        state = "dead"
    elif row.key.startswith(keys.waiting()):
        due_ms = keys.due_ms_of(row.key) or row.update_time_ms + marker.delay_ms
        if due_ms > now_ms:
            state = "delayed"
    elif row.key.startswith(keys.held()):
        if _lease_key(keys, row.key) in leases:
            state = "running"
        else:
            marker.error = LEASE_ENDED
            if marker.attempts >= marker.attempts_max:
                state = "dead"
    return MarkedJob(job_id_of(row.key), state, row, marker, due_ms)
