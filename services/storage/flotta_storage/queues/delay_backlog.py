"""Finds the due jobs among more newly delayed ones than one log entry can move. Pure.

Clients write waiting markers without a due time, so these are ordered by id until a take has sorted them. Reading a
marker is much cheaper than moving it. So the leader *surveys* the backlog, and lists the markers that are due first.

Invariant: once the survey is complete, every unsorted marker that is due before `_unlisted_ms` is listed.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from flotta_cluster.queue_rows import QueueKeys, decode_marker
from flotta_replica.api import View

from flotta_storage.core.keys import DATA_PREFIX, data_bounds
from flotta_storage.core.rows import header_of, value_of

SURVEY_ROWS: Final = 4_000  # for one plan
SURVEY_BYTES: Final = 4 << 20
LISTED_MAX: Final = 2_000


class DelayBacklog:
    """The unsorted markers of one queue. It must be told of every change to them."""

    def __init__(self, keys: QueueKeys) -> None:
        self._start = keys.waiting()
        self._end = keys.waiting(due_ms=1)
        self._survey_from: bytes | None = self._start  # None: the survey is complete
        self._listed: dict[bytes, int] = {}  # due times, by key
        self._unlisted_ms: float = math.inf

    def row_changed(self, key: bytes, row: bytes | None) -> None:
        self._listed.pop(key, None)
        if row is not None and self._start <= key < self._end:
            self._list(key, row)

    def survey(self, view: View, now_ms: int) -> None:
        """Read the next markers. A complete survey starts again when markers that it could not list are due."""
        if self._survey_from is None:
            if now_ms < self._unlisted_ms or self._listed:
                return
            self._survey_from = self._start
            self._unlisted_ms = math.inf
        size = 0
        for count, (row_key, row) in enumerate(view.scan(*data_bounds(self._survey_from, self._end))):
            key = row_key[len(DATA_PREFIX) :]
            if count >= SURVEY_ROWS or size >= SURVEY_BYTES:
                self._survey_from = key
                return
            self._list(key, row)
            size += len(row)
        self._survey_from = None

    def due_keys(self, now_ms: int) -> Sequence[bytes]:
        """The listed markers that are due, by priority and age."""
        return sorted(key for key, due_ms in self._listed.items() if due_ms <= now_ms)

    def lists_all_due(self, now_ms: int) -> bool:
        return self._survey_from is None and now_ms < self._unlisted_ms

    def _list(self, key: bytes, row: bytes) -> None:
        marker = decode_marker(value_of(row))
        if marker is None:
            return
        due_ms = header_of(row).update_ms + marker.delay_ms
        if due_ms >= self._unlisted_ms:
            return
        self._listed[key] = due_ms
        if len(self._listed) > LISTED_MAX:
            by_time = sorted(self._listed.items(), key=lambda item: item[1])
            self._listed = dict(by_time[: LISTED_MAX // 2])
            self._unlisted_ms = by_time[LISTED_MAX // 2][1]
