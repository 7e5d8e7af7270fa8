"""`kv.prepare` and `kv.finish`."""

from __future__ import annotations

from collections.abc import Sequence

from flotta_cluster.requests.txn_checks import point_keys
from flotta_proto.flotta.cross_shard_pb2 import Finish, IndexCompare, Part, Prepare, Verdict, Vote
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_replica.api import Command, Overlay
from flotta_replica.overlay import Layer
from flotta_storage.core import keys
from flotta_storage.core.ledger import OpenPart, read_ledger, stored_part, write_ledger
from flotta_storage.core.locking.key_locks import ALL_KEYS, Footprint, blocker
from flotta_storage.core.locking.queried_entries import query_blocker
from flotta_storage.core.noted_changes import NotedChange
from flotta_storage.core.rows import UncachedView, header_of, headers_of
from flotta_storage.core.shard_state import ShardState, Stage, read_state
from flotta_storage.core.txn_limits import KEPT_ANSWER_BYTES_MAX, StepFailure
from flotta_storage.cross_shard import index_compares
from flotta_storage.cross_shard.index_compares import ExpiryTimes, QueryCheck
from flotta_storage.cross_shard.part_commands import PARTS_BYTES_MAX, PARTS_MAX
from flotta_storage.txns.txn_command import TxnKind, TxnOutcome, add_to_history, owns_all

from tests.harness.storage.model.locks import footprint_of, lock, lock_queries, unlock
from tests.harness.storage.model.txn_steps import TxnRows
from tests.harness.storage.model.txns import run_steps

Changes = list[tuple[bytes, bytes | None]]
"""Stored keys, and their new rows; None: deleted."""


def prepare(overlay: Overlay, command: Command, version: int) -> Verdict | TxnOutcome:
    """Check a shard's part of a transaction, lock its keys, and vote (`kv.prepare`).

    A `TxnOutcome` says why the part cannot be done on these rows.
    """
    asked = Prepare.FromString(command.args)
    state = read_state(overlay)
    ledger = read_ledger(overlay)
    if (known := ledger.part_of(asked.attempt.id)) is not None:
        return Verdict(kind=Verdict.PREPARED, vote=stored_part(overlay, known.vote).vote)
    if state is None or state.sealed or state.epoch != asked.epoch or not owns_part(state, asked.txn, version):
        return Verdict(kind=Verdict.STALE)
    if len(ledger.parts) >= PARTS_MAX or sum(part.size for part in ledger.parts) >= PARTS_BYTES_MAX:
        return Verdict(kind=Verdict.STALE, is_held=True)
    wanted = footprint_of(asked.txn)
    rows = rows_below(overlay, state, version)
    if version > 1 and blocker(overlay, ledger, wanted, command.now_ms):
        return Verdict(kind=Verdict.STALE, is_locked=True)
    if asked.queries and query_blocker(UncachedView(overlay), state, ledger, asked.queries, command.now_ms):
        return Verdict(kind=Verdict.STALE, is_locked=True)
    queried = compare_queries(UncachedView(overlay), state, command, asked.queries) if asked.queries else {}
    if not isinstance(queried, dict):
        return queried
    changes = changes_of(rows, command, asked.txn)
    if not isinstance(changes, list):
        return changes
    expiry_ms = _expiry_times(overlay, rows, wanted, command.now_ms)
    expiry_ms.update((key, time_ms) for key, time_ms in queried.items() if key not in wanted.writes)
    locked_ranges = [ALL_KEYS] if asked.queries and version < 4 else wanted.scans
    held = Footprint({*wanted.reads, *expiry_ms}, wanted.writes, locked_ranges)
    if version == 1:
        held = Footprint({*wanted.reads} - {*expiry_ms}, {*wanted.writes, *expiry_ms}, wanted.scans)
        if blocker(overlay, ledger, held):
            return Verdict(kind=Verdict.CONFLICT)
    vote = vote_of(state, asked.group, command.revision, changes)
    row = Part(
        attempt=asked.attempt,
        vote=vote,
        locked=sorted((*held.writes, *held.reads)),
        keys=[row_key[len(keys.DATA_PREFIX) :] for row_key, _ in changes],
        rows=[stored or b"" for _, stored in changes],
    ).SerializeToString()
    overlay.put(keys.part_key(command.revision), row)
    lock(overlay, command.revision, held, expiry_ms)
    size = len(row)
    if asked.queries and version >= 4:
        lock_queries(overlay, command.revision, asked.queries)
        size += sum(len(query.start) + len(query.end) for query in asked.queries)
    opened = OpenPart(command.revision, asked.attempt.id, size, bool(held.scans or asked.queries))
    write_ledger(overlay, state, ledger._replace(last_revision=command.revision, parts=(*ledger.parts, opened)))
    return Verdict(kind=Verdict.PREPARED, vote=vote)


