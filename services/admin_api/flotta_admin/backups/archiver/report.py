"""The archiver's status report: its progress and problems. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Final

from flotta_backup.pitr.histories import Histories
from flotta_backup.pitr.reading import ForeignArchive
from flotta_backup.stores.store import StoreFailed, first_error, reason
from flotta_cluster.text_format import name_some
from flotta_cluster.times import format_time
from flotta_runtime.library_errors import system_error_note

LATE_MS: Final = 60_000
"""An archive that is further behind than this is named by `flotta status`."""
HANG_MS: Final = 20_000
WRITE_HANG_MS: Final = 12_000  # a round writes little, whereas a survey of a large archive may take long
LOST_SHOWN_MS: Final = 900_000
ROLLBACK_SHOWN_MS: Final = 86_400_000


@dataclass(slots=True)
class ArchiveReport:
    """The archiver's progress and problems."""

    place: str
    begun_ms: int = 0  # when this archiver began
    until_ms: int = 0  # every change that was acknowledged before this time was stored, except in gaps and new tables
    behind: str = ""  # why it is not later
    waiting_since_ms: int = 0  # for a call to the store that is under way; 0: none is
    is_writing: bool = False  # whether that call stores a round
    store_problem: str = ""
    public_store_problem: str = ""
    full_problem: str = ""
    full_ms: int = 0  # when the newest full backup ended
    corruption: str = ""
    lost: str = ""  # tables whose files were found missing at `lost_ms`
    lost_ms: int = 0
    rolled_back_ms: int = 0  # when the archiver last found that the cluster lacks archived changes

    def take(self, histories: Histories) -> None:
        self.full_ms = max((full.ended_ms for full in histories.full_backups.values()), default=0)
        self.corruption = name_some([f"{name} ({why})" for name, why in histories.corrupt_files.items()])

    def note_error(self, error: BaseException) -> None:
        """Records why nothing is archived."""
        self.store_problem = reason(error)
        match first_error(error):
            case ForeignArchive():  # its message has only the archive's location, names and ids
                self.public_store_problem = self.store_problem
            case StoreFailed() as failure:
                self.public_store_problem = failure.summary
            case OSError():
                self.public_store_problem = _redact(self.store_problem, "its files cannot be accessed")
            case _:
                self.public_store_problem = "the archiver failed"

    @contextmanager
    def waiting_for_store(self, now_ms: int, *, is_writing: bool = False) -> Iterator[None]:
        self.is_writing = is_writing
        self.waiting_since_ms = now_ms
        try:
            yield
        finally:
            self.waiting_since_ms = 0
            self.is_writing = False

    def clear_error(self) -> None:
        self.store_problem = ""
        self.public_store_problem = ""

    def public_problem(self, now_ms: int) -> str:
        """The result of `problem`, redacted for unauthenticated clients.

        A store's error can quote an access key, an account or a file's contents, so none of its text is included.
        """
        public = replace(
            self,
            store_problem=self.public_store_problem,
            full_problem=_redact(self.full_problem, "several attempts have failed"),
            corruption=_redact(self.corruption, "they cannot be read"),
        )
        problem = public.problem(now_ms)
        return problem if problem == self.problem(now_ms) else f"{problem}; `flotta archive` has the details"

    def lag_ms(self, now_ms: int) -> int:
        return max(0, now_ms - (self.until_ms or self.begun_ms))

    def problem(self, now_ms: int) -> str:
        """What is wrong and what follows, as a sentence; empty: nothing."""
        return self.failure(now_ms) or self._warning(now_ms)

    def is_stalled(self, now_ms: int) -> bool:
        """Whether `failure` is that of the store or of a full backup, and not a lag."""
        return bool(self.store_problem or (self.full_problem and self.lag_ms(now_ms) <= LATE_MS))

    def failure(self, now_ms: int) -> str:
        """Why recent changes may be lost."""
        if self.store_problem:
            follows = "this admin service archives nothing until that is fixed"
            return f"the archive in {self.place} does not work: {self.store_problem}; {follows}"
        if self.lag_ms(now_ms) > LATE_MS:
            why = f": {self.behind}" if self.behind else ""
            if self.waiting_since_ms and now_ms - self.waiting_since_ms > HANG_MS:
                why = f": its store has not answered for {(now_ms - self.waiting_since_ms) // 1000} s"
            return f"the archive in {self.place} is {self.lag_ms(now_ms) // 1000} s behind{why}"
        if self.is_writing and (waited_ms := now_ms - self.waiting_since_ms) > WRITE_HANG_MS:
            advice = "check whether its volume or server hangs; recent changes are not archived until it answers"
            return f"the archive in {self.place} has not completed a write for {waited_ms // 1000} s: {advice}"
        if self.full_problem:
            return f"the archive in {self.place} lacks a full backup: {self.full_problem}"
        return ""

    def _warning(self, now_ms: int) -> str:
        if self.corruption:
            advice = "restores skip them; check the disk and delete them (for a full backup, its whole folder)"
            return f"the archive in {self.place} has corrupt files: {self.corruption}; {advice}"
        if self.lost and now_ms - self.lost_ms < LOST_SHOWN_MS:
            advice = (
                "check that its file system is mounted; a new full backup replaces them, and `flotta archive` shows "
                "which times can still be restored"
            )
            return f"the archive in {self.place} has lost files of {self.lost}; {advice}"
        return ""


def rollback_notice(rolled_back_ms: int, now_ms: int) -> str:
    """The text of `data-rolled-back`; empty unless there was a rollback lately."""
    if not rolled_back_ms or now_ms - rolled_back_ms > ROLLBACK_SHOWN_MS:
        return ""
    return (
        f"the data was rolled back: at {format_time(rolled_back_ms)}, the cluster continued from an older copy of its "
        "disks, so it may lack writes that were acknowledged before then. If it has an archive, `flotta archive` shows "
        "which times can be restored"
    )


def _redact(text: str, summary: str) -> str:
    return summary + system_error_note(text) if text else ""
