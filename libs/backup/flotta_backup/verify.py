"""Checks a backup without a cluster: reads every file to its end, or to its first corruption, and finds files that do
not belong there. Does blocking I/O.
"""

from __future__ import annotations

from collections.abc import Iterator, Sized
from dataclasses import dataclass
from pathlib import Path

from flotta_runtime import path_checks

from flotta_backup.format import armada, files
from flotta_backup.format.manifest import MANIFEST_FILE, Manifest


@dataclass(frozen=True, slots=True)
class FileFound:
    """The result of checking one file of a backup. `wrong` is empty if it is intact."""

    name: str
    rows: int  # that could be read
    rows_told: int | None  # None: the manifest does not say
    file_bytes: int
    wrong: str = ""


class StoredBackup:
    """A backup with a manifest. NotFound if there is none, BackupCorrupt if it cannot be read."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._manifest: Manifest = files.read_manifest(directory)
        self._armada = armada.files_of(directory)

    def look_through(self) -> Iterator[FileFound]:
        """Check one file after the other. After a corrupt one, the others are checked as well."""
        for saved in self._armada or ():
            path = self._directory / saved.file_name
            size = path.stat().st_size if path_checks.is_file(path) else 0
            yield _read(armada.read_rows(self._directory, saved), saved.file_name, None, size)
        if self._armada is None:
            for shard in self._manifest.shards:
                yield _read(files.read_rows(self._directory, shard), shard.file, shard.rows, shard.file_bytes)

    def foreign_files(self) -> list[str]:
        """Files in the directory that do not belong to the backup."""
        if self._armada is None:
            named = {shard.file for shard in self._manifest.shards}
        else:
            named = {saved.file_name for saved in self._armada}
        named |= {MANIFEST_FILE, files.MADE_FILE}
        return sorted(path.name for path in self._directory.iterdir() if path.name not in named)

    @property
    def what(self) -> str:
        """The size of the backup, in words."""
        if self._armada is not None:
            return f"{len(self._armada)} table{'s' if len(self._armada) > 1 else ''}, in the format of Armada"
        manifest = self._manifest
        return f"{manifest.what} of cluster {manifest.cluster_id}, as of map version {manifest.map_version}"


def _read(pieces: Iterator[Sized], name: str, rows_told: int | None, file_bytes: int) -> FileFound:
    rows = 0
    try:
        for some in pieces:
            rows += len(some)
    except files.FileCorrupt as error:
        return FileFound(name, rows, rows_told, file_bytes, error.fault)
    return FileFound(name, rows, rows_told, file_bytes)
