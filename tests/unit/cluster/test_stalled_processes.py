"""The status names a hanging disk as the cause, and does not count the process as available."""

from __future__ import annotations

import pytest
from flotta.command_line import overview
from flotta_cluster.health import process_queries
from flotta_cluster.health.health_call import BLOCKED, CHECK
from flotta_cluster.health.kinds import DISK_HANGS, LOG_SYNC_HANGS, LOOP_BLOCKED
from flotta_cluster.health.overview import Overview
from flotta_cluster.health.process_queries import RpcAnswer
from flotta_cluster.health.processes import CoordinatorAnswer, Peer
from flotta_proto.kvdb import coordinator_pb2 as pb

MEMBERS = ("db1:9001", "db2:9001", "db3:9001")
NODES = ("node-1", "node-2", "node-3")
HANGING_SYNC = pb.NodeNotice(kind=LOG_SYNC_HANGS, text="the disk of the Raft log has not responded")


@pytest.fixture
def status(monkeypatch: pytest.MonkeyPatch):
    async def status(*, blocked=(), cause="disk", hanging=()) -> Overview:
        """`blocked`: coordinators with a blocked event loop. `hanging`: processes that report a hanging sync."""

        async def blocked_call(path: str, *_: object) -> RpcAnswer:
            if path == CHECK:
                return RpcAnswer("UNAVAILABLE", "", b"", {BLOCKED: cause})
            return RpcAnswer("DEADLINE_EXCEEDED", "", b"", {})

        async def ask_coordinator(address: str, *_: object) -> CoordinatorAnswer:
            if address in blocked:
                return await process_queries.ask_coordinator(blocked_call, address, 1, None)
            notices = [HANGING_SYNC] if address in hanging else []
            answer = CoordinatorAnswer(Peer(address, "follower"), notices=notices, members=MEMBERS, member=address)
            if len(blocked) > 1:
                return answer
            state = pb.ClusterState(map_version=1)
            for name in NODES:
                detail = {"notices": [HANGING_SYNC] if name in hanging else []}
                state.nodes[name].CopyFrom(pb.NodeRecord(node_id=name, status=pb.ALIVE, detail=detail))
            state.shards["shard-0"].CopyFrom(pb.ShardRecord(shard_id="shard-0", replicas=NODES, leader="node-3"))
            return answer._replace(map=pb.GetShardMapResponse(state=state), nodes=pb.ListNodesResponse())

        monkeypatch.setattr(overview, "ask_coordinator", ask_coordinator)
        return await overview.gather([], MEMBERS[:1], 1_000)

    return status


@pytest.mark.parametrize(("cause", "kind"), [("disk", DISK_HANGS), ("unknown", LOOP_BLOCKED)])
async def test_blocked_coordinator_is_reported_with_its_cause(status, cause: str, kind: str) -> None:
    found = await status(blocked=["db3:9001"], cause=cause)
    assert [(finding.kind, finding.subject) for finding in found.findings] == [(kind, "db3:9001")]
    assert found.fault_tolerance.text.endswith("the coordinators (3 members, 2 available)")


async def test_lost_quorum_of_blocked_coordinators_is_not_blamed_on_the_network(status) -> None:
    problems = "\n".join((await status(blocked=MEMBERS[1:])).problems)
    assert "db2:9001, db3:9001 are stalled" in problems and problems.count("its disk hangs") == 2
    assert "connection" not in problems and "recover" not in problems


@pytest.mark.parametrize(
    ("hanging", "text"),
    [
        (["node-1"], "no machine may fail without an outage; limited by table default (3 replicas, 2 available)"),
        (["db2:9001"], "no machine may fail without an outage; limited by the coordinators (3 members, 2 available)"),
        (
            ["node-1", "node-2"],
            "no machine may fail; fewer than a quorum are available for table default (3 replicas, 1 available)",
        ),
    ],
)
async def test_process_with_a_hanging_sync_counts_as_down(status, hanging: list[str], text: str) -> None:
    tolerance = (await status(hanging=hanging)).fault_tolerance
    assert (tolerance.machines, tolerance.text) == (0, text)
