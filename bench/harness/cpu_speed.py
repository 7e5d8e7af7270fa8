"""Measures how fast the cores are now. On a machine that is shared with others, that can change by half within minutes.

A thread does a fixed piece of work a few times a second, during the measured load. Its CPU time counts, so waiting for
a core does not.
"""

from __future__ import annotations

import threading
import time
from types import TracebackType
from typing import Self

EVERY_S = 0.2
KEYS = [b"%d" % number for number in range(4_000)]


def piece() -> None:
    """About a millisecond of work like that of a storage node's Python: dictionary look-ups and bytes."""
    found: dict[bytes, bytes] = {}
    for key in KEYS:
        found[key] = key + b"x"


class CoreSpeed:
    def __init__(self, every_s: float = EVERY_S) -> None:
        self._every_s = every_s
        self._lock = threading.Lock()
        self._pieces = 0
        self._cpu_s = 0.0
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._work, name="core speed", daemon=True)

    def taken(self) -> float:
        """Pieces of work per second of CPU time, since the last call."""
        with self._lock:
            pieces, cpu_s, self._pieces, self._cpu_s = self._pieces, self._cpu_s, 0, 0.0
        return pieces / cpu_s if cpu_s else 0.0

    def _work(self) -> None:
        while not self._over.wait(self._every_s):
            before = time.thread_time()
            piece()
            took = time.thread_time() - before
            with self._lock:
                self._pieces, self._cpu_s = self._pieces + 1, self._cpu_s + took

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._over.set()
        self._thread.join()
