"""Finds the backups in `backup_dir` and its nested folders by their manifests.

Scans are single-flight and run in a thread, so a hung disk blocks only that thread. Callers get an error after
`WAIT_S`, along with the backups found earlier.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, NamedTuple

from flotta_backup import trials
from flotta_backup.format import armada_manifest, files
from flotta_backup.format.folder_modes import exclude_others
from flotta_backup.format.manifest import MANIFEST_FILE, PARTIAL
from flotta_backup.format.names import ChangesName, FullBackupName, StateName, parse
from flotta_cluster.errors import Unavailable
from flotta_cluster.text_format import duration
from flotta_runtime import path_checks
from flotta_runtime.clock import Clock
from flotta_runtime.logging import get_logger

from flotta_admin.backups.inventory.saved_backups import LastRestoreTest, SavedBackup, newest_first

WAIT_S: Final = 3.0
FRESH_MS: Final = 1_500
RESTS: Final = 10  # a disk is left alone for so many times as long as the last look has taken
DEPTH_MAX: Final = 4
"""Backups that lie deeper are not looked for."""


@dataclass(frozen=True, slots=True)
class BackupList:
    """The result of one scan of the backup folder.

    `problem`: why some may be missing, as a sentence; empty: none is.
    """

    backups: list[SavedBackup]  # the newest first
    time_ms: int
    problem: str = ""


ArchiveFile = ChangesName | FullBackupName | StateName


class _ReadManifest(NamedTuple):
    """A manifest that was read. `version`: changes with the file."""

    version: tuple[int, ...]
    fingerprint: str
    facts: SavedBackup  # without a directory


class BackupFolder:
    """The folder `backup_dir`, and the backups in it."""

    def __init__(self, root: Path, clock: Clock) -> None:
        self.root = root
        self._clock = clock
        self._known: dict[Path, _ReadManifest] = {}  # by manifest
        self._seen = set[Path]()  # manifests of this look
        self._found: BackupList | None = None
        self._fresh_until_ms = 0
        self._looking: asyncio.Task[BackupList] | None = None
        self._began_ms = 0
        self._has_excluded_others = False

    async def found(self) -> BackupList:
        """The backups that there are now, or were before the disk fell silent. Unavailable if nothing is known yet."""
        now_ms = self._clock.monotonic_ms()
        if self._found is not None and now_ms < self._fresh_until_ms:
            return self._found
        if self._looking is None or self._looking.done():
            self._began_ms = now_ms
            self._looking = asyncio.create_task(asyncio.to_thread(self.look), name="look for backups")
            self._looking.add_done_callback(lambda task: task.cancelled() or task.exception())
        try:
            async with asyncio.timeout(max(0.0, WAIT_S - (now_ms - self._began_ms) / 1000)):
                self._found = await asyncio.shield(self._looking)
        except TimeoutError:
            problem = self._silence()
            if self._found is None:
                raise Unavailable(f"{problem}, so the backups cannot be listed") from None
            return replace(self._found, problem=f"{problem}: showing the last known backups")
        now_ms = self._clock.monotonic_ms()
        self._fresh_until_ms = now_ms + max(FRESH_MS, RESTS * (now_ms - self._began_ms))
        return self._found

    async def find(self, directory: str) -> SavedBackup | None:
        """The backup in this directory, also one that was completed just now."""
        for _ in range(3):  # a look that runs already may have missed it
            listed = next((backup for backup in (await self.found()).backups if backup.directory == directory), None)
            if listed is not None:
                return listed
            self._fresh_until_ms = 0
        return None

    async def check(self) -> None:
        """Unavailable if the disk does not answer. Call it before you read a backup in a thread."""
        if await self.found() is not self._found:  # only a timeout returns a copy
            raise Unavailable(f"{self._silence()}; nothing was changed")

    def look(self) -> BackupList:
        """Blocks."""
        self._seen = set[Path]()
        problems: list[str] = []
        backups: list[SavedBackup] = []
        try:
            backups = newest_first([backup for backup in self._inside(self.root, 1, problems) if not backup.is_made])
        except FileNotFoundError:
            problems.append(
                f"{self.root} does not exist. The first backup creates it; if you expected backups, check that the "
                "disk is mounted."
            )
        except OSError as error:
            problems.append(f"{self.root} cannot be read: {error.strerror}")
        self._known = {manifest: read for manifest, read in self._known.items() if manifest in self._seen}
        if backups and not self._has_excluded_others:
            self._exclude_others(backups)
        return BackupList(backups, self._clock.wall_ms(), problems[0] if problems else "")

    def _exclude_others(self, backups: Sequence[SavedBackup]) -> None:
        """Once after the start, for the backups and archives that releases up to 0.10 left open to all users."""
        self._has_excluded_others = True
        for backup in backups:
            folder = self.root / backup.directory
            try:
                exclude_others(folder)
            except FileNotFoundError:
                continue  # it is incomplete, or was removed meanwhile
            except OSError as error:
                get_logger("admin").warning("cannot make a backup private", path=str(folder), reason=error.strerror)

    def _silence(self) -> str:
        silent_ms = self._clock.monotonic_ms() - self._began_ms
        return f"the disk of {self.root} has not responded for {duration(silent_ms)}"

    def _inside(self, folder: Path, depth: int, problems: list[str]) -> Iterator[SavedBackup]:
        """The backups in a folder, and the folder itself if it is an archive."""
        with os.scandir(folder) as entries:
            names = {entry.name: entry.is_dir(follow_symlinks=False) for entry in entries}
        parsed = {name: parse(name) for name in names}
        if folder != self.root and any(isinstance(parsed_name, FullBackupName) for parsed_name in parsed.values()):
            yield self._archive(folder, [parsed_name for parsed_name in parsed.values() if parsed_name is not None])
        for name in (name for name, is_folder in names.items() if is_folder and parsed[name] is None):
            path = folder / name
            if name.endswith(PARTIAL):
                if name.removesuffix(PARTIAL) not in names:
                    yield self._incomplete(path)
                continue
            read = self._read(path)
            if read is not None:
                yield _with_trial(replace(read.facts, directory=self._named(path)), path, read.fingerprint)
            elif depth < DEPTH_MAX:
                try:
                    yield from self._inside(path, depth + 1, problems)
                except FileNotFoundError:
                    continue  # it was removed meanwhile
                except OSError as error:
                    problems.append(f"{path} cannot be read: {error.strerror}")

    def _read(self, path: Path) -> _ReadManifest | None:
        """What the manifest in this folder says. None if there is no manifest."""
        manifest = path / MANIFEST_FILE
        try:
            stat = manifest.stat()
            version = stat.st_mtime_ns, stat.st_size, stat.st_ino
            read = self._known.get(manifest)
            if read is None or read.version != version:
                document = files.read_document(path)
                facts = _facts(document, self._clock.wall_ms())
                if facts.corruption:  # the file's own time is the best guess
                    facts = replace(facts, ended_ms=stat.st_mtime_ns // 1_000_000)
                facts = replace(facts, is_made=path_checks.exists(path / files.MADE_FILE))
                read = _ReadManifest(version, hashlib.sha256(document).hexdigest(), facts)
        except (FileNotFoundError, NotADirectoryError):
            return None
        except OSError as error:
            corruption = f"{MANIFEST_FILE} cannot be read: {error.strerror}"
            return _ReadManifest((), "", SavedBackup("", 0, 0, corruption=corruption))
        self._seen.add(manifest)
        self._known[manifest] = read
        return read

    def _archive(self, folder: Path, names: Sequence[ArchiveFile]) -> SavedBackup:
        read = [self._read(folder / str(name)) for name in names if isinstance(name, FullBackupName)]
        full_backups = [manifest.facts for manifest in read if manifest is not None]
        good = [saved for saved in full_backups if not saved.corruption]
        ends = [name.upto_ms for name in names if isinstance(name, ChangesName)]
        archive = SavedBackup(
            directory=self._named(folder),
            begun_ms=min((saved.ended_ms for saved in good), default=0),
            ended_ms=max([0, *ends, *(saved.ended_ms for saved in good)]),
            tables=tuple(sorted({name for saved in good for name in saved.tables})),
            cluster_id=good[0].cluster_id if good else "",
            is_archive=True,
            is_complete=bool(full_backups),
            corruption="" if good else next((saved.corruption for saved in full_backups), ""),
            full_ms=max((saved.ended_ms for saved in good), default=0),
        )
        return _with_trial(archive, folder, "")

    def _incomplete(self, path: Path) -> SavedBackup:
        try:
            changed_ms = path.stat().st_mtime_ns // 1_000_000
        except OSError:
            changed_ms = 0
        name = self._named(path).removesuffix(PARTIAL)
        return SavedBackup(name, begun_ms=0, ended_ms=changed_ms, is_complete=False)

    def _named(self, path: Path) -> str:
        return str(path.relative_to(self.root))


def _facts(document: bytes, now_ms: int) -> SavedBackup:
    try:
        made = files.understand(document)
    except ValueError as error:
        return SavedBackup("", 0, 0, corruption=str(error))
    is_armada = not made.cluster_id
    ended_ms = made.ended_ms
    if is_armada:
        ended_ms = armada_manifest.finished_ms(document, now_ms)
        ended_ms = 0 if ended_ms == 1 else ended_ms
    return SavedBackup(
        directory="",
        begun_ms=made.begun_ms,
        ended_ms=ended_ms,
        tables=tuple(sys.intern(table.name) for table in made.tables),  # a daily backup has the names of the last one
        rows=None if is_armada else made.rows,
        file_bytes=None if is_armada else made.file_bytes,
        cluster_id=made.cluster_id,
        is_foreign=is_armada and not made.has_rights,  # only Flotta adds permissions to Armada's format
        full_ms=ended_ms,
    )


def _with_trial(backup: SavedBackup, directory: Path, fingerprint: str) -> SavedBackup:
    """A trial of another backup of this name does not count."""
    try:
        trial = trials.read(directory)
    except trials.UnreadableTrial as error:
        return replace(backup, trial_read_error=str(error))
    if trial is None or trial.backup != fingerprint:
        return backup
    return replace(backup, trial=LastRestoreTest(trial.tried_ms, trial.ended_ms, trial.problem))
