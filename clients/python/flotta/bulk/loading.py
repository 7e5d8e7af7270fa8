"""Loads rows into a cluster batch by batch. Of several rows of a key in a batch, only the last one that has not expired
is written. A load with `if_absent` never replaces a value, so there the first one wins.

Before a batch is sent, the journal, if there is one, says which batch it is. So after an interruption it is known what
may have been written: all rows before that batch, and any part of it.

No row is written twice while the cluster remembers the request ids of the batch. Later, the load compares versions
(`late_put_of`). It then writes a row again if its key was deleted meanwhile. If the number of shards has changed, it
writes rows again even over newer values.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import islice
from typing import TypeVar

from flotta_cluster.backoff import backoff
from flotta_cluster.hashing import table_of
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX

from flotta import errors
from flotta._core.request_ids import REMEMBERED_MS
from flotta._sync.tables import Table
from flotta.bulk.fields import BadInput
from flotta.bulk.journal import Journal, UnusableJournal
from flotta.bulk.plan import LoadCheckpoint, RowDigest, batches, late_put_of, put_of, wanted
from flotta.bulk.rows import Row
from flotta.models import Entry, Get, Put

T = TypeVar("T")
ATTEMPT_MS = 10_000
PAUSE_S, PAUSE_S_MAX = 0.1, 2.0
_PASSING = (errors.UnavailableError, errors.RateLimitedError, errors.OutcomeUnknownError)
"""Errors that may pass. Request ids make it safe to try again."""


class Loading:
    """One load.

    `rows` counts the rows of the file that are done, `resumed_at` of them by an earlier run. This run left `expired`
    rows out, which had expired before their batch was first sent. With `if_absent` it also left `skipped` rows
    out, whose keys existed. `waits_for` is the reason while the load cannot continue. `has_started`: this run or an
    earlier one may have written rows.
    """

    def __init__(
        self,
        table: Table,
        gateways: Sequence[str],
        journal: Journal,
        timeout_ms: int,
        on_progress: Callable[[], None] = lambda: None,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
        *,
        if_absent: bool = False,
    ) -> None:
        self.rows = 0
        self.resumed_at = 0
        self.expired = 0
        self.skipped = 0
        self.waits_for = ""
        self.has_started = False
        self._table = table
        self._if_absent = if_absent
        self._gateways = tuple(gateways)
        self._journal = journal
        self._timeout_s = timeout_ms / 1000
        self._attempt_ms = min(ATTEMPT_MS, timeout_ms)
        self._on_progress = on_progress
        self._now_ms = now_ms
        self._stuck_since_s: float | None = None
        self._retries = 0

    def run(self, rows: Iterable[Row]) -> None:
        """Return when no row is left to write.

        BadInput: all rows before the bad line are loaded. UnusableJournal: the journal cannot be used, for example
        because the earlier load was of another file or cluster. FlottaError: there was no progress for too long, or the
        cluster refuses the load.
        """
        given, passed = iter(rows), RowDigest()
        earlier = self._journal.read()
        self.has_started = earlier is not None
        load = secrets.token_hex(8)
        revisions: Mapping[str, int] = {}
        reached: LoadCheckpoint | None = None
        if earlier is not None:
            reached, load, revisions = self._resume(earlier, given, passed), earlier.load, earlier.revisions
        try:
            for batch in batches(given, reached.batch_rows if reached else 0):
                if reached is None:
                    sent_ms, revisions = self._now_ms(), self._retried(self._revisions)
                    done = (load, self._gateways, passed.rows, passed.digest)
                    reached = LoadCheckpoint(*done, len(batch), sent_ms, revisions, self._if_absent)
                    self._journal.write(reached)
                self.has_started = True
                self._write(batch, reached)
                for row in batch:
                    passed.add(row)
                self.rows, reached = passed.rows, None
                self._on_progress()
        except BadInput:
            if reached is None and self.has_started:
                done = (load, self._gateways, passed.rows, passed.digest)
                self._journal.write(LoadCheckpoint(*done, revisions=revisions, if_absent=self._if_absent))
            raise
        self._journal.remove()

    def _resume(self, earlier: LoadCheckpoint, given: Iterator[Row], passed: RowDigest) -> LoadCheckpoint | None:
        """Skip the rows that are done. Returns the batch that was under way, if there was one."""
        if not set(earlier.gateways) & set(self._gateways):
            before, now = ",".join(earlier.gateways), ",".join(self._gateways)
            raise UnusableJournal(
                f"this load was started through {before}; pass --gateway {now},{before} if that is the same cluster, "
                f"or remove {self._journal.path} to load from the beginning"
            )
        for row in islice(given, earlier.rows):
            passed.add(row)
        start_over = f"remove {self._journal.path} to load from the beginning"
        if earlier.if_absent != self._if_absent:
            how = "with" if earlier.if_absent else "without"
            raise UnusableJournal(f"this load was started {how} --if-absent; continue {how} it, or {start_over}")
        if passed.digest != earlier.digest:
            raise UnusableJournal(f"the first {earlier.rows} rows are not those that were loaded; {start_over}")
        revisions = self._retried(self._revisions)
        if earlier.revisions and {*map(table_of, revisions)} != {*map(table_of, earlier.revisions)}:
            raise UnusableJournal(
                f"this load was started into another table, or one that has been dropped; {start_over}"
            )
        if any(revisions.get(shard, revision) < revision for shard, revision in earlier.revisions.items()):
            raise UnusableJournal(f"this is not the cluster where the load was started; {start_over}")
        self.rows = self.resumed_at = passed.rows
        if not earlier.batch_rows:
            return None
        return _comparable(earlier, revisions)

    def _write(self, batch: Sequence[Row], reached: LoadCheckpoint) -> None:
        waiting = [(row, put_of(row, reached)) for row in wanted(batch, reached.sent_ms, if_absent=self._if_absent)]
        expired = sum(0 < row.ends_ms(reached.sent_ms) <= reached.sent_ms for row in batch)
        self.expired += expired
        self.skipped += len(batch) - expired - len(waiting) if self._if_absent else 0
        refused: list[tuple[Row, errors.FlottaError]] = []
        most = len(batch)
        while waiting:
            part, waiting = waiting[:most], waiting[most:]
            try:
                if not 0 <= self._now_ms() - reached.sent_ms < REMEMBERED_MS:
                    part = self._pending_writes([row for row, _ in part], reached)
                results = self._table.batch([put for _, put in part], timeout_ms=self._attempt_ms) if part else []
            except errors.InvalidArgumentError as error:
                if len(part) > 1:  # more than this gateway accepts at once
                    most, waiting = len(part) // 2, part + waiting
                    continue
                results = [error]
            except _PASSING as error:
                results = [error] * len(part)
            stuck: errors.FlottaError | None = None
            for (row, put), result in zip(part, results, strict=True):
                if isinstance(result, _PASSING):
                    waiting.append((row, put))
                    stuck = result
                elif isinstance(result, errors.InvalidArgumentError | errors.DuplicateError):
                    refused.append((row, result))
                elif isinstance(result, errors.VersionMismatchError):
                    self.skipped += self._if_absent
                elif isinstance(result, errors.FlottaError):
                    raise result
            self._progressed() if stuck is None else self._back_off(stuck)
        if refused:
            first, why = min(refused, key=lambda one: one[0].line)
            keys = {row.key for row, _ in refused}
            same = next((row.line for row in batch if row.line < first.line and row.key in keys), 0)
            also = f"; line {same} has the same key as a rejected line, so it is not loaded either" if same else ""
            raise BadInput(f"line {first.line}: {why}{also}") from why

    def _pending_writes(self, rows: Sequence[Row], reached: LoadCheckpoint) -> list[tuple[Row, Put]]:
        """The writes that are still to be done, after the cluster may have forgotten the request ids of this batch."""
        now_ms = self._now_ms()
        gets = [Get(row.key, head_only=True) for row in rows]
        due = []
        entries = self._retried(lambda: self._read(gets))
        reached = _comparable(reached, self._retried(self._revisions))
        for row, entry in zip(rows, entries, strict=True):
            put = late_put_of(row, entry, reached, now_ms)
            if put is not None:
                due.append((row, put))
        return due

    def _read(self, gets: Sequence[Get]) -> list[Entry | None]:
        found: list[Entry | None] = []
        for result in self._table.batch(gets, timeout_ms=self._attempt_ms):
            if isinstance(result, errors.FlottaError):
                raise result
            found.append(result if isinstance(result, Entry) else None)
        return found

    def _revisions(self) -> Mapping[str, int]:
        """The current revision of each shard. A page of a scan includes them, even if its range is empty."""
        scan = self._table.scan(start=b"\xff" * KEY_BYTES_MAX, keys_only=True, limit=1, timeout_ms=self._attempt_ms)
        return dict(next(scan.pages()).revisions)

    def _retried(self, ask: Callable[[], T]) -> T:
        while True:
            try:
                answer = ask()
            except _PASSING as error:
                self._back_off(error)
            else:
                self._progressed()
                return answer

    def _progressed(self) -> None:
        self._stuck_since_s, self._retries, self.waits_for = None, 0, ""

    def _back_off(self, why: errors.FlottaError) -> None:
        """Pause before another attempt. Raises `why` if there has been no progress for too long."""
        now_s = time.monotonic()
        if self._stuck_since_s is None:
            self._stuck_since_s = now_s
        pause_s = backoff(self._retries, PAUSE_S, PAUSE_S_MAX)
        if now_s - self._stuck_since_s + pause_s >= self._timeout_s:
            raise why
        self.waits_for = str(why)
        self._on_progress()
        time.sleep(pause_s)
        self._retries += 1


def _comparable(reached: LoadCheckpoint, now: Mapping[str, int]) -> LoadCheckpoint:
    """The batch without its revisions if the table has other shards `now`: they can be compared only within a shard."""
    return reached if now.keys() == reached.revisions.keys() else replace(reached, revisions={})
