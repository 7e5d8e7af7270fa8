"""A restore: copies every row of a backup, or of some of its tables, into newly made tables with any number of shards.

1. Read and check the files of these tables. Nothing is changed before that.
2. Create the tables, all or none. Their revisions begin above all revisions of the backup. If `default` exists, it gets
   new shards, provided that it has never been written to.
3. On request, restore the credentials (`restored_credentials.py`).
4. Load each row into the shard that owns its key.

Clients cannot write to the tables before every row is there. An interrupted restore resumes when it is requested again,
since loading the same rows twice changes nothing.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import defaultdict
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, closing
from dataclasses import dataclass, replace
from itertools import accumulate
from pathlib import Path
from typing import Final

from flotta_backup.expired_rows import ExpiredRows
from flotta_backup.format import armada, files
from flotta_backup.format.manifest import Manifest, ShardFile
from flotta_backup.restore_plan import Target
from flotta_backup.stores.store import reason
from flotta_cluster.backoff import poll_pauses_s
from flotta_cluster.cluster_limits import OUTCOME_CHARS_MAX
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import AlreadyExists, PreconditionFailed, ServiceError, Timeout, Unavailable
from flotta_cluster.hashing import DEFAULT_TABLE, hashed_parts, table_of
from flotta_cluster.health.kinds import DISK_NEARLY_FULL
from flotta_cluster.tables.table_records import shards_of, tables_of
from flotta_cluster.text_format import name_some
from flotta_native import key_hashes
from flotta_proto.kvdb.coordinator_pb2 import ALIVE, ShardDetail, ShardRecord
from flotta_runtime.clock import Clock
from flotta_runtime.resource_scope import ResourceScope
from flotta_runtime.saved_rows import RowBlock

from flotta_admin.backups.restoring import restored_credentials, restored_tables
from flotta_admin.backups.restoring.restored_permissions import describe_access, missing_credentials
from flotta_admin.backups.restoring.restored_tables import RestoreSource
from flotta_admin.backups.restoring.restored_versions import revision_base
from flotta_admin.backups.shard_client import ShardClient
from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.operations.operation import RunningOperation, in_steps, run_to_completion

FILES_AT_ONCE: Final = 2
BATCH_BYTES: Final = 512 << 10
BATCH_ROWS: Final = 1024
HELD_BYTES_MAX: Final = 32 << 20  # rows of one file that wait until their batches are full
AHEAD_MS_MAX: Final = 60_000
LEADERS_S: Final = 120.0  # longest time in which no further shard gets a leader
LOOK_EVERY_S: Final = 0.2


class RestoreBroken(ServiceError):
    """The restore failed after its tables were created, or may have been. They may lack rows."""


class Batches:
    """Collects rows for each shard until there are enough to send. Pure."""

    def __init__(self, table_id: str, shard_count: int) -> None:
        self._table_id = table_id
        self._count = shard_count
        self._held: dict[int, list[bytes]] = {}  # encoded rows, by shard index
        self._bytes: dict[int, int] = {}

    def add(self, rows: RowBlock) -> list[tuple[int, bytes]]:
        """The batches to send now, as (shard index, encoded rows)."""
        due: list[tuple[int, bytes]] = []
        hashes = key_hashes(hashed_parts(self._table_id, rows.keys))
        by_shard = defaultdict[int, list[bytes]](list)
        for row, hashed in zip(rows.encoded_rows(), hashes, strict=True):
            by_shard[hashed % self._count].append(row)
        for index, new_rows in by_shard.items():
            self._held.setdefault(index, []).extend(new_rows)
            self._bytes[index] = self._bytes.get(index, 0) + sum(map(len, new_rows))
            while len(self._held.get(index, ())) >= BATCH_ROWS or self._bytes.get(index, 0) > BATCH_BYTES:
                due.append(self._take(index))
        while sum(self._bytes.values()) > HELD_BYTES_MAX:
            due.append(self._take(max(self._bytes, key=lambda index: self._bytes[index])))
        return due

    def rest(self) -> list[tuple[int, bytes]]:
        return [self._take(index) for index in sorted(self._held)]

    def _take(self, index: int) -> tuple[int, bytes]:
        """The first rows of a shard that fit into a batch; at least one."""
        held = self._held[index]
        count = max(1, bisect_right(list(accumulate(map(len, held[:BATCH_ROWS]))), BATCH_BYTES))
        batch = b"".join(held[:count])
        del held[:count]
        self._bytes[index] -= len(batch)
        if not held:
            del self._held[index], self._bytes[index]
        return index, batch


class Restore:
    """A restore of `wanted`, which `copier.py` carries out. `about` is added to the outcome. `is_fresh`: this request
    has just made the backup, so its files are only checked while they are loaded. `has_begun`: tables may have been
    created."""

    def __init__(
        self,
        coordinators: CoordinatorClient,
        clock: Clock,
        directory: Path,
        wanted: Sequence[Target],
        source: RestoreSource,
        about: str = "",
        *,
        is_fresh: bool = False,
        credentials: bool = False,
        extend_ttls_ms: int = 0,
    ) -> None:
        self._coordinators = coordinators
        self._clock = clock
        self._directory = directory
        self._wanted = wanted
        self._source = source
        self._about = about
        self._is_fresh = is_fresh
        self._credentials = credentials
        self._extend_ttls_ms = extend_ttls_ms
        self.has_begun = False

    async def run(self, client: ShardClient, operation: RunningOperation) -> str:
        if await asyncio.to_thread(armada.files_of, self._directory) is None:
            return await self._restore(client, operation, self._directory)
        growing = await run_to_completion(asyncio.to_thread(files.begin, self._directory))
        try:
            names = {target.saved.name for target in self._wanted}
            try:
                await in_steps(armada.unpack(self._directory, growing, names, self._clock.wall_ms()))
            except files.BackupCorrupt as error:
                raise files.BackupCorrupt(f"{error.message}; nothing was changed") from error
            return await self._restore(client, operation, growing)
        finally:
            await run_to_completion(asyncio.to_thread(files.remove, self._directory, completed=False))

    async def _restore(self, client: ShardClient, operation: RunningOperation, directory: Path) -> str:
        manifest = await asyncio.to_thread(files.read_manifest, directory)
        saved = {table.name: table for table in manifest.tables}
        wanted = [replace(target, saved=saved[target.saved.name]) for target in self._wanted]
        count = sum(len(target.saved.shards) for target in wanted)
        operation.steps = 2 * count
        operation.done = 0
        if self._is_fresh:
            operation.done = count
        else:
            await _verify(directory, wanted, operation)
        await _check_free_space(self._coordinators)
        above = revision_base(manifest.revision, manifest.ended_ms, self._clock.wall_ms())
        credentials = CredentialsRestore(self._coordinators, self._clock, manifest, wanted)
        if self._credentials:
            await credentials.check()
        self.has_begun = True
        try:
            operation.file_bytes = await restored_tables.make_tables(
                self._coordinators, client, operation.number, self._source, manifest, wanted, above, directory
            )
        except (Timeout, Unavailable) as error:  # the tables may exist by now
            raise RestoreBroken(f"{reason(error)}; {_remains(wanted)}") from error
        try:
            shards = await _led_shards(self._coordinators, wanted)
            restored = f"; {await credentials.run(client, operation)}" if self._credentials else ""
            await operation.check()  # otherwise the tables could belong to a later restore
            expired = ExpiredRows(manifest, self._extend_ttls_ms)
            await self._load(client, operation, directory, wanted, shards, expired)
            said = outcome(manifest, wanted, self._clock.wall_ms(), expired.total)
            said += self._about + expired.describe() + restored
            state = await self._coordinators.state(all_tables=True)
            access = await self._coordinators.credentials()
            said += "" if self._credentials else missing_credentials(manifest, state, access)
            said += describe_access(manifest, wanted, state, access)
            await restored_tables.finish(self._coordinators, operation.number, said[:OUTCOME_CHARS_MAX])
        except (ServiceError, OSError, ExceptionGroup) as error:
            raise RestoreBroken(f"{reason(error)}; {_remains(wanted)}") from error
        return said

    async def _load(
        self,
        client: ShardClient,
        operation: RunningOperation,
        directory: Path,
        wanted: Sequence[Target],
        shards: dict[str, list[ShardRecord]],
        expired: ExpiredRows,
    ) -> None:
        slots = asyncio.Semaphore(FILES_AT_ONCE)

        async def load(table: Target, shard: ShardFile) -> None:
            into = shards[table.name]
            group_time_ms = table.saved.group_time_ms

            async def send(index: int, encoded: bytes) -> None:
                target = into[index]
                try:
                    await client.load(target.shard_id, encoded, group_time_ms, group_id=target.detail.group_id)
                except AlreadyExists as error:
                    if not table.resumes:
                        raise
                    advice = "pass the --extend-ttls of the first attempt, or none if it had none, or use --abandon"
                    raise AlreadyExists(f"{error.message}: {advice}", error.info) from error

            async with slots:
                batches = Batches(table_of(into[0].shard_id), len(into))
                async with aclosing(_rows(directory, shard)) as pieces:
                    async for rows in pieces:
                        now_ms = max(self._clock.wall_ms(), group_time_ms)
                        for index, encoded in batches.add(expired.extend(table, rows, now_ms)):
                            await send(index, encoded)
                for index, encoded in batches.rest():
                    await send(index, encoded)
                operation.done += 1

        async with asyncio.TaskGroup() as tasks:
            for wanted_table in wanted:
                for shard in wanted_table.saved.shards:
                    tasks.create_task(load(wanted_table, shard))

    def commit(self) -> None:
        """Nothing is left to do: every row is loaded."""

    def undo(self) -> None:
        """The loaded rows stay. The outcome says so."""


@dataclass(frozen=True, slots=True)
class CredentialsRestore:
    """Restores the credentials of a backup. `wanted`: the tables that the same operation has created."""

    coordinators: CoordinatorClient
    clock: Clock
    manifest: Manifest
    wanted: Sequence[Target] = ()

    async def check(self) -> None:
        restored_credentials.saved_ids(self.manifest, self.wanted, await self.coordinators.state(all_tables=True))

    async def run(self, client: ShardClient, operation: RunningOperation) -> str:
        log = (await self.coordinators.credential_log()).decisions
        dropped = {entry.subject for entry in log if entry.kind == "credential-dropped"}
        state = await self.coordinators.state(all_tables=True)
        access = await self.coordinators.credentials()
        changes, outcome = restored_credentials.plan(
            self.manifest, self.wanted, state, access, dropped, self.clock.wall_ms()
        )
        for method, request in changes:
            request.by = f"the restore in operation {operation.number}"
            await restored_tables.send_with_retries(self.coordinators.change_credential, method, request)
        return outcome

    def commit(self) -> None:
        """Nothing is left to do."""

    def undo(self) -> None:
        """The credentials stay; the same request completes them."""


def _remains(wanted: Sequence[Target]) -> str:
    """What an interrupted restore leaves, and what to do about it."""
    names = name_some([target.name for target in wanted])
    return f"{names} may be incomplete and will reject writes: run the same restore again to resume it"


def outcome(manifest: Manifest, wanted: Sequence[Target], now_ms: int, expired_rows: int = 0) -> str:
    """The sentence for a successful restore. Rows whose times are ahead of this machine's clock lose nothing: group
    time runs on from there."""
    ahead_ms = max(target.saved.group_time_ms for target in wanted) - now_ms
    ahead = f"; its times are {ahead_ms // 1000} s ahead of this machine's clock" if ahead_ms > AHEAD_MS_MAX else ""
    rows = sum(target.saved.rows for target in wanted) - expired_rows
    shards = sum(len(target.saved.shards) for target in wanted)
    others = [target.name for target in wanted if target.name != DEFAULT_TABLE]
    tables = ""
    if others:
        tables = f", {name_some(others)} among them" if len(others) < len(wanted) else f" of {name_some(others)}"
    origin = f"as of map version {manifest.map_version} of cluster {manifest.cluster_id}"
    if not manifest.cluster_id:
        origin = "as Armada saved them"
    return f"{rows} keys of {shards} shards into {sum(target.num_shards for target in wanted)}{tables}, {origin}{ahead}"


async def _verify(directory: Path, wanted: Sequence[Target], operation: RunningOperation) -> None:
    for shard in (shard for target in wanted for shard in target.saved.shards):
        try:
            async for _ in _rows(directory, shard):
                pass
        except files.BackupCorrupt as error:
            raise files.BackupCorrupt(f"{error.message}; nothing was changed") from error
        operation.done += 1


async def _check_free_space(coordinators: CoordinatorClient) -> None:
    """PreconditionFailed if the tables would be placed on a nearly full disk, which would refuse their rows."""
    nodes = [
        node for _, node in sorted((await coordinators.state_with_notices()).nodes.items()) if node.status == ALIVE
    ]
    full = [notice.text for node in nodes for notice in node.detail.notices if notice.kind == DISK_NEARLY_FULL]
    if full and len(full) == len(nodes):
        raise PreconditionFailed(f"{full[0]}; nothing was changed", ErrorInfo(ErrorReason.DISK_FULL))


async def _rows(directory: Path, shard: ShardFile) -> AsyncGenerator[RowBlock]:
    with ResourceScope() as scope:
        reading = scope.open(closing, files.read_rows(directory, shard))
        while (rows := await asyncio.to_thread(scope.run, lambda: next(reading, None))) is not None:
            yield rows


async def _led_shards(coordinators: CoordinatorClient, wanted: Sequence[Target]) -> dict[str, list[ShardRecord]]:
    """The shards of each table by index, once each has a leader."""
    now = asyncio.get_running_loop().time
    num_shards = sum(target.num_shards for target in wanted)
    least = num_shards + 1
    end = 0.0
    pauses_s = poll_pauses_s(LOOK_EVERY_S)
    while True:
        state = await coordinators.state(all_tables=True)
        ids = {table.name: table.table_id for table in tables_of(state)}
        if gone := [target.name for target in wanted if target.name not in ids]:
            raise PreconditionFailed(f"{name_some(gone)} was dropped during the restore")
        shards = {target.name: shards_of(state, ids[target.name]) for target in wanted}
        led = sum(shard.detail.phase == ShardDetail.ACTIVE for records in shards.values() for shard in records)
        if led == num_shards:
            return shards
        if num_shards - led < least:
            least = num_shards - led
            end = now() + LEADERS_S
        elif now() > end:
            raise Unavailable(
                f"{num_shards - led} shards have had no leader for {LEADERS_S:.0f} s; `flotta why SHARD` shows what a "
                "shard is waiting for",
                ErrorInfo(ErrorReason.NO_QUORUM),
            )
        await asyncio.sleep(next(pauses_s))
