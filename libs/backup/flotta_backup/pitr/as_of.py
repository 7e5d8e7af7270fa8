"""Builds an ordinary backup of some tables from an archive, as of a point in time or in their newest state.

1. Prove that the archive has every change before that time (`plan.py`). Nothing is written before that.
2. Keep the newest of these changes for each key (`newest_rows.py`).
3. Write the rows of the full backup with these changes, one shard after the other.

If a file turns out to be damaged, all this is repeated without it: an older full backup or a second archiver's file may
replace it.

Everything here blocks; the work is a generator, so that it can be cancelled between two steps.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Generator, Iterator, Mapping
from pathlib import Path
from shutil import disk_usage
from typing import Final

from flotta_cluster.errors import PreconditionFailed, Unavailable
from flotta_proto.flotta.archive_pb2 import ShardBlock, Span, Summary
from flotta_proto.flotta.storage_pb2 import ShardChanges

from flotta_backup.format import files
from flotta_backup.format.manifest import Manifest, SavedTable, ShardFile, encode
from flotta_backup.format.names import ShardKey
from flotta_backup.format.summary import key_of
from flotta_backup.pitr import reading
from flotta_backup.pitr.coverage import ChainStart
from flotta_backup.pitr.newest_rows import Chunk, NewestRows
from flotta_backup.pitr.plan import Plan, PlannedTable, Wanted, make_plan
from flotta_backup.pitr.reading import ArchiveReader, FileCorrupt
from flotta_backup.stores.store import Store

STEP_BYTES: Final = 4 << 20
HELD_BYTES_MAX: Final = 128 << 20  # changes in memory, of all shards


class BackupAsOf:
    """The backup grows in the folder `growing`. After all steps, `document` is its manifest, `lacking` the end of a
    sentence with the plan's remarks, and `damaged` what is wrong with files, by name. `written` counts those of the
    `shards` that are complete. `rows_max`: of tables that were larger in their full backup only about so many rows,
    those with the first keys of each shard; `cut` are the names of these tables."""

    def __init__(self, reader: ArchiveReader, growing: Path, wanted: Wanted, rows_max: int | None = None) -> None:
        self._reader = reader
        self._store = reader.store
        self._growing = growing
        self._wanted = wanted
        self._rows_max = rows_max
        self.document = b""
        self.lacking = ""
        self.damaged: Mapping[str, str] = {}
        self.cut: set[str] = set()
        self.shards = self.written = 0

    def steps(self) -> Generator[None, None, None]:
        """PreconditionFailed if the archive lacks something that a table needs, or the disk lacks room."""
        while not self.document:
            coverage = self._reader.survey()
            plan = make_plan(coverage, self._wanted)
            self.damaged, self.lacking = coverage.damaged, "".join(f"; {remark}" for remark in plan.remarks)
            yield
            try:
                yield from self._write(plan)
            except FileCorrupt as error:
                self._reader.distrust(error.file, error.why)
                for path in self._growing.glob("*.rows*"):
                    path.unlink()
                yield from self._check_full_backups(plan)

    def _write(self, plan: Plan) -> Generator[None, None, None]:
        shards = {
            _key(table, start): _GrowingShard(start, self._growing, self._last_key(table, start), self._wanted.until_ms)
            for table in plan.tables
            for start in table.starts
        }
        if self._rows_max is None:
            _check_free_space(
                self._growing, sum(start.shard.file_bytes for table in plan.tables for start in table.starts)
            )
        self.shards, self.written = len(shards), 0
        yield from self._sort(shards)
        tables = []
        for table in plan.tables:
            saved: list[ShardFile] = []
            for start in table.starts:
                yield from shards.pop(_key(table, start)).write(self._store, self._growing, saved)
                self.written += 1
            tables.append(table.listed.with_shards(saved))
        self.document = encode(manifest_of(plan, self._wanted, tables))

    def _check_full_backups(self, plan: Plan) -> Generator[None, None, None]:
        """Finds all damaged files of rows at once, since each would cost another attempt."""
        for start in (start for table in plan.tables for start in table.starts):
            try:
                for _ in reading.full_rows(self._store, start.folder, start.shard):
                    yield
            except FileCorrupt as error:
                self._reader.distrust(error.file, error.why)

    def _last_key(self, table: PlannedTable, start: ChainStart) -> bytes | None:
        """The last key that is wanted; None: all are."""
        if self._rows_max is None:
            return None
        left = max(1, self._rows_max // len(table.starts))
        if start.shard.rows > left:
            self.cut.add(table.listed.name)
            for keys, _ in reading.full_rows(self._store, start.folder, start.shard):
                if len(keys) >= left:
                    return keys[left - 1]
                left -= len(keys)
        return None

    def _sort(self, shards: dict[ShardKey, _GrowingShard]) -> Generator[None, None, None]:
        """Read the changes. Files whose blocks do not follow yet are read again."""
        size = held = 0
        while lacking := [key for key, shard in shards.items() if shard.lacks_changes]:
            goes_on = False
            for file in self._reader.survey().changes:
                spans = Summary.FromString(file.summary).spans
                if not sum(shards[key].needs(span) for span in spans if (key := key_of(span)) in shards):
                    continue
                try:
                    for block in reading.blocks(self._store, file.name):
                        shard = shards.get(key_of(block.shard))
                        size += len(block.shard.changes)
                        if shard is not None and (added := shard.add(block.shard)) is not None:
                            goes_on, held = True, held + added
                            if held > HELD_BYTES_MAX:
                                held = _free([one.newest for one in shards.values()])
                        if size >= STEP_BYTES:
                            size = 0
                            yield
                except FileNotFoundError:
                    goes_on = True  # the next survey has the joined file
                except FileCorrupt:
                    if not file.damage:  # otherwise the plan uses only the part before the damage
                        raise
            if not goes_on and all(shards[key].lacks_changes for key in lacking):
                raise Unavailable(f"files in {self._store.place} were deleted meanwhile; start the restore again")


def manifest_of(plan: Plan, wanted: Wanted, tables: list[SavedTable]) -> Manifest:
    return Manifest(
        cluster_id=plan.cluster_id,
        map_version=plan.map_version,
        begun_ms=wanted.named.ms,
        ended_ms=wanted.named.ms,
        tables=tables,
        has_rights=True,
        credentials=plan.credentials,
    )


class _GrowingShard:
    """A shard, and the changes before `until_ms` that it has got so far. Without the keys after `last`, unless it is
    None."""

    def __init__(self, start: ChainStart, growing: Path, last: bytes | None, until_ms: int) -> None:
        self._start = start
        self._last = last
        self._until_ms = until_ms
        self._upto = start.upto
        self._revision = start.shard.revision
        self._time_ms = start.shard.group_time_ms
        self.newest = NewestRows(growing / f"{start.shard.file}.changes")

    @property
    def lacks_changes(self) -> bool:
        return self._revision < self._upto

    def needs(self, span: Span) -> bool:
        """Whether the span has the shard's next change. If that is too late, the shard is complete."""
        is_next = self.lacks_changes and span.after <= self._revision < span.upto
        if is_next and span.first_ms >= self._until_ms:
            self._upto = self._revision
        return is_next and self.lacks_changes

    def add(self, block: ShardBlock) -> int | None:
        """How many more bytes are held; None if the block does not continue the shard."""
        if not self.lacks_changes or not block.after <= self._revision < block.upto:
            return None
        before, changes = self.newest.held_bytes, ShardChanges.FromString(block.changes).changes
        if self._last is not None:
            for change in changes:
                wanted = [row for row in change.rows if row.key <= self._last]
                del change.rows[:]
                change.rows.extend(wanted)
        time_ms = self.newest.add(changes, self._revision, self._until_ms)
        self._revision, self._time_ms = block.upto, max(self._time_ms, time_ms)
        if block.last_ms >= self._until_ms:
            self._upto = self._revision
        return self.newest.held_bytes - before

    def write(self, store: Store, growing: Path, made: list[ShardFile]) -> Generator[None, None, None]:
        """Write the rows of the full backup with all changes, and add the file to `made`."""
        saved, size, count = self._start.shard, 0, 0
        old = reading.full_rows(store, self._start.folder, saved)
        if self._last is not None:
            old = _up_to(self._last, old)
        file = files.RowFile(growing / saved.file)
        try:
            for rows in self.newest.over(old) if self.newest else (rows for _, rows in old):
                piece = b"".join(rows)
                file.write(piece)
                count += len(rows)
                size += len(piece)
                if size >= STEP_BYTES:
                    size = 0
                    yield
            sha256 = file.finish()
        finally:
            file.close()
            self.newest.remove()
        facts = {"revision": self._revision, "group_time_ms": self._time_ms, "rows": count, "sha256": sha256}
        made.append(saved.model_copy(update={**facts, "file_bytes": file.file_bytes}))


def _up_to(last: bytes, rows: Iterator[Chunk]) -> Iterator[Chunk]:
    for keys, encoded in rows:
        end = bisect_right(keys, last)
        yield keys[:end], encoded[:end]
        if end < len(keys):
            return


def _key(table: PlannedTable, start: ChainStart) -> ShardKey:
    return ShardKey(table.listed.table_id, start.shard.shard_index, start.shard.shard_count)


def _free(shards: list[NewestRows]) -> int:
    """Free at least half of the memory. Returns how many bytes are still held."""
    while (held := sum(shard.held_bytes for shard in shards)) > HELD_BYTES_MAX // 2:
        most = max(shards, key=lambda shard: shard.held_bytes)
        if most.held_bytes < 2 * most.measure():
            most.write_run()
    return held


def _check_free_space(growing: Path, needed: int) -> None:
    """The archiver may need the same disk, so it is not filled up if that can be foreseen."""
    free = disk_usage(growing)[2]
    if free < needed:
        text = f"{growing.parent} has {free >> 20} MiB left, and the restore needs at least {needed >> 20} MiB there"
        raise PreconditionFailed(f"{text} temporarily")
