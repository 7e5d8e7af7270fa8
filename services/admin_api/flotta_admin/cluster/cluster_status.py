"""Derives a cluster's status from its last known map and the responses of its processes. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from flotta_cluster.health.cluster_finding import ClusterFinding
from flotta_cluster.health.cluster_tolerance import cluster_tolerance
from flotta_cluster.health.mirror_reports import reports_of_list, with_mirrors
from flotta_cluster.health.overview import Overview, node_rows
from flotta_cluster.health.process_findings import (
    AddressAdvice,
    CoordinatorAnswers,
    add_notices,
    findings_of,
    gateway_peers,
)
from flotta_cluster.health.processes import GatewayAnswer
from flotta_proto.flotta.mirror_pb2 import ListMirrorsResponse
from flotta_proto.kvdb import coordinator_pb2 as pb

from flotta_admin.cluster.counted_map import CountedMap

ADVICE: Final = AddressAdvice(
    "correct the admin service's `coordinators` setting",
    "add them to the admin service's `coordinators` setting",
)


@dataclass(frozen=True, slots=True)
class ProcessAnswers:
    """What the processes of a cluster said about themselves at one moment."""

    coordinators: CoordinatorAnswers
    gateways: Sequence[GatewayAnswer] = ()
    unasked: Sequence[str] = ()
    """Addresses of gateways, if there are too many to ask all."""
    nodes: Mapping[str, bool] = field(default_factory=dict)
    """Whether each storage node answers. They are asked only while no coordinator leads: otherwise that one knows."""
    probed: Sequence[ClusterFinding] = ()
    mirrors: ListMirrorsResponse | None = None

    @property
    def has_leader(self) -> bool:
        """Whether a coordinator leads, or reaches the one that does."""
        return any(answer.map is not None for answer in self.coordinators.answers)

    @property
    def is_served(self) -> bool | None:
        """Whether some process says that it serves data. None: no gateway or storage node is known."""
        if not self.gateways and not self.nodes:
            return None
        return any(answer.peer.up for answer in self.gateways) or any(self.nodes.values())


def overview_of(view: CountedMap, answers: ProcessAnswers) -> Overview:
    """What `flotta status` reports, without the rows of shards. While no coordinator leads, the nodes and numbers are
    those of the last known map, and nothing is said about its shards."""
    state = with_notices(view, answers)
    findings = findings_of(
        answers.coordinators,
        state if answers.has_leader else None,
        (),
        answers.gateways,
        ADVICE,
        is_served=answers.is_served,
        probed=answers.probed,
        shards=view.survey,
    )
    mirrors = view.mirrors
    if answers.mirrors is not None:
        mirrors = reports_of_list(answers.mirrors, view.state)
        findings = with_mirrors(findings, mirrors)
    tolerance = None
    if answers.has_leader and state.map_version:
        tolerance = cluster_tolerance(view.state, answers.coordinators.answers, findings, view.placements)
    return Overview(
        gateway_peers(answers.coordinators, (), answers.gateways, answers.unasked),
        answers.coordinators.peers,
        state.map_version,
        state.cluster_id,
        state.partitioning.num_shards,
        state.partitioning.replication_factor,
        node_rows(state.nodes.values(), view.survey),
        findings=findings,
        has_map=state.map_version > 0,
        admins=answers.coordinators.admins,
        mirrors=tuple(mirrors),
        fault_tolerance=tolerance,
    )


def with_notices(view: CountedMap, answers: ProcessAnswers) -> pb.ClusterState:
    """The map without tables and shards, with the notices of the nodes."""
    known = view.state
    made = pb.ClusterState(map_version=known.map_version, cluster_id=known.cluster_id, partitioning=known.partitioning)
    for node_id, node in known.nodes.items():
        made.nodes[node_id].CopyFrom(node)
    add_notices(made, answers.coordinators.answers)
    return made
