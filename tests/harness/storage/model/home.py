"""`kv.decide`."""

from __future__ import annotations

from typing import Final

from flotta_proto.flotta.cross_shard_pb2 import Decide, Decision, Verdict
from flotta_proto.flotta.txn_pb2 import CommitResponse
from flotta_replica.api import Command, Overlay
from flotta_replica.dedup import FINGERPRINT_BYTES, row_key
from flotta_storage.core import keys
from flotta_storage.core.ledger import Ledger, read_ledger, write_ledger
from flotta_storage.core.locking.key_locks import blocker
from flotta_storage.core.locking.queried_entries import query_blocker
from flotta_storage.core.rows import UncachedView
from flotta_storage.core.shard_state import ShardState, read_state
from flotta_storage.core.txn_limits import StepFailure
from flotta_storage.txns.txn_command import TxnKind, TxnOutcome, kept_outcome

from tests.harness.storage.model.locks import footprint_of
from tests.harness.storage.model.parts import (
    Changes,
    changes_of,
    compare_queries,
    owns_part,
    rows_below,
    store,
    vote_of,
)
from tests.harness.storage.model.request_ids import ShardIds
from tests.harness.storage.model.txns import earlier_outcome

# An idempotency key is recorded like a write to that key, under this request id and fingerprint.
_KEYED_ID: Final = b"\xfftransact"  # not UTF-8, so no client can send it
_ANY_REQUEST: Final = bytes(FINGERPRINT_BYTES)


def decide(overlay: Overlay, command: Command, version: int) -> Verdict | TxnOutcome:
    """Commit or abort a transaction at its home shard (`kv.decide`). A `TxnOutcome` says why it is refused."""
    asked = Decide.FromString(command.args)
    state = read_state(overlay)
    ledger = read_ledger(overlay)
    # First, because a split may have changed the epoch and taken the request id away since the attempt committed.
    if (known := overlay.get(keys.DECISION_PREFIX + asked.attempt.id)) is not None:
        return _committed(Decision.FromString(known), ledger)
    if state is None or state.sealed or state.epoch > asked.epoch:
        return Verdict(kind=Verdict.STALE, fence=ledger.fence)
    guard = row_key(state.table.encode(), asked.key, asked.request_id) if asked.request_id else b""
    key_guard = row_key(state.table.encode(), asked.key, _KEYED_ID) if version > 1 and asked.is_keyed else b""
    run = ShardIds(overlay, state, list(filter(None, (guard, key_guard))), command.now_ms)
    if guard and (earlier := earlier_outcome(run, guard, asked.fingerprint, asked.request_id, command)) is not None:
        return _verdict_of(earlier, ledger)
    is_current = state.epoch == asked.epoch and ledger.fence == asked.attempt.fence
    if asked.is_declined or not is_current or not owns_part(state, asked.txn, version):
        fenced = ledger._replace(fence=max(ledger.fence, asked.attempt.fence + 1))
        write_ledger(overlay, state, fenced)
        return Verdict(kind=Verdict.STALE, fence=fenced.fence)
    refusal = asked.refusal if version >= 5 else b""
    result: Changes | Verdict | TxnOutcome = Verdict(kind=Verdict.CONFLICT)
    if key_guard and (earlier := earlier_outcome(run, key_guard, _ANY_REQUEST, _KEYED_ID, command)) is not None:
        result = earlier
    elif refusal or not asked.has_conflict:
        if not _meets_lock(overlay, state, ledger, asked, command.now_ms):
            result = _changes(overlay, command, state, asked, version)
        elif version > 1:
            return TxnOutcome(TxnKind.LOCKED, command.revision)
    if isinstance(result, list) and refusal:
        result = TxnOutcome(TxnKind.REFUSED, command.revision, bytes((StepFailure.ELSEWHERE,)) + refusal)
    if isinstance(result, list):
        if key_guard and asked.answer:
            for_retries = _outcome(command, CommitResponse(answer=asked.answer))
            run.record(key_guard, _ANY_REQUEST, kept_outcome(for_retries), command.now_ms)
        verdict = _commit(overlay, command, state, ledger, asked, result, guard, key_guard)
        outcome = _outcome(command, CommitResponse(succeeded=True, version=verdict.version))
    else:
        outcome = result if isinstance(result, TxnOutcome) else _outcome(command, CommitResponse())
        store(overlay, command, state, [], b"", guard)
    if guard:
        run.record(guard, asked.fingerprint, kept_outcome(outcome), command.now_ms)
    return verdict if isinstance(result, list) else _verdict_of(outcome, ledger)


def _meets_lock(overlay: Overlay, state: ShardState, ledger: Ledger, asked: Decide, now_ms: int) -> bool:
    if blocker(overlay, ledger, footprint_of(asked.txn), now_ms):
        return True
    return bool(asked.queries and query_blocker(UncachedView(overlay), state, ledger, asked.queries, now_ms))


def _changes(
    overlay: Overlay, command: Command, state: ShardState, asked: Decide, version: int
) -> Changes | Verdict | TxnOutcome:
    """The home checks its queries and writes its rows in one entry, so the queries need no lock."""
    if asked.queries:
        queried = compare_queries(UncachedView(overlay), state, command, asked.queries)
        if not isinstance(queried, dict):
            return queried
    return changes_of(rows_below(overlay, state, version), command, asked.txn)


def _commit(
    overlay: Overlay,
    command: Command,
    state: ShardState,
    ledger: Ledger,
    asked: Decide,
    changes: Changes,
    *guards: bytes,
) -> Verdict:
    home = vote_of(state, asked.attempt.home_group, command.revision, changes)
    decision = Decision(attempt=asked.attempt, home=home, votes=asked.votes, time_ms=command.now_ms)
    row = decision.SerializeToString()
    store(overlay, command, state, changes, row if asked.votes else b"", *guards)
    # For a part without rows, a commit and an abort are the same.
    is_needed = any(vote.has_rows for vote in asked.votes)
    if is_needed:
        overlay.put(keys.DECISION_PREFIX + asked.attempt.id, row)
    if asked.votes:
        after = ledger._replace(decisions=ledger.decisions + is_needed, last_revision=command.revision)
        write_ledger(overlay, state, after)
    return _committed(decision, ledger)


def _committed(decision: Decision, ledger: Ledger) -> Verdict:
    version = decision.home.revision if decision.home.has_rows else 0
    return Verdict(kind=Verdict.COMMITTED, decision=decision, version=version, fence=ledger.fence)


def _outcome(command: Command, response: CommitResponse) -> TxnOutcome:
    return TxnOutcome(TxnKind.DONE, command.revision, response.SerializeToString())


def _verdict_of(outcome: TxnOutcome, ledger: Ledger) -> Verdict | TxnOutcome:
    """The answer from the record of a request id. It has no decision, so the parts of this attempt abort."""
    if outcome.kind is not TxnKind.DONE:
        return outcome
    response = CommitResponse.FromString(outcome.encoded)
    kind = Verdict.COMMITTED if response.succeeded else Verdict.CONFLICT
    return Verdict(kind=kind, version=response.version, fence=ledger.fence, answer=response.answer)
