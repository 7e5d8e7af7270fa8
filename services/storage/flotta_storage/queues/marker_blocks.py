"""Remembers the counts of a long queue's markers in blocks, so that a count reads only those that have changed. Pure.

Invariants:
- A tally is used only if it is right for the frozen state of the count, and for its time.
- Each block has a marker. So an emptied queue has no blocks, and a short queue gets none.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import islice
from typing import Final, NamedTuple

from flotta_replica.block_summaries import Block
from flotta_replica.machine import Machine

from flotta_storage.core.keys import DATA_PREFIX, data_bounds, data_key

STEP_BLOCKS: Final = 256


class Tally(NamedTuple):
    """The jobs of some markers. It holds from `from_ms` until before `until_ms`, when the next of them is due."""

    ready: int = 0
    delayed: int = 0
    dead: int = 0
    ready_since_ms: float = math.inf
    from_ms: int = 0
    until_ms: float = math.inf

    @property
    def jobs(self) -> int:
        return self.ready + self.delayed + self.dead


def total_of(tallies: Sequence[Tally]) -> Tally:
    ready, delayed, dead, ready_since_ms, from_ms, until_ms = zip(*tallies, strict=True)
    return Tally(sum(ready), sum(delayed), sum(dead), min(ready_since_ms), max(from_ms), min(until_ms))


class MarkerBlocks:
    """The blocks of a replica, as one count may use them. Make it when the count freezes its views.

    All bounds are user keys. `block_jobs`: how many jobs a block has at most.
    """

    def __init__(self, machine: Machine, now_ms: int, block_jobs: int) -> None:
        self._machine = machine
        self._summaries = machine.block_summaries
        self._version = machine.version
        self._now_ms = now_ms
        self._block_jobs = block_jobs

    @property
    def is_live(self) -> bool:
        """Whether the count's views still show the live state."""
        return self._machine.version == self._version

    def known_run(self, start: bytes, end: bytes, jobs_max: int) -> tuple[Tally, bytes] | None:
        """The total of some adjacent blocks with which the range begins, and where they end. None: there are none."""
        reached, high = data_bounds(start, end)
        tallies = []
        for block in islice(self._summaries.after(reached), STEP_BLOCKS):
            tally: Tally = block.summary
            jobs_max -= tally.jobs
            is_right = block.since <= self._version and tally.from_ms <= self._now_ms < tally.until_ms
            if not is_right or block.low != reached or block.high > high or jobs_max < 0:
                break
            tallies.append(tally)
            reached = block.high
        return (total_of(tallies), reached.removeprefix(DATA_PREFIX)) if tallies else None

    def end_of_read(self, start: bytes, end: bytes) -> bytes:
        """Where a read from `start` should stop, so that the blocks after it stay usable. It takes in a small block, or
        inserts would leave ever more of them."""
        low = data_key(start)
        block = next((block for block in self._summaries.after(low) if block.low > low), None)
        if block is None:
            return end
        bound = block.high if 2 * block.summary.jobs < self._block_jobs else block.low
        return min(end, bound.removeprefix(DATA_PREFIX))

    def remember(self, start: bytes, end: bytes, tally: Tally, range_start: bytes) -> None:
        """Remember the tally of the live markers between `start` and `end`. If they fit, they join the previous block
        of the range that begins at `range_start`."""
        low, high = data_bounds(start, end)
        previous = self._summaries.ending_at(low)
        if (
            previous is not None
            and previous.low >= data_key(range_start)
            and previous.summary.jobs + tally.jobs <= self._block_jobs
        ):
            low = previous.low
            tally = total_of([previous.summary, tally])
        if tally.jobs:
            self._summaries.remember(Block(low, high, self._machine.version, tally))
