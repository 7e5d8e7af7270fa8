"""The records of request ids."""

from __future__ import annotations

import heapq
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final, Literal

from flotta_replica.api import Overlay
from flotta_replica.dedup import (
    EXPIRY,
    FINGERPRINT_BYTES,
    SWEPT_PER_RECORD,
    encode_record,
    expiry_key,
    outdated_keys,
    row_of_expiry_key,
)
from flotta_storage.core import keys
from flotta_storage.core.dedup import SKEW_MS, WINDOW_MS
from flotta_storage.core.shard_state import ShardState
from flotta_storage.core.timed_ids import attempt_ms, latest_record_ms, timed_key

_TIME = struct.Struct(">Q")
_PREFIX = len(EXPIRY)
_OUTCOME_AT = _TIME.size + FINGERPRINT_BYTES


class _Verdict(Enum):
    """A request id is new, or was used for another request."""

    FRESH = "fresh"
    CONFLICT = "conflict"


FRESH: Final = _Verdict.FRESH
"""The request id is new within the window: run the command, then `record` its outcome, also if it is a rejection."""
CONFLICT: Final = _Verdict.CONFLICT
"""The request id was used for a different request: refuse, and record nothing."""


@dataclass(frozen=True, slots=True)
class Duplicate:
    """The outcome of the first run, which answers the retry."""

    outcome: bytes
    recorded_ms: int


Seen = Literal[_Verdict.FRESH, _Verdict.CONFLICT] | Duplicate


class DedupRun:
    """Deduplicates consecutive commands. `last_ms` is the group time of the last one. `commands` is the largest number
    of calls of `record`; with more calls, the removed rows would depend on how commands are grouped. With
    `sweeping=False` no outdated row is removed."""

    def __init__(
        self, overlay: Overlay, window_ms: int, *, last_ms: int, commands: int = 1, sweeping: bool = True
    ) -> None:
        if window_ms < 1:
            raise ValueError(f"window_ms {window_ms} must be positive")
        self._overlay = overlay
        self._window_ms = window_ms
        self._last_ms = last_ms
        self._commands = commands
        self._sweeping = sweeping
        self._expiring: list[bytes] | None = None  # a heap of the index keys that may be outdated
        self._removed: set[bytes] = set()

    def lookup(self, row: bytes, fingerprint: bytes, now_ms: int) -> Seen:
        stored = self._overlay.get(row)
        if stored is None:
            return FRESH
        recorded_ms = _TIME.unpack_from(stored)[0]
        if recorded_ms + self._window_ms <= now_ms:
            return FRESH
        if stored[_TIME.size : _OUTCOME_AT] != fingerprint:
            return CONFLICT
        return Duplicate(stored[_OUTCOME_AT:], recorded_ms)

    def record(self, row: bytes, fingerprint: bytes, outcome: bytes, now_ms: int) -> None:
        """Store the outcome of a command for which `lookup` returned FRESH, and remove a few outdated rows. Call it
        once for each command."""
        if len(fingerprint) != FINGERPRINT_BYTES:
            raise ValueError(f"fingerprint of {len(fingerprint)} bytes, it must have {FINGERPRINT_BYTES}")
        if self._sweeping:
            self._sweep(now_ms, SWEPT_PER_RECORD)
        before = self._overlay.get(row)
        if before is not None:
            self._remove_index(expiry_key(_TIME.unpack_from(before)[0], row))
        index = expiry_key(now_ms, row)
        self._overlay.put(row, encode_record(now_ms, fingerprint, outcome))
        self._overlay.put(index, b"")
        self._removed.discard(index)
        if self._sweeping:
            heapq.heappush(self._heap(), index)

    def _heap(self) -> list[bytes]:
        if self._expiring is None:
            # Each record removes at most SWEPT_PER_RECORD rows and makes one index row stale, so these are enough.
            most = self._commands * (SWEPT_PER_RECORD + 1)
            self._expiring = outdated_keys(self._overlay, self._window_ms, self._last_ms, most)
        return self._expiring

    def _sweep(self, now_ms: int, most: int) -> None:
        heap = self._heap()
        swept = 0
        while swept < most and heap:
            index = heap[0]
            if _TIME.unpack_from(index, _PREFIX)[0] + self._window_ms > now_ms:
                return
            heapq.heappop(heap)
            if index in self._removed:
                continue
            self._overlay.delete(row_of_expiry_key(index))
            self._remove_index(index)
            swept += 1

    def _remove_index(self, index: bytes) -> None:
        self._overlay.delete(index)
        self._removed.add(index)


class ShardIds(DedupRun):
    """Deduplicates consecutive commands of a shard. `rows`: the indexed key of each command's request id; they are read
    at once. Indexed records sweep outdated ones, but not while a split is open."""

    def __init__(self, overlay: Overlay, state: ShardState, rows: Sequence[bytes], last_ms: int) -> None:
        is_splitting = overlay.get(keys.SPLIT_KEY) is not None
        super().__init__(overlay, WINDOW_MS, last_ms=last_ms, commands=len(rows), sweeping=not is_splitting)
        self._timed = {row: timed for row in rows if state.has_timed_ids and (timed := timed_key(row))}
        overlay.multi_get([*rows, *self._timed.values()])

    def lookup(self, row: bytes, fingerprint: bytes, now_ms: int) -> Seen:
        timed = self._timed.get(row)
        seen = FRESH if timed is None else super().lookup(timed, fingerprint, now_ms)
        return super().lookup(row, fingerprint, now_ms) if seen is FRESH else seen

    def record(self, row: bytes, fingerprint: bytes, outcome: bytes, now_ms: int) -> None:
        timed = self._timed.get(row)
        if timed is not None and now_ms <= latest_record_ms(timed):
            self._overlay.put(timed, encode_record(now_ms, fingerprint, outcome))
        else:
            super().record(row, fingerprint, outcome, now_ms)


def is_untimely(request_id: bytes, now_ms: int) -> bool:
    """Whether the id names a time too far from the shard's for exactly-once to be certain."""
    first_ms = attempt_ms(request_id)
    return first_ms is not None and (first_ms > now_ms + SKEW_MS or now_ms >= first_ms + WINDOW_MS - SKEW_MS)
