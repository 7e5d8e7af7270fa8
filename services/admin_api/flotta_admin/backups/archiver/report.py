"""What an archiver tells people: how far it is, and what is wrong. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

LATE_MS: Final = 60_000
"""An archive that is further behind than this is named by `flotta status`."""


@dataclass(slots=True)
class ArchiveReport:
    place: str
    begun_ms: int = 0  # when this archiver began
    from_ms: int = 0  # end of the oldest full backup; 0: none is known yet
    until_ms: int = 0  # every change that was acknowledged before this moment is stored, except in gaps and new tables
    behind: str = ""  # why a shard is behind
    store_problem: str = ""
    full_problem: str = ""

    def lag_ms(self, now_ms: int) -> int:
        return max(0, now_ms - (self.until_ms or self.begun_ms))

    def problem(self, now_ms: int) -> str:
        """What is wrong and what follows, as a sentence; empty: nothing."""
        if self.store_problem:
            follows = "no changes are archived until that is mended"
            return f"the archive in {self.place} does not work: {self.store_problem}; {follows}"
        if self.lag_ms(now_ms) > LATE_MS:
            why = f": {self.behind}" if self.behind else ""
            return f"the archive in {self.place} is {self.lag_ms(now_ms) // 1000} s behind{why}"
        if self.full_problem:
            return f"the archive in {self.place} lacks a full backup: {self.full_problem}"
        return ""
