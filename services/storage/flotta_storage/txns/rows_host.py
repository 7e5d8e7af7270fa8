"""The part of the native applier's host that only reads rows. Pure.

`applier/host.py` adds locks and queries.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from flotta_replica.api import Row, View
from flotta_replica.dedup import outdated_keys
from flotta_replica.overlay import Layer

from flotta_storage.core import keys
from flotta_storage.core.dedup import WINDOW_MS
from flotta_storage.core.index_catalog import Rows
from flotta_storage.core.locking.key_locks import Range
from flotta_storage.core.shard_state import ShardState
from flotta_storage.txns.txn_command import TxnKind, TxnOutcome, owns_ranges

OutcomeFields = tuple[int, int, bytes, bool]
"""An outcome as the applier returns it: kind, revision, encoded rest, and whether it repeats an earlier attempt."""

_KINDS: Final = {kind.value: kind for kind in TxnKind}  # several times as fast as calling the enum


def txn_outcome(fields: OutcomeFields) -> TxnOutcome:
    kind, revision, encoded, is_duplicate = fields
    return TxnOutcome(_KINDS[kind], revision, encoded, is_duplicate)


class RowsHost:
    """Answers the applier's questions about the rows of a view."""

    __slots__ = ("_state", "_view", "read")

    def __init__(self, view: View, state: ShardState) -> None:
        self._view = view
        self._state = state
        self.read = view.multi_get

    def scan(self, bounds: Range, reverse: bool, skips_foreign: bool, own: Rows) -> Iterator[Row]:
        """The stored rows of a range of users' keys, after a transaction's `own` changes in it. Around a split or
        merge, a shard also stores foreign rows, which it does not own."""
        rows = Layer(self._view, writes=dict(own)).pass_over(*keys.data_bounds(*bounds), reverse=reverse)
        if skips_foreign and self._state.shard_count > 1:
            return (row for row in rows if self._state.owns(row[0][len(keys.DATA_PREFIX) :]))
        return rows

    def owns_ranges(self, ranges: Sequence[Range]) -> bool:
        return owns_ranges(self._state, ranges)

    def has_indexed_ids(self) -> bool:
        """False saves a read for each request id, and so must be certain."""
        return True

    def outdated_ids(self, now_ms: int, limit: int) -> list[bytes]:
        """The first keys in the index of request ids that may be swept. None may while a split is open."""
        if self._view.get(keys.SPLIT_KEY) is not None:
            return []
        return outdated_keys(self._view, WINDOW_MS, now_ms, limit)
