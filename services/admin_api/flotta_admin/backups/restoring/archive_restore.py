"""Restores tables from an archive: makes an ordinary backup of their state at a point in time, or the latest, and
restores it.

The backup is stored next to the archive. It is deleted after the restore, or if that has changed nothing, unless an
interrupted restore needs it to resume.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable, Generator
from contextlib import closing
from dataclasses import replace
from typing import Final

from flotta_backup.format import files
from flotta_backup.format.manifest import PARTIAL
from flotta_backup.pitr.as_of import ENDS_EARLIER, BackupAsOf
from flotta_backup.pitr.choice import ChosenBackup, archive_name, archive_of
from flotta_backup.pitr.plan import NotYet
from flotta_backup.pitr.restore_points import RestorePoint
from flotta_backup.stores.store import StoreFailed, reason
from flotta_cluster.error_info import ErrorInfo
from flotta_cluster.errors import PreconditionFailed
from tenacity import AsyncRetrying, retry_if_exception_type, stop_after_attempt, wait_fixed

from flotta_admin.backups.restoring.restore import Restore
from flotta_admin.backups.shard_client import ShardClient
from flotta_admin.operations.operation import RunningOperation, in_steps, run_to_completion

TRIES: Final = 30
PAUSE_S: Final = 1.0  # until the next round of the archiver

MakeRestore = Callable[[str, bool, bool], Restore]
"""(what to add to the outcome, whether this request created the backup, whether that lacks rows); its files are
complete by then. Blocks."""


class RestoreAsOf:
    """A restore from an archive, which first builds an ordinary backup of a point in time.

    `resumes`: some of the tables are there already. `is_shared`: another interrupted restore needs the backup.
    """

    def __init__(self, chosen: ChosenBackup, restore: MakeRestore, *, resumes: bool, is_shared: bool) -> None:
        self._chosen = chosen
        self._make_restore = restore
        self._restore: Restore | None = None
        self._resumes = resumes
        self._is_shared = is_shared

    async def run(self, client: ShardClient, operation: RunningOperation) -> str:
        is_fresh = self._chosen.wanted is not None
        lacking = await self._make_backup(operation)
        named = self._chosen.wanted.named if self._chosen.wanted else RestorePoint(self._chosen.manifest.ended_ms)
        is_partial = "PARTIAL" in lacking
        has_all = not is_partial and ENDS_EARLIER not in lacking
        about = f", {'with all changes before' if has_all else 'as of'} {named}{lacking}"
        self._restore = await asyncio.to_thread(self._make_restore, about, is_fresh, is_partial)
        return await self._restore.run(client, operation)

    def commit(self) -> None:
        files.remove(self._chosen.path, completed=not self._is_shared)

    def undo(self) -> None:
        """The backup stays if an interrupted restore needs it."""
        is_needed = self._is_shared or self._resumes or (self._restore is not None and self._restore.has_begun)
        files.remove(self._chosen.path, completed=not is_needed)

    async def _make_backup(self, operation: RunningOperation) -> str:
        """Returns the end of a sentence about changes that are missing."""
        path = self._chosen.path
        reader = self._chosen.reader
        wanted = self._chosen.wanted
        if reader is None or wanted is None:
            return await asyncio.to_thread((path / files.MADE_FILE).read_text, "utf-8") if self._chosen.is_made else ""
        try:
            await run_to_completion(asyncio.to_thread(self._remove_remains))
            growing = await run_to_completion(asyncio.to_thread(files.begin, path, made=True))
            retrying = AsyncRetrying(
                retry=retry_if_exception_type(NotYet),
                stop=stop_after_attempt(TRIES),
                wait=wait_fixed(PAUSE_S),
                reraise=True,
            )
            async for attempt in retrying:
                with attempt:
                    waits = attempt.retry_state.attempt_number < TRIES  # the last takes what the archive has
                    making = BackupAsOf(reader, growing, replace(wanted, waits=waits))
                    await in_steps(_reporting_progress(making, operation))
            await run_to_completion(asyncio.to_thread((growing / files.MADE_FILE).write_text, making.lacking, "utf-8"))
            await run_to_completion(asyncio.to_thread(files.complete, path, making.document))
        except PreconditionFailed as error:
            raise PreconditionFailed(f"{error.message}; nothing was changed", ErrorInfo(error.reason)) from error
        except OSError as error:
            where = reader.store.place if isinstance(error, StoreFailed) else path.parent
            raise PreconditionFailed(f"{where}: {reason(error)}; nothing was changed") from error
        return making.lacking

    def _remove_remains(self) -> None:
        """Delete what killed admin services have left: only one restore runs at a time."""
        name = archive_name(self._chosen.path.name)
        for path in self._chosen.path.parent.glob(f"*{PARTIAL}"):
            archive = archive_of(path)
            if archive is not None and archive.name == name:
                shutil.rmtree(path, ignore_errors=True)


def _reporting_progress(making: BackupAsOf, operation: RunningOperation) -> Generator[None]:
    """The steps of a backup, which is the first half of the operation."""
    with closing(making.steps()) as steps:
        for _ in steps:
            operation.steps = 2 * making.shards
            operation.done = making.written
            yield
