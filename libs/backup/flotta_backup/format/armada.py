"""Backups in the format of Armada and Regatta: a manifest, and one file for each table (`flotta_runtime.armada_rows`).

Such a backup is made from a Flotta backup, by merging the rows of a table's shards in the order of their keys. A
restore first makes a Flotta backup from it. The format lacks the expiry times of rows, so restored rows never expire.
It also lacks the options of tables, except for the permissions that Flotta adds. Everything here blocks; long work is a
generator, so that it can be cancelled between two steps.
"""

from __future__ import annotations

import hashlib
import heapq
from collections.abc import Collection, Generator, Iterator
from itertools import chain
from pathlib import Path
from typing import Final

from flotta_cluster.errors import PreconditionFailed
from flotta_runtime import path_checks
from flotta_runtime.armada_rows import Packer, UnfitKey, Unpacker
from flotta_runtime.saved_rows import SavedRow, encode_row
from flotta_runtime.system import sync_file

from flotta_backup.format import armada_manifest, files, manifest
from flotta_backup.format.armada_manifest import SavedFile
from flotta_backup.format.folder_modes import make_file
from flotta_backup.format.manifest import Manifest, SavedTable

STEP_BYTES: Final = 4 << 20
HELD_BYTES_MAX: Final = 16 << 20  # for all shards of a table, which are read at the same time
READ_BYTES: Final = 256 << 10


class Packing:
    """One conversion of a Flotta backup's rows into Armada's files."""

    def __init__(self, growing: Path, saved: Manifest) -> None:
        self._growing = growing
        self._saved = saved
        self._files: list[SavedFile] = []
        self.expiring = 0  # rows with a TTL, which Armada's format lacks

    def steps(self) -> Generator[None]:
        """PreconditionFailed for a row that Armada could not read."""
        for number, table in enumerate(self._saved.tables, start=1):
            name = armada_manifest.file_of(table.name, number)
            is_taken = path_checks.exists(self._growing / name)  # macOS ignores case and Unicode normalisation
            yield from self._table(table, f"table-{number}.rows" if is_taken else name)
            files.remove_rows(self._growing, [shard.shard_id for shard in table.shards])

    def document(self) -> bytes:
        return armada_manifest.encode(self._files, self._saved.begun_ms, self._saved.ended_ms)

    def _table(self, table: SavedTable, file_name: str) -> Iterator[None]:
        packer = Packer(table.name)
        hashed = hashlib.md5(usedforsecurity=False)
        piece_bytes = min(READ_BYTES, HELD_BYTES_MAX // len(table.shards))
        parts = [chain.from_iterable(files.read_rows(self._growing, shard, piece_bytes)) for shard in table.shards]
        step = 0
        with make_file(self._growing / file_name) as file:

            def write(packed: bytes) -> None:
                hashed.update(packed)
                file.write(packed)

            for row in heapq.merge(*parts, key=lambda row: row.key):
                self.expiring += row.expire_ms > 0
                try:
                    packed = packer.add(row.key, row.value)
                except ValueError as error:
                    raise PreconditionFailed(f"{table.name}: {error}") from error
                if packed:
                    write(packed)
                step += row.size
                if step >= STEP_BYTES:
                    step = 0
                    yield
            write(packer.finish())
            file.flush()
            sync_file(file.fileno())
        rights = table.options.get("rights", {}) if self._saved.has_rights else None
        self._files.append(SavedFile(name=table.name, file_name=file_name, md5=hashed.hexdigest(), rights=rights))
        yield


def files_of(directory: Path) -> list[SavedFile] | None:
    """The files of a backup in Armada's format; None for any other backup or directory."""
    try:
        with (directory / manifest.MANIFEST_FILE).open("rb") as file:
            return armada_manifest.decode(file.read(manifest.MANIFEST_BYTES_MAX))
    except (OSError, ValueError):
        return None  # `files.read_manifest` then says what is wrong


def read_rows(directory: Path, saved: SavedFile) -> Iterator[list[tuple[bytes, bytes]]]:
    """The rows of a table, some at a time. Trust them only after the end: BackupCorrupt if the file is corrupt or has
    rows that Flotta cannot store."""
    hashed = hashlib.md5(usedforsecurity=False)
    unpacker = Unpacker()
    last = b""
    try:
        with (directory / saved.file_name).open("rb") as file:
            while piece := file.read(READ_BYTES):
                hashed.update(piece)
                for rows in unpacker.feed(piece):
                    for key, _ in rows:
                        if key <= last:
                            raise ValueError("its keys are not in order")
                        last = key
                    yield rows
            unpacker.finish()
            if hashed.hexdigest() != saved.md5.lower():
                raise ValueError("it does not match its checksum")
    except (ValueError, OSError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        fault = "cannot be restored" if isinstance(error, UnfitKey) else "is corrupt"
        raise files.FileCorrupt(f"the backup in {directory} {fault}: {saved.file_name}", str(reason)) from error


def saved_rows(directory: Path, saved: SavedFile, saved_ms: int) -> Iterator[list[SavedRow]]:
    """The same rows as Flotta restores them."""
    for rows in read_rows(directory, saved):
        yield [SavedRow(key, value, 1, saved_ms, saved_ms, 0) for key, value in rows]


def unpack(directory: Path, growing: Path, names: Collection[str] | None, now_ms: int) -> Generator[None]:
    """Make a Flotta backup of these tables in `growing`; `names` None: of all. The rows get the backup's time, so that
    a second run makes the same rows."""
    saved = files_of(directory) or []
    tables = []
    saved_ms = armada_manifest.finished_ms((directory / manifest.MANIFEST_FILE).read_bytes(), now_ms)
    for number, saved_file in enumerate(saved, start=1):
        if names is not None and saved_file.name not in names:
            continue
        count = 0
        rows_file = files.RowFile(growing / manifest.file_of(f"t{number}-0"))
        try:
            for rows in saved_rows(directory, saved_file, saved_ms):
                rows_file.write(b"".join(map(encode_row, rows)))
                count += len(rows)
                yield
            sha256 = rows_file.finish()
        finally:
            rows_file.close()
        facts = {"revision": 1, "group_time_ms": saved_ms, "rows": count, "file_bytes": rows_file.file_bytes}
        tables.append(armada_manifest.table_of(saved_file, number, {**facts, "sha256": sha256}))
    made = armada_manifest.manifest_of(saved, tables, saved_ms)
    with make_file(growing / manifest.MANIFEST_FILE) as file:
        file.write(manifest.encode(made))
    yield
