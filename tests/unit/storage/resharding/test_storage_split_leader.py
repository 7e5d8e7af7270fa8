"""What the leader of a shard does about a split, round by round, over a fake host."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest
from flotta_consensus.api import Committed, Members, Outcome, Rejected, RejectReason, RoleChange, replica_id
from flotta_consensus.groups import Groups
from flotta_proto.flotta.storage_pb2 import BehindReplica, CaughtUpRequest, CaughtUpResponse
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_storage.cluster.map_model import MapModel
from flotta_storage.core import keys
from flotta_storage.core.moves import LeaderView
from flotta_storage.core.writes import Write
from flotta_storage.replicas.replica_table import Replica, ReplicaTable
from flotta_storage.split import split_leader
from flotta_storage.split.split_leader import PERMIT_MS, SplitLeader

from tests.harness.manual_clock import ManualClock
from tests.harness.storage.log_commands import decode_command
from tests.unit.storage.storage_support import ShardModel

VOTERS = (replica_id(1, 1), replica_id(2, 2), replica_id(3, 3))
COUNT = 2  # shards before


class Host:
    """Commits what is proposed to a model of the shard, unless it is set to refuse."""

    def __init__(self) -> None:
        self.shards: dict[int, ShardModel] = {}
        self.roles: dict[int, RoleChange] = {}
        self.proposed: list[str] = []
        self.refuses = False

    async def propose(self, group: int, payload: bytes, timeout_ms: int) -> Outcome:
        wire = decode_command(payload)
        self.proposed.append(f"{wire.wire.decode()} {group}")
        if self.refuses:
            return Rejected(RejectReason.NOT_LEADER)
        shard = self.shards[group]
        result = shard.do(payload)
        return Committed(shard.index, 1, result)

    is_leader = Groups.is_leader

    def role(self, group: int) -> RoleChange | None:
        return self.roles.get(group)


class SplitHarness:
    """Two shards that are led here, on the voters of three nodes, and the map."""

    def __init__(self) -> None:
        self.host, self.model, self.clock = Host(), MapModel(), ManualClock(monotonic_ms=10_000)
        self.replicas = ReplicaTable()
        self.terms: dict[int, int] = {}
        self.members: dict[int, Members] = {}
        self.matched: dict[int, int] = {}
        self.news = 0
        self.state = pb.ClusterState(map_version=0, cluster_id="c")
        self.state.partitioning.num_shards = COUNT
        self.lacking: set[tuple[int, str]] = set()  # node numbers, and shards whose children they lack
        self.silent: set[int] = set()  # node numbers
        for number in (1, 2, 3):
            node = pb.NodeRecord(node_id=f"node-{number}", address=str(number), detail=pb.NodeDetail(node_num=number))
            self.state.nodes[node.node_id].CopyFrom(node)
        for index in range(COUNT):
            self.shard(index, COUNT, pb.ShardDetail.ACTIVE)
            self.serve(index, ShardModel(index, COUNT))
        self.publish()
        parts: Any = SimpleNamespace(
            replicas=self.replicas, model=self.model, clock=self.clock, stamps=SimpleNamespace(of=lambda replica: 5)
        )
        self.model.connected_until_ms = 1 << 40
        parts.asker = SimpleNamespace(nodes=self)
        self.splitting = SplitLeader(parts, cast(Any, self.host), self.leader_view, self.notify, self.has_children)

    def has_children(self, group: int) -> bool:
        return (1, f"shard-{group - 10}") not in self.lacking

    async def ask(self, address: str, method: Any, request: CaughtUpRequest, timeout_ms: int) -> CaughtUpResponse:
        if int(address) in self.silent:
            await asyncio.Future()
        lacking = [one for one in request.shard_ids if request.with_children and (int(address), one) in self.lacking]
        return CaughtUpResponse(behind=[BehindReplica(shard_id=one) for one in lacking])

    def is_held(self, index: int) -> bool:
        return self.replica(index).holds.is_held(self.clock.monotonic_ms())

    def notify(self) -> None:
        self.news += 1

    def shard(self, index: int, count: int, phase: Any, **fields: Any) -> None:
        detail = pb.ShardDetail(group_id=10 + index, table="default", shard_index=index, shard_count=count, phase=phase)
        for name, value in fields.items():
            setattr(detail, name, value)
        record = pb.ShardRecord(shard_id=f"shard-{index}", epoch=1, detail=detail)
        self.state.shards[record.shard_id].CopyFrom(record)

    def publish(self) -> None:
        self.state.map_version += 1
        self.model.take(self.model.map.with_state(self.state))

    def order(self, count: int, phase: Any = pb.ShardDetail.AWAITED, parent: bool = True) -> None:
        for index in range(COUNT, count):
            of = f"shard-{index % COUNT}" if parent else ""
            self.shard(index, count, phase, parent=of, sequence=40 + index)
        self.publish()

    def serve(self, index: int, shard: ShardModel) -> None:
        group = 10 + index
        self.host.shards[group] = shard
        self.host.roles[group] = RoleChange(group, True, 3, VOTERS[0])
        self.terms[group], self.members[group] = 3, Members(VOTERS)
        machine = SimpleNamespace(
            kept_row=shard.rows.get,
            follower=None,
            applied_index=lambda: shard.index,
            members=lambda: self.members[group],
            applied_term=lambda: self.terms[group],
            group_time_ms=lambda: shard.group_time_ms,
        )
        self.replicas.add(Replica(f"shard-{index}", group, VOTERS[0], machine))  # type: ignore[arg-type]

    def replica(self, index: int) -> Replica:
        found = self.replicas.of_group(10 + index)
        assert found is not None
        return found

    async def leader_view(self, replica: Replica) -> LeaderView | None:
        return LeaderView(replica.group, VOTERS[0], self.members[replica.group], 5, self.matched)

    async def round(self) -> None:
        for replica in self.replicas:
            if self.splitting.is_due(replica):
                await self.splitting.work(replica)

    def led(self, index: int) -> None:
        group = 10 + index
        self.host.roles[group] = RoleChange(group, False, 1, VOTERS[1])


async def test_shard_that_matches_the_map_needs_nothing() -> None:
    cluster = SplitHarness()
    assert not any(cluster.splitting.is_due(cluster.replica(index)) for index in range(COUNT))
    assert not cluster.splitting.holds_members(cluster.replica(0))


async def test_shards_split_in_turn_as_their_children_elect_leaders() -> None:
    cluster = SplitHarness()
    cluster.order(6)
    for _ in range(3):
        await cluster.round()
    assert cluster.host.proposed == ["kv.split@1 10"]
    open_split = cluster.replica(0).open_split()
    assert open_split is not None and [child.group for child in open_split.children] == [12, 14]
    assert [child.sequence for child in open_split.children] == [42, 44]
    assert open_split.voters == VOTERS and cluster.news == 1
    cluster.led(2)
    await cluster.round()
    assert len(cluster.host.proposed) == 1
    cluster.led(4)
    await cluster.round()
    assert cluster.host.proposed == ["kv.split@1 10", "kv.split@1 11"]


async def test_stuck_shard_delays_the_others_only_temporarily() -> None:
    cluster = SplitHarness()
    cluster.order(4)
    await cluster.round()
    cluster.clock.advance(PERMIT_MS - 1)
    await cluster.round()
    assert cluster.host.proposed == ["kv.split@1 10"]
    cluster.clock.advance(1)
    await cluster.round()
    assert cluster.host.proposed == ["kv.split@1 10", "kv.split@1 11"]


async def test_node_continues_if_another_leader_splits_the_first_shard() -> None:
    cluster = SplitHarness()
    cluster.order(4)
    cluster.host.refuses = True
    await cluster.round()
    await cluster.round()
    assert cluster.host.proposed == ["kv.split@1 10"] * 2, "tried again in its own turn"
    cluster.host.roles[10] = RoleChange(10, False, 4, VOTERS[1])
    await cluster.splitting.work(cluster.replica(1))
    assert cluster.host.proposed[-1] == "kv.split@1 11"


async def test_voters_are_held_throughout_a_split_and_in_new_terms() -> None:
    cluster = SplitHarness()
    replica = cluster.replica(0)
    cluster.terms[10] = 2
    assert cluster.splitting.holds_members(replica)
    cluster.order(4)
    await cluster.round()
    assert "kv.split@1 10" not in cluster.host.proposed
    cluster.terms[10] = 3
    assert cluster.splitting.holds_members(replica)
    cluster.members[10] = Members(VOTERS, outgoing=VOTERS[:2])
    await cluster.splitting.work(replica)
    assert replica.open_split() is None, "not inside a joint configuration"
    cluster.members[10] = Members(VOTERS)
    for index in (2, 3):
        cluster.led(index)
    await cluster.round()
    await cluster.round()
    assert replica.open_split() is not None
    cluster.order(4, pb.ShardDetail.ACTIVE)
    assert cluster.splitting.holds_members(replica), "a child is led, and not whole"
    cluster.order(4, pb.ShardDetail.ACTIVE, parent=False)
    await cluster.round()
    assert replica.open_split() is None
    assert cluster.host.proposed.count("kv.prune@2 10") == 1
    assert not cluster.splitting.holds_members(replica)


async def test_a_shard_splits_only_while_the_coordinators_respond() -> None:
    cluster = SplitHarness()
    cluster.order(4)
    cluster.model.connected_until_ms = cluster.clock.monotonic_ms() - 1
    await cluster.round()
    assert cluster.host.proposed == []
    cluster.model.connected_until_ms += 1_000
    await cluster.round()
    assert cluster.host.proposed == ["kv.split@1 10"]


@pytest.mark.parametrize("nodes", [(1,), (2, 3)], ids=["leader", "followers"])
async def test_shard_waits_for_its_children_without_delaying_others(nodes: tuple[int, ...]) -> None:
    cluster = SplitHarness()
    cluster.order(4)
    cluster.lacking = {(node, "shard-0") for node in nodes}
    await cluster.round()
    assert cluster.host.proposed == ["kv.split@1 11"]
    for _ in range(3):
        cluster.clock.advance(100 * PERMIT_MS)
        await cluster.round()
        assert cluster.host.proposed == ["kv.split@1 11"]
        assert not cluster.is_held(0)
    cluster.lacking.pop()
    await cluster.round()
    assert cluster.host.proposed == ["kv.split@1 11", "kv.split@1 10"]


async def test_silent_voter_does_not_delay_a_ready_quorum() -> None:
    cluster = SplitHarness()
    cluster.order(4)
    cluster.silent = {2}
    await cluster.round()
    assert cluster.host.proposed == ["kv.split@1 10"]


@pytest.mark.parametrize("event", ["drained", "stuck", "copy lost"])
async def test_shard_is_held_only_while_its_parts_drain(event: str, monkeypatch: Any) -> None:
    cluster = SplitHarness()
    cluster.order(4)
    ledger = SimpleNamespace(parts=1)
    monkeypatch.setattr(Replica, "ledger", lambda replica: ledger)
    held = []

    async def sleep(seconds: float) -> None:
        held.append(cluster.is_held(0))
        if event == "drained":
            ledger.parts = 0
        elif event == "stuck":
            cluster.replica(0).holds.is_stuck = True
        else:
            cluster.lacking.add((1, "shard-0"))

    monkeypatch.setattr(split_leader, "asyncio", SimpleNamespace(sleep=sleep))
    await cluster.splitting.work(cluster.replica(0))
    cluster.replica(0).holds.is_stuck = False
    assert held == [True]
    assert not cluster.is_held(0)
    assert cluster.host.proposed == (["kv.split@1 10"] if event == "drained" else [])


async def test_pruning_releases_the_voters(monkeypatch: Any) -> None:
    monkeypatch.setattr(split_leader, "PRUNE_ROWS_MAX", 1)
    monkeypatch.setattr(split_leader, "PRUNE_ENTRIES_MAX", 1)
    cluster = SplitHarness()
    cluster.host.shards[10].write(*(Write(b"%d" % number, b"v", epoch=1) for number in range(4)))
    cluster.order(4)
    await cluster.round()
    cluster.order(4, pb.ShardDetail.ACTIVE, parent=False)
    await cluster.round()
    assert cluster.host.proposed[-1] == "kv.prune@2 10" and cluster.replica(0).open_split() is not None
    assert not cluster.splitting.holds_members(cluster.replica(0))


async def test_child_missing_from_the_map_is_incomplete() -> None:
    cluster = SplitHarness()
    cluster.order(4)
    await cluster.round()
    del cluster.state.shards["shard-2"]
    cluster.publish()
    await cluster.round()
    assert not [one for one in cluster.host.proposed if one.startswith("kv.prune")]


async def test_child_that_has_since_merged_is_complete() -> None:
    """A merge may take the child off the map before its parent's leader looks, which must not wait for ever."""
    cluster = SplitHarness()
    cluster.order(6)
    await cluster.round()
    for name in ("shard-2", "shard-4"):
        cluster.state.shards[name].detail.phase = pb.ShardDetail.ACTIVE
        cluster.state.shards[name].detail.parent = ""
    del cluster.state.shards["shard-4"]
    cluster.publish()
    await cluster.round()
    assert "kv.prune@2 10" not in cluster.host.proposed
    cluster.state.shards["shard-1"].detail.absorbed.append(14)
    cluster.publish()
    await cluster.round()
    assert "kv.prune@2 10" in cluster.host.proposed


