"""Makes an ordinary backup of some tables from an archive: as they were at a moment, or in their newest state.

1. Find out whether the archive has every change before the moment (`planning.py`). Nothing is written before that. The
   newest state may lack changes.
2. Keep the newest of these changes for each key (`newest_rows.py`).
3. Write the rows of the full backup with these changes, one shard after the other.

Everything here blocks; the work is a generator, so that it can be cancelled between two steps.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Generator, Iterator
from pathlib import Path
from shutil import disk_usage
from typing import Final

from flotta_cluster.errors import PreconditionFailed, Unavailable
from flotta_proto.flotta.archive_pb2 import ShardBlock
from flotta_proto.flotta.storage_pb2 import ShardChanges

from flotta_backup.format import files
from flotta_backup.format.manifest import Manifest, SavedTable, ShardFile, encode
from flotta_backup.format.names import ShardKey
from flotta_backup.pitr import reading
from flotta_backup.pitr.newest_rows import Chunk, NewestRows
from flotta_backup.pitr.plan import PlannedShard, PlannedTable
from flotta_backup.pitr.planning import STEP_BYTES, Plan, Wanted, make_plan
from flotta_backup.stores.store import Store

HELD_BYTES_MAX: Final = 128 << 20  # changes in memory, of all shards


class BackupAsOf:
    """The backup grows in the folder `growing`. After all steps, `document` is its manifest, and `lacking` the end of a
    sentence about changes that are missing, or may be. `written` counts those of the `shards` that are complete.
    `rows_max`: of tables that were larger in their full backup only about so many rows, those with the first keys of
    each shard; `cut` are the names of these tables."""

    def __init__(self, store: Store, growing: Path, wanted: Wanted, rows_max: int | None = None) -> None:
        self._store = store
        self._growing = growing
        self._wanted = wanted
        self._rows_max = rows_max
        self.document = b""
        self.lacking = ""
        self.cut: set[str] = set()
        self.shards = self.written = 0

    def steps(self) -> Generator[None, None, None]:
        """PreconditionFailed if the archive lacks something that a table needs, or the disk lacks room."""
        plan = yield from make_plan(self._store, self._wanted)
        shards = {
            _key(table, one): _GrowingShard(one, self._growing, self._last_key(table, one))
            for table in plan.tables
            for one in table.shards
        }
        if self._rows_max is None:
            _check_room(self._growing, sum(one.start.shard.file_bytes for table in plan.tables for one in table.shards))
        self.shards = len(shards)
        yield from self._sort(shards, plan.since_ms)
        made = []
        for table in plan.tables:
            saved: list[ShardFile] = []
            for one in table.shards:
                yield from shards.pop(_key(table, one)).write(self._store, self._growing, saved)
                self.written += 1
            made.append(_with_shards(table.saved, saved))
        self.document = encode(self._manifest(plan, made))
        self.lacking = plan.lacking

    def _last_key(self, table: PlannedTable, one: PlannedShard) -> bytes | None:
        """The last key that is wanted; None: all are."""
        if self._rows_max is None:
            return None
        left = max(1, self._rows_max // len(table.shards))
        if one.start.shard.rows > left:
            self.cut.add(table.saved.name)
            for keys, _ in reading.full_rows(self._store, one.start.folder, one.start.shard):
                if len(keys) >= left:
                    return keys[left - 1]
                left -= len(keys)
        return None

    def _sort(self, shards: dict[ShardKey, _GrowingShard], since_ms: int) -> Generator[None, None, None]:
        """Read all changes. Blocks that do not follow yet are read again."""
        size = held = 0
        while any(shard.lacks_changes for shard in shards.values()):
            goes_on = False
            for name in reading.contents(self._store).changes:
                if name.upto_ms < since_ms or name.from_ms >= self._wanted.until_ms:
                    continue
                try:
                    for block in reading.blocks(self._store, name):
                        told = block.shard
                        shard = shards.get(ShardKey(told.table_id, told.shard_index, told.shard_count))
                        size += len(told.changes)
                        if shard is not None and (added := shard.add(told, self._wanted.until_ms)) is not None:
                            goes_on, held = True, held + added
                            if held > HELD_BYTES_MAX:
                                held = _free([one.newest for one in shards.values()])
                        if size >= STEP_BYTES:
                            size = 0
                            yield
                except (ValueError, FileNotFoundError):
                    continue  # the plan does without damaged files; a joined one is found next time
            if not goes_on:
                raise Unavailable(f"files in {self._store.place} were deleted meanwhile; order the restore again")

    def _manifest(self, plan: Plan, tables: list[SavedTable]) -> Manifest:
        times = {"begun_ms": self._wanted.named.ms, "ended_ms": self._wanted.named.ms}
        return Manifest(
            cluster_id=plan.cluster_id, map_version=plan.map_version, **times, tables=tables, has_rights=True
        )


class _GrowingShard:
    """A shard, and the changes that it has got so far. Without the keys after `last`, unless it is None."""

    def __init__(self, planned: PlannedShard, growing: Path, last: bytes | None) -> None:
        self._start = planned.start
        self._last = last
        self._upto = planned.upto
        self._revision = planned.start.shard.revision
        self._time_ms = planned.start.shard.group_time_ms
        self.newest = NewestRows(growing / f"{planned.start.shard.file}.changes")

    @property
    def lacks_changes(self) -> bool:
        return self._revision < self._upto

    def add(self, block: ShardBlock, until_ms: int) -> int | None:
        """How many more bytes are held; None if the block does not continue the shard."""
        if not self.lacks_changes or not block.after <= self._revision < block.upto:
            return None
        before, changes = self.newest.held_bytes, ShardChanges.FromString(block.changes).changes
        if self._last is not None:
            for change in changes:
                wanted = [row for row in change.rows if row.key <= self._last]
                del change.rows[:]
                change.rows.extend(wanted)
        time_ms = self.newest.add(changes, self._revision, until_ms)
        self._revision, self._time_ms = block.upto, max(self._time_ms, time_ms)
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


def _key(table: PlannedTable, one: PlannedShard) -> ShardKey:
    return ShardKey(table.saved.table_id, one.start.shard.shard_index, one.start.shard.shard_count)


def _free(shards: list[NewestRows]) -> int:
    """Free at least half of the memory. Returns how many bytes are still held."""
    while (held := sum(shard.held_bytes for shard in shards)) > HELD_BYTES_MAX // 2:
        most = max(shards, key=lambda shard: shard.held_bytes)
        if most.held_bytes < 2 * most.measure():
            most.write_run()
    return held


def _check_room(growing: Path, needed: int) -> None:
    """The archiver may need the same disk, so it is not filled up if that can be foreseen."""
    free = disk_usage(growing)[2]
    if free < needed:
        text = f"{growing.parent} has {free >> 20} MiB left, and the restore needs at least {needed >> 20} MiB there"
        raise PreconditionFailed(f"{text} for a while")


def _with_shards(table: SavedTable, shards: list[ShardFile]) -> SavedTable:
    facts = table.model_dump(exclude={"shards", "num_shards"})
    return SavedTable(**facts, num_shards=len(shards), shards=shards)
