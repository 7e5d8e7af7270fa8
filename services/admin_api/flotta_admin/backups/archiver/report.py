"""The archiver's status report: its progress and problems. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from flotta_backup.pitr.coverage import Coverage
from flotta_cluster.text_format import name_some

LATE_MS: Final = 60_000
"""An archive that is further behind than this is named by `flotta status`."""
LOST_SHOWN_MS: Final = 900_000


@dataclass(slots=True)
class ArchiveReport:
    place: str
    begun_ms: int = 0  # when this archiver began
    until_ms: int = 0  # every change that was acknowledged before this time was stored, except in gaps and new tables
    behind: str = ""  # why it is not later
    store_problem: str = ""
    full_problem: str = ""
    full_ms: int = 0  # when the newest full backup ended
    corruption: str = ""
    lost: str = ""  # tables whose files were found missing at `lost_ms`
    lost_ms: int = 0

    def take(self, coverage: Coverage) -> None:
        self.full_ms = max((full.ended_ms for full in coverage.fulls.values()), default=0)
        self.corruption = name_some([f"{name} ({why})" for name, why in coverage.corrupt.items()])

    def lag_ms(self, now_ms: int) -> int:
        return max(0, now_ms - (self.until_ms or self.begun_ms))

    def problem(self, now_ms: int) -> str:
        """What is wrong and what follows, as a sentence; empty: nothing."""
        return self.failure(now_ms) or self._warning(now_ms)

    def failure(self, now_ms: int) -> str:
        """Why recent changes may be lost. The command line matches " does not work: " and " lacks a full backup: "."""
        if self.store_problem:
            follows = "no changes are archived until that is fixed"
            return f"the archive in {self.place} does not work: {self.store_problem}; {follows}"
        if self.lag_ms(now_ms) > LATE_MS:
            why = f": {self.behind}" if self.behind else ""
            return f"the archive in {self.place} is {self.lag_ms(now_ms) // 1000} s behind{why}"
        if self.full_problem:
            return f"the archive in {self.place} lacks a full backup: {self.full_problem}"
        return ""

    def _warning(self, now_ms: int) -> str:
        if self.corruption:
            advice = "restores skip them; check the disk and delete them (for a full backup, its whole folder)"
            return f"the archive in {self.place} has corrupt files: {self.corruption}; {advice}"
        if self.lost and now_ms - self.lost_ms < LOST_SHOWN_MS:
            advice = "a new full backup replaces them, and `flotta archive` shows which times can still be restored"
            return f"the archive in {self.place} has lost files of {self.lost}; {advice}"
        return ""
