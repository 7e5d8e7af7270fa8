"""The author of a change is on every coordinator and survives a restart, but is logged only if all support
the field.
"""

from __future__ import annotations

from flotta_proto.flotta import cluster_pb2
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_runtime.security.requested_by import HEADER

from tests.integration.coordinator.coordinator_harness import CALL_S, Client, Coordinators

ANN = "credential ann"


async def register(client: Client, node_id: str, by: str = ANN) -> None:
    request = pb.RegisterNodeRequest(node_id=node_id, address=f"{node_id}:1")
    metadata = (*client.metadata, (HEADER, by))
    assert (await client.coordinator.RegisterNode(request, metadata=metadata, timeout=CALL_S)).success


async def authors(client: Client) -> dict[str, str]:
    """By the subject of the decision."""
    request = cluster_pb2.ListDecisionsRequest()
    reply = await client.cluster.ListDecisions(request, metadata=client.metadata, timeout=CALL_S)
    return {decision.subject: decision.by for decision in reply.decisions if decision.kind != "cluster-founded"}


async def test_author_of_a_forwarded_request_reaches_all_coordinators(three: Coordinators) -> None:
    follower = three.client((await three.followers())[0])
    await register(follower, "node-1")
    await follower.register("node-2", "node-2:1")
    named = {"node-1": ANN, "node-2": ""}
    assert [await authors(three.client(name)) for name in three.apps] == [named] * 3
    await three.stop()
    await three.start()
    await three.leader()
    assert [await authors(three.client(name)) for name in three.apps] == [named] * 3


async def test_long_author_is_shortened(one: Coordinators) -> None:
    client = one.client("c1")
    await register(client, "node-1", ANN + "n" * 900)
    author = (await authors(client))["node-1"]
    assert author.startswith(f"{ANN}nn") and len(author) < 200
