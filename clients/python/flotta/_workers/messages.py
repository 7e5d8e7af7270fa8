"""The messages between the supervisor and a runner. The supervisor sends lists of `JobDelivery`, and then None."""

from __future__ import annotations

from typing import NamedTuple

from flotta_cluster.queue_txns import NextMarker

from flotta._core.queues.handlers import JobHandler


class JobDelivery(NamedTuple):
    slot: int  # identifies the job within its runner, and is its index in the shared lease deadlines
    handler_index: int
    lease_name: str
    job_id: str
    token: int
    marker: bytes
    body: bytes


class Ready(NamedTuple):
    handlers: list[str]  # from `describe_handlers`


class LoadFailed(NamedTuple):
    error: str


class Finished(NamedTuple):
    slot: int
    decision: NextMarker | None  # for the supervisor to commit; None if the handler has settled the job
    may_be_settled: bool  # the handler has sent a request whose outcome is unknown


Report = Ready | LoadFailed | Finished


def describe_handlers(handlers: list[JobHandler]) -> list[str]:
    """All that the supervisor and its runners must agree on."""
    return [
        repr((each.queue.table, each.queue.name, each.concurrency, each.run_ms_max, each.runs_in_tasks))
        for each in handlers
    ]
