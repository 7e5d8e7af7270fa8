"""Lets programs follow all changes, revision by revision.

A watch holds a lease on the history, and renews it long before it expires. It cannot renew while the
program is busy with a change, so a program that is slow for over a minute may get `Compacted`. So may one that falls
behind the limits of `keep_history`. After an interruption the watch can continue on any node from the last revision
that it delivered, unless the history begins later by then. A revision that a restore or `unsafe_survivor` has
undone is not used again (`epochs.py`), so the watch refuses it.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, NamedTuple, Self

from flotta_proto.flotta.database_pb2 import Round
from flotta_replica.keys import prefix_end
from flotta_replica.machine import Machine

from flotta_embedded.database.applied_revision import AppliedRevision
from flotta_embedded.database.layout import HISTORY_EXTENT, HistoryExtent, decode_history_row, history_key, prefix_of
from flotta_embedded.errors import Compacted, OutcomeUnknown, Unavailable

KEEP_MS: Final = 120_000
RENEW_MS: Final = 40_000
RENEW_AGAIN_MS: Final = 1_000
CATCH_UP_MS: Final = 10_000
READ_AT_ONCE: Final = 32


class Change(NamedTuple):
    """The changes that one revision made under the watch's prefix. The ranges in `cleared` were deleted first, then
    `rows` were written. If there are such ranges, `rows` raises ValueError until you have read `cleared`."""

    revision: int
    time_ms: int
    rows: list[tuple[bytes, bytes | None]]  # each key with its new value; None: the row was deleted
    cleared: list[tuple[bytes, bytes | None]]  # deleted: low <= key < high; high None: to the end of the prefix


class _ChangeOfRanges(Change):
    """Keeps a program from following `rows` and missing the deleted ranges."""

    _has_shown_ranges = False

    def __getattribute__(self, name: str) -> Any:
        if name == "cleared":
            self._has_shown_ranges = True
        elif name == "rows" and not self._has_shown_ranges:
            raise ValueError(
                "this change deleted ranges of keys, which `rows` does not list. Handle `change.cleared` first"
            )
        return super().__getattribute__(name)

    def __repr__(self) -> str:
        return repr(Change(*self))


KeepHistory = Callable[[int], Awaitable[object]]
"""Has the history kept for this many ms."""

Peek = Callable[[int], Coroutine[Any, Any, Change]]
"""Waits for the first change of a watch after this revision, which the program has received; 0: none yet."""


class HistoryReader:
    """Reads the changes of one watch. It keeps a change until a later `peek` has passed it, so any call may be
    cancelled, or its result lost."""

    def __init__(
        self,
        machine: Machine,
        progress: AppliedRevision,
        keep: KeepHistory,
        now_ms: Callable[[], int],
        table: str,
        prefix: bytes,
        after: int | None,
    ) -> None:
        self._machine = machine
        self._progress = progress
        self._keep = keep
        self._now_ms = now_ms
        start = prefix_of(table)
        self._bounds = (len(start), start + prefix, prefix_end(start + prefix) or b"")
        self._after = after
        self._next = 0  # the first serial that was not read; 0 until the history is kept
        self._changes: deque[Change] = deque()
        self._renew_ms = 0
        self._renewal: asyncio.Task[None] | None = None

    async def peek(self, received: int) -> Change:
        """See `Peek`."""
        while True:
            while self._changes and self._changes[0].revision <= received:
                self._changes.popleft()
            if not self._next or self._now_ms() >= self._renew_ms:
                await self.renew()
            elif self._changes:
                return self._changes[0]
            elif self._next > self._progress.serial:
                await self._progress.wait_for(self._next, max(1, self._renew_ms - self._now_ms()))
            else:
                self._read()

    async def renew(self) -> None:
        """Have the history kept. The first call starts the watch. The renewal outlives a cancelled caller, or one with
        a short timeout would never get past it."""
        if self._renewal is None or self._renewal.done():
            self._renewal = asyncio.create_task(self._renew(self._progress.serial))
            self._renewal.add_done_callback(lambda task: task.cancelled() or task.exception())  # may have no caller
        renewal = self._renewal
        await asyncio.wait([renewal])
        renewal.result()

    async def _renew(self, serial: int) -> None:
        try:
            await self._keep(KEEP_MS)
        except (Unavailable, OutcomeUnknown):
            if not self._next:
                raise
            self._renew_ms = self._now_ms() + RENEW_AGAIN_MS  # there is time, and a missing row raises Compacted
        else:
            self._next = self._next or await self._start(serial) + 1
            self._renew_ms = self._now_ms() + RENEW_MS

    async def _start(self, serial: int) -> int:
        """The serial after which the watch starts. `serial` is where this node was when the watch was requested."""
        progress = self._progress
        # The answer to `keep` has named the leader's last round. A node that is behind it may lack an epoch.
        if not await progress.wait_for(progress.required, CATCH_UP_MS):
            raise Unavailable(f"this node did not catch up with the leader in time; it is at {progress.revision}")
        if self._after is None:
            return max(self._since(), serial)
        start = progress.epochs.serial_of(self._after)
        if start is None or start > progress.serial:
            raise self._compacted(f"revision {self._after} is too old, or the database was restored or replaced")
        return start

    def _since(self) -> int:
        """The serial after which the history is complete."""
        return max(HistoryExtent.decode(self._machine.kept_row(HISTORY_EXTENT)).since, self._progress.epochs.since)

    def _compacted(self, reason: str) -> Compacted:
        since = self._progress.epochs.revision_of(self._since())
        return Compacted(since, f"{reason}: it is no longer in the history, which begins after revision {since}")

    def _read(self) -> None:
        self._progress.check_open()
        wanted = range(self._next, min(self._progress.serial + 1, self._next + READ_AT_ONCE))
        rows = self._machine.view().multi_get([history_key(serial) for serial in wanted])
        epochs = self._progress.epochs
        for serial, row in zip(wanted, rows, strict=True):
            if row is None or serial <= epochs.since:
                if self._changes:
                    return
                raise self._compacted("the next change is too old")
            if change := _change(epochs.revision_of(serial), row, *self._bounds):
                self._changes.append(change)
            self._next = serial + 1


class AsyncWatch:
    """An asynchronous iterator over the changes of a watch. It is no generator, because an exception would end one."""

    def __init__(self, peek: Peek) -> None:
        self._peek = peek
        self._received = 0
        self._is_closed = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        while not self._is_closed:
            change = await self._peek(self._received)
            if change.revision > self._received:  # otherwise another task has taken it
                self._received = change.revision
                return change
        raise StopAsyncIteration

    async def aclose(self) -> None:
        self._is_closed = True


class Watch:
    """The blocking form of `AsyncWatch`. The position moves in the caller's thread, as the last step of a call."""

    def __init__(self, peek: Callable[[int], Change]) -> None:
        self._peek = peek
        self._received = 0
        self._is_closed = False

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Change:
        while not self._is_closed:
            change = self._peek(self._received)
            # Python runs signal handlers and switches threads only at calls and loops, so there are none from here on.
            if change.revision > self._received:
                self._received = change.revision
                return change
        raise StopIteration

    def close(self) -> None:
        self._is_closed = True


def _change(revision: int, row: bytes, table_bytes: int, low: bytes, high: bytes) -> Change | None:
    """The part of a history row that lies between `low` and `high`; None if there is none."""
    time_ms, _, entry = decode_history_row(row)
    done = Round.FromString(entry)
    rows: list[tuple[bytes, bytes | None]] = [(key[table_bytes:], None) for key in done.deleted if low <= key < high]
    rows += [(key[table_bytes:], value) for key, value in zip(done.put, done.values, strict=True) if low <= key < high]
    cleared = [
        (max(first, low)[table_bytes:], end[table_bytes:] if end < high else None)
        for first, end in zip(done.cleared_from, done.cleared_to, strict=True)
        if first < high and low < end
    ]
    if cleared:
        return _ChangeOfRanges(revision, time_ms, sorted(rows), cleared)
    return Change(revision, time_ms, sorted(rows), cleared) if rows else None
