"""Follows one shard through an archive: from a full backup over the blocks that continue it, up to a moment. Pure.

Blocks may come twice and in any order. A shard is only followed by a block that begins at or below the revision
reached, so whatever it has reached is without a gap.
"""

from __future__ import annotations

import enum
import heapq
from dataclasses import dataclass
from typing import Final, NamedTuple

from flotta_backup.format.manifest import ShardFile

NEVER: Final = 1 << 62  # a moment after all others, in ms
ROUND_LATE_MS: Final = 15_000  # the moment that an archiver tells may be this long ago


class BlockSpan(NamedTuple):
    """All changes above the revision `after`, up to `upto`, and the group times of the first and the last one; 0: there
    is none."""

    after: int
    upto: int
    first_ms: int
    last_ms: int


@dataclass(frozen=True, slots=True)
class ChainStart:
    """A shard in a full backup. `folder`: the backup's name in the archive."""

    folder: str
    begun_ms: int
    shard: ShardFile


class ChainState(enum.Enum):
    WHOLE = enum.auto()  # no change before the moment is known to be missing
    GAP = enum.auto()  # some may be missing, and later files do not have them
    OPEN = enum.auto()  # the next files may have them


class ArchivedShard:
    """`until_ms`: the moment. `rebased_ms`: the end of the table's next full backup, which may stand for changes that
    the archive lacks. None: there is none; `NEVER`: there is none, but the keys have moved to other shards."""

    def __init__(self, start: ChainStart, until_ms: int, rebased_ms: int | None) -> None:
        self.start = start
        self.reached = start.shard.revision
        self.needed = start.shard.revision  # later changes are not from before the moment
        self.last_ms = start.shard.group_time_ms
        self.told_ms = start.begun_ms  # an archiver has said that all changes before this moment are there
        self.why = ""  # changes may be missing
        self._until_ms = until_ms
        self._rebased_ms = rebased_ms
        self._later: list[BlockSpan] = []
        self._doubt_ms: int | None = None  # changes since then may be missing
        self._is_lost = False  # and if they are, nothing later tells them

    def add(self, span: BlockSpan) -> None:
        if span.upto <= self.reached:
            return
        heapq.heappush(self._later, span)
        while self._later and self._later[0].after <= self.reached:
            found = heapq.heappop(self._later)
            if found.upto > self.reached:
                self.reached, self._doubt_ms, self._is_lost = found.upto, None, False
                self.last_ms = max(self.last_ms, found.last_ms)
                self.needed = found.upto if found.first_ms < self._until_ms else self.needed

    def complete(self, told_ms: int) -> None:
        """An archiver says that the archive has every change before this moment. So earlier gaps count as filled,
        except in three cases: the archive had the changes once and lost them, a full backup may have replaced them, or
        the keys have moved to other shards."""
        moved = self._rebased_ms == NEVER
        if not self._is_lost and not moved and told_ms < (self._rebased_ms or NEVER) - ROUND_LATE_MS:
            self._doubt_ms = None
        self.told_ms = max(self.told_ms, told_ms)

    def behind(self, since_ms: int, told_ms: int, why: str, *, is_lost: bool = False) -> None:
        """Changes from `since_ms` on were missing at the moment `told_ms`. `is_lost`: the archive had them once."""
        if self.start.begun_ms < told_ms and since_ms < self._until_ms:
            self._doubt_ms, self.why, self._is_lost = since_ms, why, self._is_lost or is_lost

    @property
    def verdict(self) -> ChainState:
        if self.last_ms >= self._until_ms:
            return ChainState.WHOLE
        if self.told_ms < self._until_ms:
            return ChainState.OPEN
        doubted = self._doubt_ms is not None
        if self._later:
            return ChainState.GAP if doubted or 0 < self._later[0].first_ms < self._until_ms else ChainState.WHOLE
        if not doubted or (self._rebased_ms is None and not self._is_lost):
            return ChainState.WHOLE
        return ChainState.GAP if self.told_ms > (self._rebased_ms or NEVER) else ChainState.OPEN

    @property
    def lacks(self) -> tuple[int, int | None] | None:
        """From when to when changes may be missing; the end is None if no full backup follows. None: nothing seems to
        be missing."""
        if not self._later and self._doubt_ms is None:
            return None
        begin = self.last_ms if self._doubt_ms is None else self._doubt_ms
        return begin, None if self._rebased_ms in (None, NEVER) else max(begin, self._rebased_ms or 0)
