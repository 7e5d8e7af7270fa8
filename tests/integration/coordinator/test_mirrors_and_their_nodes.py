"""`flotta.mirror.v1.Mirrors` at a real coordinator, with a scripted node."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from unittest import mock

import grpc
import grpc.aio
import pytest
from flotta_cluster.features import FLOOR, FLOOR_RELEASE
from flotta_coordinator.api import mirrors_service, tables_service
from flotta_proto.flotta import cluster_pb2
from flotta_proto.flotta import mirror_pb2 as pb
from flotta_proto.flotta.gateways_pb2 import AnnounceRequest, Gateway, ListGatewaysRequest
from flotta_proto.flotta.gateways_pb2_grpc import GatewaysStub
from flotta_proto.flotta.mirror_pb2_grpc import MirrorsStub
from flotta_proto.flotta.tables_pb2 import DropTableRequest
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.kvdb.coordinator_pb2 import ClusterState, GetShardMapRequest, MirrorOf

from tests.harness.waiting import until
from tests.integration.coordinator.coordinator_harness import CALL_S, Client, Coordinators, join_nodes

ORDERS = pb.CreateMirrorRequest(
    cluster_id="rome", source=pb.SourceTable(name="orders", table_id="t10007", num_shards=2)
)
DEFAULT = pb.CreateMirrorRequest(
    cluster_id="rome", source=pb.SourceTable(name="default", table_id="default", num_shards=1)
)


class Node:
    """It leads and seals what the map asks of it, and uses the newest map unless it `lags`."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.lags = False
        self._used = 0

    async def say(self) -> None:
        state = await whole_map(self._client)
        if not self.lags:
            self._used = state.map_version
        reports = [
            cluster_pb2.ShardReport(
                shard_id=shard.shard_id,
                group_id=shard.detail.group_id,
                epoch=shard.epoch,
                term=1,
                leader_replica=shard.detail.members[0].replica_id,
                voters=[shard.detail.members[0].replica_id],
                conf_index=1,
                sealed=shard.detail.sealing,
                revision=70 if shard.detail.sealing else 0,
            )
            for shard in state.shards.values()
        ]
        request = cluster_pb2.NodeHeartbeatRequest(
            node_id="node-1", store_id="store-1", level=FLOOR, map_version=self._used, reports=reports
        )
        await self._client.cluster.NodeHeartbeat(request, metadata=self._client.metadata, timeout=CALL_S)

    async def run(self) -> None:
        while True:
            await self.say()
            await asyncio.sleep(0.02)


async def whole_map(client: Client) -> ClusterState:
    request = GetShardMapRequest(all_tables=True, tags=True)
    return (await client.coordinator.GetShardMap(request, timeout=CALL_S)).state


@asynccontextmanager
async def running(client: Client) -> AsyncIterator[Node]:
    await join_nodes(client, 1)
    node = Node(client)
    await node.say()
    task = asyncio.ensure_future(node.run())
    try:
        yield node
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


class Mirrors:
    def __init__(self, client: Client) -> None:
        self._stub = MirrorsStub(client.grpc)
        self._metadata = client.metadata

    async def __call__(self, method: str, request: Any) -> Any:
        return await getattr(self._stub, method)(request, metadata=self._metadata, timeout=CALL_S)

    async def refused(self, method: str, request: Any) -> tuple[str, str]:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await self(method, request)
        return caught.value.code().name, caught.value.details() or ""


async def test_mirror_lifecycle(one: Coordinators) -> None:
    client = one.client("c1")
    mirrors = Mirrors(client)
    async with running(client):
        made = await mirrors("Create", ORDERS)
        assert (await mirrors("Create", ORDERS)).table_id == made.table_id
        [table] = (await whole_map(client)).tables
        assert (table.table_id, table.options.mirror.name) == (made.table_id, "orders")
        text = "name: orders does not have all rows of its source yet, so it cannot be promoted"
        assert await mirrors.refused("Promote", pb.PromoteMirrorRequest(name="orders")) == ("FAILED_PRECONDITION", text)

        this = pb.MirrorRequest(table_id=made.table_id)
        await mirrors("Show", this)
        copied = await mirrors("Copy", pb.CopyMirrorRequest(table_id=made.table_id, copy=1))
        assert copied.message == "all rows of orders will be copied again"
        retried = await mirrors("Copy", pb.CopyMirrorRequest(table_id=made.table_id, copy=1))
        assert (retried.map_version, retried.message) == (
            copied.map_version,
            "copy 2 of orders is already in progress",
        )
        promoted = await mirrors("Promote", pb.PromoteMirrorRequest(name="orders", unsafe=True))
        assert promoted.message == "orders is promoted with the rows that it has"
        assert (await mirrors("Finish", this)).message == "orders is promoted"
        [table] = (await whole_map(client)).tables
        assert (table.name, table.HasField("options")) == ("orders", False)


