"""What an archive has of each table: the newest full backup, and an unbroken chain of changes of each shard. Pure.

Invariants:
- A chain has all changes of its shard from `since` up to `upto`, until the oldest are deleted. `saved` is the end of
  its last block, which the next round stores; nothing has changed between `saved` and `upto`.
- A table has a root only while each of its shards has a chain that continues the rows in the root, so that the table
  can be restored to every moment since the root's end.
- A table that loses its root with a chain has an open gap until its next root.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from flotta_backup.format.names import ShardKey


@dataclass(slots=True)
class Chain:
    since: int
    upto: int
    saved: int
    covered_ms: int  # all changes that were acknowledged before this moment are in the chain or before it


@dataclass(slots=True)
class Root:
    """A complete full backup. Its times are those of its manifest."""

    name: str
    begun_ms: int
    ended_ms: int


@dataclass(slots=True)
class Gap:
    """A period to which a table cannot be restored."""

    table_id: str
    table: str
    from_ms: int
    upto_ms: int  # 0: it has not ended yet
    why: str


class LostShard(NamedTuple):
    key: ShardKey
    since_ms: int
    why: str


@dataclass(slots=True)
class Chains:
    shards: dict[ShardKey, Chain] = field(default_factory=dict)
    roots: dict[str, Root] = field(default_factory=dict)  # by table id
    names: dict[str, str] = field(default_factory=dict)  # of tables, by id
    gaps: list[Gap] = field(default_factory=list)  # in the order in which they were noticed
    dropped: dict[str, int] = field(default_factory=dict)  # since when a table is gone, by id
    wanted: dict[str, frozenset[ShardKey]] = field(default_factory=dict)  # the shards of each table now
    followed: int = field(default=0, compare=False)  # grows when chains begin or end
    _lost: dict[str, list[LostShard]] = field(default_factory=dict)  # by table id
    _rooted_ms: dict[str, int] = field(default_factory=dict, compare=False)  # since when a table has roots, by id

    def tables_are(self, tables: Mapping[str, tuple[str, Collection[ShardKey]]], now_ms: int) -> None:
        """`tables`: name and shards of each table to archive, by id."""
        for table_id in self.names.keys() - tables.keys():
            self.dropped.setdefault(table_id, now_ms)
            self._forget(table_id)
        for table_id, (name, keys) in tables.items():
            self.names[table_id] = name
            since_ms = self.dropped.pop(table_id, None)
            if since_ms is not None:
                self.gaps.append(Gap(table_id, name, since_ms, 0, "it was being restored"))
                for key in keys:
                    self.remember(LostShard(key, since_ms, "it was being restored"))
            before, now = self.wanted.get(table_id), frozenset(keys)
            if before == now:
                continue
            self.wanted[table_id] = now
            gone = [key for key in self.shards if key.table_id == table_id and key not in now]
            for key in gone:
                self.lose(key, "its shards have split or merged")

    def begin(self, key: ShardKey, revision: int, now_ms: int) -> None:
        """A full backup reads this shard as of `revision`. A shard without a chain gets one that begins there."""
        if key not in self.shards and key in self.wanted.get(key.table_id, ()):
            self.shards[key] = Chain(revision, revision, revision, now_ms)
            self.followed += 1

    def lose(self, key: ShardKey, why: str) -> None:
        """This archiver cannot get the changes after the end of this chain."""
        chain, table_id = self.shards.pop(key), key.table_id
        self.followed += 1
        self.remember(LostShard(key, chain.covered_ms, why))
        if self.roots.pop(table_id, None) is not None:
            self.gaps.append(Gap(table_id, self.names.get(table_id, table_id), chain.covered_ms, 0, why))
        for gap in self.gaps:
            if gap.table_id == table_id and not gap.upto_ms:
                gap.from_ms = min(gap.from_ms, chain.covered_ms)

    def take_root(self, table_id: str, root: Root, revisions: Mapping[ShardKey, int]) -> bool:
        """A full backup of this table is complete. `revisions`: as of which its shards were read. Returns whether
        the table can be restored to every moment from now on."""
        wanted = self.wanted.get(table_id)
        if wanted is None or wanted != revisions.keys():
            return False
        chains = {key: self.shards.get(key) for key in wanted}
        if any(chain is None or chain.since > revisions[key] for key, chain in chains.items()):
            return False
        if table_id not in self.roots:
            self._rooted_ms[table_id] = root.ended_ms
        self.roots[table_id] = root
        self._lost.pop(table_id, None)
        for gap in self.gaps:
            if gap.table_id == table_id and not gap.upto_ms:
                gap.upto_ms = max(root.ended_ms, gap.from_ms)
        return True

    def waiting(self, until_ms: int) -> list[str]:
        """Names of the tables that lack a full backup from which they can be restored to `until_ms`."""
        ready = {table_id for table_id in self.roots if self._rooted_ms.get(table_id, -1) < until_ms}
        return sorted(self.names[table_id] for table_id in self.wanted.keys() - ready)

    def remember(self, lost: LostShard) -> None:
        """Count a shard among the lost ones until its table has a new root."""
        self._lost.setdefault(lost.key.table_id, []).append(lost)

    def lost(self) -> Iterator[LostShard]:
        """Shards that have lost changes since the last root of their table."""
        for some in self._lost.values():
            yield from some

    def due(self, now_ms: int, every_ms: int, running: Iterable[str]) -> set[str]:
        """Tables that need a full backup now: those without a root, and those whose root is older than `every_ms`. The
        latter take along all whose root is older than half of that, so that they come together."""
        left = self.wanted.keys() - set(running)
        ages = {table_id: now_ms - root.begun_ms for table_id, root in self.roots.items() if table_id in left}
        rootless = left - ages.keys()
        if any(age >= every_ms for age in ages.values()):
            return rootless | {table_id for table_id, age in ages.items() if age >= every_ms // 2}
        return rootless

    def forget_before(self, moment_ms: int) -> None:
        """Forget the gaps that ended before this moment."""
        self.gaps = [gap for gap in self.gaps if not gap.upto_ms or gap.upto_ms >= moment_ms]

    def saved_tables_are(self, table_ids: Collection[str], now_ms: int) -> None:
        """`table_ids`: the tables in all full backups of the archive. Those that do not exist are taken for dropped
        now, unless it is known when they were."""
        gone = set(table_ids) - self.wanted.keys()
        self.dropped = {table_id: self.dropped.get(table_id, now_ms) for table_id in gone}

    def _forget(self, table_id: str) -> None:
        for key in [key for key in self.shards if key.table_id == table_id]:
            del self.shards[key]
        self.followed += 1
        for gap in self.gaps:
            if gap.table_id == table_id and not gap.upto_ms:
                gap.upto_ms = max(self.dropped[table_id], gap.from_ms)
        self.wanted.pop(table_id, None)
        self.roots.pop(table_id, None)
        self._lost.pop(table_id, None)
        self._rooted_ms.pop(table_id, None)
        del self.names[table_id]
