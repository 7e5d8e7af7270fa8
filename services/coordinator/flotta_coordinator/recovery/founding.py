"""First start of a coordinator: the record of all coordinators' names, and the admission of an empty data directory.

`flotta_replica.node.formation` does the rest. If the coordinators were recovered, or one of them was replaced, the
leader gives an empty directory a new number, which stands for the same configured place.
"""

from __future__ import annotations

import json
from pathlib import Path

import grpc.aio
from flotta_cluster.errors import PreconditionFailed
from flotta_cluster.grpc_errors import from_rpc_error
from flotta_consensus.durable_files import replace_file
from flotta_consensus.identity import DataDirectory, Identity
from flotta_proto.flotta import roster_pb2, roster_pb2_grpc
from flotta_replica.node.formation import AdmissionDelayed, Admitted, NodeKind
from flotta_runtime.errors import StartupError
from flotta_runtime.rpc.server import Channel

from flotta_coordinator.core.recovery.coordinator_transitions import unless_replaced
from flotta_coordinator.core.recovery.recovery_rules import SILENT
from flotta_coordinator.group import Coordinators
from flotta_coordinator.recovery.coordinator_recovery import ask

MEMBERS_FILE = "coordinators.json"
_FORMAT = 1
_ADMIT_TIMEOUT_MS = 5_000


def check_members(directory: DataDirectory, coordinators: Coordinators) -> None:
    """Names and order of the coordinators must be those of the directory's first start. Addresses may change."""
    path = directory.path / MEMBERS_FILE
    names = [name for name, _ in coordinators.members]
    if path.exists():
        known = _read(path)
        if known != names:
            raise StartupError(
                f"data directory {directory.path} belongs to the coordinators {', '.join(known)}, "
                f"but peers says {', '.join(names)}"
            )
        return
    replace_file(path, json.dumps({"format": _FORMAT, "coordinators": names}).encode())


async def admission(target: Channel, mine: Identity) -> Admitted | AdmissionDelayed | None:
    """The number that the coordinators give to this directory. None if the asked coordinator does not know that they
    gave up this name, `AdmissionDelayed` if it is silent or no coordinator can decide yet. StartupError if they refuse
    the directory."""
    said = await ask(target, roster_pb2.CoordinatorIdentity(node_id=mine.node_id, store_id=mine.store_id))
    if said is SILENT:  # it may know that they gave up the name
        return AdmissionDelayed(f"waiting for {target.address} to list the coordinators")
    if not isinstance(said, roster_pb2.RosterSurvey) or not (said.admits or said.identity.generation):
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
    return Admitted(admitted.cluster_id, admitted.node_num)


COORDINATOR = NodeKind(
    "coordinator",
    admission,
    unless_replaced,
    "replace the coordinator (see docs/how-to/recover/replace-coordinator.md)",
)


def _read(path: Path) -> list[str]:
    try:
        row = json.loads(path.read_bytes())
        if row["format"] != _FORMAT:
            raise ValueError(f"format {row['format']}")
        return [str(name) for name in row["coordinators"]]
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise StartupError(f"{path} cannot be read: {error}") from error
