"""A real coordinator with scripted nodes: what its planner loop does, and what operators read about that."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from unittest import mock

import grpc
import grpc.aio
import pytest
from flotta_coordinator.core.commands.node_commands import NodeObservation
from flotta_coordinator.core.health.failure_detector import FailureDetector
from flotta_coordinator.core.state import Node
from flotta_coordinator.store import payload
from flotta_proto.flotta import cluster_pb2
from flotta_proto.flotta import operator_pb2 as operator
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_runtime.clock import SYSTEM_CLOCK

from tests.harness.waiting import until
from tests.integration.coordinator.coordinator_harness import CALL_S, Coordinators, join_nodes, report_leaders

HASTE = {
    "liveness_check_ms": 100,
    "suspect_after_ms": 1_000,
    "dead_after_ms": 1_500,
    "plan_every_ms": 100,
    "replace_after_ms": 100,
    "settle_ms": 100,
    "move_stall_ms": 600_000,
}


class Nodes:
    """Storage nodes as the coordinator sees them; the leader of shard-0 reports `lag` and `voters`."""

    def __init__(self, cluster: Coordinators, count: int) -> None:
        self.client = cluster.client("c1")
        self._member = cluster.apps["c1"].member
        self._node_ids = [f"node-{number}" for number in range(1, count + 1)]
        self.silent_since_ms: dict[str, int] = {}
        self.lag: int | None = None
        self.voters: list[int] = []
        self.epoch = 1

    def silence(self, *node_ids: str) -> None:
        self.silent_since_ms.update(dict.fromkeys(node_ids, SYSTEM_CLOCK.monotonic_ms()))

    def revive(self, node_id: str) -> None:
        del self.silent_since_ms[node_id]

    def stall_move(self) -> None:
        """Let `move_stall_ms` pass for the present move, and not for the next one."""
        self._member.leadership.require().memory._courses["shard-0"].since_ms -= HASTE["move_stall_ms"]

    async def run(self) -> None:
        while True:
            shard = await self.shard()
            for node_id in (node_id for node_id in self._node_ids if node_id not in self.silent_since_ms):
                store = f"store-{node_id.removeprefix('node-')}"
                await self.client.heartbeat(node_id, store, self._reports(node_id, shard))
            await asyncio.sleep(0.15)

    def _reports(self, node_id: str, shard: pb.ShardRecord | None) -> list[cluster_pb2.ShardReport]:
        if shard is None or shard.leader != node_id:
            return []
        members = {member.node_id: member.replica_id for member in shard.detail.members}
        voters = self.voters or list(members.values())
        coming = [target.replica_id for target in shard.detail.targets if target.replica_id not in voters]
        progress = None
        if self.lag is not None and coming:
            lags = [cluster_pb2.ReplicaLag(replica_id=replica, entries=self.lag) for replica in coming]
            progress = cluster_pb2.MoveProgress(lags=lags, waits_for="replicas are still catching up")
        return [
            cluster_pb2.ShardReport(
                shard_id="shard-0",
                group_id=shard.detail.group_id,
                epoch=self.epoch,
                term=shard.detail.leader_term,
                leader_replica=members[node_id],
                voters=voters,
                conf_index=self.epoch,
                moving=bool(coming),
                progress=progress,
            )
        ]

    async def shard(self) -> pb.ShardRecord | None:
        return (await self.client.map()).shards.get("shard-0")

    async def targets(self) -> list[pb.ReplicaRef]:
        shard = await self.shard()
        return [] if shard is None else list(shard.detail.targets)

    async def decided(self, words: str) -> list[str]:
        request = cluster_pb2.ListDecisionsRequest(limit=1_000)
        response = await self.client.cluster.ListDecisions(request, metadata=self.client.metadata, timeout=CALL_S)
        return [decision.reason for decision in response.decisions if words in decision.reason]

    async def decided_times(self, words: str, times: int) -> None:
        async def so_often() -> bool:
            return len(await self.decided(words)) >= times

        await until(so_often, f"{words!r}, {times} times")

    async def explained(self) -> cluster_pb2.ExplainShardResponse:
        request = cluster_pb2.ExplainShardRequest(shard_id="shard-0")
        return await self.client.cluster.ExplainShard(request, metadata=self.client.metadata, timeout=CALL_S)


@asynccontextmanager
async def living(root: Path, count: int, zones: Sequence[str] = (), **settings: int) -> AsyncIterator[Nodes]:
    """One coordinator, one shard of three replicas on the first of so many nodes, all of them alive."""
    cluster = Coordinators(root, 1, **{**HASTE, **settings})
    await cluster.start()
    nodes, due_changes = Nodes(cluster, count), FailureDetector.due_changes

    def due_without_delays(detector: FailureDetector, known: Iterable[Node], now_ms: int) -> Iterable[NodeObservation]:
        """On a busy machine, late heartbeats and late checks must not count: only the test silences a node."""
        known, detector._checked_ms = list(known), now_ms
        for node in known:
            detector.grant(node.node_id, nodes.silent_since_ms.get(node.node_id, now_ms))
        return due_changes(detector, known, now_ms)

    try:
        with mock.patch.object(FailureDetector, "due_changes", due_without_delays):
            await join_nodes(nodes.client, count, zones)
            assert (await nodes.client.init(1, 3)).success
            await report_leaders(nodes.client)
            beats = asyncio.create_task(nodes.run())
            try:
                yield nodes
            finally:
                beats.cancel()
    finally:
        await cluster.close()


async def test_stalled_move_is_reported_and_redirected(tmp_path: Path) -> None:
    async with living(tmp_path, 5) as nodes:
        nodes.lag = 500
        nodes.silence("node-2")
        first = await until(nodes.targets, "node-2 is replaced")
        (coming,) = {target.node_id for target in first} - {"node-1", "node-3"}

        async def reported() -> list[str]:
            return [line for line in (await nodes.explained()).now if "is 500 log entries behind" in line]

        assert await until(reported, "the new replica's lag is known") == [
            f"the new replica on {coming} is 500 log entries behind"
        ]
        assert (await nodes.explained()).health == "MOVING"
        nodes.stall_move()
        await until(lambda: nodes.decided("has made no progress"), "the move is given up")

        async def elsewhere() -> list[pb.ReplicaRef]:
            return [target for target in await nodes.targets() if target.node_id not in (coming, "node-1", "node-3")]

        (other,) = await until(elsewhere, "it goes to the other node")
        assert {coming, other.node_id} == {"node-4", "node-5"}
        targets = [target.replica_id for target in await nodes.targets()]
        nodes.voters, nodes.epoch = targets, 2

        async def healthy() -> bool:
            return (await nodes.explained()).health == "HEALTHY"

        await until(healthy, "the shard is where it was wanted")
        assert {member.node_id for member in (await nodes.client.map()).shards["shard-0"].detail.members} == {
            *("node-1", "node-3"),
            other.node_id,
        }


async def test_replacement_goes_to_the_zone_without_a_replica(tmp_path: Path) -> None:
    async with living(tmp_path, 5, zones=("a", "b", "c", "a", "b")) as nodes:
        nodes.silence("node-2")
        targets = await until(nodes.targets, "node-2 is replaced")
        assert {target.node_id for target in targets} == {"node-1", "node-3", "node-5"}
        (reason,) = await nodes.decided("gets a replica on")
        assert "node-5 (zone b)" in reason


async def test_flapping_node_temporarily_gets_nothing_new(tmp_path: Path) -> None:
    # A node that is DEAD comes back with other words, and on a busy machine that is soon.
    async with living(tmp_path, 4, settle_ms=25_000, dead_after_ms=120_000) as nodes:
        for times in (1, 2):
            nodes.silence("node-4")
            await nodes.decided_times("node-4 is SUSPECT", times)
            nodes.revive("node-4")
            await nodes.decided_times("node-4 was SUSPECT and sent a heartbeat", times)
        (reason,) = await until(lambda: nodes.decided("node-4 came back"), "the planner says so")
        waits = "it gets no replicas and leads no shards until it has been ALIVE for 50 s"
        assert reason == f"node-4 came back 2 times recently: {waits}"


async def test_a_shard_that_lost_its_quorum_is_only_reported(tmp_path: Path) -> None:
    async with living(tmp_path, 5) as nodes:
        nodes.silence("node-2", "node-3")
        (sentence,) = await until(lambda: nodes.decided("lost quorum"), "the loss is noted")
        assert "node-2, node-3 are DEAD" in sentence
        assert (await nodes.explained()).health == "QUORUM_LOST"
        response = await nodes.client.cluster.ListNotes(
            cluster_pb2.ListNotesRequest(), timeout=CALL_S
        )  # without a token
        (note,) = (candidate for candidate in response.notes if candidate.kind == "quorum-lost")
        assert (note.subject, note.text, note.since_ms > 0) == ("default", sentence, True)
        assert await nodes.targets() == []
        nodes.revive("node-3")
        await until(lambda: nodes.decided("resolved: 1 shard of default"), "it has its quorum again")
        assert await until(nodes.targets, "and is repaired")


async def test_a_drain_does_not_delay_the_recovery_from_lost_disks(tmp_path: Path) -> None:
    async with living(tmp_path, 3, recover_after_ms=2_000) as nodes:
        orders, metadata = OperatorStub(nodes.client.grpc), nodes.client.metadata
        shard = await nodes.shard()
        assert shard is not None
        survivor = shard.detail.members[0]
        nodes.silence("node-2", "node-3")
        request = operator.RecoverShardRequest(
            shard_id="shard-0",
            epoch=shard.epoch,
            node_id=survivor.node_id,
            replica_id=survivor.replica_id,
            last_index=9,
            seen_term=1,
            seen_epoch=1,
            dry_run=True,
        )

        async def possible() -> bool:
            try:
                return bool((await orders.RecoverShard(request, metadata=metadata, timeout=CALL_S)).success)
            except grpc.aio.AioRpcError:
                return False  # the leader still waits for heartbeats

        await until(possible, "both are DEAD for long enough")
        for node_id in ("node-2", "node-3"):
            drain = operator.DrainNodeRequest(node_id=node_id)
            assert (await orders.DrainNode(drain, metadata=metadata, timeout=CALL_S)).success
        assert await possible()


@mock.patch("flotta_coordinator.planner_loop.REST_PERIODS", 1_000)
async def test_change_right_after_a_planner_run_is_handled_promptly(one: Coordinators) -> None:
    member = one.apps["c1"].member
    for _ in range(2):  # the second change comes while the planner pauses
        looks = member.planner_loop.looks
        await member.group.propose(payload([], member.pipeline.now_ms()), 10_000)
        await until(lambda before=looks: member.planner_loop.looks > before, "the planner runs again")


async def test_requests_return_their_operation_or_an_error(tmp_path: Path) -> None:
    async with living(tmp_path, 4) as nodes:
        client = nodes.client
        orders = OperatorStub(client.grpc)
        drain = operator.DrainNodeRequest(node_id="node-2")
        begun = await orders.DrainNode(drain, metadata=client.metadata, timeout=CALL_S)
        assert (begun.success, begun.job.kind, begun.job.status, begun.job.steps) == (True, "drain", "RUNNING", 1)
        again = await orders.DrainNode(drain, metadata=client.metadata, timeout=CALL_S)
        assert again.job.number == begun.job.number
        await until(nodes.targets, "the replica is to leave")
        cancel = operator.CancelJobRequest(number=begun.job.number)
        ended = await orders.CancelJob(cancel, metadata=client.metadata, timeout=CALL_S)
        assert ended.success and ended.job.status == "CANCELLED"
        twice = await orders.CancelJob(cancel, metadata=client.metadata, timeout=CALL_S)
        assert (twice.success, twice.rejection.code) == (False, "FAILED_PRECONDITION")
        listed = await orders.ListJobs(operator.ListJobsRequest(), metadata=client.metadata, timeout=CALL_S)
        assert [job.number for job in listed.jobs] == [begun.job.number]
        await until(lambda: nodes.decided("the drain that required it has ended"), "the move is given up")
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            bad = operator.DrainNodeRequest(node_id="a b")
            await orders.DrainNode(bad, metadata=client.metadata, timeout=CALL_S)
        assert refused.value.code() is grpc.StatusCode.INVALID_ARGUMENT
