"""The records of request ids that are stored by the time in the id. Pure.

Nearly all ids name the time of their first attempt, and are recorded right after it. In a shard with `has_timed_ids`,
such a record is one row whose key begins with that time. It needs no index row, and expires with a whole range of keys.
So a shard writes as fast after ten minutes, when ids begin to expire, as before. All other records are *indexed*
(`flotta_replica/dedup.py`): those of ids without a time, of late attempts, and those from merges and promotions.

Invariants: a lookup reads both forms. A timed row was recorded at most `PROMPT_MS` after the time in its key.
"""

from __future__ import annotations

from typing import Final

from flotta_native import RequestRules
from flotta_replica.dedup import ROWS, split_row_key
from flotta_replica.keys import DEDUP

TIMED_PREFIX: Final = b"flotta:"
PROMPT_MS: Final = 10_000
TIMED_ROWS: Final = DEDUP + b"t"
TIMED_ROWS_END: Final = DEDUP + b"u"

_TAIL_AT: Final = len(TIMED_ROWS) + 8


def attempt_ms(request_id: bytes) -> int | None:
    """The time of the first attempt, if the id names one."""
    return RequestRules.attempt_ms(request_id)


def timed_bound(time_ms: int) -> bytes:
    """The rows of ids that name an earlier time are below this key."""
    return TIMED_ROWS + max(0, time_ms).to_bytes(8, "big")


def timed_key(indexed: bytes) -> bytes | None:
    """The other key that the record with this indexed key may have; None if its id names no time."""
    first_ms = attempt_ms(split_row_key(indexed)[2])
    return None if first_ms is None else timed_bound(first_ms) + indexed[len(ROWS) :]


def indexed_key(timed: bytes) -> bytes:
    return ROWS + timed[_TAIL_AT:]


def latest_record_ms(timed: bytes) -> int:
    """The latest time at which a row with this key can be recorded."""
    return int.from_bytes(timed[len(TIMED_ROWS) : _TAIL_AT], "big") + PROMPT_MS
