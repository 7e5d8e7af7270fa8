"""Loads rows into a cluster batch by batch. Unless it may replace values, a load writes only keys that do not exist, so
it also keeps a row that another client writes meanwhile. It then extends the life of a row with an equal value, but
never shortens it.

Before a batch is sent, the journal, if there is one, says which batch it is. So after an interruption it is known what
may have been written: all rows before that batch, and any part of it.

No row is written twice while the cluster remembers the request ids of the batch. Later, the load compares versions
(`late_put_of`). It then writes a row again if its key was deleted meanwhile. If the number of shards has changed, it
writes rows again even over newer values.

A batch is not atomic. If the cluster refuses a row, the other rows of its batch are still written, and the journal
lists them, so that the next run sends only the refused and the corrected rows.
"""

from __future__ import annotations

import operator
import secrets
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import TypeVar

from flotta_cluster.backoff import backoff
from flotta_cluster.hashing import table_of
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_cluster.text_format import count

from flotta import errors
from flotta._core.request_ids import REMEMBERED_MS
from flotta._sync.tables import Table
from flotta.bulk.fields import BadInput
from flotta.bulk.journal import Journal, UnusableJournal
from flotta.bulk.plan import (
    LoadCheckpoint,
    OnConflict,
    RowDigest,
    after_refusal,
    batches,
    extension_of,
    is_written,
    late_put_of,
    outlives,
    put_of,
    wanted,
)
from flotta.bulk.rows import Row
from flotta.models import Entry, Get, Put

T = TypeVar("T")
ATTEMPT_MS = 10_000
PAUSE_S = 0.1
PAUSE_S_MAX = 2.0
_PASSING = (errors.UnavailableError, errors.RateLimitedError, errors.OutcomeUnknownError)
"""Errors that may pass. Request ids make it safe to try again."""


class RefusedRow(BadInput):
    """The cluster has refused a row. The message says which later rows were loaded."""


@dataclass(slots=True)
class _Outcome:
    """What became of the rows of a batch."""

    written: list[Row] = field(default_factory=list)
    refused: list[tuple[Row, str]] = field(default_factory=list)
    expired: int = 0
    skipped: int = 0
    outliving: int = 0