def finish(overlay: Overlay, command: Command) -> None:
    """Apply or discard a prepared part as it was decided, and release its locks (`kv.finish@1`)."""
    asked = Finish.FromString(command.args)
    state = read_state(overlay)
    ledger = read_ledger(overlay)
    opened = ledger.part_of(asked.attempt_id)
    if state is None or opened is None:
        return
    part = stored_part(overlay, opened.vote)
    if part.vote in asked.decision.votes:
        changes = [(keys.data_key(key), row or None) for key, row in zip(part.keys, part.rows, strict=True)]
        store(overlay, command, state, changes, asked.decision.SerializeToString())
    unlock(overlay, opened.vote, part.locked, has_ranges=opened.has_ranges)
    overlay.delete(keys.part_key(opened.vote))
    others = tuple(other for other in ledger.parts if other is not opened)
    write_ledger(overlay, state, ledger._replace(last_revision=command.revision, parts=others))


def vote_of(state: ShardState, group: int, revision: int, changes: Changes) -> Vote:
    return Vote(
        shard_id=state.shard_id,
        group=group,
        shard_index=state.shard_index,
        shard_count=state.shard_count,
        revision=revision,
        has_rows=bool(changes),
    )


def changes_of(below: UncachedView, command: Command, txn: Txn) -> Changes | Verdict | TxnOutcome:
    """The rows that a shard's part would write now, or why it cannot. Nothing is written."""
    layer = Layer(below)
    rows = TxnRows(layer, command, KEPT_ANSWER_BYTES_MAX)
    outcome, succeeded = run_steps(rows, txn, command.revision)
    if outcome.kind is not TxnKind.DONE:
        return outcome
    if not succeeded:
        return Verdict(kind=Verdict.CONFLICT)
    written = layer.written()
    return [(key, written[key]) for key in rows.changed if written[key] is not None or not layer.was_absent(key)]


def store(
    overlay: Overlay, command: Command, state: ShardState, changes: Changes, decision: bytes, *guards: bytes
) -> None:
    """Write the rows of a committed part. `guards`: the rows of request ids that the same entry records."""
    before = headers_of(overlay, [row_key for row_key, _ in changes])
    for row_key, row in changes:
        key = row_key[len(keys.DATA_PREFIX) :]
        replaced = before[row_key]
        if replaced is not None and replaced.expire_ms:
            overlay.delete(keys.expiry_key(replaced.expire_ms, key))
        if row is None:
            overlay.delete(row_key)
            continue
        overlay.put(row_key, row)
        if expire_ms := header_of(row).expire_ms:
            overlay.put(keys.expiry_key(expire_ms, key), b"")
    if changes:
        overlay.note(NotedChange(command.revision, command.now_ms, changes, None, decision))
    if state.stage is Stage.SOURCE:
        add_to_history(overlay, command.revision, [*before, *guards])


def owns_part(state: ShardState, txn: Txn, version: int) -> bool:
    return owns_all(state, txn) if version == 1 else all(state.own(list(point_keys(txn))))


def rows_below(overlay: Overlay, state: ShardState, version: int) -> UncachedView:
    """The rows that a part sees. Around a split or merge, a shard also stores rows that it does not own."""
    rows = UncachedView(overlay)
    if version > 1 and state.shard_count > 1:
        rows.scan = lambda *bounds, **options: (
            row for row in overlay.pass_over(*bounds, **options) if state.owns(row[0][len(keys.DATA_PREFIX) :])
        )
    return rows


def _expiry_times(overlay: Overlay, rows: UncachedView, wanted: Footprint, now_ms: int) -> dict[bytes, int]:
    """By key, of the live rows with a TTL that a part only reads. The compares have held, so the ranges are short."""
    headers = headers_of(overlay, map(keys.data_key, wanted.reads))
    for start, end in wanted.scans:
        headers.update((row_key, header_of(row)) for row_key, row in rows.scan(*keys.data_bounds(start, end)))
    return {
        key: header.expire_ms
        for row_key, header in headers.items()
        if header and header.expire_ms > now_ms and (key := row_key[len(keys.DATA_PREFIX) :]) not in wanted.writes
    }


def compare_queries(
    view: UncachedView, state: ShardState, command: Command, queries: Sequence[IndexCompare]
) -> ExpiryTimes | Verdict | TxnOutcome:
    check, expiry_ms = index_compares.compare_queries(view, state, queries, command.now_ms)
    if check is QueryCheck.TOO_MUCH_READ:
        return TxnOutcome(TxnKind.REFUSED, command.revision, bytes((StepFailure.TOO_MUCH_READ,)))
    return expiry_ms if check is QueryCheck.UNCHANGED else Verdict(kind=Verdict.CONFLICT)
