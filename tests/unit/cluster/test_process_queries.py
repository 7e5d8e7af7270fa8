"""What the status learns from a coordinator's own answer."""

import pytest
from flotta_cluster.health.process_queries import RpcAnswer, ask_coordinator
from flotta_proto.kvdb.coordinator_pb2 import GetCoordinatorLeaderResponse


@pytest.mark.parametrize(
    ("fields", "member_id", "node_id"),
    [({"node_id": "c2"}, "c2", ""), ({"is_leader": True}, "c1", "c1"), ({}, "", "")],
)
async def test_follower_has_an_id_unless_its_release_reports_none(fields, member_id, node_id):
    async def call(method, request, timeout_s):
        if method.endswith("/GetCoordinatorLeader"):
            return RpcAnswer("OK", "", GetCoordinatorLeaderResponse(leader_id="c1", **fields).SerializeToString(), {})
        return RpcAnswer("UNAVAILABLE", "", b"", {})

    peer = (await ask_coordinator(call, "db:1", 1, None)).peer
    assert (peer.member_id, peer.node_id) == (member_id, node_id)
