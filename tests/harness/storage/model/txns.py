"""`kv.txn`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from flotta_proto.flotta.txn_pb2 import CommitResponse, Txn
from flotta_replica.api import Command, Overlay
from flotta_replica.dedup import row_key
from flotta_replica.overlay import Layer
from flotta_storage.core.ledger import read_ledger
from flotta_storage.core.locking.key_locks import blocker
from flotta_storage.core.noted_changes import NotedChange
from flotta_storage.core.rows import UncachedView
from flotta_storage.core.shard_state import Stage, read_state
from flotta_storage.core.txn_limits import ANSWER_BYTES_MAX, KEPT_ANSWER_BYTES_MAX
from flotta_storage.txns.txn_command import (
    LoggedTxn,
    TxnKind,
    TxnOutcome,
    add_to_history,
    decode_txn,
    kept_outcome,
    owns_all,
    recorded_outcome,
)

from tests.harness.storage.model.locks import footprint_of
from tests.harness.storage.model.request_ids import CONFLICT, FRESH, DedupRun, ShardIds, is_untimely
from tests.harness.storage.model.txn_steps import STEPS, StepRefused, TxnRows, holds


def apply_txns(overlay: Overlay, commands: Sequence[Command]) -> list[Any]:
    """A run of `kv.txn` in log order."""
    state = read_state(overlay)
    if state is None:
        return [TxnOutcome(TxnKind.SHARD_MOVED, command.revision) for command in commands]
    table = state.table.encode()
    txns = [decode_txn(command.args) for command in commands]
    guards = [row_key(table, txn.key, txn.request_id) if txn.request_id else b"" for txn in txns]
    guarded = list(filter(None, guards))
    run = ShardIds(overlay, state, guarded, commands[-1].now_ms) if guarded else None
    outcomes: list[Any] = []
    ledger = read_ledger(overlay)
    for command, txn, guard in zip(commands, txns, guards, strict=True):
        if not state.admits(txn.epoch, txn.key):
            outcomes.append(TxnOutcome(TxnKind.SHARD_MOVED, command.revision))
            continue
        # First of all, since the transaction may have been done while the shard still owned all of its keys.
        answered = None
        if run is not None and guard:
            answered = earlier_outcome(run, guard, txn.fingerprint, txn.request_id, command)
        if answered is None and not owns_all(state, txn.txn):
            answered = TxnOutcome(TxnKind.SPREAD, command.revision)
        if answered is None and ledger.parts and blocker(overlay, ledger, footprint_of(txn.txn), command.now_ms):
            answered = TxnOutcome(TxnKind.LOCKED, command.revision)
        if answered is not None:
            outcomes.append(answered)
            continue
        outcome, changed, succeeded = _run(overlay, command, txn)
        if txn.again and not succeeded:
            guard = b""
        if run is not None and guard:
            run.record(guard, txn.fingerprint, kept_outcome(outcome), command.now_ms)
        if state.stage is Stage.SOURCE:
            add_to_history(overlay, command.revision, [*changed, guard])
        outcomes.append(outcome)
    return outcomes


def earlier_outcome(
    run: DedupRun, guard: bytes, its_fingerprint: bytes, request_id: bytes, command: Command
) -> TxnOutcome | None:
    """The outcome of a repeated or untimely request, which is not done; None: do it, and record its outcome."""
    seen = run.lookup(guard, its_fingerprint, command.now_ms)
    if seen is CONFLICT:
        return TxnOutcome(TxnKind.DEDUP_CONFLICT, command.revision)
    if seen is not FRESH:
        return recorded_outcome(seen.outcome)
    if is_untimely(request_id, command.now_ms):
        return TxnOutcome(TxnKind.DEDUP_UNTIMELY, command.revision)
    return None


def _run(overlay: Overlay, command: Command, txn: LoggedTxn) -> tuple[TxnOutcome, list[bytes], bool]:
    """The outcome, the keys of changed rows, and whether the transaction is DONE and the compares held."""
    layer = Layer(UncachedView(overlay))
    rows = TxnRows(layer, command, KEPT_ANSWER_BYTES_MAX if txn.request_id else ANSWER_BYTES_MAX)
    outcome, succeeded = run_steps(rows, txn.txn, command.revision)
    if outcome.kind is not TxnKind.DONE:
        return outcome, [], False
    written = layer.written()
    changed = [(key, written[key]) for key in rows.changed if written[key] is not None or not layer.was_absent(key)]
    if changed:
        overlay.note(NotedChange(command.revision, command.now_ms, changed))
    layer.merge_into(overlay)
    return outcome, list(rows.changed), succeeded


def run_steps(rows: TxnRows, txn: Txn, revision: int) -> tuple[TxnOutcome, bool]:
    """Do a transaction on these rows. Returns its outcome, and whether it is DONE and the compares held."""
    try:
        succeeded = all(holds(rows, compare) for compare in txn.compares)
        steps = txn.success if succeeded else txn.failure
        results = [STEPS[step.WhichOneof("step")](rows, step) for step in steps]
    except StepRefused as refused:
        return TxnOutcome(TxnKind.REFUSED, revision, refused.encoded), False
    version = revision if rows.changed else 0
    payload = txn.answer if succeeded else b""
    answer = CommitResponse(succeeded=succeeded, results=results, version=version, answer=payload)
    return TxnOutcome(TxnKind.DONE, revision, answer.SerializeToString()), succeeded
