"""Tables at a real coordinator, with scripted nodes."""

from __future__ import annotations

import asyncio
from pathlib import Path

import grpc
import grpc.aio
import pytest
from flotta_cluster.features import FLOOR
from flotta_coordinator.member import WaitLimits
from flotta_proto.flotta import cluster_pb2
from flotta_proto.flotta.operator_pb2 import BeginCompactionRequest, RebalanceRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.tables_pb2 import (
    CreateNamespaceRequest,
    CreateTableRequest,
    DropTableRequest,
    ListTablesRequest,
    StageTableRequest,
)
from flotta_proto.flotta.tables_pb2_grpc import NamespacesStub, StagedTablesStub, TablesStub

from tests.harness.waiting import until
from tests.integration.coordinator.coordinator_harness import Client, Coordinators, join_nodes


async def create(client: Client) -> tuple[str, str]:
    """The shards of these nodes have no leader, so it never succeeds."""
    request = CreateTableRequest(name="orders", token="once")
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await TablesStub(client.grpc).Create(request, metadata=client.metadata, timeout=1)
    return caught.value.code().name, caught.value.details() or ""


async def tables(client: Client) -> list[str]:
    response = await TablesStub(client.grpc).List(ListTablesRequest(), metadata=client.metadata, timeout=5)
    return [table.name for table in response.tables]


async def test_a_cluster_without_default_is_compacted_and_balanced(one: Coordinators) -> None:
    client = one.client("c1")
    await join_nodes(client, 1)
    await say(client, 1)
    await create(client)
    orders = OperatorStub(client.grpc)
    begun = await orders.BeginCompaction(BeginCompactionRequest(steps=1), metadata=client.metadata, timeout=5)
    assert (begun.success, begun.job.kind) == (True, "compaction")
    assert (await orders.Rebalance(RebalanceRequest(), metadata=client.metadata, timeout=5)).success


async def test_every_new_table_gets_the_configured_number_of_replicas(tmp_path: Path) -> None:
    coordinators = Coordinators(tmp_path, 1, table_replicas=2)
    try:
        await coordinators.start()
        client = coordinators.client("c1")
        await join_nodes(client, 1)
        await say(client, 1)
        await create(client)
        for call in (
            NamespacesStub(client.grpc).Create(CreateNamespaceRequest(name="app"), metadata=client.metadata, timeout=1),
            StagedTablesStub(client.grpc).Stage(StageTableRequest(name="t"), metadata=client.metadata, timeout=1),
        ):
            with pytest.raises(grpc.aio.AioRpcError):
                await call
        response = await TablesStub(client.grpc).List(ListTablesRequest(), metadata=client.metadata, timeout=5)
        assert [table.replication_factor for table in response.tables] == [2, 2, 2]
    finally:
        await coordinators.close()


async def say(client: Client, number: int, *reports: cluster_pb2.ShardReport) -> None:
    request = cluster_pb2.NodeHeartbeatRequest(
        node_id=f"node-{number}", store_id=f"store-{number}", level=FLOOR, reports=reports
    )
    assert (await client.cluster.NodeHeartbeat(request, metadata=client.metadata, timeout=5)).accepted


async def test_retried_create_is_answered_by_the_next_leader(one: Coordinators) -> None:
    """The first answer was lost with the leader that had made the table."""
    client = one.client("c1")
    stub = TablesStub(client.grpc)
    await join_nodes(client, 1)
    await say(client, 1)
    request = CreateTableRequest(name="orders", token="once")
    creating = asyncio.ensure_future(stub.CreateWithTags(request, metadata=client.metadata, timeout=20))
    await until(lambda: tables(client), "the table is there")
    (table,) = (await stub.List(ListTablesRequest(with_shards=True), metadata=client.metadata, timeout=5)).tables
    (shard,) = table.shards
    (replica,) = (member.replica_id for member in shard.detail.members)
    about = {"shard_id": shard.shard_id, "group_id": shard.detail.group_id, "epoch": 1, "conf_index": 1}
    report = cluster_pb2.ShardReport(term=1, leader_replica=replica, voters=[replica], **about)
    await say(client, 1, report)
    made = await creating
    await one.stop()
    await one.start()
    again = await stub.CreateWithTags(request, metadata=client.metadata, timeout=20)
    assert again.table.table_id == made.table.table_id == table.table_id


async def test_create_waits_until_its_namesake_is_fully_dropped(one: Coordinators) -> None:
    client = one.client("c1")
    one.apps["c1"].member.wait_limits = WaitLimits()
    await join_nodes(client, 1)
    await say(client, 1)
    await create(client)
    stub = TablesStub(client.grpc)
    (table,) = (await stub.List(ListTablesRequest(with_shards=True), metadata=client.metadata, timeout=5)).tables
    (shard,) = table.shards
    dropping = stub.Drop(DropTableRequest(name="orders"), metadata=client.metadata, timeout=20)
    await until(lambda: _is_hidden(client), "the name is hidden at once")
    request = CreateTableRequest(name="orders", token="another")
    creating = asyncio.ensure_future(stub.Create(request, metadata=client.metadata, timeout=20))
    (replica,) = (member.replica_id for member in shard.detail.members)
    report = cluster_pb2.ShardReport(
        shard_id=shard.shard_id,
        group_id=shard.detail.group_id,
        epoch=1,
        term=1,
        leader_replica=replica,
        voters=[replica],
        conf_index=1,
        sealed=True,
        revision=70,
    )
    await say(client, 1, report)
    assert (await dropping).table_id == table.table_id
    await until(lambda: tables(client), "the name is free, and the next table there")
    creating.cancel()


async def _is_hidden(client: Client) -> bool:
    return not await tables(client)
