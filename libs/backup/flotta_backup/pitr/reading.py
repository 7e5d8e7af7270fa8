"""Reads an archive: its full backups, its tables at a moment, its blocks, and the rows of a full backup. Everything
here blocks.

An archiver may join or delete files at the same time. If `blocks` raises a FileNotFoundError, list the files again,
since a joined file appears before its parts are deleted.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from flotta_cluster.errors import PreconditionFailed
from flotta_proto.flotta.archive_pb2 import Block, Catalog
from flotta_runtime.saved_rows import split_rows

from flotta_backup.format.catalog import tables_in
from flotta_backup.format.files import FIRST_LINE, BackupDamaged
from flotta_backup.format.frames import FrameReader
from flotta_backup.format.manifest import MANIFEST_BYTES_MAX, Manifest, SavedTable, ShardFile, decode, file_of
from flotta_backup.format.names import ChangesName, FullName, parse
from flotta_backup.pitr.archived_shard import NEVER
from flotta_backup.pitr.moments import Moment
from flotta_backup.stores.store import Store, StoreFailed

UNLISTED_MS: Final = 60_000  # a round lists a new table long before this
CATALOGS_FROM: Final = 4  # files before a moment that are searched for its tables


@dataclass(frozen=True, slots=True)
class Contents:
    """The files of an archive, by time. `damaged`: what is wrong with the manifests of full backups, by folder."""

    fulls: dict[str, Manifest]
    damaged: dict[str, str]
    changes: list[ChangesName]

    @property
    def first_ms(self) -> int:
        """No table can be restored to this moment or an earlier one."""
        return min((made.begun_ms for made in self.fulls.values()), default=NEVER)

    @property
    def last_ms(self) -> int:
        """The newest moment that the archive knows."""
        ends = [made.ended_ms for made in self.fulls.values()] + [name.upto_ms for name in self.changes]
        return max(ends, default=0)


def contents(store: Store) -> Contents:
    """PreconditionFailed if no full backup has an undamaged manifest, or if they are of several clusters."""
    found = Contents({}, {}, [])
    for file in store.files():
        folder, _, inside = file.name.partition("/")
        name = parse(folder)
        if isinstance(name, ChangesName) and not inside:
            found.changes.append(name)
        elif isinstance(name, FullName) and file.name == name.manifest:
            try:
                if file.size > MANIFEST_BYTES_MAX:
                    raise ValueError(f"its manifest has more than {MANIFEST_BYTES_MAX} bytes")
                found.fulls[folder] = decode(b"".join(store.read(file.name)))
            except FileNotFoundError:
                continue  # it was too old
            except ValueError as error:
                found.damaged[folder] = str(error)
    clusters = {made.cluster_id: folder for folder, made in found.fulls.items()}
    if len(clusters) > 1:
        (one, first), (other, second), *_ = clusters.items()
        text = f"directory: {store.place} has backups of two clusters: {first} of {one}, and {second} of {other}"
        raise PreconditionFailed(f"{text}; move one of them away")
    if not found.fulls:
        why = "".join(f"; {folder} is damaged: {wrong}" for folder, wrong in list(found.damaged.items())[:1])
        raise PreconditionFailed(f"directory: the archive in {store.place} has no complete full backup{why}")
    return found


def is_archive(store: Store) -> bool:
    """Whether there is any file of an archive."""
    return any(parse(file.name.partition("/")[0]) is not None for file in store.files())


def tables_at(store: Store, found: Contents, until_ms: int) -> tuple[list[SavedTable], int]:
    """The tables at a moment, and the version of the map. Ignore what their shards say about rows. PreconditionFailed
    if the archive has nothing from before the moment.

    Rounds only sample the list of tables, and a table can be restored as soon as it has a full backup. So the tables
    of the last catalog are completed by those of the full backups that began after it. Of these, only the
    newest count: if catalogs are lost, older full backups may have tables that were dropped since."""
    catalog, current_ms = _last_catalog(store, found, until_ms)
    fulls = [
        full
        for full in sorted(found.fulls.values(), key=lambda full: full.begun_ms)
        if current_ms <= full.begun_ms < until_ms and full.map_version >= catalog.map_version
    ]
    fulls = [full for full in fulls if full.begun_ms >= fulls[-1].begun_ms - UNLISTED_MS]
    if not catalog.tables and not fulls:
        text = f"the archive in {store.place} has nothing from before {Moment(until_ms)} any more"
        raise PreconditionFailed(f"{text}; choose a later moment")
    listed = {table.table_id: table for table in tables_in(catalog.tables or "[]")}
    added = {table.table_id: table for full in fulls for table in full.tables if table.table_id not in listed}
    by_name = {table.name: table for table in (listed | added).values()}  # a reused name belongs to the newer table
    return list(by_name.values()), max([catalog.map_version, *(full.map_version for full in fulls)])


def _last_catalog(store: Store, found: Contents, until_ms: int) -> tuple[Catalog, int]:
    """The last catalog before a moment, or an empty one, and the last time at which it is known to be current. A joined
    file omits repeated catalogs, so each round confirms the catalog before it."""
    before = [name for name in found.changes if name.from_ms < until_ms]
    around = [name for name in before if name.upto_ms >= until_ms]
    last, current_ms = Catalog(), 0
    for names in (around, sorted(before, key=lambda name: name.upto_ms)[: -CATALOGS_FROM - 1 : -1]):
        for name in () if last.tables else names:
            catalog = Catalog()
            try:
                for block in blocks(store, name):
                    catalog = block.catalog if block.HasField("catalog") else catalog
                    time_ms = max(catalog.time_ms, block.round.time_ms)
                    if catalog.tables and time_ms < until_ms:
                        last = max(last, catalog, key=attrgetter("time_ms", "map_version"))
                        current_ms = max(current_ms, time_ms)
            except (ValueError, FileNotFoundError):
                continue  # another file may say it
    return last, current_ms


def blocks(store: Store, name: ChangesName) -> Iterator[Block]:
    """ValueError for a damaged file, perhaps after some of its blocks."""
    reader = FrameReader()
    for piece in store.read(str(name)):
        yield from reader.feed(piece)
    reader.finish()


def full_rows(store: Store, folder: str, shard: ShardFile) -> Iterator[tuple[list[bytes], list[bytes]]]:
    """Keys and encoded rows of a shard in a full backup, some at a time. Trust them only after the end, since
    BackupDamaged may come as late as that."""
    name = f"{folder}/{file_of(shard.shard_id)}"
    hashed, rest, count, begun, last = hashlib.sha256(), b"", 0, False, b""
    try:
        for piece in store.read(name):
            hashed.update(piece)
            rest += piece
            if not begun:
                if len(rest) < len(FIRST_LINE):
                    continue
                if not rest.startswith(FIRST_LINE):
                    raise ValueError("it does not begin like a file of rows")
                begun, rest = True, rest[len(FIRST_LINE) :]
            keys, rows, end = split_rows(rest)
            rest = rest[end:]
            if keys:
                if keys[0] <= last:
                    raise ValueError("its keys are not in order")
                last, count = keys[-1], count + len(keys)
                yield keys, rows
        if rest or not begun or hashed.hexdigest() != shard.sha256 or count != shard.rows:
            raise ValueError("it does not match its checksum")
    except StoreFailed:
        raise
    except (ValueError, OSError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        raise BackupDamaged(f"the archive in {store.place} is damaged: {name}: {reason}") from error
