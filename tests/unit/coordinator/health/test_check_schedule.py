"""The schedule of the background checks, over simulated weeks."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise

import pytest
from flotta_coordinator.core.state import ClusterState, Node, NodeStatus, PlacedReplica, Shard, ShardPhase, Table
from flotta_coordinator.self_check.schedule import DIFFERENCES_SHOWN_MAX, CheckSchedule, Records
from flotta_coordinator.settings import CoordinatorSettings

HOUR_MS = 3_600_000
WEEK_MS = 168 * HOUR_MS
POLL_MS = HOUR_MS // 2
NODES = ("node-0", "node-1", "node-2", "node-3")


def new_shard(number: int) -> Shard:
    """A shard on all nodes but one."""
    members = tuple(PlacedReplica(node_id, number) for node_id in NODES if node_id != NODES[number % 4])
    return Shard(
        f"shard-{number}", "default", number + 1, number, 1, 1, ShardPhase.ACTIVE, (), members, (), members[0].node_id
    )


class CheckedCluster:
    """Does what the checker does, with nodes that answer at once."""

    def __init__(self, shards: int) -> None:
        self.nodes = {node_id: Node(node_id, "h:1", "", NodeStatus.ALIVE) for node_id in NODES}
        self.shards = {shard.shard_id: shard for shard in map(new_shard, range(shards))}
        self.state = ClusterState(nodes=self.nodes, shards=self.shards, tables={"default": Table("default", shards, 3)})
        self.now_ms = 1_000 * WEEK_MS
        self.files: dict[str, Records] = {}
        self.old_nodes: set[str] = set()
        self.differing: set[str] = set()
        self.failing: set[str] = set()
        self.check_ms = 1_000
        self.attempts: list[tuple[str, int]] = []
        self.elect()

    def elect(self) -> None:
        self.schedule = CheckSchedule(WEEK_MS)

    def set_status(self, node_id: str, status: NodeStatus) -> None:
        self.nodes[node_id] = replace(self.nodes[node_id], status=status)

    def run(self, duration_ms: int) -> list[str]:
        """Returns the shards that were attempted."""
        first = len(self.attempts)
        end_ms = self.now_ms + duration_ms
        while self.now_ms < end_ms:
            self._exchange_records()
            shard = self.schedule.next_shard(self.state, self.now_ms)
            if shard is None:
                self.now_ms += POLL_MS
            else:
                self._check(shard)
        self._exchange_records()
        return [shard_id for shard_id, _ in self.attempts[first:]]

    def findings(self) -> list[tuple[str, str]]:
        return [(finding.kind, finding.subject) for finding in self.schedule.findings(self.state, self.now_ms)]

    def oldest_age_ms(self) -> int:
        return self.schedule.summary(self.state, self.now_ms).oldest_age_ms

    def _exchange_records(self) -> None:
        for node_id in set(self.schedule.unread_nodes(self.state)) - self.old_nodes:
            self.schedule.take_stored(node_id, self.files.get(node_id, {}))
        self.schedule.update(self.state, self.now_ms)
        for node_id, records in self.schedule.unstored(self.state).items():
            self.files[node_id] = records
            self.schedule.take_stored(node_id, records)

    def _check(self, shard: Shard) -> None:
        began_ms = self.now_ms
        self.attempts.append((shard.shard_id, began_ms))
        self.now_ms += self.check_ms
        if shard.shard_id in self.failing:
            self.schedule.back_off(shard, began_ms, self.now_ms, "node-1: the disk is nearly full")
        else:
            self.schedule.finish(shard, began_ms, self.now_ms, "rows" if shard.shard_id in self.differing else "")


@pytest.mark.parametrize("shards", [1, 8, 200])
def test_each_shard_is_checked_about_once_a_period(shards: int) -> None:
    cluster = CheckedCluster(shards)
    for _ in range(2):
        checked = cluster.run(WEEK_MS)
        assert set(checked) == set(cluster.shards)
        assert len(checked) <= shards * 1.25
        assert cluster.oldest_age_ms() < WEEK_MS
        assert cluster.findings() == []


def test_new_cluster_spreads_its_first_checks() -> None:
    cluster = CheckedCluster(8)
    founded_ms = cluster.now_ms
    cluster.run(WEEK_MS)
    times_ms = [founded_ms, *(began_ms for _, began_ms in cluster.attempts)]
    assert min(after - before for before, after in pairwise(times_ms)) > 17 * HOUR_MS


def test_elections_do_not_change_the_schedule() -> None:
    steady = CheckedCluster(8)
    restarted = CheckedCluster(8)
    for _ in range(40):
        restarted.elect()
        assert restarted.run(6 * HOUR_MS) == steady.run(6 * HOUR_MS)
        assert restarted.oldest_age_ms() == steady.oldest_age_ms()
    assert len(restarted.attempts) > 8


def test_idle_schedule_writes_nothing() -> None:
    cluster = CheckedCluster(8)
    cluster.run(POLL_MS)
    cluster.schedule.update(cluster.state, cluster.now_ms + HOUR_MS)
    assert cluster.schedule.unstored(cluster.state) == {}


def test_long_upgrade_raises_no_alert() -> None:
    cluster = CheckedCluster(4)
    cluster.old_nodes = {"node-1"}
    assert set(cluster.run(3 * WEEK_MS)) == {"shard-1"}
    assert cluster.findings() == []
    assert cluster.schedule.summary(cluster.state, cluster.now_ms).unchecked_shards == 3
    cluster.old_nodes.clear()
    assert len(cluster.run(HOUR_MS)) <= 1
    assert set(cluster.run(WEEK_MS)) == set(cluster.shards)


def test_dead_node_delays_only_its_shards() -> None:
    cluster = CheckedCluster(8)
    cluster.run(POLL_MS)
    cluster.set_status("node-1", NodeStatus.DEAD)
    checked = cluster.run(2 * WEEK_MS + 8 * HOUR_MS)
    assert set(checked) == {"shard-1", "shard-5"}
    assert len(checked) <= 10, "they do not take all the free turns"
    (finding,) = cluster.schedule.findings(cluster.state, cluster.now_ms)
    assert finding.text == (
        "the background check is overdue for 6 shards; shard-0 has waited 14 days: node-1 is not ALIVE"
    )
    cluster.set_status("node-1", NodeStatus.ALIVE)
    cluster.run(HOUR_MS)
    assert cluster.findings() == []


@pytest.mark.parametrize(
    "change",
    [
        {"targets": (PlacedReplica("node-0", 9),)},
        {"splits_to": 2},
        {"parent": "shard-1"},
        {"order": 7},
        {"sealing": True},
        {"phase": ShardPhase.AWAITED},
        {"leader": ""},
    ],
)
def test_changing_shard_waits(change: dict[str, object]) -> None:
    cluster = CheckedCluster(2)
    cluster.shards["shard-0"] = replace(new_shard(0), **change)
    assert set(cluster.run(WEEK_MS)) == {"shard-1"}


def test_failing_shard_starves_no_other() -> None:
    cluster = CheckedCluster(8)
    cluster.failing = {"shard-0"}
    cluster.check_ms = 2 * HOUR_MS
    checked = cluster.run(2 * WEEK_MS + 12 * HOUR_MS)
    assert checked.count("shard-0") < 20
    assert min(map(checked.count, cluster.shards)) >= 2
    (finding,) = cluster.schedule.findings(cluster.state, cluster.now_ms)
    assert finding.text.endswith("its last check failed (node-1: the disk is nearly full)")


def test_difference_stays_until_a_check_finds_none() -> None:
    cluster = CheckedCluster(8)
    cluster.differing = {"shard-2"}
    assert set(cluster.run(WEEK_MS)) == set(cluster.shards)
    cluster.failing = {"shard-2"}
    cluster.elect()
    cluster.run(3 * HOUR_MS)
    assert cluster.findings() == [("replicas-differ", "shard-2")]
    cluster.failing.clear()
    cluster.differing.clear()
    cluster.run(2 * HOUR_MS)
    assert cluster.findings() == []


def test_split_does_not_hide_a_difference() -> None:
    cluster = CheckedCluster(1)
    cluster.differing = {"shard-0"}
    cluster.run(WEEK_MS)
    cluster.shards["shard-1"] = replace(new_shard(1), parent="shard-0")
    cluster.shards["shard-2"] = replace(new_shard(2), parent="shard-0")
    cluster.shards["shard-3"] = replace(new_shard(3), table="other")
    cluster.differing = {"shard-2"}
    cluster.run(2 * HOUR_MS)
    assert cluster.findings() == [("replicas-differ", "shard-1"), ("replicas-differ", "shard-2")]
    assert "awaits its background check" in cluster.schedule.findings(cluster.state, cluster.now_ms)[0].text
    cluster.elect()
    cluster.shards["shard-1"] = new_shard(1)
    cluster.shards["shard-2"] = new_shard(2)
    assert cluster.run(POLL_MS) == ["shard-1", "shard-2"]
    assert cluster.findings() == [("replicas-differ", "shard-2")]


def test_move_clears_a_difference_at_once_and_permanently() -> None:
    cluster = CheckedCluster(1)
    cluster.differing = {"shard-0"}
    cluster.run(WEEK_MS)
    cluster.differing.clear()
    cluster.set_status("node-3", NodeStatus.DEAD)  # it keeps the record of the difference
    cluster.shards["shard-0"] = replace(new_shard(0), members=new_shard(3).members)
    assert cluster.run(1) == ["shard-0"]
    cluster.set_status("node-3", NodeStatus.ALIVE)
    cluster.elect()
    assert cluster.run(1) == []
    assert cluster.findings() == []


def test_dropped_shard_is_forgotten_although_its_id_returns() -> None:
    cluster = CheckedCluster(1)
    cluster.differing = {"shard-0"}
    cluster.run(WEEK_MS)
    cluster.shards["shard-0"] = replace(new_shard(0), group_id=99)
    assert cluster.findings() == []
    cluster.run(1)
    assert set(cluster.files["node-1"]) == {99}


def test_many_differences_are_summarised() -> None:
    cluster = CheckedCluster(DIFFERENCES_SHOWN_MAX + 3)
    cluster.differing = set(cluster.shards)
    cluster.check_ms = HOUR_MS
    cluster.run(WEEK_MS)
    findings = cluster.schedule.findings(cluster.state, cluster.now_ms)
    assert [finding.text for finding in findings[DIFFERENCES_SHOWN_MAX:]] == [
        "the replicas of 3 more shards differ; `flotta check` lists them"
    ]


def test_clock_that_jumps_ahead_and_back() -> None:
    cluster = CheckedCluster(4)
    cluster.check_ms = HOUR_MS
    cluster.run(WEEK_MS)
    cluster.now_ms += 52 * WEEK_MS
    for _ in range(4):
        assert len(cluster.run(1)) == 1
        assert cluster.findings() == []
    cluster.now_ms -= 52 * WEEK_MS
    cluster.elect()
    assert set(cluster.run(WEEK_MS)) == set(cluster.shards)


def test_period_is_a_duration_or_zero() -> None:
    assert CoordinatorSettings(internal_token="t", check_every="2d").check_every == 48 * HOUR_MS
    assert CoordinatorSettings(internal_token="t", check_every="0").check_every == 0
    with pytest.raises(ValueError, match="check_every must be 0 or at least 1s, not 7ms"):
        CoordinatorSettings(internal_token="t", check_every="7ms")