class Loading:
    """One load of rows into a table, batch by batch."""

    def __init__(
        self,
        table: Table,
        gateways: Sequence[str],
        journal: Journal,
        timeout_ms: int,
        on_progress: Callable[[], None] = lambda: None,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
        *,
        on_conflict: OnConflict = OnConflict.REFUSE,
        is_same: Callable[[bytes, bytes], bool] = operator.eq,
        unit: str = "line",
        default_ttl_ms: int = 0,
    ) -> None:
        self.rows = 0
        self.resumed_at = 0
        self.expired = 0
        self.skipped = 0
        self.outliving = 0  # equal rows that expire later in the table than in the file
        self.waits_for = ""
        self._table = table
        self._on_conflict = on_conflict
        self._if_absent = on_conflict is OnConflict.SKIP
        self._is_same = is_same
        self._unit = unit
        self._default_ttl_ms = default_ttl_ms  # only to compare expiry times; the shards apply it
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

        RefusedRow: all earlier batches are loaded. UnusableJournal: the journal cannot be used, for example
        because the earlier load was of another file or cluster. FlottaError: there was no progress for too long, or the
        cluster refuses the load.
        """
        given = iter(rows)
        passed = RowDigest()
        reached = self._journal.read()
        if reached is None:
            reached = LoadCheckpoint(_new_load_id(), self._gateways, 0, passed.digest, if_absent=self._if_absent)
        else:
            reached = self._resume(reached, given, passed)
        for batch in batches(given, reached.batch_rows):
            reached = self._load_batch(batch, reached)
            for row in batch:
                passed.add(row)
            reached = replace(reached, rows=passed.rows, digest=passed.digest, batch_rows=0, written={})
            self.rows = passed.rows
            self._on_progress()
        self._journal.remove()

    def _load_batch(self, batch: Sequence[Row], reached: LoadCheckpoint) -> LoadCheckpoint:
        """Write all rows of the batch, or raise RefusedRow. Returns the checkpoint under which they were written."""
        was_sent_before = reached.batch_rows > 0
        if not was_sent_before:
            sent_ms = self._now_ms()
            revisions = self._retried(self._revisions)
            reached = replace(
                reached, gateways=self._gateways, batch_rows=len(batch), sent_ms=sent_ms, revisions=revisions
            )
            self._journal.write(reached)
        outcome = self._write(batch, reached)
        if not outcome.refused:
            self.expired += outcome.expired
            self.skipped += outcome.skipped
            self.outliving += outcome.outliving
            return reached
        reached = after_refusal(reached, outcome.written, _new_load_id())
        self._journal.write(reached)
        if was_sent_before:  # the refusal may be a remembered one, whose cause has been repaired
            return self._load_batch(batch, reached)
        raise self._refusal(batch, outcome, reached)

    def _refusal(self, batch: Sequence[Row], outcome: _Outcome, reached: LoadCheckpoint) -> RefusedRow:
        unit = self._unit
        first, reason = min(outcome.refused, key=lambda refusal: refusal[0].line)
        message = f"{unit} {first.line}: {reason}"
        if len(outcome.refused) > 1:
            message += f"; {count(len(outcome.refused) - 1, 'later row')} rejected too"
        later = [row.line for row in batch if row.line > first.line and is_written(row, reached)]
        if later:
            message += f"; {count(len(later), 'later row')} of the same batch loaded, up to {unit} {later[-1]}"
        return RefusedRow(message)

    def _resume(self, earlier: LoadCheckpoint, given: Iterator[Row], passed: RowDigest) -> LoadCheckpoint:
        """Skip the rows that are done. Returns the checkpoint to continue from."""
        if not set(earlier.gateways) & set(self._gateways):
            before = ",".join(earlier.gateways)
            now = ",".join(self._gateways)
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
            return earlier
        return _comparable(earlier, revisions)

    def _write(self, batch: Sequence[Row], reached: LoadCheckpoint) -> _Outcome:
        """Return when the cluster has answered for every row."""
        chosen = wanted(batch, reached.sent_ms, if_absent=self._if_absent)
        outcome = _Outcome()
        outcome.expired = sum(0 < row.ends_ms(reached.sent_ms) <= reached.sent_ms for row in batch)
        if self._if_absent:
            outcome.skipped = len(batch) - outcome.expired - len(chosen)
        waiting = [(row, put_of(row, reached, self._on_conflict)) for row in chosen if not is_written(row, reached)]
        existing = self._send(waiting, outcome, reached)
        while extensions := self._settle_existing(existing, reached.sent_ms, outcome):
            existing = self._send(extensions, outcome, None)
        return outcome

    def _send(self, writes: Sequence[tuple[Row, Put]], outcome: _Outcome, reached: LoadCheckpoint | None) -> list[Row]:
        """Returns the rows whose conditions failed. `reached` is None for writes that are always safe to repeat."""
        waiting = list(writes)
        existing: list[Row] = []
        part_rows = len(writes)
        while waiting:
            part = waiting[:part_rows]
            waiting = waiting[part_rows:]
            try:
                if reached is not None and not 0 <= self._now_ms() - reached.sent_ms < REMEMBERED_MS:
                    part = self._pending_writes([row for row, _ in part], reached)
                puts = [put for _, put in part]
                results = self._table.batch(puts, return_errors=True, timeout_ms=self._attempt_ms) if puts else []
            except errors.InvalidArgumentError as error:
                if len(part) > 1:  # more than this gateway accepts at once
                    part_rows = len(part) // 2
                    waiting = part + waiting
                    continue
                results = [error]
            except _PASSING as error:
                results = [error] * len(part)
            stuck: errors.FlottaError | None = None
            for (row, put), result in zip(part, results, strict=True):
                if not isinstance(result, errors.FlottaError):
                    outcome.written.append(row)
                elif isinstance(result, _PASSING):
                    waiting.append((row, put))
                    stuck = result
                elif isinstance(result, errors.InvalidArgumentError | errors.DuplicateError):
                    outcome.refused.append((row, str(result)))
                elif isinstance(result, errors.VersionMismatchError):
                    existing.append(row)
                else:
                    raise result
            if stuck is None:
                self._progressed()
            else:
                self._back_off(stuck)
        return existing

    def _settle_existing(self, rows: Sequence[Row], sent_ms: int, outcome: _Outcome) -> list[tuple[Row, Put]]:
        """Decide about the rows that were not written because their keys exist. Returns the writes that extend some."""
        extensions = []
        if self._on_conflict is OnConflict.SKIP:
            outcome.skipped += len(rows)
        elif self._on_conflict is OnConflict.REFUSE and rows:
            entries = self._retried(lambda: read_entries(self._table, rows, self._attempt_ms))
            for row, entry in zip(rows, entries, strict=True):
                expiring = row if row.persist or row.ends_ms(sent_ms) else replace(row, ttl_ms=self._default_ttl_ms)
                if entry is None or not self._is_same(entry.value, row.value):
                    outcome.refused.append((row, "its key has a different value in the table; --replace overwrites it"))
                elif extension := extension_of(expiring, entry, sent_ms, self._now_ms()):
                    extensions.append((row, extension))
                elif outlives(entry, expiring, sent_ms):
                    outcome.outliving += 1
        return extensions

    def _pending_writes(self, rows: Sequence[Row], reached: LoadCheckpoint) -> list[tuple[Row, Put]]:
        """The writes that are still to be done, after the cluster may have forgotten the request ids of this batch."""
        now_ms = self._now_ms()
        due = []
        entries = self._retried(lambda: read_entries(self._table, rows, self._attempt_ms, head_only=True))
        reached = _comparable(reached, self._retried(self._revisions))
        for row, entry in zip(rows, entries, strict=True):
            put = late_put_of(row, entry, reached, now_ms, self._on_conflict)
            if put is not None:
                due.append((row, put))
        return due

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
        self._stuck_since_s = None
        self._retries = 0
        self.waits_for = ""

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


def read_entries(table: Table, rows: Sequence[Row], timeout_ms: int, *, head_only: bool = False) -> list[Entry | None]:
    """What the table has under the key of each row."""
    gets = [Get(row.key, head_only=head_only) for row in rows]
    entries: list[Entry | None] = []
    for row, result in zip(rows, table.batch(gets, return_errors=True, timeout_ms=timeout_ms), strict=True):
        if isinstance(result, errors.InvalidArgumentError):  # the values do not fit into one response
            entries.append(table.get(row.key, head_only=head_only, timeout_ms=timeout_ms))
        elif isinstance(result, errors.FlottaError):
            raise result
        else:
            entries.append(result if isinstance(result, Entry) else None)
    return entries


def _new_load_id() -> str:
    return secrets.token_hex(8)


def _comparable(reached: LoadCheckpoint, now: Mapping[str, int]) -> LoadCheckpoint:
    """The batch without its revisions if the table has other shards `now`: they can be compared only within a shard."""
    return reached if now.keys() == reached.revisions.keys() else replace(reached, revisions={})
