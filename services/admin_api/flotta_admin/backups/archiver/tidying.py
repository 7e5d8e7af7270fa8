"""Joins the small files of an archive, and deletes what is too old. Then the report gets the earliest moment to which
a table can be restored: the end of the oldest full backup that is left."""

from __future__ import annotations

import asyncio
from typing import Final

from flotta_backup.stores.errors import reason
from flotta_backup.stores.store import Store, StoredFile
from flotta_runtime.clock import Clock
from flotta_runtime.logging import get_logger

from flotta_admin.backups.archiver.chains import Chains
from flotta_admin.backups.archiver.change_log import ChangeLog
from flotta_admin.backups.archiver.fulls import FullBackups
from flotta_admin.backups.archiver.report import ArchiveReport
from flotta_admin.backups.archiver.retention import Full, too_old

EVERY_S: Final = 600.0
REMAINS_MS: Final = 3_600_000


class Tidying:
    def __init__(
        self,
        store: Store,
        clock: Clock,
        chains: Chains,
        log: ChangeLog,
        fulls: FullBackups,
        report: ArchiveReport,
        keep_ms: int,
    ) -> None:
        self._store = store
        self._clock = clock
        self._chains = chains
        self._changes = log
        self._fulls = fulls
        self._report = report
        self._keep_ms = keep_ms
        self._log = get_logger("admin.archive")

    async def run(self) -> None:
        while True:
            try:
                await self.tidy()
            except OSError as error:
                self._log.warning("the archive cannot be tidied", reason=reason(error))
            await asyncio.sleep(EVERY_S)

    async def tidy(self) -> None:
        now_ms = self._clock.wall_ms()
        await asyncio.to_thread(self._changes.join, now_ms)
        files = await asyncio.to_thread(self._store.files)  # first, since a full backup may become complete meanwhile
        fulls = await asyncio.to_thread(self._fulls.complete)
        self._chains.saved_tables_are({table_id for one in fulls for table_id in one.tables}, now_ms)
        await asyncio.to_thread(self._clear, files, fulls, dict(self._chains.dropped), now_ms)
        self._chains.forget_before(self._report.from_ms)  # people are told of moments since then

    def _clear(self, files: list[StoredFile], fulls: list[Full], dropped: dict[str, int], now_ms: int) -> None:
        names = [file.name for file in files]
        old = too_old(names, fulls, dropped, now_ms, self._keep_ms, self._fulls.given_up)
        if old:
            self._log.info("what is too old is deleted from the archive", files=len(old))
            self._store.remove(old)
        self._store.remove_unfinished(now_ms - REMAINS_MS)
        left = [one.ended_ms for one in fulls if one.name.manifest not in old]
        self._report.from_ms = min(left, default=0)
