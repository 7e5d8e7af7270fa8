"""Collecting statistics from processes: one hangs, one runs an refusing release, one is queried twice."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest
from flotta_admin.cluster.node_clients import NodeCommands
from flotta_admin.console import stats
from flotta_admin.console.plots import OF_CLUSTER, OF_COORDINATOR, OF_GATEWAY, OF_NODE
from flotta_admin.console.stats import CLUSTER, MetricsReader
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.errors import NotFound, Unavailable
from flotta_proto.flotta.figures_pb2 import ReadFiguresRequest, ReadFiguresResponse
from flotta_proto.flotta.gateways_pb2 import Gateway, GatewayList
from flotta_proto.kvdb.coordinator_pb2 import NodeRecord
from flotta_runtime.rpc.server import GrpcServer, build_server, dialer, service_of
from flotta_runtime.stats.recorder import StatsRecorder

from tests.harness.manual_clock import ManualClock
from tests.harness.refusals import refusal_transcript as refusal_transcript
from tests.harness.refusals import refused_for

Serve = Callable[..., Awaitable[str]]


class Hanging(StatsRecorder):
    async def Read(self, request: ReadFiguresRequest, context: Any) -> ReadFiguresResponse:
        await asyncio.Event().wait()
        raise AssertionError("the event is never set")


class Coordinators:
    """Returns these gateways and nodes, or fails."""

    addresses = ("127.0.0.1:1",)

    def __init__(self, gateways: list[str], **nodes: str) -> None:
        self.listed = GatewayList(gateways=[Gateway(address=address) for address in gateways])
        self.records = [NodeRecord(node_id=name, address=address) for name, address in nodes.items()]
        for number, record in enumerate(self.records):
            record.detail.node_num = number + 1
        self.is_there = True

    async def gateways(self) -> GatewayList:
        if not self.is_there:
            raise Unavailable("nobody leads")
        return self.listed

    async def nodes(self) -> list[NodeRecord]:
        return self.records


def reader(coordinators: Coordinators) -> MetricsReader:
    given: Any = coordinators
    return MetricsReader(given, NodeCommands(dialer("t", None), 1_000))


@pytest.fixture
async def serve() -> AsyncIterator[Serve]:
    running: list[GrpcServer] = []

    async def start(*services: StatsRecorder) -> str:
        server = build_server([service_of(one) for one in services], listen="127.0.0.1:0", token="t")
        running.append(server)
        return f"127.0.0.1:{await server.start()}"

    yield start
    for server in running:
        await server.stop(0)


def recorder(requests: int) -> StatsRecorder:
    made = StatsRecorder(ManualClock())
    made.watch(lambda _: {"gets": requests})
    made.record()
    return made


async def test_cluster_statistics_omit_unresponsive_processes(serve: Serve, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stats, "ANSWER_S", 1.0)
    twice = recorder(2)
    first, second, again = await serve(recorder(1)), await serve(twice), await serve(twice)
    refusing, hanging = await serve(), await serve(Hanging(ManualClock()))
    found = await reader(Coordinators([first, second, again, refusing, hanging])).read(CLUSTER)
    assert found.plots == OF_CLUSTER
    assert sorted(one.figures["gets"][0] for one in found.processes) == [1, 2]
    assert found.missing == [
        f"Gateway {refusing} did not respond: there is no method /flotta.figures.v1.Figures/Read.",
        f"Gateway {hanging} did not respond within 1 s.",
    ]


async def test_each_kind_of_process_has_plots_of_its_own(serve: Serve) -> None:
    node, gateway = await serve(recorder(3)), await serve(recorder(4))
    reading = reader(Coordinators([gateway], one=node))
    assert [(await reading.read(of)).plots for of in ("one", gateway)] == [OF_NODE, OF_GATEWAY]
    found = await reading.read("127.0.0.1:1")
    assert (found.plots, found.processes, len(found.missing)) == (OF_COORDINATOR, [], 1)
    for unknown in ("two", "", "127.0.0.1:2", "<b>"):
        with pytest.raises(NotFound, match="there is no storage node"):
            await reading.read(unknown)


async def test_plots_continue_while_no_coordinator_leads(serve: Serve) -> None:
    coordinators = Coordinators([await serve(recorder(5))])
    coordinators.is_there = False
    reading = reader(coordinators)
    with refused_for(ErrorReason.NOT_READY, Unavailable):
        await reading.read(CLUSTER)
    coordinators.is_there = True
    await reading.read(CLUSTER)
    coordinators.is_there = False
    assert len((await reading.read(CLUSTER)).processes) == 1


async def test_node_that_never_joined_is_sent_no_token(serve: Serve) -> None:
    coordinators = Coordinators([await serve(recorder(6))], stranger=await serve(recorder(7)))
    coordinators.records[0].detail.node_num = 0
    with pytest.raises(NotFound):
        await reader(coordinators).read("stranger")
