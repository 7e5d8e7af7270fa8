"""Reads the state for functions whose writes are logged later. If an entry changes a row that they have read, the log
refuses their writes, and they run again."""

from __future__ import annotations

from collections.abc import Iterator

from flotta_replica.api import FrozenView, Row
from flotta_replica.machine import Machine


class StateReads:
    """A `View` of a machine, which must be closed. Single rows are read live; the first scan makes a frozen view."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._frozen: FrozenView | None = None
        view = machine.view()
        self.get = view.get
        self.multi_get = view.multi_get
        self.kept_row = machine.kept_row

    def scan(self, low: bytes, high: bytes | None, *, reverse: bool = False, limit: int | None = None) -> Iterator[Row]:
        if self._frozen is None:
            self._frozen = self._machine.freeze()
        return self._frozen.scan(low, high, reverse=reverse, limit=limit)

    def close(self) -> None:
        if self._frozen is not None:
            self._frozen.close()
