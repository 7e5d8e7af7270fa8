"""Decides what is left to do for the rows of a load's batch, from the outcomes of commits and what the table has. Pure.

Invariants:
- Each wanted row is pending, refused or settled. A settled row is never sent again.
- A row that may have been written is sent again only if its key has not been written since, or is absent. That write
  is conditional on the version that showed this.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.text_format import count

from flotta._core.batch_plan import Outcome, Result
from flotta.bulk.plan import LoadCheckpoint, OnConflict, Round, fingerprints, wanted
from flotta.bulk.rows import Row
from flotta.models import Entry

COMMIT_ROWS_MAX: Final = 1_000
COMMIT_DIVISOR: Final = 32  # after two refusals, each row has its own commit
SAME_EXPIRY_MS: Final = 60_000  # the delay of a write with a TTL moves its expiry time


@dataclass(frozen=True, slots=True)
class LoadRules:
    """How a load treats the keys that exist."""

    on_conflict: OnConflict
    is_same: Callable[[bytes, bytes], bool]
    default_ttl_ms: int  # only to compare expiry times; the shards apply it


@dataclass(slots=True)
class Unwritten:
    """The numbers of rows that a load has left out."""

    expired: int = 0
    skipped: int = 0
    outliving: int = 0  # equal rows that expire later in the table than in the file


class Unclear(NamedTuple):
    """The keys that must be read before the next round."""

    conflicting: list[bytes]
    doubtful: list[bytes]  # the round may have written them


class BatchState:
    """The rows of one batch. `pending` has the version that each key must have, as in `Round.versions`."""

    def __init__(
        self, rows: Sequence[Row], rules: LoadRules, began_ms: int, settled: Iterable[str], unwritten: Unwritten
    ) -> None:
        self.rows = rows
        self.commit_rows = COMMIT_ROWS_MAX
        self.refused: dict[bytes, str] = {}
        self._rules = rules
        self._began_ms = began_ms
        self._unwritten = unwritten
        if_absent = rules.on_conflict is OnConflict.SKIP
        self._positions = wanted(rows, began_ms, if_absent=if_absent)
        if len(self._positions) < len(rows):
            expired = sum(0 < row.expire_time_ms <= began_ms for row in rows)
            unwritten.expired += expired
            unwritten.skipped += len(rows) - expired - len(self._positions) if if_absent else 0
        version = None if rules.on_conflict is OnConflict.REPLACE else 0
        self.pending: dict[bytes, int | None] = dict.fromkeys(self._positions, version)
        if done := set(settled):
            for key, fingerprint in zip(self._positions, fingerprints(map(self.row_of, self._positions)), strict=True):
                if fingerprint in done:
                    del self.pending[key]

    def row_of(self, key: bytes) -> Row:
        return self.rows[self._positions[key]]

    def pending_positions(self) -> list[int]:
        return list(map(self._positions.__getitem__, self.pending))

    def settled_rows(self) -> list[Row]:
        if len(self.pending) == len(self._positions):
            return []
        return [self.row_of(key) for key in self._positions if key not in self.pending and key not in self.refused]

    def drop_expired(self, now_ms: int) -> None:
        if now_ms <= self._began_ms:
            return
        for key in [key for key in self.pending if 0 < self.row_of(key).ends_ms(self._began_ms) <= now_ms]:
            self._expire(key)

    def apply(self, outcomes: Iterable[Outcome], *, is_retry: bool) -> Unclear:
        """Take in the outcomes of a round. The refusal of a retry proves nothing about the first attempt: the shard may
        have forgotten its request id, and a gateway does not look that up."""
        unclear = Unclear([], [])
        needs_smaller_commits = False
        for outcome in outcomes:
            if outcome.result is Result.COMMITTED:
                for key in outcome.keys:
                    del self.pending[key]
            elif outcome.result is Result.CONFLICT:
                unclear.conflicting.extend(outcome.keys)
            elif is_retry:
                unclear.doubtful.extend(outcome.keys)
            elif outcome.response.untimely:
                continue  # the next round's ids have the cluster's time
            elif len(outcome.keys) > 1:
                needs_smaller_commits = True
            elif outcome.error is not None and outcome.error.reason == ErrorReason.EXPIRY_PASSED:
                self._expire(outcome.keys[0])
            else:
                self._refuse(outcome.keys[0], str(outcome.error))
        if needs_smaller_commits:
            self.commit_rows = -(-self.commit_rows // COMMIT_DIVISOR)
        return unclear

    def resolve_doubt(self, key: bytes, entry: Entry | None, sent: LoadCheckpoint) -> None:
        """For a row that the round of `sent` may have written. `entry` is what the table has now."""
        if entry is not None and sent.is_written_since(entry):
            del self.pending[key]
        else:
            self.resolve_conflict(key, entry)

    def resolve_conflict(self, key: bytes, entry: Entry | None) -> None:
        """For a row that is not written yet. `entry` is what the table has now."""
        on_conflict = self._rules.on_conflict
        if entry is None:
            self.pending[key] = 0
        elif on_conflict is OnConflict.REPLACE:
            self.pending[key] = entry.version
        elif on_conflict is OnConflict.SKIP:
            self._unwritten.skipped += 1
            del self.pending[key]
        elif self._rules.is_same(entry.value, self.row_of(key).value):
            self._extend_life(key, entry)
        else:
            self._refuse(key, "its key has a different value in the table; --replace overwrites it")

    def resume(self, sent: Round) -> list[bytes]:
        """Take over the conditions of an earlier run's round. Returns its keys."""
        keys = [self.rows[position].key for position in sent.positions]
        self.pending.update(zip(keys, sent.versions, strict=True))
        return keys

    def describe_refusal(self, unit: str) -> str:
        first = min(map(self.row_of, self.refused))
        message = f"{unit} {first.line}: {self.refused[first.key]}"
        if len(self.refused) > 1:
            message += f"; {count(len(self.refused) - 1, 'later row')} rejected too"
        if later := [row.line for row in self.settled_rows() if row.line > first.line]:
            message += f"; {count(len(later), 'later row')} of the same batch loaded, up to {unit} {max(later)}"
        return message

    def _extend_life(self, key: bytes, entry: Entry) -> None:
        """An entry with the row's value is written only if it would expire before the row."""
        row = self.row_of(key)
        ends_ms = row.ends_ms(self._began_ms)
        if not ends_ms and not row.persist and self._rules.default_ttl_ms:
            ends_ms = self._began_ms + self._rules.default_ttl_ms
        if entry.expire_time_ms and not 0 < ends_ms <= entry.expire_time_ms:
            self.pending[key] = entry.version
            return
        del self.pending[key]
        if ends_ms and (not entry.expire_time_ms or entry.expire_time_ms > ends_ms + SAME_EXPIRY_MS):
            self._unwritten.outliving += 1

    def _expire(self, key: bytes) -> None:
        self._unwritten.expired += 1
        del self.pending[key]

    def _refuse(self, key: bytes, reason: str) -> None:
        self.refused[key] = reason
        del self.pending[key]
