"""Which shards have logged that their table refuses writes. Pure.

A DEAD node may still run, cut off from the coordinators, and lead a shard now or later. So a command that stops writes
also waits until each shard has committed the table's rule, which any later leader then has.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from flotta_proto.flotta.cluster_pb2 import RuleReport

from flotta_coordinator.core.state import ClusterState, Shard


class RuleWait:
    """One command's wait for the rule that a table has at a version of the map, or a later one."""

    def __init__(self, table_id: str, map_version: int) -> None:
        self.table_id = table_id
        self.map_version = map_version
        self._shard_counts: dict[int, int] = {}  # by group: its `shard_count` at a time when it had the rule

    def take(self, reports: Sequence[RuleReport]) -> None:
        for report in reports:
            if report.map_version >= self.map_version:
                self._shard_counts.setdefault(report.group_id, report.shard_count)

    def late_shards(self, state: ClusterState) -> list[str]:
        shards = (shard for shard in state.shards.values() if shard.table == self.table_id)
        return sorted(shard.shard_id for shard in shards if not self._has_rule(state, shard))

    def _has_rule(self, state: ClusterState, shard: Shard) -> bool:
        """A child is on the map before its parent splits, and inherits a rule that was logged before that."""
        if shard.group_id in self._shard_counts:
            return True
        parent = state.shards.get(shard.parent)
        if parent is None or parent.group_id not in self._shard_counts:
            return False
        return self._shard_counts[parent.group_id] < shard.shard_count


class RuleWaits:
    """The waits of the commands in progress. Heartbeats carry their requests and the reports."""

    def __init__(self) -> None:
        self._waits: list[RuleWait] = []

    @contextmanager
    def waiting(self, wait: RuleWait) -> Iterator[None]:
        self._waits.append(wait)
        try:
            yield
        finally:
            self._waits.remove(wait)

    def take(self, reports: Sequence[RuleReport]) -> None:
        for wait in self._waits:
            wait.take(reports)

    def versions(self) -> dict[str, int]:
        """The newest awaited version of the map, by table id."""
        return {wait.table_id: wait.map_version for wait in sorted(self._waits, key=lambda wait: wait.map_version)}
