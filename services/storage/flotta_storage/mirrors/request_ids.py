"""Hands the recent request ids of a source's shard over to its mirror, for a planned promotion: `export_page` reads
them, and the command `kv.import_ids@1` stores them.

Invariants:
- A record keeps its age, not its time, because the clocks of two clusters differ. It never expires while its id is
  still timely (`core/dedup.py`).
- Only a mirror takes records, and only before its promotion. So they never replace the outcome of a client's write.
- A page may be imported again, or late: the newer of two records stays.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from flotta_cluster.requests.request_limits import KEY_BYTES_MAX, REQUEST_ID_BYTES_MAX
from flotta_proto.flotta.mirror_pb2 import RequestIds, RequestRecord
from flotta_replica import dedup
from flotta_replica.api import Command, Overlay, View
from flotta_replica.codec import command_encoder

from flotta_storage.core import keys, timed_ids
from flotta_storage.core.dedup import OUTCOME_BYTES, SKEW_MS, WINDOW_MS
from flotta_storage.core.limits import Refusal
from flotta_storage.core.mirror_progress import decode_progress
from flotta_storage.core.resharding.open_splits import DEDUP
from flotta_storage.core.rows import READ_AT_ONCE
from flotta_storage.core.shard_state import ShardState, read_state
from flotta_storage.core.timed_ids import attempt_ms
from flotta_storage.core.txn_limits import StepFailure
from flotta_storage.core.writes import WriteKind
from flotta_storage.mirrors.mirror_command import StepKind, must_wait
from flotta_storage.txns.txn_command import TxnKind

IMPORT: Final = "kv.import_ids"
IMPORT_VERSION: Final = 1
PAGE_RECORDS: Final = 1_024
PAGE_READS: Final = 4_096
PAGE_BYTES: Final = 1 << 20  # the last record may exceed it

_BOTH: Final = 0xFF  # no cursor of the index alone begins with it
# _BOTH, the numbers of a `_TimedCursor`, and the length of its key. Both keys follow.
_CURSORS = struct.Struct(">BQQQI")
_EPOCH = struct.Struct(">Q")
_TXN_HEADER_BYTES: Final = 9  # the kind and revision in a transaction's outcome
_REJECTED: Final = (WriteKind.NOT_FOUND, WriteKind.ALREADY_EXISTS, WriteKind.VERSION_MISMATCH, WriteKind.EXPIRY_PASSED)
_encode = command_encoder(IMPORT, IMPORT_VERSION)


def export_page(view: View, state: ShardState, cursor: bytes, applied: int, group_ms: int, now_ms: int) -> RequestIds:
    """The next records. `cursor`: `next` of the previous page, or empty. A page without `more` completes the records
    that the shard has now, and its `next` leads to all later ones."""
    page = RequestIds(time_ms=max(group_ms, now_ms), shard_index=state.shard_index, shard_count=state.shard_count)
    timed = _TimedCursor(0)
    if len(cursor) >= _CURSORS.size and cursor[0] == _BOTH:
        _, since_ms, overtaken_ms, overtaken_index, key_bytes = _CURSORS.unpack_from(cursor)
        both = cursor[_CURSORS.size :]
        timed = _TimedCursor(since_ms, both[:key_bytes], overtaken_ms, overtaken_index)
        cursor = both[key_bytes:]
    _add_indexed(page, view, cursor, group_ms)
    if state.has_timed_ids:
        since_ms, key, overtaken_ms, overtaken_index = _add_timed(page, view, timed, applied, group_ms)
        page.next = _CURSORS.pack(_BOTH, since_ms, overtaken_ms, overtaken_index, len(key)) + key + page.next
    return page


class _TimedCursor(NamedTuple):
    """A pass over the timed rows. They are not in the order of recording, so new ones may land behind the pass."""

    since_ms: int  # earlier passes had all records from before this time
    key: bytes = b""
    overtaken_ms: int = 0  # from this time on, new records may have landed below `key`; 0: none can yet
    overtaken_index: int = 0  # the shard's applied index at that time


def _add_timed(page: RequestIds, view: View, cursor: _TimedCursor, applied: int, group_ms: int) -> _TimedCursor:
    since_ms = max(cursor.since_ms, group_ms - WINDOW_MS)
    start = max(cursor.key, timed_ids.timed_bound(since_ms - timed_ids.PROMPT_MS))
    size = sum(len(record.key) + len(record.outcome) for record in page.records)
    for read, (key, row) in enumerate(view.scan(start, timed_ids.TIMED_ROWS_END)):
        if len(page.records) >= PAGE_RECORDS or size >= PAGE_BYTES or read == PAGE_READS:
            page.more = True
            if not cursor.overtaken_ms and timed_ids.latest_record_ms(key) >= group_ms:
                return _TimedCursor(since_ms, key, group_ms, applied)
            return cursor._replace(key=key)
        if dedup.decode_record(row)[0] >= since_ms:
            size += _add(page, timed_ids.indexed_key(key), row)
    if cursor.overtaken_ms and cursor.overtaken_index != applied:
        page.more = True
        return _TimedCursor(cursor.overtaken_ms)
    return _TimedCursor(group_ms)


def _add_indexed(page: RequestIds, view: View, cursor: bytes, group_ms: int) -> None:
    page.next = _cursor_at(group_ms)  # group time never goes back, so later records are not before it
    start = dedup.EXPIRY + max(cursor, _cursor_at(max(0, group_ms - WINDOW_MS)))
    index = [key for key, _ in view.scan(start, dedup.EXPIRY_END, limit=PAGE_RECORDS + 1)]
    size = position = 0
    while position < min(len(index), PAGE_RECORDS) and size < PAGE_BYTES:
        row_key = dedup.row_of_expiry_key(index[position])
        position += 1
        if (row := view.get(row_key)) is not None:
            size += _add(page, row_key, row)
    if position < len(index):
        page.next = index[position][len(dedup.EXPIRY) :]
        page.more = True


def _add(page: RequestIds, row_key: bytes, row: bytes) -> int:
    """Add a record, and return its size."""
    _, key, request_id = dedup.split_row_key(row_key)
    at_ms, fingerprint, outcome = dedup.decode_record(row)
    page.records.add(key=key, request_id=request_id, recorded_ms=at_ms, fingerprint=fingerprint, outcome=outcome)
    return len(row_key) + len(row)


def _cursor_at(time_ms: int) -> bytes:
    return dedup.expiry_key(time_ms, dedup.ROWS)[len(dedup.EXPIRY) :]


def check_page(page: RequestIds) -> Refusal | None:
    """The first record that no shard can have made."""
    for position, record in enumerate(page.records):
        fits = 0 < len(record.request_id) <= REQUEST_ID_BYTES_MAX and len(record.key) <= KEY_BYTES_MAX
        if not (fits and len(record.fingerprint) == dedup.FINGERPRINT_BYTES and _is_outcome(record.outcome)):
            return Refusal("records", f"records[{position}] is not the record of a request id")
    return None


def _is_outcome(outcome: bytes) -> bool:
    """Whether a write or a transaction can be answered with it."""
    if len(outcome) < _TXN_HEADER_BYTES:
        return False
    if outcome[0] == WriteKind.VIOLATION:
        return len(outcome) > OUTCOME_BYTES
    if outcome[0] == TxnKind.REFUSED:
        return len(outcome) > _TXN_HEADER_BYTES and outcome[_TXN_HEADER_BYTES] in tuple(StepFailure)
    return outcome[0] == TxnKind.DONE or (outcome[0] in _REJECTED and len(outcome) == OUTCOME_BYTES)


def import_payload(stamp_ms: int, epoch: int, page: bytes) -> bytes:
    """The log entry of a serialised `RequestIds` that was checked."""
    return _encode(stamp_ms, _EPOCH.pack(epoch) + page)


def import_ids(overlay: Overlay, command: Command) -> StepKind:
    """Apply `kv.import_ids@1`. ELSEWHERE: the shard is no mirror's, or has other keys than the source's."""
    (epoch,) = _EPOCH.unpack_from(command.args)
    page = RequestIds.FromString(command.args[_EPOCH.size :])
    state = read_state(overlay)
    if state is None or state.sealed or state.epoch != epoch:
        return StepKind.SHARD_MOVED
    split, progress = overlay.multi_get([keys.SPLIT_KEY, keys.MIRROR_KEY])
    if must_wait(state, split, progress):
        return StepKind.CHANGING
    if progress is None or decode_progress(progress, state.shard_count).ended_ms:
        return StepKind.ELSEWHERE
    if (page.shard_index, page.shard_count) != (state.shard_index, state.shard_count):
        return StepKind.ELSEWHERE
    # A source that splits or merges also has the records of other shards.
    owned = state.own([record.key for record in page.records])
    records = [record for record, is_own in zip(page.records, owned, strict=True) if is_own]
    table = state.table.encode()
    row_keys = [dedup.row_key(table, record.key, record.request_id) for record in records]
    for first in range(0, len(row_keys), READ_AT_ONCE):
        overlay.multi_get(row_keys[first : first + READ_AT_ONCE])  # the gets below find them in the overlay
    for row_key, record in zip(row_keys, records, strict=True):
        _store(overlay, row_key, record, command.now_ms - max(0, page.time_ms - record.recorded_ms))
    return StepKind.DONE


def _store(overlay: Overlay, row_key: bytes, record: RequestRecord, at_ms: int) -> None:
    at_ms = max(1, at_ms, (attempt_ms(record.request_id) or 0) - SKEW_MS)
    earlier = overlay.get(row_key)
    if earlier is None or dedup.decode_record(earlier)[0] < at_ms:
        DEDUP.replace_row(overlay, row_key, earlier, dedup.encode_record(at_ms, record.fingerprint, record.outcome))
