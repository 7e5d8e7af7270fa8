"""Exactly-once for writes with a request id, when `kv.write` is applied.

Request id and key together identify a write. Within `WINDOW_MS` of group time, a repeat gets the first outcome, even if
a condition was not met. An id of the form `flotta:<ms>:<anything>` also names the time of the first attempt. If no
outcome is on record, and that time is too far from the shard's, the write is refused, because it might be done twice.

Invariant: a write with such an id is never done twice. Record and id are compared with the same group time. A record
made at T answers repeats until T + WINDOW_MS. An id more than SKEW_MS ahead is refused, so the recorded one names at
most T + SKEW_MS. Without a record, its repeats are refused from its own time + WINDOW_MS - SKEW_MS on, which is at most
T + WINDOW_MS.
"""

from __future__ import annotations

import struct
from typing import Final

from flotta_replica.api import Command, Overlay
from flotta_replica.dedup import CONFLICT, EXPIRY, FRESH, DedupRun, row_key

from flotta_storage.core import keys
from flotta_storage.core.writes import Write, WriteKind, WriteResult

WINDOW_MS: Final = 600_000
SKEW_MS: Final = 60_000
TIMED_PREFIX: Final = b"flotta:"

_OUTCOME = struct.Struct(">BQQ")
OUTCOME_BYTES: Final = _OUTCOME.size


def dedup_row(table: bytes, write: Write) -> bytes:
    return row_key(table, write.key, write.request_id)


def attempt_ms(request_id: bytes) -> int | None:
    """The time of the first attempt, if the id names one."""
    if not request_id.startswith(TIMED_PREFIX):
        return None
    digits, separator, _ = request_id[len(TIMED_PREFIX) :].partition(b":")
    return int(digits) if separator and 0 < len(digits) <= 16 and digits.isdigit() else None


def began_before(request_id: str, time_ms: int) -> bool:
    """Whether the id names a time before this one."""
    first_ms = attempt_ms(request_id.encode()) if time_ms else None
    return first_ms is not None and first_ms < time_ms


def next_out_of_window_ms(index_key: bytes) -> int:
    """When the record of a request id may be removed, by the key of its index row."""
    return int.from_bytes(index_key[len(EXPIRY) : len(EXPIRY) + 8], "big") + WINDOW_MS


def new_run(overlay: Overlay, commands: int, last_ms: int) -> DedupRun:
    """The run sweeps outdated records, but not while a split is open."""
    is_splitting = overlay.get(keys.SPLIT_KEY) is not None
    return DedupRun(overlay, WINDOW_MS, last_ms=last_ms, commands=commands, sweeping=not is_splitting)


def earlier_result(run: DedupRun, row: bytes, command: Command, write: Write) -> WriteResult | None:
    """The result of a write that is not done, since its id is known or untimely; None: do it, and `record` its
    result."""
    seen = run.lookup(row, write.fingerprint, command.now_ms)
    # An outcome of another size is a transaction's, whatever fingerprint another cluster has sent with it.
    if seen is CONFLICT or (seen is not FRESH and len(seen.outcome) != OUTCOME_BYTES):
        return WriteResult(WriteKind.DEDUP_CONFLICT, command.revision)
    if seen is not FRESH:
        kind, revision, version = _OUTCOME.unpack(seen.outcome)
        return WriteResult(WriteKind(kind), revision, version, True)
    if is_untimely(write.request_id, command.now_ms):
        return WriteResult(WriteKind.DEDUP_UNTIMELY, command.revision)
    return None


def is_untimely(request_id: bytes, now_ms: int) -> bool:
    """Whether the id names a time too far from the shard's for exactly-once to be certain."""
    first_ms = attempt_ms(request_id)
    return first_ms is not None and (first_ms > now_ms + SKEW_MS or now_ms >= first_ms + WINDOW_MS - SKEW_MS)


def record(run: DedupRun, row: bytes, command: Command, write: Write, result: WriteResult) -> None:
    outcome = _OUTCOME.pack(result.kind, result.revision, result.version)
    run.record(row, write.fingerprint, outcome, command.now_ms)
