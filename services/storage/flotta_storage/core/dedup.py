"""Exactly-once for writes with a request id. The applier looks up and records ids; this module sweeps them.

Request id and key together identify a write. Within `WINDOW_MS` of group time, a retry gets the first outcome, even if
a condition was not met. An id of the form `flotta:<ms>:<anything>` also names the time of the first attempt. If no
outcome is on record, and that time is too far from the shard's, the write is refused, because it might be done twice.

Invariant: a write with such an id is never done twice. Record and id are compared with the same group time. A record
made at T answers retries until T + WINDOW_MS. An id more than SKEW_MS ahead is refused, so the recorded one names at
most T + SKEW_MS. Without a record, its retries are refused from its own time + WINDOW_MS - SKEW_MS on, which is at most
T + WINDOW_MS.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from flotta_replica.api import Overlay, View
from flotta_replica.dedup import (
    EXPIRY,
    EXPIRY_END,
    recorded_ms,
)
from flotta_replica.dedup import sweep as sweep_indexed

from flotta_storage.core.timed_ids import (
    PROMPT_MS,
    TIMED_ROWS,
    TIMED_ROWS_END,
    attempt_ms,
    latest_record_ms,
    timed_bound,
    timed_key,
)
from flotta_storage.core.writes import WriteResult

WINDOW_MS: Final = 600_000
SKEW_MS: Final = 60_000
SWEEP_STEP_MS: Final = 30_000
"""Timed rows expire in steps of this length, because each range tombstone slows down reads until it is compacted."""
SINGLE_DELETES_MAX: Final = 64  # so that quiet shards, which share a column family, make no range tombstones

_OUTCOME = struct.Struct(">BQQ")
OUTCOME_BYTES: Final = _OUTCOME.size


def began_before(request_id: str, time_ms: int) -> bool:
    """Whether the id names a time before this one."""
    first_ms = attempt_ms(request_id.encode()) if time_ms else None
    return first_ms is not None and first_ms < time_ms


def next_out_of_window_ms(view: View, split_ms: int | None) -> int | None:
    """When the first record that `sweep` may remove leaves its window; None: there is none."""
    times = [recorded_ms(key) for key, _ in view.scan(EXPIRY, EXPIRY_END, limit=1)] if split_ms is None else []
    times += [latest_record_ms(key) for key, _ in view.scan(_first_sweepable(split_ms), TIMED_ROWS_END, limit=1)]
    return min(times) + WINDOW_MS if times else None


def _first_sweepable(split_ms: int | None) -> bytes:
    """An id from this key on was untimely before the split, so no child needs its record."""
    return TIMED_ROWS if split_ms is None else timed_bound(split_ms + SKEW_MS + 1)


def records_of(view: View, rows: Sequence[bytes]) -> list[bytes | None]:
    """The record for each indexed key, in whichever form it is stored."""
    timed = [timed_key(row) or row for row in rows]
    records = view.multi_get([*rows, *timed])
    return [timed_record or other for timed_record, other in zip(records[len(rows) :], records, strict=False)]


def sweep(overlay: Overlay, now_ms: int, rows_max: int, split_ms: int | None) -> int:
    """Remove up to `rows_max` outdated indexed records, and return how many. Also remove outdated timed ones.
    `split_ms`: the time of the split that holds the shard, if any. Then only later timed records are removed."""
    swept = sweep_indexed(overlay, WINDOW_MS, now_ms, rows_max) if split_ms is None else 0
    high = timed_bound((now_ms - WINDOW_MS - PROMPT_MS) // SWEEP_STEP_MS * SWEEP_STEP_MS)
    first = [key for key, _ in overlay.scan(min(_first_sweepable(split_ms), high), high, limit=SINGLE_DELETES_MAX + 1)]
    if len(first) > SINGLE_DELETES_MAX:
        overlay.clear(first[0], high)
    else:
        overlay.write((), first)
    return swept


def kept_result(result: WriteResult) -> bytes:
    return _OUTCOME.pack(result.kind, result.revision, result.version) + result.violation
