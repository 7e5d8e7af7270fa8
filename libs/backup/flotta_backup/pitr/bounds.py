"""Decides how far each shard is restored, so that every transaction across shards is there whole or not at all. Pure.

A shard's *bound* is the revision up to which it is restored. A transaction is *in* if one of its changes lies within a
bound. It then raises the bounds of its shards to its votes, which may bring in others. Its changes above the bounds are
added singly: their keys were locked since the vote. This ends, since it adds only what preceded something that is in.

The changes within a dump are unknown, so a transaction is also in if it voted for rows before a dump.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from math import gcd

from flotta_cluster.hashing import shard_name
from flotta_proto.flotta.cross_shard_pb2 import Decision, Vote
from flotta_proto.flotta.watch_pb2 import Change

from flotta_backup.format.names import ShardKey


class Bounds:
    """`dumps`: the revision of each dumped shard; other tables do not count. `splits`: the parent of each shard that
    arose later, and the revision of the split. Call `include` for the changes within the first bounds, `offer` for
    later ones, and then `close`.

    `awaited`: the transactions that are in, each with its time and the shards whose change has not been seen.
    `straddled`: dumps that one of them voted before; the caller must offer the changes of parts that were open then."""

    def __init__(self, dumps: Mapping[ShardKey, int], splits: Mapping[ShardKey, tuple[ShardKey, int]]) -> None:
        self._dumps = dumps
        self._splits = splits
        self._tables = {shard_name(key.table_id, 0).rpartition("-")[0]: key.table_id for key in dumps}
        self._offered: dict[bytes, tuple[Decision, dict[ShardKey, int]]] = {}
        self._straddling: set[bytes] = set()  # transactions that are in, and may have more changes than were awaited
        self.upto = {**dumps, **{key: revision for key, (_, revision) in splits.items()}}
        self.singles: dict[ShardKey, set[int]] = {}
        self.awaited: dict[bytes, tuple[int, set[ShardKey]]] = {}
        self.straddled: set[ShardKey] = set()

    @property
    def undecided(self) -> int:
        """How many offered transactions are not in."""
        return len(self._offered)

    def include(self, shard: ShardKey, changes: Iterable[Change]) -> None:
        for change in changes:
            if change.decision:
                self._admit(Decision.FromString(change.decision), [shard])

    def offer(self, shard: ShardKey, changes: Iterable[Change]) -> None:
        for change in changes:
            if change.decision:
                decision = Decision.FromString(change.decision)
                self._offered.setdefault(decision.attempt.id, (decision, {}))[1][shard] = change.revision

    def close(self) -> None:
        """Raise the bounds until nothing moves. More changes may be offered afterwards."""
        while found := [attempt for attempt, one in self._offered.items() if self._is_in(*one)]:
            for attempt in found:
                decision, revisions = self._offered.pop(attempt)
                self._admit(decision, revisions)
                for shard, revision in revisions.items():
                    self.singles.setdefault(shard, set()).add(revision)

    def last(self, shard: ShardKey) -> int:
        """No later change is restored."""
        return int(max([self.upto[shard], *self.singles.get(shard, ())]))

    def chosen(self, shard: ShardKey, changes: Iterable[Change]) -> list[Change]:
        """Those of the offered changes that are restored."""
        upto, singles = self.upto[shard], self.singles.get(shard, ())
        return [change for change in changes if change.revision <= upto or change.revision in singles]

    def _is_in(self, decision: Decision, revisions: Mapping[ShardKey, int]) -> bool:
        return (
            decision.attempt.id in self.awaited
            or any(revision <= self.upto[shard] for shard, revision in revisions.items())
            or any(vote.has_rows and self._is_dumped(shard, vote) for shard, vote in self._votes(decision))
        )

    def _admit(self, decision: Decision, seen: Iterable[ShardKey]) -> None:
        attempt = decision.attempt.id
        if attempt not in self.awaited and attempt not in self._straddling:
            self.awaited[attempt] = decision.time_ms, set()
            for shard, vote in self._votes(decision):
                if not self._is_dumped(shard, vote):
                    self._raise(shard, vote.revision)
                    self.awaited[attempt][1].update([shard] if vote.has_rows else [])
                elif vote.has_rows and vote != decision.home and shard in self._dumps:
                    self._straddling.add(attempt)
                    self.straddled.add(shard)
        if attempt in self.awaited:
            self.awaited[attempt][1].difference_update(seen)
            if not self.awaited[attempt][1]:
                del self.awaited[attempt]

    def _raise(self, shard: ShardKey, revision: int) -> None:
        if shard in self.upto:
            self.upto[shard] = max(self.upto[shard], revision)
        if shard in self._splits:
            self._raise(*self._splits[shard])

    def _votes(self, decision: Decision) -> Iterator[tuple[ShardKey, Vote]]:
        for vote in (decision.home, *decision.votes):
            if table_id := self._tables.get(vote.shard_id.rpartition("-")[0]):
                yield ShardKey(table_id, vote.shard_index, vote.shard_count), vote

    def _is_dumped(self, shard: ShardKey, vote: Vote) -> bool:
        """Whether the vote precedes the dump of its keys. Revisions keep growing when shards split or merge."""
        if shard in self.upto:
            return vote.revision <= self._dumps.get(shard, 0)
        return all(
            vote.revision <= revision
            for key, revision in self._dumps.items()
            if key.table_id == shard.table_id
            and (key.shard_index - shard.shard_index) % gcd(key.shard_count, shard.shard_count) == 0
        )
