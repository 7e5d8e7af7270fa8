"""Tracks up to which log entry a machine's state is on disk.

Small spaces share files, so the flush of one replica also covers others. Counting these flushes spares a thousand small
replicas a flush of their own, each of which would write a nearly empty file.

Invariant: the index rises only to entries that were written before a completed flush began.
"""

from __future__ import annotations

import threading

from flotta_replica.api import Writes


class DurableIndex:
    """The durable index of one space. Any thread may call `flushed`; only the machine's own thread calls `newest`."""

    def __init__(self, writes: Writes, index: int) -> None:
        self._writes: Writes | None = writes
        self._index = index
        self._lock = threading.Lock()
        self._noted = (writes.last(), index)  # the number of a write, and the index that it brought the machine to

    def newest(self, applied_index: int) -> int:
        write, index = self._noted
        if self._writes is not None and write <= self._writes.flushed():
            self.flushed(index)
            self._noted = (self._writes.last(), applied_index)
        return self._index

    def release(self) -> None:
        """Stop referring to the space, so that its files can be deleted."""
        self._writes = None

    def flushed(self, index: int) -> None:
        with self._lock:
            self._index = max(self._index, index)
