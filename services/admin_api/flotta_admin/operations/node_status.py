"""Sets the status of a storage node manually."""

from __future__ import annotations

from flotta_cluster.errors import InvalidArgument
from flotta_proto.kvdb import coordinator_pb2 as pb

from flotta_admin.cluster.coordinator import CoordinatorClient


async def set_node_status(coordinators: CoordinatorClient, node_id: str, word: str) -> None:
    """SUSPECT and DEAD stay until an operator sets ALIVE or registers the node again; then heartbeats decide."""
    if word not in ("ALIVE", "SUSPECT", "DEAD"):
        raise InvalidArgument(f"status: send ALIVE, SUSPECT or DEAD as plain text, not {word[:32]!r}")
    status = pb.NodeStatus.Value(word)
    await coordinators.write("SetNodeStatus", pb.SetNodeStatusRequest(node_id=node_id, status=status))
