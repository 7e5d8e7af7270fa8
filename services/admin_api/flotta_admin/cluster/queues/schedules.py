"""Reads the first schedules of a queue."""

from __future__ import annotations

from typing import NamedTuple

from flotta_cluster.queues.cron import ScheduleError
from flotta_cluster.queues.schedules import StoredSchedule
from flotta_cluster.ranges import after_prefix
from flotta_proto.kvdb.gateway_pb2 import KeyValue

from flotta_admin.cluster.queues.sdk_calls import OpenQueue


class ScheduleSummary(NamedTuple):
    """A schedule of a queue, for display. With an `error`, only the name is known."""

    name: str
    cron: str = ""
    zone: str = ""
    last_ms: int = 0
    next_ms: int = 0
    error: str = ""


async def read_schedules(queue: OpenQueue, limit: int) -> list[ScheduleSummary]:
    prefix = queue.keys.schedule()
    rows, _ = await queue.client.rows_between(queue.token, queue.table, prefix, after_prefix(prefix), limit)
    return [_summarize(row, prefix) for row in rows]


def _summarize(row: KeyValue, prefix: bytes) -> ScheduleSummary:
    name = row.key.removeprefix(prefix).decode(errors="replace")
    try:
        stored = StoredSchedule(row.value, row.update_time_ms)
    except ScheduleError as error:
        return ScheduleSummary(name, error=str(error))
    fields = stored.fields
    if fields.error:
        return ScheduleSummary(name, error=fields.error)
    return ScheduleSummary(name, fields.cron, fields.zone, fields.last_ms, stored.next_ms)
