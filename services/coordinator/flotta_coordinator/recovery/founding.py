"""First start of a coordinator: the admission of an empty data directory.

`flotta_replica.node.formation` does the rest. If the coordinators were recovered, or one of them was replaced, the
leader gives an empty directory a new number, which stands for the same configured place. A name that a running
cluster does not have waits until it is added.
"""

from __future__ import annotations

from functools import partial

import grpc.aio
from flotta_cluster.errors import PreconditionFailed
from flotta_cluster.grpc_errors import from_rpc_error
from flotta_consensus.identity import Identity
from flotta_proto.flotta import roster_pb2, roster_pb2_grpc
from flotta_replica.node.formation import AdmissionDelayed, Admitted, NodeKind
from flotta_runtime.errors import StartupError
from flotta_runtime.rpc.server import Channel

from flotta_coordinator.core.recovery.coordinator_transitions import unless_replaced
from flotta_coordinator.known_roster import KnownRoster, roster_in
from flotta_coordinator.recovery.coordinator_recovery import ask

LOST_FILES_REMEDY = "replace the coordinator (see docs/how-to/recover/replace-coordinator.md)"
_ADMIT_TIMEOUT_MS = 5_000


async def admission(known: KnownRoster, target: Channel, mine: Identity) -> Admitted | AdmissionDelayed | None:
    """The number that the coordinators give to this directory. None if the asked coordinator does not know that they
    gave up this name, `AdmissionDelayed` if its survey fails or no coordinator can decide yet. StartupError if they
    refuse the directory."""
    asker = roster_pb2.CoordinatorIdentity(node_id=mine.node_id, store_id=mine.store_id, address=known.own_address)
    said = await ask(target, asker)
    if not isinstance(said, roster_pb2.RosterSurvey):  # only an answer shows that this is a founder
        return AdmissionDelayed(f"waiting for {target.address} to list the coordinators")
    if not any(peer.node_id == mine.node_id for peer in said.peers):
        names = ", ".join(peer.node_id for peer in said.peers)
        return AdmissionDelayed(
            f"waiting to be added: {target.address} lists only {names}; check `node_id` and `peers`, or run "
            f"`flotta coordinator change --add {mine.node_id}={known.own_address}`"
        )
    if not (said.admits or said.identity.generation or said.roster.version):
        return None
    request = roster_pb2.AdmitCoordinatorRequest(node_id=mine.node_id, store_id=mine.store_id)
    stub = roster_pb2_grpc.RosterStub(target.grpc)
    try:
        admitted = await stub.Admit(request, timeout=_ADMIT_TIMEOUT_MS / 1000, metadata=target.metadata)
    except grpc.aio.AioRpcError as error:
        meant = from_rpc_error(error)
        if isinstance(meant, PreconditionFailed):
            raise StartupError(f"the coordinators do not accept {mine.node_id}: {meant.message}") from error
        return AdmissionDelayed()
    await known.learn(roster_in(admitted.roster))
    return Admitted(admitted.cluster_id, admitted.node_num)


def coordinator_kind(known: KnownRoster) -> NodeKind:
    return NodeKind("coordinator", partial(admission, known), unless_replaced, LOST_FILES_REMEDY)
