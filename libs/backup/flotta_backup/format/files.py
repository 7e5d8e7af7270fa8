"""The directory of a backup in Flotta's own format: one file of rows for each shard, and the manifest.

A file begins with a line that names its format, followed by rows (`flotta_runtime.saved_rows`). A backup is written to
a temporary sibling directory, which is renamed once everything is on disk. So a directory with the backup's name is
complete, unless its removal was interrupted. Everything here blocks, and holds only a small chunk of a file in memory.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import zlib
from collections.abc import Callable, Generator, Iterable
from pathlib import Path
from typing import Final

from flotta_cluster.error_info import NO_INFO, ErrorInfo, ErrorReason
from flotta_cluster.errors import NotFound, PreconditionFailed
from flotta_cluster.hashing import hashed_parts, table_of
from flotta_native import key_hashes
from flotta_runtime.saved_rows import RowBlock, RowReader
from flotta_runtime.system import sync_directory, sync_file

from flotta_backup.format import armada_manifest
from flotta_backup.format.folder_modes import FolderFile, NewFile, make_directory, make_file
from flotta_backup.format.manifest import (
    MANIFEST_BYTES_MAX,
    MANIFEST_FILE,
    PARTIAL,
    Manifest,
    ShardFile,
    decode,
    file_of,
)

FIRST_LINE: Final = b"flotta shard rows 1\n"
SAMPLES: Final = 32
SAMPLE_BYTES: Final = 64 << 10
READ_BYTES: Final = 256 << 10
MADE_FILE: Final = "made-for-a-restore"
"""Marks a backup as made by a restore rather than by an operator, and records what it lacks."""

RowTarget = Path | Callable[[], NewFile]
"""A path, or a function that begins a file in a store."""


class BackupCorrupt(PreconditionFailed):
    """The files of the backup are not as they were written, or have rows that Flotta cannot store."""

    def __init__(self, message: str, info: ErrorInfo = NO_INFO) -> None:
        super().__init__(message, info._replace(reason=ErrorReason.CORRUPT))


class FileCorrupt(BackupCorrupt):
    """One file of rows cannot be restored. `fault` is the end of the message, after the file's name."""

    def __init__(self, subject: str, fault: str) -> None:
        super().__init__(f"{subject}: {fault}")
        self.fault = fault


class RowFile:
    """The file of one shard's rows, while a backup writes it. It appears only with `finish`."""

    def __init__(self, target: RowTarget) -> None:
        self._target = target
        self._begin()

    def _begin(self) -> None:
        self._file = FolderFile(self._target) if isinstance(self._target, Path) else self._target()
        self._hash = hashlib.sha256()
        self.file_bytes = 0
        self.write(FIRST_LINE)

    def write(self, piece: bytes) -> None:
        self._file.write(piece)
        self._hash.update(piece)
        self.file_bytes += len(piece)

    def begin_again(self) -> None:
        """Remove all rows."""
        if self.file_bytes > len(FIRST_LINE):
            self.close()
            self._begin()

    def finish(self) -> str:
        """Make the file durable; returns its SHA-256."""
        self._file.finish()
        return self._hash.hexdigest()

    def close(self) -> None:
        self._file.__exit__(None, None, None)


def partial(directory: Path) -> Path:
    """The directory in which a backup grows."""
    return directory.with_name(directory.name + PARTIAL)


def begin(directory: Path, *, made: bool = False) -> Path:
    """Make an empty directory for the growing backup, without the remains of an earlier attempt. `made`: a restore
    makes the backup for itself, and deletes it afterwards."""
    growing = partial(directory)
    shutil.rmtree(growing, ignore_errors=True)
    make_directory(growing)
    if made:
        make_file(growing / MADE_FILE).close()
    return growing


def complete(directory: Path, document: bytes) -> None:
    """Write the manifest, which is the last file, and rename the directory. The backup is durable on return."""
    growing = partial(directory)
    with make_file(growing / MANIFEST_FILE) as file:
        file.write(document)
        file.flush()
        sync_file(file.fileno())
    sync_directory(growing)
    growing.rename(directory)
    try:
        sync_directory(directory.parent)
    except OSError:
        shutil.rmtree(directory, ignore_errors=True)  # it may not be durable
        raise


def remove(directory: Path, *, completed: bool) -> None:
    """Delete an unwanted backup: the growing directory, and the complete one if `completed`."""
    shutil.rmtree(partial(directory), ignore_errors=True)
    if completed:
        shutil.rmtree(directory, ignore_errors=True)


