"""Decides which shard is checked next, and keeps the results. Pure.

Shards take turns, the one with the oldest check first, at even intervals over the period. A shard without a check waits
from the moment when all its nodes could take part. So a new or upgraded cluster begins slowly, and is not overdue.

Invariants:
- Only a complete check changes a record, so a difference stays until a check finds none. A split may move the differing
  rows to any child, so the new shards of such a table count as differing until they are checked.
- The schedule follows from the records, which the nodes store. Only the backoffs are lost with the leader.
- No record is in the future after `update`, so a clock that was ahead delays a check by at most one period.

Shards that are late, as after a long outage or a jump of the clocks, are checked without intervals. New shards without
an inherited difference come last. A running check continues through a move or split, unless it loses a replica.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final

from flotta_cluster.health.cluster_finding import ClusterFinding, finding_of
from flotta_cluster.health.kinds import CHECK_OVERDUE, REPLICAS_DIFFER
from flotta_cluster.health.overview import CheckSummary
from flotta_cluster.text_format import count, duration

from flotta_coordinator.core.state import ClusterState, NodeStatus, PlacedReplica, Shard, ShardPhase

ROUND_PERCENT: Final = 90  # of the period; the rest is left for the checks themselves
OVERDUE_PERIODS: Final = 2
CATCH_UP_MS_MAX: Final = 6 * 3_600_000  # after a long downtime or a clock jump, before overdue checks are a problem
BACKOFF_MS_MAX: Final = 3_600_000
BACKOFF_PER_WORK: Final = 10  # retries of a large shard must leave time for the others
DIFFERENCES_SHOWN_MAX: Final = 20
INHERITED_DIFFERENCE: Final = "it was split off while replicas of its table differed"


@dataclass(frozen=True, slots=True)
class CheckRecord:
    """When a shard was last checked, and the difference that was found."""

    since_ms: int  # when the last complete check began, or else when the shard began to wait for its first
    is_checked: bool = False
    difference: str = ""


Records = Mapping[int, CheckRecord]
"""By group, because the ids of shards are used again."""


@dataclass(frozen=True, slots=True)
class _Backoff:
    """The pause after a check that failed or found a difference. A change of the shard's replicas ends it."""

    members: tuple[PlacedReplica, ...]
    began_ms: int
    until_ms: int
    failure: str = ""

    def applies(self, shard: Shard, now_ms: int) -> bool:
        return shard.members == self.members and self.began_ms <= now_ms < self.until_ms


