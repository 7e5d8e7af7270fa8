"""Reads the position that orders new jobs within their groups.

Concurrent callers share a read (single-flight). Invariant: a caller gets only the result of a read that was sent after
its call began. An earlier one could miss a job that was confirmed in between.
"""

from __future__ import annotations

from functools import partial

from flotta_proto.flotta import job_groups_pb2 as pb

from flotta._async.calls import AsyncCalls
from flotta._async.primitives import Event
from flotta._core.attempts import Attempts
from flotta._core.messages import raise_unless_ok
from flotta._core.retries import nothing_written
from flotta.errors import UpgradeRequiredError
from flotta.transport.methods import service

_POSITION = service(pb, "JobGroups", "groups of jobs")["Position"]
SHARE_S_MAX = 1.0  # how long a caller waits for others' reads, which may have longer timeouts, or be interrupted


class _SharedRead:
    def __init__(self) -> None:
        self.position = 0  # until it has succeeded
        self.ended = Event()


class _QueueReads:
    """At most one shared read of a queue is in flight, and one is next."""

    def __init__(self) -> None:
        self.sent: _SharedRead | None = None
        self.next: _SharedRead | None = None


async def read_position(calls: AsyncCalls, queue: str, attempts: Attempts) -> int:
    state = calls.cluster.job_queues
    place = (calls.table, queue)
    with state.lock:
        reads: _QueueReads = state.position_reads.setdefault(place, _QueueReads())
        is_sender = reads.next is None
        read = reads.next or _SharedRead()
        reads.next = read
        earlier = reads.sent
    if not is_sender:
        await read.ended.wait(min(2 * SHARE_S_MAX, attempts.left_s() / 2))
        with state.lock:
            if reads.next is read:  # an interrupt may have stopped its sender
                reads.next = None
        return read.position or await _send(calls, queue, attempts)
    try:
        if earlier is not None:
            await earlier.ended.wait(min(SHARE_S_MAX, attempts.left_s() / 2))
        with state.lock:
            reads.next = None
            reads.sent = read
        read.position = await _send(calls, queue, attempts)
        return read.position
    finally:
        with state.lock:
            if reads.next is read:
                reads.next = None
            if reads.next is None and state.position_reads.get(place) is reads:
                del state.position_reads[place]
        read.ended.set()


async def _send(calls: AsyncCalls, queue: str, attempts: Attempts) -> int:
    request = pb.PositionRequest(table=calls.table, queue=queue)
    send = partial(calls.cluster.exchange, _POSITION, request, attempts, table=calls.table)
    with nothing_written():
        response: pb.PositionResponse = await calls.retry_on_overload(send, attempts)
        raise_unless_ok(response.status)
    if not response.position:
        raise UpgradeRequiredError(f"a storage node of queue {queue} runs a release without groups: upgrade it first")
    return response.position
