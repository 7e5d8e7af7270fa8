"""What a simulated cluster really had at each time, and the comparison of restores with it.

The model reads the rows of replicas and the state of the coordinators as entries are applied. It uses neither the
histories of shards nor anything that an archiver has seen.
"""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import NamedTuple

from flotta_backup.format import files
from flotta_backup.format.manifest import decode
from flotta_backup.pitr.as_of import BackupAsOf
from flotta_backup.pitr.plan import Wanted, make_plan, newest_ms
from flotta_backup.pitr.reading import ArchiveReader
from flotta_backup.pitr.restore_points import RestorePoint, parse_restore_point
from flotta_backup.stores.store import Store
from flotta_cluster.permissions import ANONYMOUS, Right
from flotta_consensus.api import LogEntry
from flotta_sim.checkers import SafetyViolation
from flotta_storage.core.keys import DATA_PREFIX
from flotta_storage.core.rows import header_of, value_of

from tests.simulation.worlds.cluster.world import ClusterWorld

KEYS = tuple(b"key-%d" % number for number in range(8))
LINKED_KEYS = tuple(b"linked-%d" % number for number in range(4))  # transactions give all of them the same value
SKEW_MS = 500  # between the clocks of machines, and from the stamp of a coordinator's entry to its commit
MEMORY = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None


class Write(NamedTuple):
    """Its group time is between `earliest_ms` and `time_ms`: a deletion leaves none in the rows."""

    earliest_ms: int
    time_ms: int
    committed_ms: int
    value: bytes | None
    version: int


class Restored(NamedTuple):
    """`until_ms`: the time that the outcome names. Rows and whether anonymous clients may read, by table id."""

    until_ms: int
    rows: dict[str, dict[bytes, bytes]]
    is_open: dict[str, bool]
    names: dict[str, str]
    remarks: str
    listed: Collection[str]  # the tables that any catalog or manifest names
    splits: int  # tables whose rows were divided among more shards than their full backup has

    @property
    def early_ms(self) -> int:
        """Where it ends instead, because the archive lacks a part of a transaction; 0: it does not."""
        return self._remarked_ms("so changes from (.+?) on may be missing")

    @property
    def late_ms(self) -> int:
        """The last change that was added to complete a transaction; 0: there is none."""
        return self._remarked_ms("some changes up to (.+?) are included")

    @property
    def listed_ms(self) -> int:
        """The time of its list of tables. A table that was created later may be missing."""
        return self._remarked_ms("tables that were created after (.+?) may be missing") or self.until_ms

    def _remarked_ms(self, pattern: str) -> int:
        match = re.search(pattern, self.remarks)
        return parse_restore_point(match[1]).ms if match else 0


def restore(store: Store, until_ms: int | None) -> Restored:
    """Of all tables. Raises what a restore raises."""
    reader = ArchiveReader(store)
    named = RestorePoint(until_ms or newest_ms(reader.survey()))
    with tempfile.TemporaryDirectory(dir=MEMORY) as folder:
        wanted = Wanted(named if until_ms else None, named)
        making = BackupAsOf(reader, Path(folder), wanted)
        for _ in making.steps():
            pass
        coverage = reader.survey(wanted.until_ms)
        splits = sum(table.num_shards > len(table.starts) for table in make_plan(coverage, wanted).tables)
        restored = Restored(named.ms, {}, {}, {}, making.lacking, coverage.timeline.lives.keys(), splits)
        for table in decode(making.document).tables:
            pieces = (rows for shard in table.shards for rows in files.read_rows(Path(folder), shard))
            restored.rows[table.table_id] = {row.key: row.value for rows in pieces for row in rows}
            right = table.options.get("rights", {}).get(ANONYMOUS, {}).get("right")
            restored.is_open[table.table_id], restored.names[table.table_id] = right != "none", table.name
    return restored


