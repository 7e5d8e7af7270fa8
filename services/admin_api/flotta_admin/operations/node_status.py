"""The order that sets the status of a storage node by hand."""

from __future__ import annotations

from flotta_cluster.errors import InvalidArgument
from flotta_proto.kvdb import coordinator_pb2 as pb

from flotta_admin.cluster.coordinator import CoordinatorClient


async def set_node_status(coordinators: CoordinatorClient, node_id: str, word: str) -> None:
    """SUSPECT and DEAD stay until somebody sets ALIVE or registers the node again; then heartbeats decide."""
    if word not in ("ALIVE", "SUSPECT", "DEAD"):
        raise InvalidArgument(f"status: send the bare word ALIVE, SUSPECT or DEAD, not {word[:32]!r}")
    status = pb.NodeStatus.Value(word)
    await coordinators.write("SetNodeStatus", pb.SetNodeStatusRequest(node_id=node_id, status=status))
