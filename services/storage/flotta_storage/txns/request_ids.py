"""The applier's request ids, for commands that Python applies. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from flotta_replica.api import Command, Overlay

from flotta_storage.core.shard_state import ShardState, applier_of
from flotta_storage.txns.rows_host import RowsHost, txn_outcome
from flotta_storage.txns.txn_command import TxnOutcome


class Request(Protocol):
    """Key and request id together identify its retries. The fingerprint tells them from other requests."""

    @property
    def key(self) -> bytes: ...

    @property
    def request_id(self) -> bytes: ...

    @property
    def fingerprint(self) -> bytes: ...


def earlier_outcomes(
    overlay: Overlay, state: ShardState, command: Command, requests: Sequence[Request]
) -> list[TxnOutcome | None]:
    """The outcome of each repeated or untimely request, which is not done. None: do it, and record its outcome."""
    host = RowsHost(overlay, state)
    outcomes = applier_of(state).earlier_outcomes(host, _fields(requests), command.revision, command.now_ms)
    return [None if fields is None else txn_outcome(fields) for fields in outcomes]


def record_outcomes(
    overlay: Overlay, state: ShardState, command: Command, requests: Sequence[Request], outcomes: Sequence[bytes]
) -> None:
    """Store the encoded outcome of each request for its retries."""
    recorded = applier_of(state).record(RowsHost(overlay, state), _fields(requests), outcomes, command.now_ms)
    overlay.write(recorded.puts, recorded.deletes)


def _fields(requests: Sequence[Request]) -> list[tuple[bytes, bytes, bytes]]:
    return [(request.key, request.request_id, request.fingerprint) for request in requests]