async def test_create_succeeds_only_once_nodes_refuse_client_writes(one: Coordinators) -> None:
    client = one.client("c1")
    mirrors = Mirrors(client)
    # The coordinator waits for 100 ms, and keeps the rest of the call's time for its answer.
    short_wait = mock.patch.object(tables_service, "time_left_ms", return_value=tables_service.ANSWER_MS + 100)
    async with running(client) as node:
        await client.init(1, 1)
        await until(lambda: _is_led(client), "the shard is led")
        await node.say()
        node.lags = True
        with short_wait:
            code, text = await mirrors.refused("Create", DEFAULT)
        assert (code, text.partition(",")[0]) == ("UNAVAILABLE", "default is a mirror now")
        assert "node-1 did not confirm it in time" in text
        node.lags = False
        made = await mirrors("Create", DEFAULT)
        assert made.table_id == "default"
        node.lags = True
        with short_wait, mock.patch.object(mirrors_service, "REPORTED_MS", 0):  # no gateway will report
            code, text = await mirrors.refused("Copy", pb.CopyMirrorRequest(table_id="default", copy=1))
        assert (code, "node-1 did not confirm it in time" in text) == ("UNAVAILABLE", True)
        assert (await whole_map(client)).partitioning.options.mirror.copy == 2


async def _is_led(client: Client) -> bool:
    return all(shard.leader for shard in (await client.map()).shards.values())


@pytest.mark.parametrize("is_whole", [True, False])
async def test_default_is_promoted_with_complete_first_copy_or_none(one: Coordinators, is_whole: bool) -> None:
    client = one.client("c1")
    mirrors = Mirrors(client)
    async with running(client):
        await mirrors("Create", DEFAULT)
        order = pb.PromoteMirrorRequest(name="default", unsafe=True)
        report = pb.MirrorStatus(name="default", table_id="default", rows=7)
        await announce(client, report)
        text = "name: default does not have all rows of its source yet, so it cannot be promoted"
        assert await mirrors.refused("Promote", order) == ("FAILED_PRECONDITION", text)
        report.whole = is_whole
        report.rows = 7 if is_whole else 0
        await announce(client, report)
        assert (await mirrors("Promote", order)).message == "default is promoted with the rows that it has"


async def test_a_second_copy_does_not_make_default_complete(one: Coordinators) -> None:
    client = one.client("c1")
    mirrors = Mirrors(client)
    refusal = (
        "FAILED_PRECONDITION",
        "name: default does not have all rows of its source yet, so it cannot be promoted",
    )
    planned, unsafe = (pb.PromoteMirrorRequest(name="default", unsafe=is_unsafe) for is_unsafe in (False, True))

    async def report(**status: int) -> None:
        await announce(client, pb.MirrorStatus(name="default", table_id="default", **status))

    async with running(client):
        await mirrors("Create", DEFAULT)
        await report()
        assert await mirrors.refused("Promote", planned) == refusal
        await report(rows=7)
        for copy in (1, 2):
            await mirrors("Copy", pb.CopyMirrorRequest(table_id="default", copy=copy))
            await report()
            assert await mirrors.refused("Promote", planned) == await mirrors.refused("Promote", unsafe) == refusal
        await mirrors("Copy", pb.CopyMirrorRequest(table_id="default", copy=3, whole=True))
        assert (await mirrors("Promote", unsafe)).message == "default is promoted with the rows that it has"