def remove_rows(growing: Path, shard_ids: Iterable[str]) -> None:
    """Delete the files of shards that do not belong to the backup any more."""
    for shard_id in shard_ids:
        (growing / file_of(shard_id)).unlink(missing_ok=True)


def read_manifest(directory: Path) -> Manifest:
    """The manifest of a backup in this format or Armada's. NotFound if there is no complete backup, BackupCorrupt if
    its manifest cannot be read."""
    try:
        document = read_document(directory)
    except NotADirectoryError as error:
        raise NotFound(f"directory: {directory} is not a directory", ErrorInfo(field="directory")) from error
    except OSError as error:
        text = f"directory: there is no complete backup in {directory}: {MANIFEST_FILE}: {error.strerror}"
        raise NotFound(text, ErrorInfo(field="directory")) from error
    try:
        return understand(document)
    except ValueError as error:
        raise BackupCorrupt(
            f"directory: the backup in {directory} is corrupt: {error}", ErrorInfo(field="directory")
        ) from error


def read_document(directory: Path) -> bytes:
    """The manifest as it is stored, or the beginning of one that is too large."""
    with (directory / MANIFEST_FILE).open("rb") as file:
        return file.read(MANIFEST_BYTES_MAX + 1)


def understand(document: bytes) -> Manifest:
    """The manifest in a document of this format or Armada's. ValueError if it is corrupt."""
    if len(document) > MANIFEST_BYTES_MAX:
        raise ValueError(f"{MANIFEST_FILE} has more than {MANIFEST_BYTES_MAX} bytes")
    saved = armada_manifest.decode(document)
    return decode(document) if saved is None else armada_manifest.outline(saved)


def fingerprint(directory: Path) -> str:
    """Identifies a backup, wherever it is stored: its manifest contains the hashes of all files."""
    return hashlib.sha256((directory / MANIFEST_FILE).read_bytes()).hexdigest()


def compressed_bytes(directory: Path, shards: Iterable[ShardFile]) -> int:
    """Estimate the size of these rows on a storage node, from evenly spaced samples. zlib usually compresses better
    than RocksDB's LZ4, so the estimate errs on the low side."""
    total = 0
    for shard in shards:
        step = max(SAMPLE_BYTES, shard.file_bytes // SAMPLES)
        with (directory / shard.file).open("rb") as file:
            samples = [os.pread(file.fileno(), SAMPLE_BYTES, start) for start in range(0, shard.file_bytes, step)]
        total += (
            shard.file_bytes
            * sum(len(zlib.compress(sample, 1)) for sample in samples)
            // max(1, sum(map(len, samples)))
        )
    return total


def read_rows(directory: Path, shard: ShardFile, piece_bytes: int = READ_BYTES) -> Generator[RowBlock]:
    """The rows of a shard, some at a time. Trust them only after the end, since BackupCorrupt may come as late as
    that."""
    path = directory / shard.file
    try:
        with path.open("rb") as file:
            size = os.fstat(file.fileno()).st_size
            if size != shard.file_bytes:
                raise ValueError(f"it has {size} bytes, not {shard.file_bytes}")
            hashed = hashlib.sha256(first := file.read(len(FIRST_LINE)))
            if first != FIRST_LINE:
                raise ValueError("it does not begin like a file of rows")
            reader = RowReader()
            count = 0
            while piece := file.read(piece_bytes):
                hashed.update(piece)
                rows = reader.feed(piece)
                _check(shard, rows)
                count += len(rows)
                yield rows
            reader.finish()
            if hashed.hexdigest() != shard.sha256:
                raise ValueError("it does not match its checksum")
            if count != shard.rows:
                raise ValueError(f"it has {count} rows, not {shard.rows}")
    except (ValueError, OSError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        raise FileCorrupt(f"the backup in {directory} is corrupt: {shard.file}", str(reason)) from error


def _check(shard: ShardFile, rows: RowBlock) -> None:
    if not rows:
        return
    hashes = key_hashes(hashed_parts(table_of(shard.shard_id), rows.keys))
    shard_count = shard.shard_count
    if {hashed % shard_count for hashed in hashes} != {shard.shard_index}:
        raise ValueError("it contains a key of another shard")
    if max(rows.column("version")) > shard.revision or max(rows.column("update_ms")) > shard.group_time_ms:
        raise ValueError("it contains a row that is newer than its shard")
