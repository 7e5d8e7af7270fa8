"""`kv.write`."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any

from flotta_replica.api import Command, Overlay
from flotta_replica.codec import encode_value
from flotta_replica.dedup import row_key as id_row_key
from flotta_storage.core import keys
from flotta_storage.core.dedup import OUTCOME_BYTES, kept_result
from flotta_storage.core.ledger import read_ledger
from flotta_storage.core.locking.key_locks import Footprint, blocker
from flotta_storage.core.noted_changes import NotedChange
from flotta_storage.core.rows import encode_row, header_of
from flotta_storage.core.shard_state import Stage, read_state
from flotta_storage.core.writes import Write, WriteKind, WriteResult, decode_write
from flotta_storage.txns.txn_command import add_to_history

from tests.harness.storage.model.request_ids import CONFLICT, FRESH, DedupRun, ShardIds, is_untimely

_OK = WriteKind.OK
_OUTCOME = struct.Struct(">BQQ")


def apply_writes(overlay: Overlay, commands: Sequence[Command]) -> list[Any]:
    """A run of `kv.write` in log order."""
    writes = [decode_write(command.args) for command in commands]
    state = read_state(overlay)
    if state is None:
        return [WriteResult(WriteKind.SHARD_MOVED, 0)] * len(writes)
    table = state.table.encode()
    wanted = [keys.DATA_PREFIX + write.key for write in writes]
    guarded = [dedup_row(table, write) for write in writes if write.request_id]
    overlay.multi_get(wanted)  # all rows of the run at once; the gets below find them in the overlay
    run = ShardIds(overlay, state, guarded, commands[-1].now_ms) if guarded else None
    results: list[Any] = []
    ledger = read_ledger(overlay)
    meets_lock = ledger.parts and blocker(overlay, ledger, Footprint(writes=[write.key for write in writes]))
    for command, write, row_key in zip(commands, writes, wanted, strict=True):
        if not state.admits(write.epoch, write.key):
            results.append(WriteResult(WriteKind.SHARD_MOVED, command.revision))
        elif meets_lock and blocker(overlay, ledger, Footprint(writes=(write.key,))):
            results.append(_at_lock(run, table, command, write))
        elif run is not None and write.request_id:
            results.append(_change_once(overlay, run, table, command, write, row_key))
        else:
            results.append(_change_row(overlay, command, write, row_key))
        if results[-1].kind is _OK and not results[-1].duplicate:
            rows = [(row_key, overlay.get(row_key))]
            overlay.note(NotedChange(command.revision, command.now_ms, rows if _is_extended(write) else tuple(rows)))
    if state.stage is Stage.SOURCE:
        _add_to_history(overlay, table, commands, writes, results)
    return results


def _is_extended(write: Write) -> bool:
    """Version 2 notes its changes like a transaction."""
    return bool(write.expire_at_ms or write.keeps_expiry)


def _add_to_history(
    overlay: Overlay, table: bytes, commands: Sequence[Command], writes: Sequence[Write], results: Sequence[WriteResult]
) -> None:
    """Note the rows that writes may have changed, those of request ids included, for the target of a merge."""
    for command, write, result in zip(commands, writes, results, strict=True):
        if result.duplicate or result.kind in (WriteKind.SHARD_MOVED, WriteKind.LOCKED):
            continue
        if _is_extended(write) and result.kind in (WriteKind.DEDUP_CONFLICT, WriteKind.DEDUP_UNTIMELY):
            continue
        if result.kind is _OK or write.request_id:
            guard = dedup_row(table, write) if write.request_id else b""
            if _is_extended(write):
                add_to_history(overlay, command.revision, [keys.data_key(write.key)] * (result.kind is _OK) + [guard])
            else:
                overlay.put(keys.change_key(command.revision), encode_value([keys.data_key(write.key), guard]))


def _at_lock(run: DedupRun | None, table: bytes, command: Command, write: Write) -> WriteResult:
    """The result of a write to a locked key. A retry gets its first outcome even then."""
    answered = None
    if run is not None and write.request_id:
        answered = earlier_result(run, dedup_row(table, write), command, write)
    return answered or WriteResult(WriteKind.LOCKED, command.revision)


def _change_once(
    overlay: Overlay, run: DedupRun, table: bytes, command: Command, write: Write, row_key: bytes
) -> WriteResult:
    row = dedup_row(table, write)
    answered = earlier_result(run, row, command, write)
    if answered is not None:
        return answered
    result = _change_row(overlay, command, write, row_key)
    record(run, row, command, write, result)
    return result


def _change_row(overlay: Overlay, command: Command, write: Write, row_key: bytes) -> WriteResult:
    key, value, delete, _, ttl_ms, if_version, if_not_exists, _, _, expire_at_ms, keeps_expiry = write
    revision = command.revision
    now_ms = command.now_ms
    raw = overlay.get(row_key)
    version, create_ms, indexed_ms = 0, now_ms, 0  # version 0: there is no row, or an expired one
    if raw is not None:
        stored = header_of(raw)
        indexed_ms = stored.expire_ms
        if not 0 < indexed_ms <= now_ms:
            version = stored.version
            create_ms = stored.create_ms
    if delete and not version:
        return WriteResult(WriteKind.NOT_FOUND, revision)
    if if_not_exists and version:
        return WriteResult(WriteKind.ALREADY_EXISTS, revision, version)
    if if_version and if_version != version:
        return WriteResult(WriteKind.VERSION_MISMATCH, revision, version)
    if 0 < expire_at_ms <= now_ms:
        return WriteResult(WriteKind.EXPIRY_PASSED, revision)
    if indexed_ms:
        overlay.delete(keys.expiry_key(indexed_ms, key))
    if delete:
        overlay.delete(row_key)
        return WriteResult(_OK, revision, revision)
    expire_ms = now_ms + ttl_ms if ttl_ms else expire_at_ms
    if keeps_expiry and version:
        expire_ms = indexed_ms
    if expire_ms:
        overlay.put(keys.expiry_key(expire_ms, key), b"")
    overlay.put(row_key, encode_row(revision, create_ms, now_ms, expire_ms, value))
    return WriteResult(_OK, revision, revision)


def dedup_row(table: bytes, write: Write) -> bytes:
    return id_row_key(table, write.key, write.request_id)


def earlier_result(run: DedupRun, row: bytes, command: Command, write: Write) -> WriteResult | None:
    """The result of a write that is not done, since its id is known or untimely; None: do it, and `record` its
    result."""
    seen = run.lookup(row, write.fingerprint, command.now_ms)
    if seen is CONFLICT or (seen is not FRESH and not _is_write_outcome(seen.outcome)):
        return WriteResult(WriteKind.DEDUP_CONFLICT, command.revision)
    if seen is not FRESH:
        kind, revision, version = _OUTCOME.unpack_from(seen.outcome)
        return WriteResult(WriteKind(kind), revision, version, True, seen.outcome[OUTCOME_BYTES:])
    if is_untimely(write.request_id, command.now_ms):
        return WriteResult(WriteKind.DEDUP_UNTIMELY, command.revision)
    return None


def _is_write_outcome(outcome: bytes) -> bool:
    """Any other outcome is a transaction's, whatever fingerprint another cluster has sent with it."""
    return len(outcome) == OUTCOME_BYTES or (len(outcome) > OUTCOME_BYTES and outcome[0] == WriteKind.VIOLATION)


def record(run: DedupRun, row: bytes, command: Command, write: Write, result: WriteResult) -> None:
    run.record(row, write.fingerprint, kept_result(result), command.now_ms)
