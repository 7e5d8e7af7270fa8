"""The state that all queue handles of a client share within one process or event loop."""

from __future__ import annotations

import threading
from typing import Any

from flotta._core.request_ids import APART_MS

_JOBS_PER_MS = 1 << 16


class SharedQueueState:
    def __init__(self) -> None:
        self.checked_tables: set[str] = set()  # they existed, with tags
        self.consumers: dict[object, Any] = {}  # by heartbeat; the client closes them
        self._position = 0
        self._lock = threading.RLock()

    def next_position(self, now_ms: int) -> tuple[int, int]:
        """The time and counter of a job id. They increase, unless the clock was far ahead and has been corrected."""
        with self._lock:
            if not now_ms <= self._position // _JOBS_PER_MS <= now_ms + APART_MS:
                self._position = now_ms * _JOBS_PER_MS
            self._position += 1
            return divmod(self._position, _JOBS_PER_MS)
