"""Holds: a leader takes no new attempts for a moment, so that its open parts drain before a split, a seal or a cut.

Holds live in memory and serve progress only. The entries and checks that need a drained shard look at its ledger.

Cuts and transactions take turns: an attempt passes a cut's hold if it has waited longer, and the cut then begins again.
Both keep their age when they retry, so the oldest always succeeds. Neither waits here: it may hold other shards.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Final, NamedTuple

HOLD_MS: Final = 1_000
RESHAPING: Final = 0  # the holder for splits and merges; a cut holds under the number of its view


class _Hold(NamedTuple):
    """One hold of a shard's leader, and when it expires."""

    until_ms: int
    waiting_since_ms: int | None  # None: no attempt passes it


@dataclass(slots=True, eq=False)
class WritePause:
    """A hold of all writes (`views/write_pauses.py`)."""

    began_ms: int
    leave: Callable[[int], None]
    views: set[int] = field(default_factory=set)
    over: asyncio.Event = field(default_factory=asyncio.Event)


@dataclass(slots=True, eq=False)
class LeaderHolds:
    """The holds of one shard's leader, during which it takes no new attempts of transactions across shards."""

    is_stuck: bool = False  # a part has been open for long, so a hold would only stop others in vain
    stuck_vote: int = 0  # of the newest such part
    pause: WritePause | None = None
    committing: dict[int, Collection[bytes]] = field(default_factory=dict)  # keys by ticket (`Parking.hand_over`)
    _holds: dict[int, _Hold] = field(default_factory=dict)

    def renew(self, holder: int, now_ms: int, waited_ms: int | None = None) -> None:
        """Only for `ReplicaTable.hold`, which also notifies the lane."""
        self._holds = {other: hold for other, hold in self._holds.items() if hold.until_ms > now_ms}
        self._holds[holder] = _Hold(now_ms + HOLD_MS, None if waited_ms is None else now_ms - waited_ms)

    def end(self, holder: int) -> None:
        self._holds.pop(holder, None)
        if self.pause is not None:
            self.pause.leave(holder)

    def committers_of(self, key: bytes) -> list[int]:
        return [ticket for ticket, keys in self.committing.items() if key in keys]

    def is_held(self, now_ms: int) -> bool:
        return not self.is_stuck and any(hold.until_ms > now_ms for hold in self._holds.values())

    def yields_to(self, waited_ms: int, now_ms: int) -> bool:
        """Whether an attempt of this age passes all holds."""
        starts = (hold.waiting_since_ms for hold in self._holds.values() if hold.until_ms > now_ms)
        return self.pause is None and all(start is not None and start > now_ms - waited_ms for start in starts)
