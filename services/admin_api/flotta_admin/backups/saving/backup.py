"""A backup saves each shard as of one index of its log, into a directory that appears only once it is complete.

Each shard is internally consistent; shards are saved at different times, but transactions across shards are atomic
(`whole_transactions.py`). The map is read before and after: the shards of a table and the keys that they own must be
the same, or the backup fails. A table that is created or dropped meanwhile is not in the backup. One that is dropped
and created again makes it fail.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Final

from flotta_backup.format import files
from flotta_backup.format.armada import Packing
from flotta_backup.format.from_cluster import build_manifest, owners_of
from flotta_backup.format.manifest import Manifest, ShardFile, encode, file_of
from flotta_backup.format.names import ShardKey
from flotta_backup.stores.store import reason
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import PreconditionFailed, ServiceError, Unavailable
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.tables.table_records import chosen_tables, shards_of, tables_of
from flotta_cluster.text_format import duration, name_some
from flotta_proto.flotta.storage_pb2 import DumpHead
from flotta_proto.kvdb import coordinator_pb2
from flotta_runtime.clock import Clock

from flotta_admin.backups.saving import old_backups
from flotta_admin.backups.saving.retention import OldBackup, is_same_series, outdated
from flotta_admin.backups.saving.whole_transactions import WholeTransactions
from flotta_admin.backups.shard_client import ShardClient, ShardGone, save_shard
from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.operations.operation import RunningOperation, in_steps, run_to_completion
from flotta_admin.settings import SHORT_KEEP_MS

SHARDS_AT_ONCE: Final = 4
DUMPS_MAX: Final = 4  # of a shard whose changes are lost


class Backup:
    """A backup, which `copier.py` carries out. `armada`: in Armada's format. `names`: the tables to save; None: all
    that are not partly restored, but with `armada` neither `default` nor namespaces, which Armada's clients cannot
    see. `keep_ms`: how old other backups may get; None: they stay. `confirm_keep`: a short one is meant."""

    def __init__(
        self,
        coordinators: CoordinatorClient,
        clock: Clock,
        directory: Path,
        names: Collection[str] | None = None,
        *,
        armada: bool = False,
        keep_ms: int | None = None,
        confirm_keep: bool = False,
    ) -> None:
        self._coordinators = coordinators
        self._clock = clock
        self._directory = directory
        self._names = names
        self._armada = armada
        self._lacks_default = armada and names is None
        self._document = b""
        self._completed = False
        self.keep_ms = keep_ms
        self._confirm_keep = confirm_keep
        self._made: Manifest | None = None
        self._has_replaced = False  # others were removed, so this one stays

    async def run(self, client: ShardClient, operation: RunningOperation) -> str:
        """Save the rows, and return the outcome as a sentence. `commit` then puts the backup in its place."""
        made, without = await self._save_tables(client, operation)
        self._made = made
        self._document = encode(made)
        if self._lacks_default:
            without += f"; without {DEFAULT_TABLE}, which Armada's clients cannot see: name it in tables to save it"
        if self._armada:
            packing = Packing(files.partial(self._directory), made)
            await in_steps(packing.steps())
            self._document = packing.document()
            expiring = (
                f"; {packing.expiring} of them had a TTL, which Armada's format lacks" if packing.expiring else ""
            )
            return f"{made.what}, for Armada{expiring}{without}"
        return f"{made.what}, {made.file_bytes} bytes, at map version {made.map_version}{without}"

    async def _save_tables(self, client: ShardClient, operation: RunningOperation) -> tuple[Manifest, str]:
        """Save all rows of the tables to the growing backup. Returns its manifest, and the end of a sentence about
        tables that it lacks, and about those that may lack rows."""
        begun_ms = self._clock.wall_ms()
        state = await self._coordinators.state(all_tables=True)
        unfinished = (
            [record.name for record in tables_of(state) if record.options.restoring] if self._names is None else []
        )
        tables = self._tables_to_save(state, unfinished)
        wanted = {table.table_id: shards_of(state, table.table_id) for table in tables}
        operation.steps = sum(map(len, wanted.values()))
        growing = await run_to_completion(asyncio.to_thread(files.begin, self._directory))
        records = {
            ShardKey(table_id, shard.detail.shard_index, shard.detail.shard_count): shard
            for table_id, shards in wanted.items()
            for shard in shards
        }
        by_id = {file.shard_id: file for file in await _save_shards(client, operation, growing, records)}
        now = await self._coordinators.state(all_tables=True)
        access = await self._coordinators.credentials()
        there = {table.table_id for table in tables_of(now)}
        names_now = {table.name for table in tables_of(now)}
        made = []
        dropped = []
        for table in tables:
            table_id = table.table_id
            saved = [by_id[shard.shard_id] for shard in wanted[table_id] if shard.shard_id in by_id]
            if table_id not in there and table.name in names_now:
                raise Unavailable(
                    f"{table.name} was dropped and created again during the backup; start the backup again",
                    ErrorInfo(ErrorReason.OUTDATED),
                )
            if table_id not in there:
                dropped.append(table.name)
                gone = [shard.shard_id for shard in wanted[table_id]]
                await run_to_completion(asyncio.to_thread(files.remove_rows, growing, gone))
                continue
            if len(saved) != len(wanted[table_id]) or owners_of(now, table_id) != owners_of(state, table_id):
                raise Unavailable(
                    "shards split or merged during the backup; start it again", ErrorInfo(ErrorReason.RESHARDING)
                )
            made.append((table, saved))
        if not made:
            raise PreconditionFailed(f"{name_some(dropped)} was dropped during the backup, so there is nothing to save")
        manifest = build_manifest(state, access, made, begun_ms, self._clock.wall_ms())
        return manifest, _describe_gaps(dropped, unfinished, await self._being_copied(tables))

    def _tables_to_save(
        self, state: coordinator_pb2.ClusterState, unfinished: Sequence[str]
    ) -> list[coordinator_pb2.TableRecord]:
        """Raises PreconditionFailed if there are none."""
        tables = chosen_tables(state, self._names)
        if unfinished and not tables:
            text = f"{name_some(unfinished)} is only partly restored, so there is nothing to save"
            raise PreconditionFailed(f"{text}: finish the restore first", ErrorInfo(ErrorReason.TABLE_RESTORING))
        if self._lacks_default:
            tables = [table for table in tables if table.name != DEFAULT_TABLE and "/" not in table.name]
        if not tables:
            raise PreconditionFailed(
                f"tables: the only table is {DEFAULT_TABLE}, which Armada's clients cannot see: name it to save it"
            )
        return tables

    async def _being_copied(self, tables: Collection[coordinator_pb2.TableRecord]) -> list[str]:
        """The mirrors among these tables that do not have all rows of their sources yet."""
        mirrors = {table.table_id for table in tables if table.options.HasField("mirror")}
        statuses = (await self._coordinators.mirrors()).mirrors if mirrors else ()
        return [status.name for status in statuses if status.table_id in mirrors and not status.whole]

    def commit(self) -> None:
        """Blocks. A directory with files is never replaced."""
        files.complete(self._directory, self._document)
        self._completed = True

    async def remove_outdated(self, operation: RunningOperation) -> str:
        """Remove the backups that this one replaces, which must be complete. Returns the end of the outcome."""
        if self._made is None or self.keep_ms is None:
            return ""
        if self.keep_ms < SHORT_KEEP_MS and not self._confirm_keep:
            return (
                f"; no backup was removed, because a retention of {duration(self.keep_ms)} may have the wrong unit (a "
                'year is 365d): if it is intended, add --confirm-keep, or "confirm_keep": true, to the next backup'
            )
        removed: list[str] = []
        warnings = ""
        try:
            await operation.check()
            old = await find_outdated(
                self._coordinators,
                self._directory,
                self._made.cluster_id,
                [table.name for table in self._made.tables],
                self._made.ended_ms - self.keep_ms,
                has_all=self._names is None,
            )
            kept = [backup.name for backup in old if not is_same_series(self._directory.name, backup.name)]
            if kept:
                warnings = f"; kept {name_some(kept)}, because a backup replaces only those with similar names"
            for expired in (backup for backup in old if backup.name not in kept):
                self._has_replaced = True
                await run_to_completion(asyncio.to_thread(old_backups.remove, self._directory.with_name(expired.name)))
                removed.append(expired.name)
        except (ServiceError, OSError) as error:
            warnings += f"; old backups could not be removed: {reason(error)}"
        return (f"; removed as too old: {name_some(removed)}" if removed else "") + warnings

    def undo(self) -> None:
        """Blocks. Deletes the backup, even if `commit` has completed it, unless it has replaced others."""
        files.remove(self._directory, completed=self._completed and not self._has_replaced)


async def find_outdated(
    coordinators: CoordinatorClient,
    directory: Path,
    cluster_id: str,
    saved: Sequence[str],
    before_ms: int,
    *,
    has_all: bool,
) -> list[OldBackup]:
    """The backups beside this directory that a new one there replaces; `retention.py` explains the others."""
    unfinished = await coordinators.unfinished()
    needed = {table.backup for table in unfinished.tables}
    backups = await asyncio.to_thread(old_backups.beside, directory)
    return outdated(backups, cluster_id, saved, needed, before_ms, has_all=has_all)


async def _save_shards(
    client: ShardClient,
    operation: RunningOperation,
    growing: Path,
    shards: Mapping[ShardKey, coordinator_pb2.ShardRecord],
) -> Collection[ShardFile]:
    """The files of those shards that still exist."""
    slots = asyncio.Semaphore(SHARDS_AT_ONCE)
    saved = dict[ShardKey, ShardFile]()
    lost = dict.fromkeys(shards, "")
    has_transactions = False
    for _ in range(DUMPS_MAX):
        operation.done = len(shards) - len(lost)
        async with asyncio.TaskGroup() as tasks:
            saving = {key: tasks.create_task(_save(client, slots, operation, growing, shards[key])) for key in lost}
        for key, task in saving.items():
            saved.pop(key, None)
            if (dumped := task.result()) is not None:
                saved[key], head = dumped
                has_transactions |= head.cross_shard_revision > 0
        if not has_transactions:
            return saved.values()
        whole = WholeTransactions(client, growing, saved)
        await whole.add_changes()
        if not (lost := whole.lost):
            return whole.saved.values()
        for key in lost:
            await asyncio.to_thread((growing / saved[key].file).unlink)
    key, why = next(iter(lost.items()))
    text = f"transactions across shards need the changes of {key.shard_id} since it was saved, but {why}"
    raise Unavailable(f"{text}; raise history_disk_bytes on the storage nodes, and start the backup again")


async def _save(
    client: ShardClient,
    slots: asyncio.Semaphore,
    operation: RunningOperation,
    growing: Path,
    shard: coordinator_pb2.ShardRecord,
) -> tuple[ShardFile, DumpHead] | None:
    """Save one shard; None if it does not exist any more."""
    async with slots:
        try:
            saved = await save_shard(client, shard, growing / file_of(shard.shard_id))
        except ShardGone:
            saved = None
    operation.done += 1
    return saved


def _describe_gaps(dropped: Sequence[str], unfinished: Sequence[str], being_copied: Sequence[str]) -> str:
    """The end of a sentence about a finished backup; empty if it has every table whole."""
    text = ""
    if dropped:
        text += f"; without {name_some(dropped)}, dropped during the backup"
    if unfinished:
        text += f"; without {name_some(unfinished)}, only partly restored"
    if being_copied:
        text += f"; {name_some(being_copied)} may lack rows that the source has: a copy was in progress"
    return text
