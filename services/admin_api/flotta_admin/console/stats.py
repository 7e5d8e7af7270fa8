"""Asks processes of the cluster for their metrics of the last hour.

All are asked at once. Those that time out are named, and the metrics of the rest are shown.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import grpc.aio
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import NotFound, ServiceError, Unavailable
from flotta_proto.flotta.figures_pb2 import ReadFiguresRequest, ReadFiguresResponse
from flotta_proto.flotta.figures_pb2_grpc import FiguresStub
from flotta_runtime.stats.recorder import StatsRecorder

from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.cluster.node_clients import NodeCommands
from flotta_admin.console.plots import OF_ADMIN, OF_CLUSTER, OF_COORDINATOR, OF_GATEWAY, OF_NODE, Measured, PlotKind

CLUSTER: Final = "cluster"
ADMIN: Final = "admin"
LOOK_UP_S: Final = 1.5
ANSWER_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class FoundMetrics:
    """The metrics that some processes returned, and the plots to draw from them.

    `missing`: a sentence for each process without metrics.
    """

    plots: Sequence[PlotKind]
    processes: Sequence[Measured]
    missing: Sequence[str]


class MetricsReader:
    """Fetches the last hour of metrics from the cluster's processes. `own` has those of this admin service."""

    def __init__(self, coordinators: CoordinatorClient, calls: NodeCommands, own: StatsRecorder | None = None) -> None:
        self._own = own
        self._coordinators = coordinators
        self._calls = calls
        self._gateways: Sequence[str] = ()  # addresses that the coordinators last reported
        self._nodes: Mapping[str, str] = {}

    async def read(self, subject: str) -> FoundMetrics:
        """Fetch the metrics of the cluster or of one process.

        `subject`: `CLUSTER`, `ADMIN`, the id of a storage node, or the address of a gateway or a coordinator. Raises
        NotFound for any other, and Unavailable if no coordinator has ever listed the processes.
        """
        if subject == ADMIN and self._own is not None:
            return FoundMetrics(OF_ADMIN, [_measured(self._own.last_hour())], ())
        if subject in self._coordinators.addresses:
            return await self._ask(OF_COORDINATOR, {f"Coordinator {subject}": subject})
        try:
            async with asyncio.timeout(LOOK_UP_S):
                await self._look_up()
        except (ServiceError, TimeoutError) as error:  # plots help most while no coordinator leads
            if not self._gateways and not self._nodes:
                raise Unavailable(
                    "metrics are unavailable: no coordinator has listed the cluster's processes",
                    ErrorInfo(ErrorReason.NOT_READY),
                ) from error
        if subject == CLUSTER:
            return await self._ask(OF_CLUSTER, {f"Gateway {address}": address for address in self._gateways})
        if subject in self._nodes:
            return await self._ask(OF_NODE, {f"Storage node {subject}": self._nodes[subject]})
        if subject in self._gateways:
            return await self._ask(OF_GATEWAY, {f"Gateway {subject}": subject})
        raise NotFound(f"there is no storage node {subject!r}, and no gateway or coordinator has this address")

    async def _look_up(self) -> None:
        listed, nodes = await asyncio.gather(self._coordinators.gateways(), self._coordinators.nodes())
        self._gateways = tuple(dict.fromkeys(gateway.address for gateway in listed.gateways))
        # Others were only registered: the caller chose the address, which must not get the internal token.
        self._nodes = {node.node_id: node.address for node in nodes if node.detail.node_num}

    async def _ask(self, plots: Sequence[PlotKind], addresses: Mapping[str, str]) -> FoundMetrics:
        answers = await asyncio.gather(*(self._answer(address) for address in addresses.values()))
        missing = [
            f"{name} {answer}." for name, answer in zip(addresses, answers, strict=True) if isinstance(answer, str)
        ]
        # Two addresses may lead to one process, which counts once.
        by_process = {answer.process_id: answer for answer in answers if not isinstance(answer, str)}
        return FoundMetrics(plots, [_measured(answer) for answer in by_process.values()], missing)

    async def _answer(self, address: str) -> ReadFiguresResponse | str:
        """The process's answer, or why there is none."""
        try:
            async with asyncio.timeout(ANSWER_S), self._calls.connection(address) as connection:
                return await FiguresStub(connection.grpc).Read(ReadFiguresRequest(), metadata=connection.metadata)
        except TimeoutError:
            return f"did not respond within {ANSWER_S:.0f} s"
        except grpc.aio.AioRpcError as error:
            return f"did not respond: {error.details() or error.code().name}"


def _measured(answer: ReadFiguresResponse) -> Measured:
    return Measured(answer.ages_ms, {figure.name: figure.values for figure in answer.figures})
