"""Transactions without writing steps and without request ids read the present state. Unless rows are corrupt, the
outcome is the same as if they were logged, but for its revision. Pure.

Group time alone decides what has expired. If a row that is read has expired by the leader's clock, but not by group
time, the transaction raises `Overdue`, and has to be logged: its entry moves group time.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from flotta_proto.flotta.txn_pb2 import Txn
from flotta_replica.api import View

from flotta_storage.core.rows import header_of
from flotta_storage.core.shard_state import ShardState, applier_of
from flotta_storage.txns.rows_host import RowsHost, txn_outcome
from flotta_storage.txns.txn_command import TxnOutcome


class Overdue(Exception):
    """A read-only transaction has met a row that has expired by the clock alone.

    It needs an entry in the log, which moves group time.
    """


def read_txn(view: View, state: ShardState, txn: Txn, revision: int, group_time_ms: int, wall_ms: int) -> TxnOutcome:
    """The outcome of a transaction. `view` never changes, and has the shard's rows as of `revision`."""
    host = RowsHost(_TimelyView(view, group_time_ms, wall_ms), state)
    return txn_outcome(applier_of(state).read_txn(host, txn.SerializeToString(), revision, group_time_ms))


class _TimelyView:
    """The rows of a view. Raises `Overdue` for a row that has expired by the clock alone."""

    def __init__(self, view: View, group_time_ms: int, wall_ms: int) -> None:
        self._view = view
        self._group_time_ms = group_time_ms
        self._wall_ms = wall_ms

    def _checked(self, raw: bytes | None) -> bytes | None:
        if raw is not None:
            header = header_of(raw)
            if header.expired(self._wall_ms) and not header.expired(self._group_time_ms):
                raise Overdue
        return raw

    def get(self, key: bytes) -> bytes | None:
        return self._checked(self._view.get(key))

    def multi_get(self, keys: Sequence[bytes]) -> list[bytes | None]:
        return [self._checked(raw) for raw in self._view.multi_get(keys)]

    def scan(
        self, low: bytes, high: bytes | None, *, reverse: bool = False, limit: int | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        for key, raw in self._view.scan(low, high, reverse=reverse, limit=limit):
            self._checked(raw)
            yield key, raw
