"""Archives all changes of a cluster, except in partly restored tables, and makes the full backups that they follow.

Invariants:
- The cluster never waits for the archive. If the store is slow or fails, changes are asked for later. If nodes have
  forgotten them by then, that period cannot be restored, and a new full backup begins.
- The archiver compares the files with what it has stored. A table whose files are lost gets a new full backup, and
  files of another cluster stop the archiver.
- It writes to one history of the cluster. After a rollback (`lineage.py`) it begins the next one, without any chain.
  During a held upgrade, it waits for the finish instead.
- It changes the store only through an `OwnedStore`, and only while no other copy of the cluster does
  (`other_copies.py`).
"""

from __future__ import annotations

import asyncio
import os
import secrets
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, TypeVar

from flotta_backup.format.names import run_in
from flotta_backup.pitr.histories import Histories
from flotta_backup.pitr.reading import ArchiveReader, ForeignArchive
from flotta_backup.pitr.timeline import NEVER
from flotta_backup.stores.store import Store, reason
from flotta_cluster.errors import ServiceError, Unavailable
from flotta_cluster.text_format import name_some
from flotta_runtime.clock import Clock
from flotta_runtime.logging import get_logger
from flotta_runtime.rpc.server import Dial

from flotta_admin.backups.archiver.backup_schedule import FullBackups
from flotta_admin.backups.archiver.chains import Chains
from flotta_admin.backups.archiver.change_log import ChangeLog
from flotta_admin.backups.archiver.clock import ArchiveClock
from flotta_admin.backups.archiver.following import Following
from flotta_admin.backups.archiver.lineage import RolledBack
from flotta_admin.backups.archiver.other_copies import CopyGuard, OtherCopy, Writer
from flotta_admin.backups.archiver.owned_store import OwnedStore
from flotta_admin.backups.archiver.report import ArchiveReport
from flotta_admin.backups.archiver.retention import outdated_files
from flotta_admin.backups.archiver.rounds import ArchiveRounds
from flotta_admin.cluster.coordinator import CoordinatorClient

T = TypeVar("T")
AGAIN_S: Final = 5.0
NO_ID_S: Final = 0.5
ANSWER_S: Final = 5.0
SURVEY_S: Final = 30.0
MAINTENANCE_MS: Final = 600_000
REMAINS_MS: Final = 3_600_000  # unfinished files that are older are deleted
RESTS: Final = 10  # a slow survey counts for so many times as long as it has taken
QUICK_MS: Final = 100


