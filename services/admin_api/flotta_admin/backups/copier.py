"""Accepts backup and restore requests, and runs them as coordinator operations.

The coordinators allow one at a time in the whole cluster. The outcome of each is reported to them: done, or failed with
a reason. If no report arrives for a long time, they end the operation themselves. A backup that is not done is removed,
but a killed process leaves its files. Once a backup is reported as done, it is removed only if the coordinators say
that it has failed or was cancelled. If their answer is lost, they may have recorded it as done.
"""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, Protocol, TypeVar

from flotta_backup.format import files
from flotta_backup.format.manifest import PARTIAL
from flotta_backup.pitr.choice import ChosenBackup, choose_backup, made_backups
from flotta_backup.pitr.plan import NotYet
from flotta_backup.pitr.reading import ArchiveReader, OnCorruption
from flotta_backup.pitr.restore_points import RestorePoint
from flotta_backup.restore_plan import RestoreSpec, Target, with_default_replicas
from flotta_backup.stores.places import in_s3, parse_s3
from flotta_backup.stores.s3 import open_s3
from flotta_backup.stores.s3_settings import S3Settings
from flotta_backup.stores.store import FolderStore, reason
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import (
    AlreadyExists,
    InvalidArgument,
    NotFound,
    PreconditionFailed,
    ServiceError,
    Unavailable,
)
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.health.findings import BACKUP_FAILED_SHOWN_MS
from flotta_cluster.tables.table_records import chosen_tables
from flotta_cluster.text_format import name_some
from flotta_proto.flotta import operator_pb2 as pb
from flotta_proto.kvdb.coordinator_pb2 import ClusterState
from flotta_runtime import path_checks
from flotta_runtime.clock import Clock
from flotta_runtime.logging import get_logger
from flotta_runtime.rpc.server import Dial
from tenacity import AsyncRetrying, RetryError, retry_if_exception_type, stop_after_attempt, wait_fixed

from flotta_admin.backups.inventory import backup_json
from flotta_admin.backups.restoring import restored_credentials
from flotta_admin.backups.restoring.archive_restore import RestoreAsOf
from flotta_admin.backups.restoring.restore import CredentialsRestore, Restore
from flotta_admin.backups.restoring.restored_tables import RestoreSource, check_unwritten
from flotta_admin.backups.restoring.unfinished import check_names, wanted_tables
from flotta_admin.backups.saving.backup import Backup, find_outdated
from flotta_admin.backups.saving.nesting import nesting_warning
from flotta_admin.backups.saving.retention import is_same_series
from flotta_admin.backups.shard_client import ShardClient
from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.models.archive import ArchivedTables
from flotta_admin.operations.operation import OperationEnded, RunningOperation, cancel, run_to_completion

STOPPED: Final = "the admin service that copied was stopped"
T = TypeVar("T")
LISTED_TRIES: Final = 12
LISTED_PAUSE_S: Final = 0.4
MISTYPED_PATH: Final = (errno.ENAMETOOLONG, errno.ENOTDIR, errno.ELOOP)
FILE_NAME_BYTES_MAX: Final = 255  # of a file name on Linux


class Copy(Protocol):
    """A backup or a restore. `commit` and `undo` block, and run in a thread."""

    async def run(self, client: ShardClient, operation: RunningOperation) -> str:
        """Do all of the work, and return the outcome as a sentence. It can be cancelled anywhere."""

    def commit(self) -> None:
        """Make a backup complete. Does nothing for a restore."""

    def undo(self) -> None:
        """Remove a backup. Does nothing for a restore: its rows stay, and usually the same request can resume it."""


@dataclass(frozen=True, slots=True)
class PlannedBackup:
    """The content and destination of a requested backup.

    `replaced`: the directories beside it that would be removed as too old.
    """

    path: Path
    tables: list[str]
    replaced: list[str]


@dataclass(frozen=True, slots=True)
class PlannedRestore:
    """A restore that is planned and has not begun."""

    chosen: ChosenBackup
    wanted: Sequence[Target]
    request: pb.BeginCopyRequest
    copy: Copy