class ArchiveModel:
    def __init__(self, cluster: ClusterWorld) -> None:
        self._cluster = cluster
        self._writes: dict[str, dict[bytes, list[Write]]] = {}  # by table id
        self._applied: dict[int, tuple[int, int]] = {}  # the greatest index and its group time, by group
        self._tables: list[tuple[int, dict[str, bool]]] = []  # from when which tables exist, and whether each is open
        cluster.observer.on_applied = self._shard_applied
        cluster.coordination.on_applied = self._coordinator_applied

    def _shard_applied(self, node: int, group: int, entries: Sequence[LogEntry]) -> None:
        self._cluster.shard_rules.applied(node, group, entries)
        replica = next(one for one in self._cluster.storages if one.number == node).table.of_group(group)
        state = replica.state() if replica is not None else None
        index, before_ms = self._applied.get(group, (0, 0))
        if replica is None or state is None or replica.machine.applied_index() <= index:
            return
        time_ms, now_ms = replica.machine.group_time_ms(), self._cluster.world.wall_ms
        self._applied[group] = replica.machine.applied_index(), time_ms
        for key in filter(state.owns, KEYS + LINKED_KEYS):
            writes = self._writes.setdefault(state.table, {}).setdefault(key, [])
            row, last = replica.machine.view().get(DATA_PREFIX + key), writes[-1] if writes else None
            if row is not None and (last is None or (header := header_of(row)).version > last.version):
                header = header_of(row)
                changed_ms = time_ms if key in LINKED_KEYS else header.update_ms  # a part's rows are dated by its vote
                writes.append(Write(header.update_ms, changed_ms, now_ms, value_of(row), header.version))
            elif row is None and last is not None and last.value is not None:
                writes.append(Write(before_ms if len(entries) > 1 else time_ms, time_ms, now_ms, None, last.version))

    def _coordinator_applied(self, node: int, group: int, entries: Sequence[LogEntry]) -> None:
        self._cluster.map_rules.applied(node, group, entries)
        state = self._cluster.map_rules.newest
        grants = state.credentials[ANONYMOUS].grants if ANONYMOUS in state.credentials else ()
        closed = {grant.scope for grant in grants if grant.right == Right.NONE}
        tables = {table_id: table_id not in closed for table_id, table in state.tables.items() if not table.dropping}
        if not self._tables or tables != self._tables[-1][1]:
            self._tables.append((self._cluster.world.wall_ms, tables))

    def _tables_between(self, from_ms: int, until_ms: int) -> list[dict[str, bool]]:
        """Every state of the tables that there was in this period."""
        first = max((at for at, (time_ms, _) in enumerate(self._tables) if time_ms < from_ms), default=0)
        return [tables for time_ms, tables in self._tables[first:] if time_ms <= until_ms]

    def check(self, restored: Restored, *, is_newest: bool) -> None:
        """The newest state may have later changes than its time, and lack those that its outcome names."""
        until_ms, count = restored.until_ms, self._cluster.world.transcript.count
        last_ms = self._cluster.world.wall_ms if is_newest else until_ms
        states = self._tables_between(until_ms - SKEW_MS, last_ms + SKEW_MS)
        what = f"the restore to {'the newest state, ' * is_newest}{until_ms}"
        listed = self._tables_between(restored.listed_ms - SKEW_MS, last_ms + SKEW_MS)
        for table_id in sorted(set.intersection(*map(set, listed)) - restored.rows.keys()) if listed else ():
            is_unknown = table_id not in restored.listed and table_id not in self._tables[-1][1]  # a documented limit
            if not is_unknown and not (is_newest and "is left out" in restored.remarks and table_id != "default"):
                raise SafetyViolation(f"{what} lacks the table {table_id}{restored.remarks}")
        for table_id, rows in restored.rows.items():
            was_open = {tables[table_id] for tables in states if table_id in tables}
            is_excused = f"; {restored.names[table_id]} has only the changes" in restored.remarks
            if restored.is_open[table_id] and was_open == {False} and not is_excused:
                raise SafetyViolation(f"{what} opens {table_id}, which was closed then")
            if not restored.is_open[table_id] and was_open == {True}:
                count("restores_closed")
                if "cannot prove the permissions" not in restored.remarks and not is_newest:
                    raise SafetyViolation(f"{what} closes {table_id} without a word")
            if len({rows.get(key) for key in LINKED_KEYS}) > 1:
                raise SafetyViolation(f"{what}: {table_id} has half a transaction: {rows}{restored.remarks}")
            complete_ms = 0 if is_excused else restored.early_ms or until_ms
            end_ms = max(last_ms + SKEW_MS * is_newest, restored.late_ms + 1)
            for key in KEYS + LINKED_KEYS:
                allowed = self._values(table_id, key, complete_ms, end_ms)
                if rows.get(key) not in allowed:
                    writes = self._writes[table_id][key][-6:]
                    raise SafetyViolation(f"{what}: {table_id} has {key}={rows.get(key)}, not {allowed}; {writes}")
        count("restores_compared")

    def _values(self, table_id: str, key: bytes, until_ms: int, last_ms: int) -> list[bytes | None]:
        """The value at that group time. A write that was not yet acknowledged then may be missing."""
        values: list[bytes | None] = [None]
        for write in self._writes.get(table_id, {}).get(key, ()):
            if write.time_ms < until_ms and write.committed_ms < until_ms:
                values = [write.value]
            elif write.earliest_ms < last_ms:
                values.append(write.value)
        return values
