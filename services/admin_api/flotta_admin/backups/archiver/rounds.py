"""Stores what has changed, every two seconds, and sometimes how far the archiver is. It begins as soon as it knows the
rights of tables."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from flotta_backup.format.names import StateName
from flotta_backup.stores.errors import reason
from flotta_backup.stores.store import Store
from flotta_cluster.errors import ServiceError
from flotta_proto.flotta.access_pb2 import AccessState
from flotta_proto.flotta.archive_pb2 import Catalog
from flotta_proto.kvdb.coordinator_pb2 import TableRecord
from flotta_runtime.clock import Clock
from flotta_runtime.logging import get_logger

from flotta_admin.backups.archiver import catalog, saved_state, state
from flotta_admin.backups.archiver.chains import Chains
from flotta_admin.backups.archiver.change_log import ChangeLog
from flotta_admin.backups.archiver.following import Following
from flotta_admin.backups.archiver.report import ArchiveReport
from flotta_admin.cluster.coordinator import CoordinatorClient

EVERY_S: Final = 2.0
LAST_S: Final = 2.0
STATE_EVERY: Final = 300  # rounds


class ArchiveRounds:
    def __init__(
        self,
        store: Store,
        coordinators: CoordinatorClient,
        clock: Clock,
        chains: Chains,
        log: ChangeLog,
        following: Following,
        report: ArchiveReport,
        run: str,
        cluster_id: str,
    ) -> None:
        self._store = store
        self._coordinators = coordinators
        self._clock = clock
        self._chains = chains
        self._changes = log
        self._following = following
        self._report = report
        self._run = run
        self._cluster_id = cluster_id
        self._access: AccessState | None = None  # not known yet; a restore would open tables to everybody without it
        self._described: tuple[list[TableRecord] | None, AccessState | None, str] = (None, None, "")
        self._count = 0
        self._wants_state = False
        self._log = get_logger("admin.archive")

    async def run(self) -> None:
        while True:
            await self._read_rights()
            if self._access is not None:
                await self._store_round(with_state=self._wants_state or self._count % STATE_EVERY == STATE_EVERY - 1)
                self._count += 1
            await asyncio.sleep(EVERY_S)

    def want_state(self) -> None:
        """Store how far the archiver is with the next round."""
        self._wants_state = True

    async def end(self) -> None:
        """Store the last round, if the store is quick enough."""
        if self._access is None:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(LAST_S):
                await self._store_round(with_state=True)

    async def _store_round(self, *, with_state: bool) -> None:
        """Store one round. If that fails, the next one has its changes, too."""
        covered_ms, behind = self._following.covered()
        made = Catalog(
            time_ms=self._clock.wall_ms(),
            map_version=self._following.map_version,
            tables=self._described_tables(),
        )
        document = state.encode(self._chains, self._cluster_id) if with_state else b""
        self._wants_state = False
        try:
            await self._changes.write(made, covered_ms, behind)
            if document:
                name = StateName(self._clock.wall_ms(), self._run)
                await asyncio.to_thread(saved_state.save, self._store, name, document)
        except OSError as error:
            if not self._report.store_problem:
                self._log.warning("the archive cannot be written", reason=reason(error))
            self._report.store_problem = reason(error)
            self._wants_state = self._wants_state or with_state
            return
        self._report.store_problem = ""
        self._report.until_ms = min([covered_ms, *(one.since_ms for one in behind)])
        self._report.behind = behind[0].why if behind else ""

    def _described_tables(self) -> str:
        """With thousands of tables and credentials this takes long, so it is made anew only after a change."""
        tables, access, text = self._described
        if self._access is not None and (tables is not self._following.tables or access != self._access):
            text = catalog.encode(self._following.tables, self._access)
            self._described = self._following.tables, self._access, text
        return text

    async def _read_rights(self) -> None:
        try:
            self._access = await self._coordinators.credentials()
        except ServiceError as error:  # those of the last round are the newest that are known
            self._log.info("the rights of tables cannot be read", reason=error.message)
