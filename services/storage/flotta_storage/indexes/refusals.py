"""The results of commands that a unique or strict index, or the lock of a query, has stopped. A violation is recorded
under the request id; a lock is not. Pure."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from flotta_proto.flotta.calls_pb2 import CallRound
from flotta_proto.flotta.cross_shard_pb2 import Decide, Verdict
from flotta_replica.api import Command, Overlay
from flotta_replica.dedup import row_key

from flotta_storage.calls.calls_command import CALLS, RoundKind, RoundOutcome, is_single_call
from flotta_storage.core import dedup
from flotta_storage.core.shard_state import Stage, read_state
from flotta_storage.core.writes import WRITE, WriteKind, WriteResult, decode_write
from flotta_storage.cross_shard.home_commands import DECIDE
from flotta_storage.cross_shard.part_commands import PREPARE
from flotta_storage.indexes.write_checks import WriteObstacle
from flotta_storage.txns.request_ids import Request, record_outcomes
from flotta_storage.txns.txn_command import (
    TXN,
    TxnKind,
    TxnOutcome,
    add_to_history,
    decode_txn,
    kept_outcome,
)


def _refuse_write(overlay: Overlay, command: Command, obstacle: WriteObstacle) -> WriteResult:
    if obstacle.vote:
        return WriteResult(WriteKind.LOCKED, command.revision, obstacle.vote)
    result = WriteResult(WriteKind.VIOLATION, command.revision, violation=obstacle.violation)
    _record(overlay, command, decode_write(command.args), dedup.kept_result(result))
    return result


def _refuse_txn(overlay: Overlay, command: Command, obstacle: WriteObstacle) -> TxnOutcome:
    return _outcome(overlay, command, obstacle, decode_txn(command.args))


def _refuse_decide(overlay: Overlay, command: Command, obstacle: WriteObstacle) -> TxnOutcome:
    return _outcome(overlay, command, obstacle, Decide.FromString(command.args))


def _refuse_prepare(overlay: Overlay, command: Command, obstacle: WriteObstacle) -> Verdict | TxnOutcome:
    return Verdict(kind=Verdict.STALE, is_locked=True) if obstacle.vote else _outcome(overlay, command, obstacle)


def _refuse_calls(overlay: Overlay, command: Command, obstacle: WriteObstacle) -> RoundOutcome:
    calls = CallRound.FromString(command.args)
    if obstacle.vote:
        return RoundOutcome(RoundKind.LOCKED, command.revision, vote=obstacle.vote)
    if not is_single_call(calls):  # the round began before the index did, so its calls run again, one at a time
        return RoundOutcome(RoundKind.CHANGED, command.revision)
    return RoundOutcome(RoundKind.REFUSED, command.revision, ((0, _outcome(overlay, command, obstacle, *calls.done)),))


def _outcome(overlay: Overlay, command: Command, obstacle: WriteObstacle, *requests: Request) -> TxnOutcome:
    if obstacle.vote:
        return TxnOutcome(TxnKind.LOCKED, command.revision, vote=obstacle.vote)
    outcome = TxnOutcome(TxnKind.REFUSED, command.revision, obstacle.violation)
    for request in requests:
        _record(overlay, command, request, kept_outcome(outcome))
    return outcome


def _record(overlay: Overlay, command: Command, request: Request, outcome: bytes) -> None:
    if request.request_id and (state := read_state(overlay)) is not None:
        record_outcomes(overlay, state, command, [request], [outcome])
        if state.stage is Stage.SOURCE:
            add_to_history(overlay, command.revision, [row_key(state.table.encode(), request.key, request.request_id)])


REFUSALS: Final[dict[str, Callable[[Overlay, Command, WriteObstacle], object]]] = {
    WRITE: _refuse_write,
    TXN: _refuse_txn,
    CALLS: _refuse_calls,
    PREPARE: _refuse_prepare,
    DECIDE: _refuse_decide,
}
"""The commands that unique and strict indexes and the locks of queries check."""
