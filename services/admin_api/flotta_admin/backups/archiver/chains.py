"""The archiver's position in each shard, and which tables need a full backup. Pure.

None of this is stored: a new archiver finds its positions in the files (`flotta_backup.pitr.coverage`).

Invariants:
- A chain has all changes of its shard from `since` up to `upto`. `saved` is the end of its last block, which the next
  round stores; nothing has changed between `saved` and `upto`.
- A table has a root only while each of its shards has a chain that continues the rows in the root.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from flotta_backup.format.names import ShardKey
from flotta_backup.format.summary import key_of
from flotta_backup.pitr.coverage import SPLIT, Coverage
from flotta_proto.flotta.archive_pb2 import Behind, Span

ENDING_MS: Final = 60_000  # for so long, storage nodes keep the last changes of a dropped table


@dataclass(slots=True)
class Chain:
    since: int
    upto: int
    saved: int
    covered_ms: int  # all changes that were acknowledged before this time are in the chain or before it
    needed: int = 0  # the revision of a full backup, which counts only once `upto` has reached it
    ends_ms: int = 0  # its table is gone, and the chain is given up at this time; 0: the table exists
    sealed: bool = False  # it has the last change of its shard


@dataclass(slots=True)
class Chains:
    shards: dict[ShardKey, Chain] = field(default_factory=dict)
    roots: dict[str, int] = field(default_factory=dict)  # when the newest complete full backup began, by table id
    names: dict[str, str] = field(default_factory=dict)  # of tables, by id
    wanted: dict[str, frozenset[ShardKey]] = field(default_factory=dict)  # the shards of each table now
    followed: int = 0  # grows when chains begin or end
    requested_ms: int = 0  # an operator wants full backups that begin at this time or later
    _lost: list[Behind] = field(default_factory=list)

    @classmethod
    def resumed(cls, coverage: Coverage) -> Chains:
        """Each shard continues where the files end, also if an earlier file is missing."""
        chains = cls()
        for table_id in coverage.tables:
            starts = coverage.newest(table_id)
            for index, start in enumerate(starts):
                key = ShardKey(table_id, index, len(starts))
                last = coverage.last_span(key)
                if last is None or last.upto <= start.upto:
                    last = Span(after=start.shard.revision, upto=start.upto, complete_ms=start.complete_ms)
                chains.shards[key] = Chain(last.after, max(last.checked, start.checked), last.upto, last.complete_ms)
            if starts and not coverage.has_lost(table_id):
                chains.roots[table_id] = coverage.saved_ms(table_id)
        return chains

    def tables_are(self, tables: Mapping[str, tuple[str, Collection[ShardKey]]], now_ms: int) -> None:
        """`tables`: name and shards of each table to archive, by id. `now_ms`: monotonic."""
        self.names = {table_id: name for table_id, (name, _) in tables.items()}
        self.wanted = {table_id: frozenset(keys) for table_id, (_, keys) in tables.items()}
        self.roots = {table_id: begun_ms for table_id, begun_ms in self.roots.items() if table_id in tables}
        for key, chain in list(self.shards.items()):
            if key.table_id not in tables:
                chain.ends_ms = chain.ends_ms or now_ms + ENDING_MS
            elif key not in self.wanted[key.table_id] or chain.sealed:
                self.lose(key, SPLIT)
            else:
                chain.ends_ms = 0

    def begin(self, key: ShardKey, revision: int, begun_ms: int) -> None:
        """A full backup reads this shard as of `revision`. A shard without a chain gets one that begins there."""
        if key in self.wanted.get(key.table_id, ()):
            self.shards.setdefault(key, Chain(revision, revision, revision, begun_ms)).needed = revision
            self.followed += 1

    def lose(self, key: ShardKey, why: str) -> None:
        """This archiver cannot get the changes after the end of this chain."""
        self._lost.append(Behind(**key._asdict(), since_ms=self.shards.pop(key).covered_ms, why=why))
        self.roots.pop(key.table_id, None)
        self.followed += 1

    def take_root(self, table_id: str, begun_ms: int, revisions: Mapping[ShardKey, int]) -> bool:
        """A full backup of this table is complete. `revisions`: as of which its shards were read. Returns whether
        the table can be restored to every time from now on."""
        if self.wanted.get(table_id) != frozenset(revisions):
            return False
        if any(key not in self.shards or self.shards[key].since > revision for key, revision in revisions.items()):
            return False
        self.roots[table_id] = begun_ms
        return True

    def end_round(self, now_ms: int) -> tuple[list[Span], list[Behind]]:
        """The position of each chain, and the shards that have lost changes since their table last had a root.
        `now_ms`: monotonic."""
        spans = [
            Span(
                **key._asdict(),
                after=chain.saved,
                upto=chain.saved,
                checked=chain.upto,
                complete_ms=chain.covered_ms,
                sealed=chain.sealed,
            )
            for key, chain in self.shards.items()
        ]
        for key, chain in list(self.shards.items()):
            if chain.ends_ms and (chain.sealed or chain.ends_ms < now_ms):
                del self.shards[key]
                self.followed += 1
        lost, rootless = self._lost, self.wanted.keys() - self.roots.keys()
        self._lost = [shard for shard in lost if shard.table_id in rootless]
        return spans, lost

    def check(self, coverage: Coverage, roots: Mapping[str, int], stored: Iterable[Span]) -> list[str]:
        """Compares the files with the roots and positions that were stored before they were listed. A table that has
        lost something needs a new full backup; returns their names."""
        revisions, names = {key_of(span): span.upto for span in stored}, []
        for table_id, begun_ms in roots.items():
            if self.roots.get(table_id) != begun_ms:
                continue
            starts = coverage.newest(table_id)
            reached = {ShardKey(table_id, index, len(starts)): start.upto for index, start in enumerate(starts)}
            is_short = any(reached.get(key, -1) < revisions.get(key, 0) for key in self.wanted[table_id])
            if is_short or coverage.saved_ms(table_id) < begun_ms:
                del self.roots[table_id]
                names.append(self.names[table_id])
        return names

    def due(self, now_ms: int, every_ms: int, running: Iterable[str]) -> set[str]:
        """Tables that need a full backup now: those without a root, and those whose root is older than `every_ms`. The
        latter take along all whose root is older than half of that, so that they come together."""
        left = self.wanted.keys() - set(running)
        ages = {table_id: now_ms - begun_ms for table_id, begun_ms in self.roots.items() if table_id in left}
        asked = {table_id for table_id in ages if self.roots[table_id] < self.requested_ms <= now_ms}
        at_once = (left - ages.keys()) | asked
        if any(age >= every_ms for age in ages.values()):
            return at_once | {table_id for table_id, age in ages.items() if age >= every_ms // 2}
        return at_once
