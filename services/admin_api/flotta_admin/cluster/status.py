"""Collects the status of a cluster's processes, for `GET /admin/status` and the console's home page.

Each request has a deadline, and processes are asked only on demand. Without a leading coordinator, the storage nodes of
the last known map say whether data is served.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

import grpc.aio
from flotta_cluster.errors import ServiceError
from flotta_cluster.health import process_queries as questions
from flotta_cluster.health.cluster_finding import ClusterFinding
from flotta_cluster.health.cluster_tolerance import cluster_tolerance
from flotta_cluster.health.gathering import GatheredAnswers, gather_answers
from flotta_cluster.health.mirror_reports import reports_of_list, with_mirrors
from flotta_cluster.health.overview import Overview
from flotta_cluster.health.process_findings import AddressAdvice, add_notices
from flotta_cluster.health.processes import CoordinatorAnswer, Diagnosis, GatewayAnswer
from flotta_proto.flotta.cluster_pb2 import Decision, ListDecisionsRequest
from flotta_proto.flotta.mirror_pb2 import ListMirrorsResponse
from flotta_proto.flotta.operator_pb2 import Job, ListJobsRequest
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_runtime.clock import Clock
from flotta_runtime.own_cluster import OwnCluster
from flotta_runtime.rpc.server import Channels, Dial
from flotta_runtime.security.loopback import is_among
from flotta_runtime.security.port_probe import diagnose
from flotta_runtime.security.silent_processes import of_silent_processes
from flotta_runtime.tls.process_tls import Tls

from flotta_admin.cluster.answer_cache import AnswerCache
from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.cluster.counted_map import CountedMap
from flotta_admin.cluster.known_map import KnownMap, MapCache
from flotta_admin.cluster.node_clients import NodeProbe

PAUSE_MS: Final = 500  # an answer is at most this much older than the question would take
ANSWER_S: Final = 2.0
WAIT_S: Final = 3.0  # for the first answers
DECISIONS: Final = 6
NODES_MAX: Final = 64
CHANNELS_MAX: Final = 64
LEADS: Final = pb.GetShardMapRequest(if_version_gt=2**63 - 1)
"""Answered without the map by each coordinator that leads or reaches the leader."""
ADVICE: Final = AddressAdvice(
    "correct the admin service's `coordinators` setting",
    "add them to the admin service's `coordinators` setting",
)


@dataclass(frozen=True, slots=True)
class ProcessAnswers:
    """The reports of a cluster's processes about themselves, at one moment."""

    gathered: GatheredAnswers
    nodes: Mapping[str, bool]
    """Whether each storage node answers. They are asked only while no coordinator leads: otherwise that one knows."""
    probed: Sequence[ClusterFinding]
    mirrors: ListMirrorsResponse | None

    @property
    def has_leader(self) -> bool:
        return self.gathered.coordinators.has_leader

    @property
    def is_served(self) -> bool | None:
        """Whether some process says that it serves data. None: no gateway or storage node is known."""
        serving = [*(answer.peer.up for answer in self.gathered.others), *self.nodes.values()]
        return any(serving) if serving else None


@dataclass(frozen=True, slots=True)
class ClusterStatus:
    """The cluster's status at one moment: the map, the processes' answers, and the overview made from both."""

    known: KnownMap
    overview: Overview
    answers: ProcessAnswers


