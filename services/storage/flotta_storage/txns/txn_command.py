"""The command `kv.txn`: compares, and then one of two lists of steps. All changes happen at one revision, or none
does. Version 2 adds the steps `rewrite` and `put_unless`, and version 3 `restore`. Pure.

The entry has the bytes of a `flotta.txn.v1.Txn`. Each step sees the changes of those before it. A transaction that
cannot be done (a value is not a number, or there are too many rows, or the answer is too large) changes nothing, and
its outcome says why. While its request id is on record, retries get the first outcome, as for `kv.write`
(`core/dedup.py`).

Invariants:
- The codes below and `txn_steps.py` never change, since they define what a logged command does.
- The limits of a transaction count its own reads and writes alone, not the entries that are applied with it.
- Long rows that it reads do not stay in memory.
- Rows are written as by `core/commands.py`: with an index row, and with a note in the history of a merge's source.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from flotta_cluster.hashing import has_tags, is_within_one_tag
from flotta_cluster.requests.txn_checks import key_ranges, point_keys
from flotta_native import run_simple_txn
from flotta_proto.flotta.txn_pb2 import CommitResponse, Txn
from flotta_replica.api import Command, Overlay
from flotta_replica.codec import command_encoder, encode_value
from flotta_replica.dedup import CONFLICT, FINGERPRINT_BYTES, FRESH, DedupRun, fingerprint, row_key
from flotta_replica.overlay import Layer

from flotta_storage.core import dedup, keys
from flotta_storage.core.ledger import read_ledger
from flotta_storage.core.locking.key_locks import blocker, footprint_of
from flotta_storage.core.noted_changes import NotedChange
from flotta_storage.core.shard_state import ShardState, Stage, read_state
from flotta_storage.core.txn_limits import ANSWER_BYTES_MAX, KEPT_ANSWER_BYTES_MAX
from flotta_storage.txns.txn_steps import STEPS, StepRefused, TxnRows, UncachedView, holds

TXN: Final = "kv.txn"
_HEADER = struct.Struct(">BQHH")  # flags, epoch, bytes of the key, bytes of the request id
_AGAIN = 1  # flag of calls that earlier releases logged: if the compares fail, the leader runs the function again
_OUTCOME = struct.Struct(">BQ")
_ENCODERS: Final = {version: command_encoder(TXN, version) for version in (1, 2, 3)}


class TxnKind(enum.IntEnum):
    """How a transaction ended. Everything but DONE changed nothing."""

    DONE = 1
    SHARD_MOVED = 2
    DEDUP_CONFLICT = 3  # another payload under the same request id
    DEDUP_UNTIMELY = 4  # the request id's own time is too far from the shard's for exactly-once to be certain
    REFUSED = 5  # it cannot be done on these rows; `encoded` says why
    SPREAD = 6  # the shard does not own all of its keys
    LOCKED = 7  # by a transaction across shards; the request id is not recorded


@dataclass(slots=True)
class TxnOutcome:
    """The result of applying a transaction.

    `encoded`: part of a `CommitResponse` if the transaction is DONE, and a `StepFailure` and its key if REFUSED.
    """

    kind: TxnKind
    revision: int
    encoded: bytes = b""
    duplicate: bool = False
    vote: int = 0  # of the part that has LOCKED a unique value


@dataclass(frozen=True, slots=True)
class LoggedTxn:
    """A transaction as the shard's log has it.

    The transaction was routed by its `key`. Key and request id together identify its retries.
    """

    epoch: int
    key: bytes
    request_id: bytes
    fingerprint: bytes
    txn: Txn
    serialised: bytes
    again: bool


def txn_payload(stamp_ms: int, epoch: int, key: bytes, request_id: str, txn: bytes, version: int = 1) -> bytes:
    """The log entry of a transaction that was checked."""
    request = request_id.encode()
    mark = fingerprint(b"txn", key, request, txn) if request else b""
    header = _HEADER.pack(0, epoch, len(key), len(request))
    return _ENCODERS[version](stamp_ms, b"".join((header, key, request, mark, txn)))


def decode_txn(args: bytes) -> LoggedTxn:
    flags, epoch, key_bytes, request_bytes = _HEADER.unpack_from(args)
    key_end = _HEADER.size + key_bytes
    request_end = key_end + request_bytes
    mark_end = request_end + (FINGERPRINT_BYTES if request_bytes else 0)
    txn = args[mark_end:]
    key = args[_HEADER.size : key_end]
    request_id = args[key_end:request_end]
    return LoggedTxn(epoch, key, request_id, args[request_end:mark_end], Txn.FromString(txn), txn, flags & _AGAIN != 0)


def apply_txns(overlay: Overlay, commands: Sequence[Command]) -> list[Any]:
    """A run of `kv.txn` in log order."""
    state = read_state(overlay)
    if state is None:
        return [TxnOutcome(TxnKind.SHARD_MOVED, command.revision) for command in commands]
    table = state.table.encode()
    txns = [decode_txn(command.args) for command in commands]
    guards = [row_key(table, txn.key, txn.request_id) if txn.request_id else b"" for txn in txns]
    guarded = list(filter(None, guards))
    run = dedup.ShardIds(overlay, state, guarded, commands[-1].now_ms) if guarded else None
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
        outcome, changed, succeeded = _run_simple(overlay, command, txn.serialised) or _run(overlay, command, txn)
        if txn.again and not succeeded:
            guard = b""
        if run is not None and guard:
            run.record(guard, txn.fingerprint, kept_outcome(outcome), command.now_ms)
        if state.stage is Stage.SOURCE:
            add_to_history(overlay, command.revision, [*changed, guard])
        outcomes.append(outcome)
    return outcomes


def add_to_history(overlay: Overlay, revision: int, rows: Sequence[bytes]) -> None:
    """Add a note for each row. The notes are separate, because a page of the history has whole notes, and the rows may
    be long."""
    for number, row in enumerate(filter(None, rows)):
        overlay.put(keys.change_key(revision) + number.to_bytes(4, "big"), encode_value([row, b""]))


def kept_outcome(outcome: TxnOutcome) -> bytes:
    return _OUTCOME.pack(outcome.kind, outcome.revision) + outcome.encoded


def recorded_outcome(kept: bytes) -> TxnOutcome:
    kind, revision = _OUTCOME.unpack_from(kept)
    return TxnOutcome(TxnKind(kind), revision, kept[_OUTCOME.size :], True)


def earlier_outcome(
    run: DedupRun, guard: bytes, its_fingerprint: bytes, request_id: bytes, command: Command
) -> TxnOutcome | None:
    """The outcome of a repeated or untimely request, which is not done; None: do it, and record its outcome."""
    seen = run.lookup(guard, its_fingerprint, command.now_ms)
    if seen is CONFLICT:
        return TxnOutcome(TxnKind.DEDUP_CONFLICT, command.revision)
    if seen is not FRESH:
        return recorded_outcome(seen.outcome)
    if dedup.is_untimely(request_id, command.now_ms):
        return TxnOutcome(TxnKind.DEDUP_UNTIMELY, command.revision)
    return None


def _run_simple(overlay: Overlay, command: Command, txn: bytes) -> tuple[TxnOutcome, list[bytes], bool] | None:
    """The native fast path of `_run`, which defines the result; a test compares both. None: it declines."""
    done = run_simple_txn(txn, overlay.peek_many, command.revision, command.now_ms)
    if done is None:
        return None
    encoded, changed, index = done
    if changed:
        overlay.note(NotedChange(command.revision, command.now_ms, changed))
        overlay.write(dict(index + changed))
    return TxnOutcome(TxnKind.DONE, command.revision, encoded), [key for key, _ in changed], bool(encoded)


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


def owns_all(state: ShardState, txn: Txn) -> bool:
    """Whether the shard owns all keys of a transaction. A range has keys of all shards, unless all of them have one
    tag."""
    if state.shard_count == 1:
        return True
    bounds = list(key_ranges(txn))
    if bounds and not (has_tags(state.table) and all(is_within_one_tag(low, high) for low, high in bounds)):
        return False
    return all(state.own([*point_keys(txn), *(low for low, _ in bounds)]))
