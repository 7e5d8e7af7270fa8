"""Lets a read-only transaction finish despite concurrent writes: its function is rerun on a strict snapshot.

A snapshot cannot serve another table, a shard that did not answer in time, a key that another transaction is still
committing, or a row that expired while writes were paused.

A run that writes after all, or reads something that the snapshot lacks, is validated as usual.

Invariant: while `is_consistent`, all reads of the run show one instant within the `transact` call, so they need no
validation. Whatever the snapshot cannot serve is read from the live table, and the run is then validated as usual.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.requests.request_limits import SNAPSHOT_KEYS_MAX
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.flotta.kv_pb2 import ScanRequest

from flotta._async.calls import AsyncCalls
from flotta._async.ranges.typed_scans import filtered
from flotta._async.scans import AsyncScan
from flotta._async.snapshot_opening import close_all, open_tables
from flotta._async.snapshots import AsyncSnapshotPager
from flotta._core.paging.queue_filter import QueueFilter
from flotta._core.requests.attempts import Attempts
from flotta.errors import FlottaError, InvalidArgumentError, PreconditionFailedError
from flotta.models import Entry

QUICK_RUN_S = 0.05  # a quicker first run is retried once without a snapshot, which delays no writer
CLOSE_MS = 250
REQUEST_SHARE = 0.4  # of the time left, so that the live tables can still be read if a view's node has died

Entries = list[Entry]


class AsyncSnapshotReads:
    """The snapshots of one `transact` call. `close` must be called."""

    def __init__(self, calls: AsyncCalls, attempts: Attempts) -> None:
        self._calls = calls
        self._attempts = attempts
        self._began_s = attempts.deadline_s - attempts.timeout_s
        self._tables: set[str] = set()  # of all lost runs
        self._snapshots: dict[str, pb.Snapshot] = {}
        self._opened = 0
        self._is_refused = False  # as by a mirror
        self.is_consistent = False

    async def open(self, tables: Iterable[str]) -> None:
        """Prepare the next run, after one that only read these tables has lost a conflict."""
        is_cheap_to_retry = not self._tables and time.monotonic() - self._began_s < QUICK_RUN_S
        self._tables.update(tables)
        if is_cheap_to_retry or self._is_refused:
            return
        request = pb.OpenTablesRequest(tables=sorted(self._tables), strict=True, retries=self._opened)
        self._opened += 1
        try:
            self._snapshots = await open_tables(self._calls, request, self._share())
            self.is_consistent = True
        except FlottaError as error:  # the run's own reads report any lasting problem
            self._is_refused = isinstance(error, InvalidArgumentError | PreconditionFailedError)

    async def close(self) -> None:
        snapshots, self._snapshots, self.is_consistent = self._snapshots, {}, False
        if snapshots:
            await close_all(self._calls, snapshots.values(), Attempts(min(CLOSE_MS, self._attempts.left_s() * 1000)))

    async def get(self, calls: AsyncCalls, keys: Sequence[bytes]) -> list[Entry | None] | None:
        """The entry of each key. None: read them from the live table."""
        entries: dict[bytes, Entry] = {}
        for start in range(0, len(keys), SNAPSHOT_KEYS_MAX):
            if (rows := await self.scan(calls, ScanRequest(), 0, keys[start : start + SNAPSHOT_KEYS_MAX])) is None:
                return None
            entries.update((entry.key, entry) for entry in rows)
        return [entries.get(key) for key in keys]

    async def scan(
        self,
        calls: AsyncCalls,
        request: ScanRequest,
        rows_max: int,
        keys: Sequence[bytes] = (),
        queues: QueueFilter | None = None,
    ) -> list[Entry] | None:
        """The entries of a range. None: read them from the live table."""

        async def read_range(snapshot: pb.Snapshot, attempts: Attempts) -> list[Entry]:
            pager = AsyncSnapshotPager(calls, None, pb.ScanRequest(snapshot=snapshot, keys=keys), attempts)
            return [entry async for entry in AsyncScan[bytes](filtered(pager, queues), request, rows_max, 0)]

        return await self.read(calls, read_range)

    async def read(
        self, calls: AsyncCalls, read_entries: Callable[[pb.Snapshot, Attempts], Awaitable[Entries]]
    ) -> list[Entry] | None:
        """The entries that the function reads from the snapshot. None: read them from the live table."""
        if self.is_consistent and (snapshot := self._snapshots.get(calls.table or DEFAULT_TABLE)) is not None:
            expired_ms = max(part.expired_ms for part in snapshot.parts)
            with suppress(FlottaError):
                entries = await read_entries(snapshot, self._share())
                if not any(0 < entry.expire_time_ms <= expired_ms for entry in entries):
                    return entries
        self.is_consistent = False
        return None

    def _share(self) -> Attempts:
        attempts = Attempts(self._attempts.left_s() * 1000 * REQUEST_SHARE)
        attempts.has_begun = True
        attempts.flow = self._attempts.flow
        return attempts
