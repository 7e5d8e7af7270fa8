"""Tracks the revision of this node's state, and wakes those that wait for a later one."""

from __future__ import annotations

import asyncio
import heapq
from itertools import count
from typing import Final

from flotta_replica.machine import Machine

from flotta_embedded.database.epochs import Epochs, decode_epochs
from flotta_embedded.database.layout import EPOCHS, HEAD, serial_in
from flotta_embedded.errors import DatabaseClosed

CLOSED: Final = "the database was closed, or has stopped"


class AppliedRevision:
    """The revision that this node has applied, and those who wait for a later one.

    `serial` and its `revision` follow the machine. Any thread may read the attributes; the methods are for the event
    loop.
    """

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._waiting: list[tuple[int, int, asyncio.Future[None]]] = []
        self._numbers = count()
        self.serial = 0
        self.revision = 0
        self.epochs = Epochs()
        self.required = 0
        """Session reads of this process must contain this serial. Commands that ran here may have a higher one, which
        the state then has."""
        self._is_closed = False
        self._update()
        machine.watch_kept(self._update)

    def close(self) -> None:
        """The state no longer changes. Callers waiting for a later revision get DatabaseClosed."""
        self._is_closed = True
        for _, _, future in self._waiting:
            if not future.done():
                future.set_exception(DatabaseClosed(CLOSED))

    def check_open(self) -> None:
        if self._is_closed:
            raise DatabaseClosed(CLOSED)

    async def wait_for(self, serial: int, timeout_ms: int) -> bool:
        """Wait until the state has this serial. False if that takes longer than `timeout_ms`."""
        if self.serial >= serial:
            return True
        self.check_open()
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        heapq.heappush(self._waiting, (serial, next(self._numbers), future))
        try:
            async with asyncio.timeout(max(0, timeout_ms) / 1000):
                await future
        except TimeoutError:
            return False
        return True

    def require(self, serial: int) -> None:
        """A command with this serial was acknowledged to the program, so its later session reads must contain it."""
        self.required = max(self.required, serial)

    def _update(self) -> None:
        serial = serial_in(self._machine.kept_row(HEAD))
        self.epochs = decode_epochs(self._machine.kept_row(EPOCHS))
        self.revision = self.epochs.revision_of(serial)
        self.serial = serial
        while self._waiting and self._waiting[0][0] <= serial:
            _, _, future = heapq.heappop(self._waiting)
            if not future.done():
                future.set_result(None)