class CheckSchedule:
    """The check results that one leader knows. Call `update` before the methods that take a state."""

    def __init__(self, period_ms: int) -> None:
        self._period_ms = period_ms
        self._records: dict[int, CheckRecord] = {}
        self._backoffs: dict[int, _Backoff] = {}
        self._stored: dict[str, Records] = {}  # by node; only of those that have answered
        self._overdue_since_ms: int | None = None  # when this leader found the first overdue shard

    # --- the records on the nodes

    def unread_nodes(self, state: ClusterState) -> list[str]:
        return [node_id for node_id in state.nodes if _is_alive(state, node_id) and node_id not in self._stored]

    def take_stored(self, node_id: str, records: Records) -> None:
        """Note what a node has stored. The newest record of each shard counts."""
        self._stored[node_id] = records
        for group, record in records.items():
            known = self._records.get(group)
            if known is None or record.since_ms > known.since_ms:
                self._records[group] = record

    def unstored(self, state: ClusterState) -> dict[str, Records]:
        """The new records for the nodes whose own are outdated."""
        wanted: dict[str, dict[int, CheckRecord]] = {node_id: {} for node_id in self._stored}
        for shard, record in self._recorded_shards(state):
            for member in shard.members:
                if member.node_id in wanted:
                    wanted[member.node_id][shard.group_id] = record
        return {
            node_id: records
            for node_id, records in wanted.items()
            if records != self._stored[node_id] and _is_alive(state, node_id)
        }

    def update(self, state: ClusterState, now_ms: int) -> None:
        """Add new shards, and forget the shards and nodes that are gone."""
        self._stored = {node_id: records for node_id, records in self._stored.items() if node_id in state.nodes}
        differing_tables = {shard.table for shard, record in self._recorded_shards(state) if record.difference}
        records = {}
        for shard in state.shards.values():
            record = self._records.get(shard.group_id)
            if record is None and self._takes_part(shard):
                difference = INHERITED_DIFFERENCE if shard.table in differing_tables else ""
                records[shard.group_id] = CheckRecord(now_ms, difference=difference)
            elif record is not None:
                records[shard.group_id] = replace(record, since_ms=now_ms) if record.since_ms > now_ms else record
        self._records = records
        self._backoffs = {group: backoff for group, backoff in self._backoffs.items() if group in records}
        if not any(self._is_overdue(record, now_ms) for record in records.values()):
            self._overdue_since_ms = None
        elif self._overdue_since_ms is None or self._overdue_since_ms > now_ms:
            self._overdue_since_ms = now_ms

    # --- checks

    def next_shard(self, state: ClusterState, now_ms: int) -> Shard | None:
        """The shard to check now, if any."""
        if not self._records:
            return None
        round_ms = self._period_ms * ROUND_PERCENT // 100
        is_turn = now_ms - self._last_turn_ms() >= round_ms // len(self._records)
        due = [shard for shard, record in self._recorded_shards(state) if _is_due(record, now_ms, round_ms, is_turn)]
        ready = (shard for shard in due if not self._obstacle(state, shard) and not self._backs_off(shard, now_ms))
        return min(ready, key=lambda shard: (self._records[shard.group_id].since_ms, shard.group_id), default=None)

    def finish(self, shard: Shard, began_ms: int, now_ms: int, difference: str) -> None:
        self._records[shard.group_id] = CheckRecord(began_ms, is_checked=True, difference=difference)
        self._backoffs.pop(shard.group_id, None)
        if difference:
            self.back_off(shard, began_ms, now_ms)

    def back_off(self, shard: Shard, began_ms: int, now_ms: int, failure: str = "") -> None:
        shortest_ms = min(self._period_ms // 10, BACKOFF_MS_MAX)
        worked_ms = min((now_ms - began_ms) * BACKOFF_PER_WORK, self._period_ms // 2)
        until_ms = now_ms + max(shortest_ms, worked_ms)
        self._backoffs[shard.group_id] = _Backoff(shard.members, now_ms, until_ms, failure)

    def _last_turn_ms(self) -> int:
        """The repeated checks of a difference are extra, and take no other shard's turn."""
        records = self._records.values()
        turns = [record.since_ms for record in records if record.is_checked and not record.difference]
        return max(turns) if turns else min(record.since_ms for record in records)

    def _backs_off(self, shard: Shard, now_ms: int) -> bool:
        backoff = self._backoffs.get(shard.group_id)
        return backoff is not None and backoff.applies(shard, now_ms)

    def _takes_part(self, shard: Shard) -> bool:
        return bool(shard.members) and all(member.node_id in self._stored for member in shard.members)

    def _obstacle(self, state: ClusterState, shard: Shard) -> str:
        """Why the shard cannot be checked now; empty if it can."""
        for member in shard.members:
            if not _is_alive(state, member.node_id):
                return f"{member.node_id} is not ALIVE"
            if member.node_id not in self._stored:
                return f"{member.node_id} does not respond"
        is_resharding = shard.parent or shard.splits_to or shard.order or shard.sealing
        if shard.phase is not ShardPhase.ACTIVE or shard.moving or is_resharding:
            return "it is being moved, resharded or dropped"
        if shard.member_on(shard.leader) is None:
            return "it has no leader"
        return ""

    def _recorded_shards(self, state: ClusterState) -> list[tuple[Shard, CheckRecord]]:
        shards = state.shards.values()
        return [(shard, self._records[shard.group_id]) for shard in shards if shard.group_id in self._records]

    # --- reports

    def summary(self, state: ClusterState, now_ms: int) -> CheckSummary:
        records = [record for _, record in self._recorded_shards(state)]
        oldest_ms = min((record.since_ms for record in records), default=now_ms)
        checked = sum(record.is_checked for record in records)
        return CheckSummary(max(0, now_ms - oldest_ms), len(state.shards) - checked)

    def findings(self, state: ClusterState, now_ms: int) -> list[ClusterFinding]:
        recorded = self._recorded_shards(state)
        differing = [(shard, record) for shard, record in recorded if record.difference]
        findings = [_difference(state, shard, record) for shard, record in differing[:DIFFERENCES_SHOWN_MAX]]
        if (hidden := len(differing) - len(findings)) > 0:
            text = f"the replicas of {count(hidden, 'more shard')} differ; `flotta check` lists them"
            findings.append(finding_of(REPLICAS_DIFFER, "", text))
        overdue = [(shard, record) for shard, record in recorded if self._is_overdue(record, now_ms)]
        if overdue and not self._is_catching_up(now_ms):
            shard, record = min(overdue, key=lambda pair: pair[1].since_ms)
            text = (
                f"the background check is overdue for {count(len(overdue), 'shard')}; {shard.shard_id} has waited "
                f"{duration(now_ms - record.since_ms)}: {self._why_late(state, shard)}"
            )
            findings.append(finding_of(CHECK_OVERDUE, shard.shard_id, text))
        return findings

    def _is_overdue(self, record: CheckRecord, now_ms: int) -> bool:
        return now_ms - record.since_ms > OVERDUE_PERIODS * self._period_ms

    def _is_catching_up(self, now_ms: int) -> bool:
        since_ms = self._overdue_since_ms
        return since_ms is None or now_ms - since_ms < min(self._period_ms, CATCH_UP_MS_MAX)

    def _why_late(self, state: ClusterState, shard: Shard) -> str:
        if obstacle := self._obstacle(state, shard):
            return obstacle
        backoff = self._backoffs.get(shard.group_id)
        if backoff is not None and backoff.failure:
            return f"its last check failed ({backoff.failure})"
        return "the checks are behind; if they do not catch up, raise the coordinators' `check_every`"


def _is_due(record: CheckRecord, now_ms: int, round_ms: int, is_turn: bool) -> bool:
    """A shard with a recent check does not take the turns of shards that cannot be checked."""
    age_ms = now_ms - record.since_ms
    if record.difference or age_ms >= round_ms:
        return True
    return is_turn and (not record.is_checked or age_ms >= round_ms // 2)


def _is_alive(state: ClusterState, node_id: str) -> bool:
    node = state.nodes.get(node_id)
    return node is not None and node.status is NodeStatus.ALIVE


def _difference(state: ClusterState, shard: Shard, record: CheckRecord) -> ClusterFinding:
    verdict = "failed its background check" if record.is_checked else "awaits its background check"
    text = f"{shard.shard_id} of {state.tables[shard.table].name} {verdict}: {record.difference}"
    return finding_of(REPLICAS_DIFFER, shard.shard_id, text)
