"""Carries out the decisions of `undo_plan.py` in batches of conditional writes.

A row that a unique index refuses is retried at the end, because the row that holds its value may be reverted later.

Invariants: each key that differs is reported exactly once, unless an error ends the run. Memory is bounded by one batch
and the rows that wait for a retry. No state outlives a run, so an interrupted one is simply repeated.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple, Protocol

from flotta.bulk.undo_plan import (
    EXPIRY_SLACK_MS,
    KeyRows,
    Restore,
    Revert,
    Verdict,
    check_earlier_copy,
    decide,
    request_for,
)
from flotta.errors import (
    DuplicateError,
    FlottaError,
    InvalidArgumentError,
    OutcomeUnknownError,
    VersionMismatchError,
)
from flotta.models import Delete

BATCH_ROWS_MAX: Final = 4_000
BATCH_BYTES_MAX: Final = 4 << 20  # a larger row is sent alone
RETRY_ROWS_MAX: Final = 10_000
RETRY_BYTES_MAX: Final = 32 << 20
RETRY_ROUNDS_MAX: Final = 10  # in a chain of conflicts, a round may free only one value


class LiveTable(Protocol):
    """The interface of the table that an undo changes."""

    def batch(self, requests: Sequence[Restore | Delete]) -> Sequence[object]:
        """For each request, its new version or its error. None: the key is absent, as it should be."""

    def time_ms(self, key: bytes) -> int:
        """The time by which the key's shard expires rows. This machine's clock may be wrong."""


class RowResult(NamedTuple):
    """The outcome of an undo for one row. `detail`: the cluster's reason for a conflict or a refusal."""

    key: bytes
    verdict: Verdict
    detail: str = ""


class _Reverts:
    """A list that is bounded in rows and bytes, but has room for one row of any size."""

    def __init__(self, rows_max: int, bytes_max: int) -> None:
        self._rows_max = rows_max
        self._bytes_max = bytes_max
        self._rows: list[Revert] = []
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._rows)

    def has_room(self, revert: Revert) -> bool:
        return not self._rows or (len(self._rows) < self._rows_max and self._bytes + revert.size <= self._bytes_max)

    def add(self, revert: Revert) -> None:
        self._rows.append(revert)
        self._bytes += revert.size

    def take(self) -> list[Revert]:
        rows = self._rows
        self._rows = []
        self._bytes = 0
        return rows


class Undo:
    """One run of `flotta table undo`. `ignored`: the prefixes of keys to leave alone."""

    def __init__(self, table: LiveTable, ignored: tuple[bytes, ...], report: Callable[[RowResult], None]) -> None:
        self._table = table
        self._ignored = ignored
        self._report = report
        self._batch = _Reverts(BATCH_ROWS_MAX, BATCH_BYTES_MAX)
        self._conflicts = _Reverts(RETRY_ROWS_MAX, RETRY_BYTES_MAX)
        self._may_retry = True

    def run(self, keys: Iterable[KeyRows], *, dry_run: bool, before_ms: int | None = None) -> None:
        """Decide what to do with each key, and do it unless this is a dry run.

        `before_ms`: the time of the earlier copy. Without it, that copy's rows are not checked.
        """
        for rows in keys:
            decision = decide(rows, self._ignored)
            if isinstance(decision, Revert) and before_ms is not None:
                decision = check_earlier_copy(decision, rows.after, before_ms)
            if decision is None or (decision is Verdict.COPY_MODIFIED and self._may_have_expired(rows)):
                continue
            if isinstance(decision, Verdict):
                self._report(RowResult(rows.key, decision))
            elif dry_run:
                self._report(RowResult(rows.key, decision.verdict))
            else:
                self._write(decision)
        self._flush()
        self._retry_conflicts()

    def _may_have_expired(self, rows: KeyRows) -> bool:
        """Whether the earlier copy may lack the row only because it was read later, or by another clock."""
        if rows.before is not None or rows.after is None or not rows.after.expire_time_ms:
            return False
        return rows.after.expire_time_ms <= self._table.time_ms(rows.key) + EXPIRY_SLACK_MS

    def _retry_conflicts(self) -> None:
        """Each round reverses the order, which resolves a chain of conflicts that runs against the key order."""
        previous_count = 0
        rounds = 0
        while self._conflicts:
            rounds += 1
            self._may_retry = rounds < RETRY_ROUNDS_MAX and len(self._conflicts) != previous_count
            previous_count = len(self._conflicts)
            for revert in reversed(self._conflicts.take()):
                self._write(revert)
            self._flush()

    def _write(self, revert: Revert) -> None:
        if not self._batch.has_room(revert):
            self._flush()
        self._batch.add(revert)

    def _flush(self) -> None:
        reverts = self._batch.take()
        expiring = next((revert for revert in reverts if revert.expire_time_ms), None)
        now_ms = 0 if expiring is None else self._table.time_ms(expiring.key)
        sent: list[Revert] = []
        requests: list[Restore | Delete] = []
        for revert in reverts:
            request = request_for(revert, now_ms)
            if request is None:
                self._report(RowResult(revert.key, Verdict.ALREADY_REVERTED))
            else:
                sent.append(revert)
                requests.append(request)
        if not requests:
            return
        errors: list[FlottaError] = []
        for revert, response in zip(sent, self._table.batch(requests), strict=True):
            try:
                self._settle(revert, response)
            except FlottaError as error:
                errors.append(error)
        if errors:
            raise max(errors, key=lambda error: isinstance(error, OutcomeUnknownError))

    def _settle(self, revert: Revert, response: object) -> None:
        """Raises an error that is not about this row."""
        match response:
            case DuplicateError() if self._may_retry and self._conflicts.has_room(revert):
                self._conflicts.add(revert)
            case DuplicateError():
                self._report(RowResult(revert.key, Verdict.CONFLICT, str(response)))
            case VersionMismatchError():
                self._report(RowResult(revert.key, Verdict.CHANGED_LATER))
            case InvalidArgumentError():
                self._report(RowResult(revert.key, Verdict.REFUSED, str(response)))
            case FlottaError():
                raise response
            case None:
                self._report(RowResult(revert.key, Verdict.ALREADY_REVERTED))
            case _:
                self._report(RowResult(revert.key, revert.verdict))