async def test_child_is_complete_once_every_voter_has_reported() -> None:
    cluster = SplitHarness()
    cluster.order(4, pb.ShardDetail.ACTIVE)
    cluster.serve(2, ShardModel(2, 4))
    await cluster.round()
    cluster.matched = {VOTERS[1]: 4, VOTERS[2]: 0}
    await cluster.round()
    assert not cluster.splitting.whole(12)
    cluster.matched = {VOTERS[1]: 4, VOTERS[2]: 2}
    cluster.members[12] = Members(VOTERS, outgoing=VOTERS)
    await cluster.round()
    assert not cluster.splitting.whole(12)
    cluster.members[12] = Members(VOTERS)
    news = cluster.news
    await cluster.round()
    assert cluster.splitting.whole(12) and cluster.news == news + 1
    assert keys.SPLIT_KEY not in cluster.host.shards[12].rows


@pytest.mark.parametrize(
    ("entry_ms", "load", "rest_ms"),
    [
        (10, "none", 0),
        (10, "writes", 90),
        (10, "reads", 90),
        (10, "writes to another shard", 90),
        (10, "a flood of writes", 20),
        (500, "writes", 1_000),
        (split_leader.PRUNE_LATE_MS, "writes", 100),
    ],
)
async def test_pruning_yields_to_requests_and_finishes(entry_ms, load, rest_ms, monkeypatch) -> None:
    monkeypatch.setattr(split_leader, "PRUNE_ROWS_MAX", 1)
    cluster, rests_ms = SplitHarness(), []
    shard, propose = cluster.host.shards[10], cluster.host.propose
    shard.write(*(Write(b"%d" % number, b"v", epoch=1) for number in range(4)))
    cluster.order(4)
    await cluster.round()
    cluster.order(4, pb.ShardDetail.ACTIVE, parent=False)

    async def commit(*arguments):
        cluster.clock.advance(entry_ms)
        shard.index += load.endswith("writes")
        cluster.host.shards[11].index += load == "writes to another shard"
        cluster.replica(1).reads += load == "reads"
        rests_ms.append(-split_leader.PRUNE_PAUSE_MS)
        return await propose(*arguments)

    async def sleep(seconds):
        rests_ms[-1] += round(seconds * 1000)
        shard.index += 1_000 * (load == "a flood of writes")

    monkeypatch.setattr(cluster.host, "propose", commit)
    monkeypatch.setattr(split_leader, "asyncio", SimpleNamespace(sleep=sleep))
    for _ in range(5):
        await cluster.splitting.work(cluster.replica(0))
    assert rests_ms[1:3] == [rest_ms, rest_ms] and cluster.replica(0).open_split() is None