async def test_default_is_promoted_once_its_copy_progress_is_known(
    one: Coordinators, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = one.client("c1")
    mirrors = Mirrors(client)
    async with running(client):
        await mirrors("Create", DEFAULT)
        order = pb.PromoteMirrorRequest(name="default", unsafe=True)
        monkeypatch.setattr(mirrors_service, "REPORTED_MS", 0)
        code, text = await mirrors.refused("Promote", order)
        words = "it is unknown whether default has all rows of its source: no gateway has reported on it recently"
        assert (code, text.partition(";")[0]) == ("UNAVAILABLE", words)
        monkeypatch.undo()
        promotion = asyncio.create_task(mirrors("Promote", order))
        await announce(client, pb.MirrorStatus(name="default", table_id="default", rows=7, whole=True))
        assert (await promotion).message == "default is promoted with the rows that it has"


async def test_a_planned_promotion_without_its_source_is_refused(one: Coordinators) -> None:
    """It would wait for ever, and writes of clients would fail meanwhile."""
    client = one.client("c1")
    mirrors = Mirrors(client)
    async with running(client):
        made = await mirrors("Create", ORDERS)
        await mirrors("Show", pb.MirrorRequest(table_id=made.table_id))
        await announce(client, pb.MirrorStatus(name="orders", table_id=made.table_id, problem="gone", only_unsafe=True))
        planned = pb.PromoteMirrorRequest(name="orders")
        text = "name: orders can only be promoted with --unsafe, which keeps the rows that it has: gone"
        assert await mirrors.refused("Promote", planned) == ("FAILED_PRECONDITION", text)
        assert (await whole_map(client)).tables[0].options.mirror.promotion == MirrorOf.NONE
        await mirrors("Promote", pb.PromoteMirrorRequest(name="orders", unsafe=True))
        assert (await mirrors("Promote", planned)).message == "orders is already being promoted"


async def announce(client: Client, *reports: pb.MirrorStatus) -> list[Gateway]:
    gateway = Gateway(
        gateway_id="g", address="g:7000", release=FLOOR_RELEASE, mirror_source="rome:7000", mirrors=reports
    )
    request = AnnounceRequest(gateway=gateway)
    answer = await GatewaysStub(client.grpc).Announce(request, metadata=client.metadata, timeout=CALL_S)
    return list(answer.gateways)


async def test_mirrors_are_listed_as_gateways_report_them(one: Coordinators, monkeypatch: pytest.MonkeyPatch) -> None:
    client = one.client("c1")
    mirrors = Mirrors(client)
    async with running(client):
        made = await mirrors("Create", ORDERS)
        monkeypatch.setattr(mirrors_service, "REPORTED_MS", 1_000_000)
        assert await mirrors("List", pb.ListMirrorsRequest()) == pb.ListMirrorsResponse(), "it is new"
        monkeypatch.setattr(mirrors_service, "REPORTED_MS", 0)
        assert await mirrors("List", pb.ListMirrorsRequest()) == pb.ListMirrorsResponse(silent=["orders"])
        report = pb.MirrorStatus(name="orders", table_id=made.table_id, source="rome:7000", lag_changes=3)
        [gateway] = await announce(client, report)
        assert (gateway.mirror_source, len(gateway.mirrors)) == ("rome:7000", 0)
        assert await mirrors("List", pb.ListMirrorsRequest()) == pb.ListMirrorsResponse(mirrors=[report])
        [gateway] = (await GatewaysStub(client.grpc).List(ListGatewaysRequest(), timeout=CALL_S)).gateways
        assert (gateway.mirror_source, len(gateway.mirrors)) == ("", 0), "anybody may ask this"
        request = DropTableRequest(table_id=made.table_id)
        await TablesStub(client.grpc).Drop(request, metadata=client.metadata, timeout=CALL_S)
        assert await mirrors("List", pb.ListMirrorsRequest()) == pb.ListMirrorsResponse()


async def test_a_report_that_is_too_long_is_refused(one: Coordinators) -> None:
    client = one.client("c1")
    for wrong in (pb.MirrorStatus(problem="x" * 1_001), pb.MirrorStatus(name="x" * 1_001)):
        with pytest.raises(grpc.aio.AioRpcError, match="mirrors must have texts of at most 1000 characters"):
            await announce(client, wrong)
    with pytest.raises(grpc.aio.AioRpcError, match="mirrors must be at most 10000, not 10001"):
        await announce(client, *[pb.MirrorStatus()] * 10_001)


async def test_only_cluster_processes_may_call(one: Coordinators) -> None:
    stub = MirrorsStub(one.client("c1").grpc)
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await stub.List(pb.ListMirrorsRequest(), timeout=CALL_S)
    assert caught.value.code() is grpc.StatusCode.UNAUTHENTICATED