class Archiver:
    """Runs continuous backup: archives changes, makes full backups, and deletes outdated files.

    `every_ms` and `keep_ms` are the settings `archive_full_every` and `archive_keep`.
    """

    def __init__(
        self,
        store: Store,
        coordinators: CoordinatorClient,
        addresses: Sequence[str],
        dial: Dial,
        clock: Clock,
        every_ms: int,
        keep_ms: int,
        writer: Writer,
    ) -> None:
        self._store = store
        self._reader = ArchiveReader(store)
        self._coordinators = coordinators
        self._addresses = addresses
        self._dial = dial
        self.clock = ArchiveClock(clock)
        self._every_ms = every_ms
        self._keep_ms = keep_ms
        self._cluster_id = ""
        self._history = 0
        self._changes: ChangeLog | None = None  # None: nothing is archived now
        self._reading = asyncio.Lock()  # of the reader
        self._surveying: asyncio.Task[Histories] | None = None
        self._last: Histories | None = None
        self._fresh_until_ms = 0
        self._alarmed = asyncio.Event()  # a survey has found the files of another cluster or copy
        self._log = get_logger("admin.archive")
        self._writer = writer
        self.copies = CopyGuard(writer, clock, self._look, coordinators.gateways)
        self.chains = Chains()
        self.report = ArchiveReport(store.place, begun_ms=clock.wall_ms())

    async def run(self) -> None:
        """Run until cancelled. After an error that no task handles, begin again with what is in the archive."""
        while True:
            try:
                await self._archive()
            except* RolledBack as errors:
                self._history += 1
                self.report.rolled_back_ms = self.clock.wall_ms()
                self._log.warning("the cluster was rolled back; starting a new full backup", reason=reason(errors))
            except* (OSError, ServiceError) as errors:
                if reason(errors) != self.report.store_problem:
                    self._log.warning("restarting the archiver", reason=reason(errors))
                self.report.note_error(errors)
            except* Exception as errors:
                self.report.note_error(Unavailable("the archiver failed: see this service's log"))
                self._log.error("unexpected error in the archiver", exc_info=errors)
            await asyncio.sleep(AGAIN_S)

    async def histories(self, *, may_be_old: bool = False) -> Histories:
        """What the store holds. However many ask, it is asked once. ForeignArchive, or Unavailable if it does not
        answer. `may_be_old`: for those who poll, so that they do not keep a slow store busy."""
        if may_be_old and self._last is not None and self.clock.monotonic_ms() < self._fresh_until_ms:
            return self._last
        if (task := self._surveying) is None or task.done():
            task = self._surveying = asyncio.create_task(self._survey(), name="archive survey")
            task.add_done_callback(lambda task: task.cancelled() or task.exception())
        try:
            async with asyncio.timeout(ANSWER_S):
                return await asyncio.shield(task)
        except TimeoutError as error:
            why = self.report.problem(self.clock.wall_ms())
            raise Unavailable(why or f"the archive in {self.report.place} is not responding") from error
        except OSError as error:
            raise Unavailable(f"the archive in {self.report.place} cannot be read: {reason(error)}") from error

    def request_full_backup(self) -> int:
        """Of all tables. Returns a time at or after which it begins."""
        self.chains.requested_ms = self.clock.wall_ms()
        return self.chains.requested_ms

    def note_corruption(self, place: str, name: str, why: str) -> None:
        """A restore has found a corrupt file. If it is of this archive, the next survey does without it."""
        if os.path.realpath(place) == os.path.realpath(self._store.place):
            self._reader.distrust(name, why)

    async def _survey(self) -> Histories:
        began_ms = self.clock.monotonic_ms()
        history = self._history
        chains = self.chains
        changes = self._changes
        roots = dict(chains.roots)
        stored = changes.stored if changes is not None else ()
        try:
            histories = await self._with_reader(lambda: _evaluated(self._reader.histories(self._cluster_id)))
        except ForeignArchive:
            self._alarmed.set()
            raise
        taken_ms = self.clock.monotonic_ms() - began_ms
        self._last = histories
        self._fresh_until_ms = began_ms + RESTS * taken_ms if taken_ms > QUICK_MS else 0
        self.report.take(histories)
        if histories.last_number > history:
            chains.lineage.diverge("another archiver has begun a new history")
        elif changes is not None and (names := chains.check(histories.numbered(history), roots, stored)):
            self._log.error("archive files are missing; starting a new full backup", tables=name_some(names))
            self.report.lost, self.report.lost_ms = name_some(names), self.clock.wall_ms()
        return histories

    async def _look(self) -> Histories:
        return await self._with_reader(lambda: self._reader.histories(self._cluster_id, near_ms=NEVER))

    async def _with_reader(self, work: Callable[[], T]) -> T:
        async with self._reading:
            return await asyncio.to_thread(work)

    async def _archive(self) -> None:
        clock = self.clock
        report = self.report
        coordinators = self._coordinators
        if self._cluster_id:  # otherwise the client would refuse the map of a cluster that was rolled back
            await coordinators.dated_credentials()
        while not (cluster_id := (await coordinators.state()).cluster_id):  # noqa: ASYNC110 - the cluster is forming
            await asyncio.sleep(NO_ID_S)
        self._cluster_id = cluster_id
        clock.compare("coordinators", (await coordinators.dated_credentials()).date.time_ms)
        store = OwnedStore(self._store, cluster_id)
        with report.waiting_for_store(clock.wall_ms()):
            histories = await self._with_reader(lambda: store.check_owner(self._reader))
        self._alarmed.clear()
        self._history = max(self._history, histories.last_number)
        await self._check_copies(store, histories, is_writing=False)
        run = self._new_run()
        chains = Chains.resumed(histories.numbered(self._history))
        date = (await coordinators.dated_credentials()).date
        chains.lineage.check_date(date)
        changes = ChangeLog(store, cluster_id, run, self._new_run())
        following = Following(chains, self._addresses, self._dial, clock, changes.add, lambda: changes.has_room)
        rounds = ArchiveRounds(coordinators, clock, chains, changes, following, report)
        full_backups = FullBackups(
            store, coordinators, self._dial, clock, chains, following, run, self._every_ms, report
        )
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(following.run(), name="archive changes")
                await following.ready.wait()
                chains.requested_ms = self.chains.requested_ms
                self.chains = chains
                self._changes = changes
                tasks.create_task(rounds.run(), name="archive rounds")
                tasks.create_task(full_backups.run(), name="archive full backups")
                tasks.create_task(self._maintain(store, changes, full_backups), name="archive maintenance")
        finally:
            self._changes = None
            if following.ready.is_set() and not self._alarmed.is_set():
                await rounds.end()

    def _new_run(self) -> str:
        return run_in(self._history, self._writer.short_id + secrets.token_hex(4))

    async def _check_copies(self, store: Store, histories: Histories, *, is_writing: bool) -> None:
        try:
            is_shared = await self.copies.check(store, histories, self._history, is_writing=is_writing)
        except OtherCopy:
            self._alarmed.set()
            raise
        if is_shared:
            raise RolledBack("another copy of the cluster has written to this history")

    async def _maintain(self, store: Store, changes: ChangeLog, full_backups: FullBackups) -> None:
        """Surveys the store, deletes what is too old, and joins small files. Joining needs room, so it comes last."""
        due_ms = 0
        while True:
            began_ms = self.clock.monotonic_ms()
            try:
                histories = await self._survey()
                pause_s = max(SURVEY_S, RESTS * (self.clock.monotonic_ms() - began_ms) / 1000)
                await self._check_copies(store, histories, is_writing=True)
                if began_ms >= due_ms:
                    due_ms = began_ms + MAINTENANCE_MS
                    await self._apply_retention(store, histories, changes, full_backups)
            except (OSError, ValueError, Unavailable) as error:
                pause_s = SURVEY_S
                self._log.warning("archive maintenance failed", reason=reason(error))
            with suppress(TimeoutError):
                async with asyncio.timeout(min(pause_s, MAINTENANCE_MS / 1000)):
                    await self._alarmed.wait()
            self._alarmed.clear()

    async def _apply_retention(
        self, store: Store, histories: Histories, changes: ChangeLog, full_backups: FullBackups
    ) -> None:
        now_ms = self.clock.wall_ms()
        if old := outdated_files(histories, self.chains.wanted.keys(), now_ms, self._keep_ms, full_backups.given_up):
            self._log.info("deleted expired files from the archive", files=len(old))
            await asyncio.to_thread(store.remove, old)
            histories = await self._survey()
        await asyncio.to_thread(store.remove_unfinished, now_ms - REMAINS_MS)
        if corruption := await asyncio.to_thread(changes.join, histories.numbered(self._history), now_ms):
            self._reader.distrust(*corruption)


def _evaluated(histories: Histories) -> Histories:
    """Computes its cached properties, which must not keep the event loop busy."""
    for coverage in histories.coverages:
        _ = coverage.gaps, coverage.until_ms
    return histories
