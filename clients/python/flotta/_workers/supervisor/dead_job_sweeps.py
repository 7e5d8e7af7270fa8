"""Finds the dead jobs of a queue whose `on_dead` hooks have not run, because their worker has died.

Such a job's marker is `recovered`. The cluster sets that when a last attempt's lease ends, and a worker with hooks sets
it when it makes a job dead. A worker renews the marker until the hooks have run, and then clears the flag.

Invariant: a worker claims a marker only if it has not been written for a whole lease, and of two rivals one wins.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from threading import Thread

from flotta_cluster.queue_rows import job_id_of
from flotta_cluster.queues.queue_txns import marker_in, note_hooks_txn
from flotta_cluster.ranges import after_prefix
from flotta_proto.flotta.txn_pb2 import Txn

from flotta._core.lock_lease import now_s
from flotta._core.messages import scan_request
from flotta._sync.queues.job_keeper import RENEWAL_SHARE, JobKeeper
from flotta._sync.queues.queue_calls import JOBS_PER_COMMIT, commit_unchanged, read_rows
from flotta._sync.queues.queue_stats import read_queue_time_ms
from flotta._sync.queues.queues import Queue
from flotta._sync.scans import Pager, Scan
from flotta._threads import new_waiter, wake
from flotta._workers.messages import DeadJob
from flotta._workers.supervisor.background_consumer import Post, raise_error
from flotta._workers.supervisor.notices import DEAD_JOBS_MAX
from flotta.errors import FlottaError, NoTableError
from flotta.models import Entry

PAGE_PAUSE_S = 1.0  # so that a queue with many dead jobs costs little
CLOSE_TIMEOUT_S = 5.0


class DeadJobSweeper:
    """Sweeps one handler's queue in a thread. `on_found` is called in the supervisor's thread."""

    def __init__(
        self, index: int, keeper: JobKeeper, post: Post, on_found: Callable[[DeadJob], None], *, is_burst: bool
    ) -> None:
        self.has_swept = False  # whether its first pass has ended
        self._index = index
        self._keeper = keeper
        self._calls = keeper.calls
        self._keys = keeper.queue.keys
        self._post = post
        self._on_found = on_found
        self._renewal_s = RENEWAL_SHARE * keeper.lease_ms / 1000
        self._page_pause_s = 0.0 if is_burst else min(PAGE_PAUSE_S, self._renewal_s)
        self._pending: set[str] = set()  # the ids of jobs that wait for their hooks in this worker
        self._handled: set[str] = set()  # of those whose flag must be cleared
        self._position = self._keys.dead()
        self._due_s = 0.0
        self._is_closed = False
        self._waiter = new_waiter()
        self._thread = Thread(target=self._run, name="flotta-sweep", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def note_pending(self, job_id: str) -> None:
        self._pending.add(job_id)

    def note_handled(self, job_id: str) -> None:
        self._handled.add(job_id)
        self._pending.discard(job_id)
        wake(self._waiter)

    def close(self) -> None:
        self._is_closed = True
        wake(self._waiter)
        if self._handled:
            self._thread.join(CLOSE_TIMEOUT_S)

    def _run(self) -> None:
        while not self._is_closed:
            self._step()
            self._waiter.acquire(timeout=max(0.0, self._due_s - now_s()))
        self._step()

    def _step(self) -> None:
        is_due = now_s() >= self._due_s
        if is_due:
            self._due_s = now_s() + self._renewal_s
        try:
            self._clear_handled()
            if is_due:
                self._rewrite(self._read(self._pending.copy()), are_due=True)
            if is_due and not self._keeper.is_stopping:
                self._sweep_page()
        except FlottaError as error:
            if not self._is_closed and not isinstance(error, NoTableError):  # the takes report that
                self._keeper.warn("cannot yet check or record which dead jobs have had their hooks", error)
            self._post(self._note_swept)
        except Exception as error:
            self._post(partial(raise_error, error))

    def _clear_handled(self) -> None:
        job_ids = self._handled.copy()
        self._rewrite(self._read(job_ids), are_due=False)
        self._handled -= job_ids

    def _sweep_page(self) -> None:
        request = scan_request(b"", self._position, after_prefix(self._keys.dead()))
        rows = list(Scan[bytes](Pager(self._calls, None), request, JOBS_PER_COMMIT, JOBS_PER_COMMIT))
        abandoned = self._select_abandoned(rows)
        count = max(0, DEAD_JOBS_MAX - len(self._pending))
        for row in self._rewrite(abandoned[:count], are_due=True):
            self._report(row)
        if len(abandoned) > count:
            self._position = abandoned[count].key
            self._due_s = now_s() + min(PAGE_PAUSE_S, self._renewal_s)
        elif len(rows) == JOBS_PER_COMMIT:
            self._position = rows[-1].key + b"\0"
            self._due_s = now_s() + self._page_pause_s
        else:
            self._position = self._keys.dead()
            self._post(self._note_swept)

    def _select_abandoned(self, rows: list[Entry]) -> list[Entry]:
        own = self._pending.copy() | self._handled.copy()
        due = [row for row in rows if marker_in(row).recovered and job_id_of(row.key) not in own]
        if not due:
            return []
        time_ms = read_queue_time_ms(self._calls, self._keeper.queue.name, None)
        return [row for row in due if row.update_time_ms + self._keeper.lease_ms < time_ms]

    def _report(self, row: Entry) -> None:
        job = Queue[bytes](self._calls, self._keeper.queue).get(job_id_of(row.key))
        if job is not None and job.state == "dead":
            self._pending.add(job.id)
            dead = DeadJob(self._index, job.id, job.group, job.enqueued_ms, row.value, job.body)
            self._post(partial(self._on_found, dead))

    def _note_swept(self) -> None:
        self.has_swept = True

    def _read(self, job_ids: set[str]) -> list[Entry]:
        """The markers of those jobs that are still dead, and whose hooks are due."""
        if not job_ids:
            return []
        rows = read_rows(self._calls, map(self._keys.dead, job_ids), self._calls.attempts(None))
        return [row for row in rows.values() if marker_in(row).recovered]

    def _rewrite(self, rows: list[Entry], *, are_due: bool) -> list[Entry]:
        """Returns those that were unchanged."""

        def build(rows: list[Entry]) -> Txn:
            return note_hooks_txn(rows, are_due=are_due)

        return commit_unchanged(self._calls, rows, build, self._calls.attempts(None))
