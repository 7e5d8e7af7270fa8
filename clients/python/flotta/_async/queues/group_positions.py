"""Reads the position that orders new jobs within their groups.

Concurrent callers share a read (single-flight). Invariant: a caller gets only the result of a read that was sent after
its call began. An earlier one could miss a job that was confirmed in between.
"""

from __future__ import annotations

from functools import partial

from flotta_proto.flotta import job_groups_pb2 as pb

from flotta._async.calls import AsyncCalls
from flotta._core.messages import raise_unless_ok
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import nothing_written
from flotta.transport.methods import service

_POSITION = service(pb, "JobGroups", "groups of jobs")["Position"]


async def read_position(calls: AsyncCalls, queue: str, attempts: Attempts) -> int:
    send = partial(_send, calls, queue, attempts)
    return await calls.cluster.position_reads.share((calls.table, queue), send, attempts)


async def _send(calls: AsyncCalls, queue: str, attempts: Attempts) -> int:
    request = pb.PositionRequest(table=calls.table, queue=queue)
    send = partial(calls.cluster.exchange, _POSITION, request, attempts, table=calls.table)
    with nothing_written():
        response: pb.PositionResponse = await calls.retry_on_overload(send, attempts)
        raise_unless_ok(response.status)
    return response.position
