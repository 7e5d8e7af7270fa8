"""One page of a queue's jobs in one state, in the order of the SDK's `peek`.

The jobs of a state lie in several ranges of markers, which are merged by *position*: the id or, for delayed jobs, the
marker's key. A page continues after a position, so it stays valid while jobs come and go.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from flotta.models import JobState
from flotta_cluster.ranges import after_prefix

from flotta_admin.cluster.queues.markers import PAGE_ROWS, KeyRange, MarkedJob, OpenQueue, with_prefix

SEARCHED_MAX: Final = 10_000  # markers of one range, because an open page searches every two seconds


class JobPage(NamedTuple):
    jobs: list[MarkedJob]
    next_position: bytes  # empty: this is the last page
    is_partial: bool  # the search stopped early, so jobs may be missing


class _Source(NamedTuple):
    markers: KeyRange
    is_sorted: bool  # by position, so that its first matches are enough


async def read_job_page(queue: OpenQueue, state: JobState, after: bytes, limit: int) -> JobPage:
    by_id: dict[str, MarkedJob] = {}
    is_partial = False
    for source in _sources(queue, state, after):
        matches = 0
        searched = 0
        async for page in queue.pages(source.markers):
            jobs = [job for job in page.jobs if job.state == state and _position(queue, job) > after]
            by_id.update((job.id, job) for job in jobs)
            matches += len(jobs)
            searched += PAGE_ROWS
            if source.is_sorted and matches > limit:
                break
            if page.has_more and searched >= SEARCHED_MAX:
                is_partial = True
                break
    ordered = sorted(by_id.values(), key=lambda job: _position(queue, job))
    next_position = _position(queue, ordered[limit - 1]) if len(ordered) > limit else b""
    return JobPage(ordered[:limit], next_position, is_partial)


def _position(queue: OpenQueue, job: MarkedJob) -> bytes:
    if job.state == "delayed":
        return job.row.key.removeprefix(queue.keys.waiting())
    return job.id.encode()


def _sources(queue: OpenQueue, state: JobState, after: bytes) -> list[_Source]:
    keys = queue.keys
    held = _Source(with_prefix(keys.held()), is_sorted=False)
    first_timed = keys.waiting(due_ms=1)
    first_later = keys.waiting(due_ms=queue.now_ms + 1)
    if state == "running":
        return [held]
    if state == "dead":
        return [held, _sorted_from(keys.dead(), after)]
    if state == "delayed":
        start = keys.waiting() + after
        untimed = KeyRange(start, first_timed)
        later = KeyRange(max(start, first_later), after_prefix(keys.waiting()))
        return [_Source(untimed, is_sorted=True), _Source(later, is_sorted=True)]
    untimed_prefix = keys.waiting("0").removesuffix(b"0")
    due = _Source(KeyRange(first_timed, first_later), is_sorted=False)
    return [held, _sorted_from(untimed_prefix, after), due, _sorted_from(keys.ready(), after)]


def _sorted_from(prefix: bytes, job_id: bytes) -> _Source:
    return _Source(KeyRange(prefix + job_id, after_prefix(prefix)), is_sorted=True)
