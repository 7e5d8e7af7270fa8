"""Reads an archive: what its files prove, their blocks, and the rows of a full backup. Everything here blocks.

An archiver may join or delete files at the same time. If `blocks` raises a FileNotFoundError, list the files again,
since a joined file appears before its parts are deleted.
"""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Final

from flotta_cluster.errors import PreconditionFailed, Unavailable
from flotta_cluster.text_format import name_some
from flotta_proto.flotta.archive_pb2 import Block, Summary
from flotta_runtime.saved_rows import RowBlock

from flotta_backup.format import frames
from flotta_backup.format.catalog import tables_in
from flotta_backup.format.files import FIRST_LINE, BackupCorrupt
from flotta_backup.format.manifest import MANIFEST_BYTES_MAX, Manifest, ShardFile, decode, file_of
from flotta_backup.format.names import ChangesName, FullBackupName, history_of, parse
from flotta_backup.format.summary import BlockScanner, Summarizer
from flotta_backup.pitr.coverage import ChangesFile, Coverage
from flotta_backup.pitr.histories import Histories
from flotta_backup.pitr.timeline import NEVER, Listing
from flotta_backup.stores.places import in_s3
from flotta_backup.stores.store import Store, StoredFile, StoreFailed

LISTINGS_MAX: Final = 5
S3_READS_AT_ONCE: Final = 16
NEAR_MS: Final = 1_200_000
GROUPS_MS: Final = (86_400_000, 3_600_000, 60_000)

OnCorruption = Callable[[str, str, str], None]
"""(the store's place, the name of a file, what is wrong with it); called in any thread."""


class FileCorrupt(BackupCorrupt):
    """A file of an archive is corrupt."""

    def __init__(self, place: str, name: str, why: str) -> None:
        super().__init__(f"the archive in {place} is corrupt: {name}: {why}")
        self.file = name
        self.why = why


class ForeignArchive(PreconditionFailed):
    """The archive has files of another cluster."""


