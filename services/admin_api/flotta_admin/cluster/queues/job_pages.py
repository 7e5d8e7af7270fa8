"""One page of a queue's jobs in one state, in the order of the SDK's `peek`."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from flotta._async.queues.group_markers import AsyncGroupMarkers
from flotta._async.queues.job_markers import AsyncJobMarkers
from flotta._async.queues.queue_calls import read_rows
from flotta._core.queues.queue_spec import selected_group
from flotta.models import Entry, JobState
from flotta_cluster.queue_rows import job_id_of

from flotta_admin.cluster.queues.sdk_calls import OpenQueue

SEARCHED_MAX: Final = 10_000  # markers of one range, because an open page searches every two seconds


class JobPage(NamedTuple):
    """One page of a queue's jobs in one state."""

    markers: dict[str, Entry]  # by job id
    groups: dict[str, str]  # likewise, of the jobs that have one
    next_position: bytes  # empty: this is the last page
    is_partial: bool  # the search stopped early, so jobs may be missing


async def read_job_page(queue: OpenQueue, state: JobState, after: bytes, limit: int, group: str = "") -> JobPage:
    """Lists only the jobs of `group`, unless that is empty."""
    keys = queue.keys
    with queue.sdk_calls() as calls:
        paging: dict[str, Any] = {"now_ms": queue.now_ms, "after": after, "searched_max": SEARCHED_MAX}
        if group:
            search: AsyncJobMarkers = AsyncGroupMarkers(calls, queue.name, None, selected_group(group), **paging)
        else:
            search = AsyncJobMarkers(calls, queue.name, None, **paging)
        rows = await search.first(state, limit + 1)
        markers = {job_id: row for row in rows[:limit] if (job_id := job_id_of(row.key))}
        places = await read_rows(calls, map(keys.place, markers), calls.attempts(None))
    groups = {job_id_of(key): keys.group_of(keys.prefix + place.value) for key, place in places.items()}
    next_position = search.position(rows[limit - 1], state) if len(rows) > limit else b""
    return JobPage(markers, groups, next_position, search.is_partial)
