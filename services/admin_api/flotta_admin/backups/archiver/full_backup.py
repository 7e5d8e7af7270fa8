"""A full backup for an archive: an ordinary backup of some tables, which goes to a `Store`.

It is not a coordinator operation, so operators can back up and restore meanwhile. A table that cannot be read, for
example because its shards split, is left out, and the others are saved. If the store fails, none is.

It relies on the archive's changes to complete its transactions across shards, so it ends only once the open
transactions of all tables have finished. A table that does not answer for a minute meanwhile is left out. Merged shards
no longer know whether they took part in such transactions, so their tables count as if they had.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from itertools import groupby
from typing import Final

from flotta_backup.format.from_cluster import build_manifest, owners_of
from flotta_backup.format.manifest import Manifest, ShardFile, encode, file_of
from flotta_backup.format.names import FullBackupName
from flotta_backup.stores.store import Store, reason
from flotta_cluster.errors import ServiceError
from flotta_cluster.hashing import table_of
from flotta_cluster.tables.table_records import chosen_tables, is_dropping, shards_of, tables_of
from flotta_proto.flotta.storage_pb2 import ChangesWanted, DumpHead, TermPoint
from flotta_proto.kvdb.coordinator_pb2 import ClusterState, ShardRecord, TableRecord

from flotta_admin.backups.archiver.clock import ArchiveClock
from flotta_admin.backups.shard_client import ShardClient, ShardGone, save_shard
from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.operations.operation import run_to_completion

SHARDS_AT_ONCE: Final = 2
TABLES_AT_ONCE: Final = 16  # that are asked about their open parts

OnMap = Callable[[int], Awaitable[None]]
"""Awaited with the version of the map whose shards are saved, before any of them is read."""
OnHead = Callable[[DumpHead], None]
"""Called with the revision at which a shard is read, before its rows are read."""
WitnessOf = Callable[[str], TermPoint]
"""Gets the id of a shard, and returns the point that its history must contain."""


class FullBackup:
    """Saves a full backup of some tables to an archive's store.

    `left_out` says why a table was not saved, by table id. `resharding`: those whose shards split or merged.
    """

    def __init__(
        self,
        coordinators: CoordinatorClient,
        client: ShardClient,
        store: Store,
        clock: ArchiveClock,
        on_map: OnMap,
        on_head: OnHead,
        witness_of: WitnessOf,
    ) -> None:
        self._coordinators = coordinators
        self._client = client
        self._store = store
        self._clock = clock
        self._on_map = on_map
        self._on_head = on_head
        self._witness_of = witness_of
        self._slots = asyncio.Semaphore(SHARDS_AT_ONCE)
        self._has_transactions = False  # across shards
        self.left_out: dict[str, str] = {}
        self.resharding: set[str] = set()

    async def save(self, name: FullBackupName, table_ids: Collection[str]) -> Manifest | None:
        """Save these tables. Returns the manifest of the complete backup; None if no table could be saved. After an
        error there may be files without a manifest."""
        begun_ms = self._clock.wall_ms()
        state = await self._coordinators.state(all_tables=True)
        await self._on_map(state.map_version)
        tables = [table for table in chosen_tables(state, None) if table.table_id in table_ids]
        saved: dict[str, list[ShardFile]] = {}

        async def save(table: TableRecord) -> None:
            table_id = table.table_id
            shards = shards_of(state, table.table_id)
            if [shard.detail.shard_count for shard in shards] != [table.num_shards] * table.num_shards:
                self.left_out[table_id] = f"shards of {table.name} are splitting or merging"
                self.resharding.add(table_id)
                return
            try:
                saved[table_id] = await self._save_table(name, shards)
            except* ServiceError as errors:
                self.left_out[table_id] = reason(errors)

        async with asyncio.TaskGroup() as tasks:
            for table in tables:
                tasks.create_task(save(table))
        has_merged = not _merged_tables(state).isdisjoint(saved)
        transactions = await self._await_parts(saved) if self._has_transactions or has_merged else {}
        if not self._has_transactions and len(transactions) == 1:
            transactions = {}  # no other table is involved, and its own parts finished before the merge
        now = await self._coordinators.state(all_tables=True)
        news = await self._coordinators.dated_credentials()
        # Restores look for the parts of transactions only up to this time, so it must not lag as `wall_ms` may.
        self._clock.compare("coordinators", news.date.time_ms)
        ended_ms = self._clock.cluster_ms() or self._clock.wall_ms()
        there = {table.table_id for table in tables_of(now)}
        made = []
        for table in tables:
            table_id = table.table_id
            if table_id in saved and table_id not in there:
                self.left_out[table_id] = f"{table.name} was dropped"
            elif table_id in saved and owners_of(now, table_id) != owners_of(state, table_id):
                self.left_out[table_id] = f"shards of {table.name} split or merged during the backup"
                self.resharding.add(table_id)
            if table_id in self.left_out:
                files = [f"{name}/{file_of(shard.shard_id)}" for shard in shards_of(state, table_id)]
                await asyncio.to_thread(self._store.remove, files)
            else:
                made.append((table, saved[table_id]))
        if not made:
            return None
        manifest = build_manifest(state, news.state, made, begun_ms, self._clock.wall_ms())
        manifest = manifest.model_copy(update={"ended_ms": ended_ms, "transactions": transactions})
        await run_to_completion(asyncio.to_thread(self._complete, name, manifest))
        return manifest

    async def _await_parts(self, saved: Collection[str]) -> dict[str, bool]:
        """Waits for the open parts of all tables, since a transaction in a dump may have one in any of them. Returns
        `Manifest.transactions`."""
        transactions = dict[str, bool]()
        slots = asyncio.Semaphore(TABLES_AT_ONCE)

        async def wait_for(table_id: str, shard_ids: list[str]) -> None:
            try:
                async with slots:
                    results = [await self._await_shard(shard_id) for shard_id in shard_ids]
            except ServiceError as error:
                transactions[table_id] = False
                if table_id in saved:
                    self.left_out[table_id] = error.message
            else:
                if any(results) or table_id in merged:
                    transactions[table_id] = True

        state = await self._coordinators.state(all_tables=True)
        shard_ids = sorted(state.shards, key=lambda shard_id: (table_of(shard_id), shard_id))
        merged = _merged_tables(state)
        async with asyncio.TaskGroup() as tasks:
            for table_id, some in groupby(shard_ids, table_of):
                tasks.create_task(wait_for(table_id, list(some)))
        return transactions

    async def _await_shard(self, shard_id: str) -> bool:
        """Returns whether it may have taken part in a transaction."""
        try:
            reply = await self._client.changes(shard_id, ChangesWanted(strong=True))
        except ShardGone:
            if is_dropping(await self._coordinators.state(all_tables=True), shard_id):
                raise
            return True  # a shard ends only without open parts
        self._clock.compare("nodes", reply.now_ms)
        return reply.cross_shard_revision > 0

    async def _save_table(self, name: FullBackupName, shards: Collection[ShardRecord]) -> list[ShardFile]:
        async with asyncio.TaskGroup() as tasks:
            saving = [tasks.create_task(self._save(name, shard)) for shard in shards]
        return [task.result() for task in saving]

    async def _save(self, name: FullBackupName, shard: ShardRecord) -> ShardFile:
        new = partial(self._store.new, f"{name}/{file_of(shard.shard_id)}")
        async with self._slots:
            file, head = await save_shard(self._client, shard, new, self._on_head, self._witness_of)
        self._has_transactions |= head.cross_shard_revision > 0
        return file

    def _complete(self, name: FullBackupName, manifest: Manifest) -> None:
        with self._store.new(name.manifest) as file:
            file.write(encode(manifest))
            file.finish()


def _merged_tables(state: ClusterState) -> set[str]:
    """Merged tables may have had transactions that no shard reports: a merge drops its sources' ledgers."""
    return {table_of(shard_id) for shard_id, shard in state.shards.items() if shard.detail.absorbed}
