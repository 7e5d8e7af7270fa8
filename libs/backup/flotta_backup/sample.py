"""Makes a small backup from a large one, or from the newest state of an archive, so that a restore can be tried within
seconds. An archive takes longer: its changes since the last full backup are read.

It has every table, each with one shard and one replica. For a large table it has only the first rows of each shard. It
lacks table permissions, since their credentials exist only in the cluster of the backup. Everything here blocks.

Invariant: its tables are read-only, so no background work, such as a schedule's tick, changes a restored row. Rows
still expire, which `comparison.py` allows for.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flotta_cluster.hashing import shard_name
from flotta_proto.kvdb.coordinator_pb2 import ClusterState
from flotta_runtime.saved_rows import SavedRow, encode_row

from flotta_backup import trials
from flotta_backup.format import armada, armada_manifest, files
from flotta_backup.format.manifest import MANIFEST_FILE, SavedTable, ShardFile, encode, file_of
from flotta_backup.pitr.as_of import BackupAsOf
from flotta_backup.pitr.choice import choose_backup
from flotta_backup.restore_plan import RestoreSpec, targets

SAMPLE_ROWS_MAX: Final = 10_000  # of one table
ROWS_OF_ALL: Final = 200_000  # about so many, if there are many tables
BYTES_MAX: Final = 16 << 20  # of one table, except that each shard has a row


@dataclass(frozen=True, slots=True)
class SampledTable:
    """A table in the sample of a backup.

    `all_rows`: how many rows the table has; None: more than `rows`, but not counted.
    """

    name: str
    rows: int
    all_rows: int | None


@dataclass(frozen=True, slots=True)
class Sample:
    """A small backup made from a large one, for testing a restore.

    `backup` is what `trials.identity` returns. `ended_ms`: the point in time of the rows. `lacking`: the end of a
    sentence about changes that an archive lacks. `corrupt`: corrupt archive files that the restore had to do
    without.
    """

    tables: list[SampledTable]
    backup: str
    ended_ms: int
    lacking: str
    corrupt: Sequence[str] = ()


def make_sample(directory: Path, into: Path, now_ms: int) -> Sample:
    """Make a small backup from the backup or archive in `directory`.

    `into`: the small backup, which must not exist yet. NotFound if there is no large one, Unavailable if
    it cannot be read now, another ServiceError if it cannot be restored; an OSError if there is no room.
    """
    chosen = choose_backup(directory, RestoreSpec(), None, ClusterState(), {}, now_ms)
    source = chosen.path
    cut = set[str]()
    lacking = ""
    corrupt = list[str]()
    if chosen.reader is not None and chosen.wanted is not None:
        source = into.with_name(f"{into.name}-newest")
        making = BackupAsOf(chosen.reader, files.begin(source), chosen.wanted, SAMPLE_ROWS_MAX)
        for _ in making.steps():
            pass
        files.complete(source, making.document)
        cut = making.cut
        lacking = making.lacking
        corrupt = [f"{name}: {why}" for name, why in making.corrupt_files.items()]
    manifest = files.read_manifest(source)
    targets(manifest, RestoreSpec())  # it may have options that this release does not know
    rows_max = min(SAMPLE_ROWS_MAX, max(1, ROWS_OF_ALL // len(manifest.tables)))
    growing = files.begin(into)
    tables = []
    sampled = []
    of_armada = armada.files_of(source)
    if of_armada is not None:
        saved_ms = armada_manifest.finished_ms((source / MANIFEST_FILE).read_bytes(), now_ms)
        manifest = manifest.model_copy(update={"begun_ms": saved_ms, "ended_ms": saved_ms})
    for number, table in enumerate(manifest.tables):
        if of_armada is None:
            made = _save(growing, table, _of_shards(source, table, rows_max), table.group_time_ms)
            all_rows = None if table.name in cut else table.rows
        else:
            first = _FirstRows(armada.saved_rows(source, of_armada[number], manifest.ended_ms), rows_max, BYTES_MAX)
            made = _save(growing, table, first, manifest.ended_ms)
            all_rows = None if first.is_cut else made.rows
        tables.append(made)
        sampled.append(SampledTable(table.name, made.rows, all_rows))
    files.complete(into, encode(manifest.model_copy(update={"tables": tables, "has_rights": True})))
    return Sample(sampled, trials.identity(directory), manifest.ended_ms, lacking, corrupt)


def _of_shards(source: Path, table: SavedTable, rows_max: int) -> Iterator[SavedRow]:
    count = len(table.shards)
    each = rows_max if table.rows <= rows_max else max(1, rows_max // count)
    for shard in table.shards:
        yield from _FirstRows(files.read_rows(source, shard), each, BYTES_MAX // count)


class _FirstRows:
    """The first rows of a file, at least one. Unless it `is_cut`, the file is read to its end, so its checksum is
    compared."""

    def __init__(self, pieces: Iterator[Iterable[SavedRow]], rows_max: int, bytes_max: int) -> None:
        self._pieces = pieces
        self._rows_max = rows_max
        self._bytes_max = bytes_max
        self.is_cut = False

    def __iter__(self) -> Iterator[SavedRow]:
        rows = size = 0
        for piece in self._pieces:
            for row in piece:
                if rows >= self._rows_max or (rows and size + row.size > self._bytes_max):
                    self.is_cut = True
                    return
                rows, size = rows + 1, size + row.size
                yield row


def _save(growing: Path, table: SavedTable, rows: Iterable[SavedRow], group_time_ms: int) -> SavedTable:
    shard_id = shard_name(table.table_id, 0)
    count = 0
    with closing(files.RowFile(growing / file_of(shard_id))) as file:
        for row in rows:
            file.write(encode_row(row))
            count += 1
        sha256 = file.finish()
    shard = ShardFile(
        shard_id=shard_id,
        shard_index=0,
        shard_count=1,
        epoch=1,
        applied_index=0,
        revision=max(1, *(shard.revision for shard in table.shards)),
        group_time_ms=group_time_ms,
        rows=count,
        file_bytes=file.file_bytes,
        sha256=sha256,
    )
    options = {name: value for name, value in table.options.items() if name != "rights"} | {"read_only": True}
    return SavedTable(
        name=table.name, table_id=table.table_id, num_shards=1, replication_factor=1, options=options, shards=[shard]
    )
