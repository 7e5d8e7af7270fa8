"""Checks the full backups and changes in an archive without a cluster: reads each file to its end, or to its first
damage. Blocks.

An archiver may join and delete files at the same time. Then the joined files are read, too, and deleted ones are not
missed.
"""

from __future__ import annotations

from collections.abc import Iterator

from flotta_proto.flotta.storage_pb2 import ShardChanges
from google.protobuf.message import DecodeError

from flotta_backup.format.files import BackupDamaged
from flotta_backup.format.manifest import MANIFEST_FILE, PARTIAL
from flotta_backup.format.names import ChangesName, parse
from flotta_backup.pitr import reading
from flotta_backup.pitr.missing import MissingChanges
from flotta_backup.pitr.moments import Moment
from flotta_backup.stores.store import Store, StoreFailed
from flotta_backup.verify import FileFound


class StoredArchive:
    """PreconditionFailed if the archive has no complete full backup, or backups of several clusters. Every method may
    raise StoreFailed."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._found = reading.contents(self._store)
        self._sizes = self._files()
        self._missing = MissingChanges()

    def look_through(self) -> Iterator[FileFound]:
        """Check one file after the other. After a damaged one, the others are checked as well. For a file of changes,
        `rows` counts the changes."""
        for folder, why in self._found.damaged.items():
            name = f"{folder}/{MANIFEST_FILE}"
            yield FileFound(name, 0, None, self._sizes.get(name, 0), why)
        for folder, made in self._found.fulls.items():
            for shard in made.shards:
                rows, wrong = 0, ""
                try:
                    for keys, _ in reading.full_rows(self._store, folder, shard):
                        rows += len(keys)
                except BackupDamaged as damaged:
                    if f"{folder}/{MANIFEST_FILE}" not in self._files():
                        break  # the backup was too old
                    wrong = damaged.message.rpartition(f"{shard.file}: ")[2]
                yield FileFound(f"{folder}/{shard.file}", rows, shard.rows, shard.file_bytes, wrong)
        left, read = self._found.changes, set[ChangesName]()
        while left:
            for changes in left:
                if (checked := self._changes(changes)) is not None:
                    yield checked
            read.update(left)
            left = [changes for changes in self._joined() if changes not in read]

    def strangers(self) -> list[str]:
        """Complete files that do not belong to the archive. Unfinished files and backups are left out, because an
        archiver may be writing them."""
        known = {f"{folder}/{shard.file}" for folder, made in self._found.fulls.items() for shard in made.shards}
        whole = self._found.fulls.keys()
        return [
            name
            for name in sorted(self._sizes)
            if name not in known
            and not name.endswith((PARTIAL, f"/{MANIFEST_FILE}"))
            and (parse(name.partition("/")[0]) is None or ("/" in name and name.partition("/")[0] in whole))
        ]

    def missing(self) -> list[str]:
        """Changes that the archive has lost, in sentences. Call this after `look_through`."""
        there = self._files()
        fulls = [made for folder, made in self._found.fulls.items() if f"{folder}/{MANIFEST_FILE}" in there]
        return [
            f"{table} lacks changes from {Moment(begin)} to {Moment(end)}: a file is missing"
            for table, begin, end in self._missing.periods(fulls)
        ]

    @property
    def what(self) -> str:
        first, last = Moment(self._found.first_ms), Moment(self._found.last_ms)
        return f"an archive from {first} to {last}"

    def _joined(self) -> list[ChangesName]:
        """The files that are there now with changes from before the check."""
        there = self._files()
        self._sizes |= there
        names = [name for file in there if isinstance(name := parse(file), ChangesName)]
        return [name for name in names if name.from_ms < self._found.last_ms]

    def _files(self) -> dict[str, int]:
        """The size of each file that is there now."""
        return {file.name: file.size for file in self._store.files()}

    def _changes(self, name: ChangesName) -> FileFound | None:
        """None if the file was joined with others meanwhile, or deleted."""
        changes = 0
        try:
            for block in reading.blocks(self._store, name):
                self._missing.add(block.shard)
                changes += len(ShardChanges.FromString(block.shard.changes).changes)
        except FileNotFoundError:
            return None
        except StoreFailed:
            raise
        except (ValueError, DecodeError, OSError) as error:
            wrong = str(error.strerror if isinstance(error, OSError) else error)
            return FileFound(str(name), changes, None, self._sizes[str(name)], wrong)
        return FileFound(str(name), changes, None, self._sizes[str(name)])
