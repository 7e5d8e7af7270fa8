"""Archives all changes of a cluster, except in partly restored tables, and makes the full backups that they follow.

Invariants:
- The cluster never waits for the archive. If the store is slow or fails, changes are asked for later. If nodes have
  forgotten them by then, that period cannot be restored, and a new full backup begins.
- What a stored state counts is in the archive.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Sequence
from typing import Final

from flotta_backup.stores.errors import reason
from flotta_backup.stores.store import Store
from flotta_cluster.errors import ServiceError
from flotta_runtime.clock import Clock
from flotta_runtime.logging import get_logger
from flotta_runtime.rpc.server import Dial

from flotta_admin.backups.archiver import saved_state
from flotta_admin.backups.archiver.chains import Chains
from flotta_admin.backups.archiver.change_log import ChangeLog
from flotta_admin.backups.archiver.following import Following
from flotta_admin.backups.archiver.fulls import FullBackups
from flotta_admin.backups.archiver.report import ArchiveReport
from flotta_admin.backups.archiver.rounds import ArchiveRounds
from flotta_admin.backups.archiver.tidying import Tidying
from flotta_admin.cluster.coordinator import CoordinatorClient

AGAIN_S: Final = 5.0
SIZE_S: Final = 5.0


class Archiver:
    """`every_ms` and `keep_ms` are the settings `archive_full_every` and `archive_keep`."""

    def __init__(
        self,
        store: Store,
        coordinators: CoordinatorClient,
        addresses: Sequence[str],
        dial: Dial,
        clock: Clock,
        every_ms: int,
        keep_ms: int,
    ) -> None:
        self._store = store
        self._coordinators = coordinators
        self._addresses = addresses
        self._dial = dial
        self._clock = clock
        self._every_ms = every_ms
        self._keep_ms = keep_ms
        self.chains = Chains()
        self._log = get_logger("admin.archive")
        self.report = ArchiveReport(store.place, begun_ms=clock.wall_ms())
        self._measuring: asyncio.Task[int] | None = None

    async def run(self) -> None:
        """Run until cancelled. After an error that no task handles, begin again with what is in the archive."""
        while True:
            try:
                await self._archive()
            except* (OSError, ServiceError) as errors:
                self.report.store_problem = reason(errors)
                self._log.warning("the archiver begins again", reason=reason(errors))
            except* Exception as errors:
                self.report.store_problem = "the archiver has failed: the log of this service says why"
                self._log.error("unexpected error in the archiver", exc_info=errors)
            await asyncio.sleep(AGAIN_S)

    async def size(self) -> int:
        """Bytes of all complete files in the archive. TimeoutError if the store is slow; however many ask, it is asked
        once."""
        if self._measuring is None or self._measuring.done():
            self._measuring = asyncio.create_task(asyncio.to_thread(self._measure), name="archive size")
            self._measuring.add_done_callback(lambda task: task.cancelled() or task.exception())
        async with asyncio.timeout(SIZE_S):
            return await asyncio.shield(self._measuring)

    def _measure(self) -> int:
        return sum(file.size for file in self._store.files())

    async def _archive(self) -> None:
        run, store, clock, report = secrets.token_hex(2), self._store, self._clock, self.report
        cluster_id = (await self._coordinators.state()).cluster_id
        chains = self.chains = await asyncio.to_thread(saved_state.load, store, cluster_id)
        changes = ChangeLog(store, run)
        following = Following(chains, self._addresses, self._dial, clock, changes.add, lambda: changes.has_room)
        rounds = ArchiveRounds(store, self._coordinators, clock, chains, changes, following, report, run, cluster_id)
        fulls = FullBackups(
            *(store, self._coordinators, self._dial, clock, chains, run, self._every_ms, report, rounds.want_state)
        )
        tidying = Tidying(store, clock, chains, changes, fulls, report, self._keep_ms)
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(following.run(), name="archive changes")
                await following.ready.wait()
                tasks.create_task(fulls.run(), name="archive full backups")
                tasks.create_task(rounds.run(), name="archive rounds")
                tasks.create_task(tidying.run(), name="archive tidying")
        finally:
            if following.ready.is_set():
                await rounds.end()
