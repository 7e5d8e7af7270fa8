"""Decides from which full backup and up to which revision each shard is restored to a moment. Pure.

A moment has every change before it. Each shard begins with its newest rows in a full backup that has no later change,
and goes on without a known gap. Tables have the names, options and rights that were last told before the moment.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from flotta_cluster.errors import PreconditionFailed
from flotta_cluster.wording import name_some
from flotta_proto.flotta.archive_pb2 import Round, ShardBlock

from flotta_backup.format.manifest import Manifest, SavedTable
from flotta_backup.format.names import ShardKey
from flotta_backup.pitr.archived_shard import NEVER, ArchivedShard, BlockSpan, ChainStart, ChainState
from flotta_backup.pitr.moments import Moment

CLOCKS_DIFFER_MS: Final = 600_000


class NotYet(PreconditionFailed):
    """The archive may soon have the changes that are missing."""


@dataclass(frozen=True, slots=True)
class PlannedShard:
    """The rows in a full backup, and all changes from there up to the revision `upto`."""

    start: ChainStart
    upto: int


@dataclass(frozen=True, slots=True)
class PlannedTable:
    saved: SavedTable  # as it was at the moment
    shards: Sequence[PlannedShard]  # by index


class Planner:
    """Give it the blocks that the archive has since `since_ms`, until `is_settled`.

    `moment` None: the newest state of each shard. Otherwise `named` is that moment. `fulls`: the manifests of all full
    backups, by folder."""

    def __init__(
        self, moment: Moment | None, named: Moment, fulls: Mapping[str, Manifest], tables: Iterable[SavedTable]
    ) -> None:
        self._until_ms = NEVER if moment is None else moment.ms
        self._named = named
        self._tables = list(tables)
        self._ways: dict[str, list[list[ArchivedShard]]] = {}  # by table id; each has all keys of the table
        self._first_ms: dict[str, int] = {}  # end of the first full backup of each table
        self._shards: dict[ShardKey, ArchivedShard] = {}
        self._holes: list[tuple[int, int]] = []
        self._there: Collection[str] = {table.table_id for table in self._tables}  # ids in the newest catalog
        self._listed_ms = 0  # time of that catalog
        for table in self._tables:
            self._find_ways(table, fulls)

    @property
    def since_ms(self) -> int:
        """No change with an earlier group time is needed."""
        return min((one.start.begun_ms for one in self._shards.values()), default=NEVER) - CLOCKS_DIFFER_MS

    @property
    def is_settled(self) -> bool:
        """The plan needs no further blocks."""
        return all(
            any(_verdict(way) is ChainState.WHOLE for way in ways)
            or all(_verdict(way) is ChainState.GAP for way in ways)
            for ways in self._ways.values()
        )

    def add(self, block: ShardBlock) -> None:
        shard = self._shards.get(ShardKey(block.table_id, block.shard_index, block.shard_count))
        if shard is not None:
            shard.add(BlockSpan(block.after, block.upto, block.first_ms, block.last_ms))

    def list_tables(self, table_ids: Collection[str], time_ms: int) -> None:
        """These tables exist from here on. Nobody knows the last changes of one that was dropped."""
        self._there, self._listed_ms = table_ids, time_ms

    def end_round(self, told: Round) -> None:
        late = {ShardKey(one.table_id, one.shard_index, one.shard_count): one for one in told.behind}
        for key, shard in self._shards.items():
            behind = late.get(key)
            if behind is not None:
                shard.behind(behind.since_ms, told.time_ms, behind.why)
            if key.table_id in self._there and (behind is None or behind.since_ms >= self._until_ms):
                shard.complete(told.time_ms)

    def lose(self, from_ms: int, upto_ms: int, why: str) -> None:
        """A part of the archive cannot be read, with changes of this period."""
        for shard in self._shards.values():
            if from_ms < self._until_ms:
                shard.behind(from_ms, upto_ms, why, is_lost=True)

    def skip(self, from_ms: int, upto_ms: int) -> None:
        """There are no files for this period: nobody archived, or they were deleted."""
        if from_ms < self._until_ms:
            self._holes.append((from_ms, upto_ms))

    def tables(self) -> list[PlannedTable]:
        """PreconditionFailed if a table cannot be restored to the moment."""
        found: list[PlannedTable] = []
        refused: dict[str, str] = {}
        is_late = True
        for table in self._tables:
            ways = self._ways[table.table_id]
            way = self._way(table)
            if way is None:
                refused[table.name] = self._refusal(table, ways)
                is_late = is_late and self._is_late(table.table_id)
            else:
                found.append(PlannedTable(table, [PlannedShard(one.start, one.needed) for one in way]))
        if refused:
            others = f"; you can restore {name_some([one.saved.name for one in found])}" if found else ""
            raise (NotYet if is_late else PreconditionFailed)(next(iter(refused.values())) + others)
        return found

    def lacking(self) -> str:
        """The end of a sentence about tables whose newest changes are missing, or may be; empty if there are none."""
        said = ""
        for from_ms, upto_ms in self._holes:
            # A shard with a later change lacks nothing: its blocks follow each other.
            if names := [
                table.name
                for table in self._tables
                if any(one.last_ms < from_ms and one.start.begun_ms < upto_ms for one in self._way(table) or ())
            ]:
                period = f"from {self._named.beside(from_ms)} to {self._named.beside(upto_ms, up=True)}"
                said += (
                    f"; the archive has no files {period}: if some were deleted, {name_some(names)} may lack changes"
                )
        for table in self._tables if self._until_ms == NEVER else ():
            lacks = [(found[0], one.why) for one in self._ways[table.table_id][0] if (found := one.lacks) is not None]
            if lacks:
                since_ms, why = min(lacks)
                said += f"; {table.name} lacks changes since {self._named.beside(since_ms)}{_because(why)}"
        return said

    def _find_ways(self, table: SavedTable, fulls: Mapping[str, Manifest]) -> None:
        saved = sorted(
            (made.begun_ms, folder, made.ended_ms, one)
            for folder, made in fulls.items()
            for one in made.tables
            if one.table_id == table.table_id
        )
        ways: dict[int, dict[int, ArchivedShard]] = {}
        later_ms: int | None = None
        for begun_ms, folder, ended_ms, one in reversed(saved):
            way = ways.setdefault(one.num_shards, {})
            rebased_ms = NEVER if later_ms is None and one.num_shards != table.num_shards else later_ms
            for shard in one.shards:
                if shard.shard_index not in way and shard.group_time_ms < self._until_ms:
                    start = ChainStart(folder, begun_ms, shard)
                    way[shard.shard_index] = ArchivedShard(start, self._until_ms, rebased_ms)
            later_ms = self._first_ms[table.table_id] = ended_ms
        whole = [[way[index] for index in range(count)] for count, way in ways.items() if len(way) == count]
        self._ways[table.table_id] = whole
        self._shards |= {
            ShardKey(table.table_id, one.start.shard.shard_index, one.start.shard.shard_count): one
            for way in whole
            for one in way
        }

    def _way(self, table: SavedTable) -> list[ArchivedShard] | None:
        """The shards from which the table is restored; None: it cannot be."""
        ways = self._ways[table.table_id]
        return next((one for one in ways if self._until_ms == NEVER or _verdict(one) is ChainState.WHOLE), None)

    def _is_late(self, table_id: str) -> bool:
        """Whether nothing is missing but the newest changes."""
        ways = self._ways[table_id]
        return bool(ways) and not self._is_dropped(table_id) and all(one.lacks is None for one in ways[0])

    def _is_dropped(self, table_id: str) -> bool:
        """A catalog from before the table's first full backup may lack it because it is new."""
        return table_id not in self._there and self._listed_ms > self._first_ms[table_id]

    def _refusal(self, table: SavedTable, ways: list[list[ArchivedShard]]) -> str:
        text = f"{table.name} cannot be restored to {self._named}"
        if table.table_id not in self._first_ms:
            return f"{text}: the archive has no full backup of it yet"
        if not ways:
            first = self._named.beside(self._first_ms[table.table_id], up=True)
            return f"{text}: its first full backup is of {first}; choose that moment or a later one"
        lacks = [(*found, one.why) for one in ways[0] if (found := one.lacks) is not None]
        since_ms = min((begin for begin, _, _ in lacks), default=0)
        if ended := [(end, why) for _, end, why in lacks if end is not None]:
            end, why = max(ended)
            period = f"from {self._named.beside(since_ms)} to {self._named.beside(end, up=True)}"
            return f"{text}: the archive lacks its changes {period}{_because(why)}; choose a moment before or after"
        if lacks:
            why = next(why for begin, _, why in lacks if begin == since_ms)
            return f"{text}: the archive lacks its changes since {self._named.beside(since_ms)}{_because(why)}"
        reached_ms = min(max(one.told_ms, one.last_ms) for one in ways[0])
        reached = self._named.beside(reached_ms)
        why = ", and it was dropped soon after" if self._is_dropped(table.table_id) else ""
        return f"{text}: the archive has its changes only up to {reached}{why}; choose that moment or an earlier one"


def _verdict(way: Sequence[ArchivedShard]) -> ChainState:
    found = {one.verdict for one in way}
    return next(one for one in (ChainState.GAP, ChainState.OPEN, ChainState.WHOLE) if one in found)


def _because(why: str) -> str:
    return f" ({why})" if why else ""