class ArchiveReader:
    """Reads an archive.

    Files never change, so each is read once, and of a file of changes only its summary. One thread at a time may
    call `survey` or `histories`.
    """

    def __init__(self, store: Store, on_corruption: OnCorruption | None = None) -> None:
        self.store = store
        self._on_corruption = on_corruption
        self._merged: dict[tuple[bytes, ...], bytes] = {}  # summaries of groups of files, by those of their members
        self._known: dict[StoredFile, Manifest | ChangesFile | str] = {}  # str: why a manifest is corrupt
        self._corrupt: dict[str, str] = {}
        self.has_skipped = False

    def distrust(self, name: str, why: str) -> None:
        """Later surveys use only as much of this file as is undamaged. Any thread may call this."""
        self._corrupt[name] = why
        if self._on_corruption is not None:
            self._on_corruption(self.store.place, name, why)

    def survey(self, at_ms: int = NEVER) -> Coverage:
        """The coverage of the history that a restore to this time uses; `NEVER`: the newest. See `histories`."""
        return self.histories().at(at_ms)

    def histories(self, cluster_id: str = "", *, near_ms: int | None = None) -> Histories:
        """Read the histories in the store. Raises ForeignArchive for files of two clusters, or of another cluster.

        A file of an earlier release has no summary, and is read to its end. With `near_ms`, only those around that
        time are, or the newest ones; `has_skipped` then says whether there are others."""
        for _ in range(LISTINGS_MAX):
            files = self.store.files()
            with suppress(FileNotFoundError):  # it was joined with others, or too old
                self._read_new(files, near_ms)
                break
        else:
            raise Unavailable(f"the files in {self.store.place} keep changing; try again")
        known = self._known = {file: self._known[file] for file in files if file in self._known}
        owners = {file.name: content.cluster_id for file, content in known.items() if not isinstance(content, str)}
        _check_owners(self.store.place, owners, cluster_id)
        owner = next(filter(None, owners.values()), "")
        by_history: dict[int, list[StoredFile]] = {}
        for file in files:
            by_history.setdefault(history_of(file.name), []).append(file)
        before, self._merged = self._merged, {}
        coverages: list[Coverage] = []
        superseded_ms = NEVER
        for history in sorted(by_history or [0], reverse=True):
            coverages.insert(0, self._coverage(owner, history, by_history.get(history, ()), superseded_ms, before))
            superseded_ms = min(superseded_ms, coverages[0].begun_ms)
        return Histories(coverages)

    def _coverage(
        self,
        owner: str,
        history: int,
        files: Sequence[StoredFile],
        superseded_ms: int,
        before: Mapping[tuple[bytes, ...], bytes],
    ) -> Coverage:
        known = {file: self._known[file] for file in files if file in self._known}
        full_backups = {
            file.name.partition("/")[0]: content for file, content in known.items() if isinstance(content, Manifest)
        }
        changes = [content for content in known.values() if isinstance(content, ChangesFile)]
        sizes = {file.name: file.size for file in files}
        corrupt_files = {file.name: why for file, why in known.items() if isinstance(why, str)}
        corrupt_files |= {
            str(changes_file.name): changes_file.corruption for changes_file in changes if changes_file.corruption
        }
        for folder, full in full_backups.items():
            for shard in full.shards:
                name = f"{folder}/{shard.file}"
                if name not in sizes:
                    corrupt_files[name] = "it is missing"
                elif sizes[name] != shard.file_bytes:
                    corrupt_files[name] = f"it has {sizes[name]} bytes instead of {shard.file_bytes}"
                elif name in self._corrupt:
                    corrupt_files[name] = self._corrupt[name]
        summaries = self._summaries(changes, GROUPS_MS, before)
        return Coverage(
            owner, sizes, full_backups, changes, corrupt_files, summaries, history=history, superseded_ms=superseded_ms
        )

    def _summaries(
        self, files: Sequence[ChangesFile], widths_ms: Sequence[int], before: Mapping[tuple[bytes, ...], bytes]
    ) -> tuple[bytes, ...]:
        """One for each period of the first width. Each file names every shard, so only periods whose files have
        changed since the last survey are merged again."""
        if not widths_ms:
            return tuple(file.summary for file in files)
        merged = []
        for _, group in groupby(files, lambda file: file.name.from_ms // widths_ms[0]):
            parts = self._summaries(list(group), widths_ms[1:], before)
            summary = parts[0] if len(parts) == 1 else before.get(parts)
            if summary is None:
                summarizer = Summarizer()
                for part in parts:
                    summarizer.add_summary(Summary.FromString(part))
                summary = summarizer.summary().SerializeToString()
            merged.append(self._merged.setdefault(parts, summary))
        return tuple(merged)

    def _read_new(self, files: list[StoredFile], near_ms: int | None) -> None:
        for file, content in list(self._known.items()):
            if file.name in self._corrupt and isinstance(content, ChangesFile) and not content.corruption:
                del self._known[file]
        new = [file for file in files if file not in self._known and not file.name.endswith(".rows")]
        names = {file: name for file in new if isinstance(name := parse(file.name), ChangesName)}
        near_ms = near_ms and min(near_ms, max((name.from_ms for name in names.values()), default=0))
        read = partial(self._read, near_ms=near_ms)
        with ThreadPoolExecutor(S3_READS_AT_ONCE) as pool:
            contents = pool.map(read, new) if in_s3(self.store.place) else map(read, new)
            self._known.update(
                (file, content) for file, content in zip(new, contents, strict=True) if content is not None
            )
        self.has_skipped = any(file not in self._known for file in names)

    def _read(self, file: StoredFile, near_ms: int | None) -> Manifest | ChangesFile | str | None:
        folder, _, inside = file.name.partition("/")
        name = parse(folder)
        if isinstance(name, ChangesName) and not inside:
            is_far = near_ms is not None and not name.from_ms - NEAR_MS < near_ms < name.upto_ms + NEAR_MS
            with suppress(FileCorrupt):
                if is_far and not next(blocks(self.store, name), Block()).HasField("summary"):
                    return None
            summary, corruption = summary_of(self.store, name, None if file.name in self._corrupt else file.size)
            listings = [
                Listing(
                    *(catalog.map_version, catalog.access_version, catalog.time_ms, catalog.until_ms),
                    *(catalog.access_changed_ms, catalog.dated, tables_in(catalog.tables)),
                    sys.intern(catalog.credentials),
                )
                for catalog in summary.catalogs
            ]
            summary.ClearField("catalogs")
            corruption = corruption or self._corrupt.get(file.name, "")
            return ChangesFile(name, summary.cluster_id, summary.SerializeToString(), listings, corruption)
        if not isinstance(name, FullBackupName) or file.name != name.manifest:
            return None
        if file.size > MANIFEST_BYTES_MAX:
            return f"it has more than {MANIFEST_BYTES_MAX} bytes"
        try:
            return decode(b"".join(self.store.read(file.name)))
        except ValueError as error:
            return str(error)


def _check_owners(place: str, owners: Mapping[str, str], cluster_id: str) -> None:
    """Raise ForeignArchive if the archive has files of another cluster, or of several.

    `owners` maps each file to its cluster. File names end with the id of the archiver run that wrote them.
    """
    runs: dict[str, set[str]] = {}
    for file, owner in owners.items():
        if owner and (name := parse(file.partition("/")[0])) is not None:
            runs.setdefault(owner, set()).add(f"*-{name.run}*")
    if len(runs) > 1:
        each = " and ".join(f"{name_some(sorted(patterns))} of cluster {owner}" for owner, patterns in runs.items())
        raise ForeignArchive(f"{place} has files of {len(runs)} clusters: {each}; move all files of one elsewhere")
    if cluster_id and (other := next(iter(runs), cluster_id)) != cluster_id:
        text = f"it belongs to cluster {other}, but this is cluster {cluster_id}"
        raise ForeignArchive(f"{text}: name another folder in the setting archive")


def summary_of(store: Store, name: ChangesName, size: int | None) -> tuple[Summary, str]:
    """A file's summary, and its corruption, if any. The stored summary is trusted if it agrees with `size`."""
    scanner = BlockScanner(name.from_ms)
    corruption = ""
    try:
        for number, frame in enumerate(frames.frames_in(store.read(str(name)))):
            block = frames.block_of(frame)
            expected = len(frames.FIRST_LINE) + len(frame) + block.summary.body_bytes
            for catalog in block.summary.catalogs:
                tables_in(catalog.tables)
            if number == 0 and block.HasField("summary") and size == expected:
                return block.summary, ""
            scanner.add(block)
            if number == 0 and block.HasField("summary") and size is not None and size < expected:
                corruption = "it ends too early"  # also if it ends between two blocks
    except (FileNotFoundError, StoreFailed):
        raise
    except (ValueError, OSError) as error:
        corruption = _why(error)
    return scanner.summary(), corruption


def is_archive(store: Store) -> bool:
    """Whether there is any file of an archive."""
    return any(parse(file.name.partition("/")[0]) is not None for file in store.files())


def blocks(store: Store, name: ChangesName) -> Iterator[Block]:
    """FileCorrupt may come after some blocks."""
    try:
        yield from map(frames.block_of, frames.frames_in(store.read(str(name))))
    except (FileNotFoundError, StoreFailed):
        raise
    except (ValueError, OSError) as error:
        raise FileCorrupt(store.place, str(name), _why(error)) from error


def full_rows(store: Store, folder: str, shard: ShardFile) -> Iterator[tuple[list[bytes], list[bytes]]]:
    """Keys and encoded rows of a shard in a full backup, some at a time. Trust them only after the end, since
    FileCorrupt may come as late as that."""
    name = f"{folder}/{file_of(shard.shard_id)}"
    hashed = hashlib.sha256()
    rest = b""
    count = 0
    begun = False
    last = b""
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
            rows = RowBlock(rest)
            rest = rest[len(rows.encoded) :]
            if keys := rows.keys:
                if keys[0] <= last:
                    raise ValueError("its keys are not in order")
                last, count = keys[-1], count + len(keys)
                yield keys, rows.encoded_rows()
        if rest or not begun or hashed.hexdigest() != shard.sha256 or count != shard.rows:
            raise ValueError("it does not match its checksum")
    except StoreFailed:
        raise
    except (ValueError, OSError) as error:
        raise FileCorrupt(store.place, name, _why(error)) from error


def _why(error: ValueError | OSError) -> str:
    return str(error.strerror if isinstance(error, OSError) else error)