class Copier:
    """Plans and starts backups and restores.

    `root`: the directory for backups; None: this service makes and restores none. `s3`: how it reaches archives in
    S3. Call `close()` at the end.
    """

    def __init__(
        self,
        coordinators: CoordinatorClient,
        dial: Dial,
        clock: Clock,
        root: Path | None,
        s3: S3Settings | None = None,
        on_corruption: OnCorruption | None = None,
    ) -> None:
        self._coordinators = coordinators
        self._dial = dial
        self._clock = clock
        self._root = root
        self._s3 = s3 or S3Settings()
        self._on_corruption = on_corruption
        self._tasks: set[asyncio.Task[None]] = set()
        self._log = get_logger("admin.copies")
        self._refusal = ""
        self._refused_ms = 0

    @property
    def refusal(self) -> str:
        """Why the system recently refused the directory of the newest backup, which so has no operation."""
        is_recent = self._clock.monotonic_ms() - self._refused_ms < BACKUP_FAILED_SHOWN_MS
        return self._refusal if is_recent else ""

    async def begin_backup(
        self,
        directory: str,
        tables: Collection[str] | None = None,
        *,
        armada: bool = False,
        keep_ms: int | None = None,
        confirm_keep: bool = False,
    ) -> pb.OrderResponse:
        """The operation that has begun. `tables`: only these. `armada`: in Armada's format. `keep_ms`: older backups
        are removed afterwards."""
        if armada and keep_ms is not None:
            raise InvalidArgument(
                "keep_ms: a backup in the armada format has no TTLs or versions, so it cannot replace older backups"
            )
        try:
            path = await self._new_path(directory)
        except InvalidArgument as error:
            if isinstance(error.__cause__, OSError) and error.__cause__.errno not in MISTYPED_PATH:
                cause = f"its directory cannot be used ({error.__cause__.strerror})"
                self._refusal = f"the newest backup could not begin: {cause}; fix that, and take another"
                self._refused_ms = self._clock.monotonic_ms()
            raise
        self._refusal = ""
        warning = await asyncio.to_thread(self._nesting_warning, path)
        if tables is not None:
            chosen_tables(await self._coordinators.state(all_tables=True), tables)
        copy = Backup(
            self._coordinators,
            self._clock,
            path,
            tables,
            armada=armada,
            keep_ms=keep_ms,
            confirm_keep=confirm_keep,
        )
        reply = await self._begin(pb.BeginCopyRequest(directory=str(path)), copy)
        if warning is not None:
            reply.message += f"; warning: {warning}"
        return reply

    async def plan_backup(self, directory: str, tables: Collection[str] | None, keep_ms: int | None) -> PlannedBackup:
        """What `begin_backup` would do now. Raises the errors that it would raise."""
        path = await self._new_path(directory)
        state = await self._coordinators.state(all_tables=True)
        names = [table.name for table in chosen_tables(state, tables)]
        if keep_ms is None or not await asyncio.to_thread(path_checks.is_dir, path.parent):
            return PlannedBackup(path, names, [])
        old = await find_outdated(
            self._coordinators, path, state.cluster_id, names, self._clock.wall_ms() - keep_ms, has_all=tables is None
        )
        return PlannedBackup(path, names, [backup.name for backup in old if is_same_series(path.name, backup.name)])

    def _nesting_warning(self, path: Path) -> str | None:
        return None if self._root is None else nesting_warning(path, self._root.resolve())

    async def _new_path(self, directory: str) -> Path:
        if in_s3(directory):
            raise InvalidArgument(f"directory: {directory!r:.100} is in S3, which is supported only for archives")
        path = await asyncio.to_thread(self.path, directory)
        # The system reports this only once the parent exists.
        if (size := max(len(os.fsencode(name)) for name in path.parts)) > FILE_NAME_BYTES_MAX:
            text = f"directory: {directory!r:.100} has a name of {size} bytes; the limit is {FILE_NAME_BYTES_MAX}"
            raise InvalidArgument(text)
        try:
            await asyncio.to_thread(path.stat)
        except FileNotFoundError:
            return path
        except OSError as error:  # the path is too long or leads through a file, or permission is denied
            raise InvalidArgument(f"directory: {directory!r:.100} cannot be used: {error.strerror}") from error
        raise AlreadyExists(f"directory: {path} already exists; choose a new name")

    async def begin_restore(
        self, directory: str, spec: RestoreSpec, until: RestorePoint | None = None
    ) -> pb.OrderResponse:
        """The operation that has begun. It may continue an interrupted restore (`unfinished.py`). `until`: the moment
        to which an archive is restored; None: its newest state."""
        planned = await self.plan_restore(directory, spec, until)
        return await self._begin(planned.request, planned.copy)

    async def plan_restore(
        self, directory: str, spec: RestoreSpec, until: RestorePoint | None = None
    ) -> PlannedRestore:
        """What `begin_restore` would do now. Raises the errors that it would raise. Changes nothing."""
        path = await asyncio.to_thread(self.path, directory)
        store = open_s3(parse_s3(directory), self._s3) if in_s3(directory) else None
        unfinished = await self._coordinators.unfinished()
        state = await self._coordinators.state(all_tables=True)
        begun: dict[str, list[str]] = {}
        for table in unfinished.tables:
            begun.setdefault(Path(table.directory).name, []).append(table.name)
        now_ms = self._clock.wall_ms()
        choose = partial(
            choose_backup, path, spec, until, state, begun, now_ms, store, on_corruption=self._on_corruption
        )
        chosen = await _once_listed(choose)
        path = chosen.path
        manifest = chosen.manifest
        request = pb.BeginCopyRequest(restore=True, directory=str(path), beside=True)
        if spec.credentials_only:
            restored_credentials.saved_ids(manifest, (), state)
            return PlannedRestore(chosen, (), request, CredentialsRestore(self._coordinators, self._clock, manifest))
        backup = "" if chosen.wanted is not None else await asyncio.to_thread(files.fingerprint, path)
        wanted = wanted_tables(manifest, spec, backup, unfinished.tables, state)
        if not spec.replication_factor and manifest.cluster_id != state.cluster_id:
            wanted = with_default_replicas(wanted, state, unfinished.table_replicas)
        if spec.credentials:
            restored_credentials.saved_ids(manifest, wanted, state)
        if any(target.name == DEFAULT_TABLE and not target.resumes for target in wanted):
            await self._check_unwritten(state)
        check_names(wanted, state)
        is_shared = bool(set(begun.get(path.name, ())) - {target.name for target in wanted})
        copy = await asyncio.to_thread(self._restore, chosen, wanted, spec, is_shared=is_shared)
        return PlannedRestore(chosen, wanted, request, copy)

    async def archived_tables(self, directory: str, at: RestorePoint | None) -> ArchivedTables:
        """The tables in an archive at a time, and whether each can be restored; None: in its newest state."""
        path = await asyncio.to_thread(self.path, directory)
        store = open_s3(parse_s3(directory), self._s3) if in_s3(directory) else FolderStore(path)
        try:
            return await _once_listed(partial(backup_json.archived_tables, ArchiveReader(store), at))
        except NotADirectoryError as error:
            raise NotFound(f"directory: {store.place} is not a directory") from error
        except OSError as error:
            raise Unavailable(f"directory: {store.place} cannot be read: {error.strerror}") from error

    def _restore(
        self,
        chosen: ChosenBackup,
        wanted: Sequence[Target],
        spec: RestoreSpec,
        *,
        is_shared: bool,
    ) -> Copy:
        """Make the restore of a backup, or of an archive at a point in time.

        `is_shared`: another unfinished restore comes from there, too. Blocks.
        """
        path = chosen.path

        def restore(about: str = "", is_fresh: bool = False, is_partial: bool = False) -> Restore:
            source = RestoreSource(files.fingerprint(path), self._named(path), is_partial)
            return Restore(
                self._coordinators,
                self._clock,
                path,
                wanted,
                source,
                about,
                is_fresh=is_fresh,
                credentials=spec.credentials,
                extend_ttls_ms=spec.extend_ttls_ms,
            )

        if not chosen.is_made:
            return restore()
        return RestoreAsOf(chosen, restore, resumes=any(target.resumes for target in wanted), is_shared=is_shared)

    async def abandon(self, directory: str) -> pb.OrderResponse:
        """Drop the tables that a running or interrupted restore has made. `default` is emptied instead."""
        path = await asyncio.to_thread(self.path, directory)
        listed = await self._coordinators.unfinished()
        named = await asyncio.to_thread(self._named, path)
        unfinished = listed.tables
        made = await asyncio.to_thread(
            made_backups, path, {path.with_name(Path(table.directory).name) for table in unfinished}
        )
        ours = await asyncio.to_thread(lambda: {named, *map(self._named, made)})
        tables = [table.table_id for table in unfinished if table.directory in ours]
        if not tables:
            others = name_some(sorted({table.directory for table in unfinished}))
            text = f"directory: there is no unfinished restore from {directory if in_s3(directory) else named!r:.100}"
            raise NotFound(f"{text}; there is one from {others}" if others else text)
        request = pb.AbandonRestoreRequest(table_ids=tables)
        reply: pb.OrderResponse = await self._coordinators.order("AbandonRestore", request)
        for made_path in made:
            await asyncio.to_thread(files.remove, made_path, completed=True)
        return reply

    async def _check_unwritten(self, state: ClusterState) -> None:
        client = ShardClient(self._coordinators, self._dial)
        try:
            await check_unwritten(client, state)
        finally:
            await client.close()

    def _named(self, path: Path) -> str:
        """The directory relative to the root, as operators name it."""
        return str(path.relative_to(self._root.resolve())) if self._root is not None else str(path)

    def path(self, directory: str) -> Path:
        """The path of a directory that a caller names; always inside the root. For an archive in S3, its stand-in.
        Blocks."""
        if self._root is None:
            raise PreconditionFailed(
                "directory: this admin service has no backup directory; set backup_dir",
                ErrorInfo(ErrorReason.NOT_CONFIGURED),
            )
        root = self._root.resolve()
        if in_s3(directory):
            try:
                return root / parse_s3(directory).stand_in
            except ValueError as error:
                raise InvalidArgument(f"directory: {error}") from error
        try:
            path = (root / directory).resolve()
        except (ValueError, OSError) as error:
            raise InvalidArgument(f"directory: {directory!r:.100} is not a path") from error
        if root not in path.parents or path.name.endswith(PARTIAL):
            text = f"directory: {directory!r:.100} must be inside {root} and must not end in {PARTIAL}"
            raise InvalidArgument(text)
        return path

    async def close(self) -> None:
        """End incomplete copies as failed, if the coordinators can be reached soon."""
        await cancel(list(self._tasks))

    async def _begin(self, request: pb.BeginCopyRequest, copy: Copy) -> pb.OrderResponse:
        reply: pb.OrderResponse = await self._coordinators.order("BeginCopy", request)
        work = self._carry_out(reply.job.number, copy, earlier=set(self._tasks))
        task = asyncio.create_task(work, name=f"operation {reply.job.number}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return reply

    async def _carry_out(self, number: int, copy: Copy, earlier: set[asyncio.Task[None]]) -> None:
        operation = RunningOperation(self._coordinators, number)
        client = ShardClient(self._coordinators, self._dial)
        whole = False

        async def run() -> str:
            if earlier:  # a cancelled copy may still have to remove a directory of the same name
                await asyncio.wait(earlier)
            return await copy.run(client, operation)

        try:
            outcome = await operation.while_wanted(run())
            await run_to_completion(asyncio.to_thread(copy.commit))
            if isinstance(copy, Backup) and copy.keep_ms is not None:
                outcome += await operation.while_wanted(copy.remove_outdated(operation))
            whole = True
            await run_to_completion(operation.end(outcome, failed=False))
        except OperationEnded as ended:
            self._log.info("a copy was cancelled", operation=number, reason=str(ended))
            await asyncio.to_thread(copy.undo)
        except asyncio.CancelledError:
            if not whole:
                await self._failed(operation, copy, STOPPED)
            raise
        except Exception as error:
            if not isinstance(error, ServiceError | OSError | ExceptionGroup):
                self._log.error("unexpected error in a copy", operation=number, exc_info=error)
            if not whole:
                await self._failed(operation, copy, reason(error))
        finally:
            await client.close()

    async def _failed(self, operation: RunningOperation, copy: Copy, why: str) -> None:
        self._log.info("a copy failed", operation=operation.number, reason=why)
        await asyncio.to_thread(copy.undo)
        await operation.fail(why)


async def _once_listed(read: Callable[..., T]) -> T:
    """Calls `read` in a thread. An archiver may need a round to store the tables of a time that has just passed."""
    retrying = AsyncRetrying(
        retry=retry_if_exception_type(NotYet), stop=stop_after_attempt(LISTED_TRIES), wait=wait_fixed(LISTED_PAUSE_S)
    )
    try:
        return await retrying(asyncio.to_thread, read, waits=True)
    except RetryError:
        return await asyncio.to_thread(read, waits=False)