class StatusReader:
    """Collects the status of the cluster's processes, and caches it."""

    def __init__(
        self,
        dial: Dial,
        own: OwnCluster,
        tls: Tls | None,
        coordinators: CoordinatorClient,
        probe: NodeProbe,
        keeper: MapCache,
        clock: Clock,
    ) -> None:
        """Only coordinators get the internal token of `dial`, since any client may have reported a gateway."""
        self._addresses = coordinators.addresses
        self._channels = Channels(dial, CHANNELS_MAX)
        self._own = own
        self._tls = tls
        self._coordinators = coordinators
        self._probe = probe
        self._keeper = keeper
        self._gateways: tuple[str, ...] = ()  # as last reported by the coordinators
        self._answers = AnswerCache(clock)

    async def latest(self) -> ClusterStatus | None:
        """None: the answers take long, or the map that a coordinator has does. Ask again in a moment."""
        asking = self._answers.latest("status", self._ask, PAUSE_MS, WAIT_S)
        known, answers = await asyncio.gather(self._keeper.latest(), asking)
        if answers is None or (answers.has_leader and not known.confirmed_ms):
            return None
        return ClusterStatus(known, _overview_of(known.view, answers), answers)

    async def decisions(self) -> Sequence[Decision] | None:
        """The newest decisions, newest first; None: no coordinator has reported any yet."""
        ask = partial(self._coordinators.decisions, ListDecisionsRequest(limit=DECISIONS))
        answer = await self._answers.latest("decisions", ask, PAUSE_MS, ANSWER_S)
        return None if answer is None else answer.decisions[::-1]

    async def running(self) -> Sequence[Job] | None:
        """The running operations; None: no coordinator has reported them yet."""
        ask = partial(self._coordinators.operations, ListJobsRequest())
        answer = await self._answers.latest("operations", ask, PAUSE_MS, ANSWER_S)
        return None if answer is None else [job for job in answer.jobs if job.status == "RUNNING"]

    async def close(self) -> None:
        await self._answers.close()
        await self._channels.close()

    async def _ask(self) -> ProcessAnswers:
        gathered = await gather_answers(
            self._coordinator,
            self._gateway,
            is_among,
            tuple(self._addresses),
            own_cluster=self._own.cluster_id,
            last_known=self._gateways,
        )
        has_leader = gathered.coordinators.has_leader
        if has_leader:
            self._gateways = tuple(sorted(gathered.coordinators.gateways))
        view = (await self._keeper.latest()).view
        nodes, probed, mirrors = await asyncio.gather(
            self._nodes({} if has_leader else {name: node.address for name, node in view.state.nodes.items()}),
            of_silent_processes(view.state if has_leader else None, gathered.silent, self._tls, self._gateway),
            self._mirrors(are_expected=has_leader and bool(view.mirrors)),
        )
        return ProcessAnswers(gathered, nodes, probed, mirrors)

    async def _coordinator(self, address: str) -> CoordinatorAnswer:
        async with self._channels.to(address) as channel:
            reason = partial(self._reason, address)
            call = partial(_call, channel.grpc, channel.token_metadata)
            return await questions.ask_coordinator(call, address, ANSWER_S, reason, LEADS)

    async def _gateway(self, address: str) -> GatewayAnswer:
        async with self._channels.to(address) as channel:
            reason = partial(self._reason, address)
            return await questions.ask_gateway(partial(_call, channel.grpc, ()), address, ANSWER_S, reason)

    async def _nodes(self, addresses: dict[str, str]) -> dict[str, bool]:
        some = dict(list(addresses.items())[:NODES_MAX])
        pings = await asyncio.gather(*(self._probe.ping(address, node_id) for node_id, address in some.items()))
        return {node_id: answers for node_id, (answers, _) in zip(some, pings, strict=True)}

    async def _mirrors(self, *, are_expected: bool) -> ListMirrorsResponse | None:
        try:
            return await self._coordinators.mirrors() if are_expected else None
        except ServiceError:
            return None

    async def _reason(self, address: str, details: str, state: str) -> Diagnosis:
        return await asyncio.to_thread(diagnose, self._tls, address, details, state)


def _overview_of(view: CountedMap, answers: ProcessAnswers) -> Overview:
    """The report of `flotta status`, without the rows of shards."""
    gathered = answers.gathered
    state = with_notices(view, answers)
    overview = gathered.overview(state, view.survey, ADVICE, answers.probed, is_served=answers.is_served)
    findings = overview.findings
    mirrors = view.mirrors
    if answers.mirrors is not None:
        mirrors = reports_of_list(answers.mirrors, view.state)
        findings = with_mirrors(findings, mirrors)
    tolerance = None
    if answers.has_leader and overview.has_map:
        tolerance = cluster_tolerance(view.state, gathered.coordinators.answers, findings, view.placements)
    return replace(overview, findings=findings, mirrors=tuple(mirrors), fault_tolerance=tolerance)


def with_notices(view: CountedMap, answers: ProcessAnswers) -> pb.ClusterState:
    """The map without tables and shards, with the notices of the nodes."""
    known = view.state
    made = pb.ClusterState(map_version=known.map_version, cluster_id=known.cluster_id, partitioning=known.partitioning)
    for node_id, node in known.nodes.items():
        made.nodes[node_id].CopyFrom(node)
    add_notices(made, answers.gathered.coordinators.answers)
    return made


async def _call(
    channel: grpc.aio.Channel, metadata: Sequence[tuple[str, str]], method: str, request: bytes, timeout_s: float
) -> questions.RpcAnswer:
    """A `questions.Call` on grpcio."""
    rpc: Any = channel.unary_unary(method)
    call = rpc(request, timeout=timeout_s, metadata=metadata)
    try:
        code = "OK"
        details = ""
        message = await call
    except grpc.aio.AioRpcError as error:
        code = error.code().name
        details = error.details() or ""
        message = b""
    trailers = {name: value for name, value in await call.trailing_metadata() or () if isinstance(value, str)}
    return questions.RpcAnswer(code, details, message, trailers)
