"""The state that all queue handles of a client share within one process or event loop."""

from __future__ import annotations

import threading
from typing import Any
from weakref import WeakValueDictionary

from flotta_cluster.hashing import has_tags
from flotta_cluster.queue_rows import TICK_COUNTER

from flotta._core.queues.contended_dedup import ContendedDedup
from flotta._core.request_ids import APART_MS

_JOBS_PER_MS = TICK_COUNTER
RECENT_CHECK_S = 0.02  # too short for a table to be dropped, created again and given a leader


class SharedQueueState:
    """The state that all queue handles of a client share within one process or event loop."""

    def __init__(self) -> None:
        self.checked_tables: set[str] = set()  # they existed, with tags
        self._checked_s: dict[str, float] = {}
        self.consumers: dict[object, Any] = {}  # by heartbeat; the client closes them
        self.shared_takes: WeakValueDictionary[object, Any] = WeakValueDictionary()  # their consumers keep them
        self.contended = ContendedDedup()
        self._position = 0
        self.lock = threading.RLock()

    def note_checked(self, table: str, began_s: float) -> None:
        self._checked_s[table] = max(began_s, self._checked_s.get(table, began_s))
        self.checked_tables.add(table)

    def renew_check(self, table: str, table_id: str, sent_s: float) -> None:
        """A commit that was sent at this time has found the table with this id."""
        if has_tags(table_id):
            self.note_checked(table, sent_s)

    def was_just_checked(self, table: str, now_s: float) -> bool:
        """For a write that cannot be undone if it turns out that the table has been replaced by one without tags."""
        return table in self.checked_tables and now_s - self._checked_s[table] < RECENT_CHECK_S

    def next_position(self, now_ms: int) -> tuple[int, int]:
        """The time and counter of a job id. They increase, unless the clock was far ahead and has been corrected."""
        with self.lock:
            if not now_ms <= self._position // _JOBS_PER_MS <= now_ms + APART_MS:
                self._position = now_ms * _JOBS_PER_MS
            self._position += 1
            return divmod(self._position, _JOBS_PER_MS)
