"""Idempotency keys: retried writes take effect once. Each write with a request id stores a row: (table, key, request
id) with the outcome of its first run.

A row answers retries for `window_ms` of group time. After that it counts as absent, even while it is still stored.
Later writes with request ids remove a few such outdated rows each, and `sweep` removes many; an index ordered by time
finds them. This module has the formats. The applier looks up and records ids (`native/src/kv/apply/request_ids.rs`).

Invariants: no clock is read here. A row and its index row are always written and deleted together.
"""

from __future__ import annotations

import struct
from hashlib import blake2b

from flotta_cluster.requests.request_limits import REQUEST_ID_BYTES_MAX

from flotta_replica.api import LiveView, Overlay, View
from flotta_replica.keys import DEDUP

ROWS = DEDUP + b"r"
EXPIRY = DEDUP + b"x"
EXPIRY_END = DEDUP + b"y"

SWEPT_PER_RECORD = 2
FINGERPRINT_BYTES = 16
TABLE_BYTES_MAX = 255
ROW_KEY_BYTES_MAX = 65_535

_TIME = struct.Struct(">Q")
_PREFIX = len(EXPIRY)
_TIME_END = _PREFIX + _TIME.size
_OUTCOME_AT = _TIME.size + FINGERPRINT_BYTES


def fingerprint(*parts: bytes) -> bytes:
    """A digest of everything that two requests must have in common to count as the same."""
    digest = blake2b(digest_size=FINGERPRINT_BYTES)
    for part in parts:
        digest.update(len(part).to_bytes(8, "big"))
        digest.update(part)
    return digest.digest()


def row_key(table: bytes, key: bytes, request_id: bytes) -> bytes:
    """The key of a request's row. It needs no read, so one call can fetch the rows of many commands."""
    if len(table) > TABLE_BYTES_MAX or len(key) > ROW_KEY_BYTES_MAX:
        raise ValueError(
            f"table and key have {len(table)} and {len(key)} bytes, over {TABLE_BYTES_MAX} or {ROW_KEY_BYTES_MAX}"
        )
    if not 0 < len(request_id) <= REQUEST_ID_BYTES_MAX:
        raise ValueError(f"request id of {len(request_id)} bytes must have 1 to {REQUEST_ID_BYTES_MAX}")
    return b"".join((ROWS, bytes((len(table),)), table, len(key).to_bytes(2, "big"), key, request_id))


def split_row_key(row: bytes) -> tuple[bytes, bytes, bytes]:
    """The table, key and request id that a row's key names."""
    at = len(ROWS)
    table_end = at + 1 + row[at]
    key_at = table_end + 2
    key_end = key_at + int.from_bytes(row[table_end:key_at], "big")
    return row[at + 1 : table_end], row[key_at:key_end], row[key_end:]


def expiry_key(recorded_ms: int, row: bytes) -> bytes:
    """The key of the index row. The index has the time at which a row was recorded, not the end of its window."""
    return b"".join((EXPIRY, _TIME.pack(recorded_ms), row[len(ROWS) :]))


def recorded_ms(expiry_key: bytes) -> int:
    at: int = _TIME.unpack_from(expiry_key, len(EXPIRY))[0]
    return at


def index_of(row_key: bytes, row: bytes) -> bytes:
    return expiry_key(_TIME.unpack_from(row)[0], row_key)


def row_of_expiry_key(key: bytes) -> bytes:
    return ROWS + key[_TIME_END:]


def encode_record(at_ms: int, fingerprint: bytes, outcome: bytes) -> bytes:
    return b"".join((_TIME.pack(at_ms), fingerprint, outcome))


def decode_record(row: bytes) -> tuple[int, bytes, bytes]:
    """The time, fingerprint and outcome of a request's row."""
    return _TIME.unpack_from(row)[0], row[_TIME.size : _OUTCOME_AT], row[_OUTCOME_AT:]


def sweep(overlay: Overlay, window_ms: int, now_ms: int, limit: int) -> int:
    """Remove up to `limit` outdated rows, and return how many. For a command that records no outcome itself."""
    expired = outdated_keys(overlay, window_ms, now_ms, limit)
    for index in expired:
        overlay.delete(row_of_expiry_key(index))
        overlay.delete(index)
    return len(expired)


def outdated_keys(view: View, window_ms: int, now_ms: int, limit: int) -> list[bytes]:
    """The first index keys that are outdated at `now_ms`, in order."""
    return [key for key, _ in view.scan(EXPIRY, _expired_before(window_ms, now_ms), limit=limit)]


def expired_rows(view: LiveView, window_ms: int, now_ms: int, limit: int) -> list[bytes]:
    """The first outdated index keys of the live state. Cheap enough to be called before each run of commands."""
    return view.due(EXPIRY, _expired_before(window_ms, now_ms), EXPIRY_END, limit)


def has_rows(view: LiveView) -> bool:
    """Whether the live state has any row. As cheap as `expired_rows`."""
    return bool(view.due(EXPIRY, EXPIRY_END, EXPIRY_END, 1))


def _expired_before(window_ms: int, now_ms: int) -> bytes:
    """All index keys below this one are outdated at `now_ms`."""
    return EXPIRY + _TIME.pack(max(0, now_ms - window_ms + 1))
