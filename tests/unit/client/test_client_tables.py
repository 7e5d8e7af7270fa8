"""Tables: the same calls reach another table, and a management request that is sent twice is carried out once."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any

import flotta
import grpc
import pytest
from flotta import AsyncClient, AsyncTable, Client, Delete, Get, Put, TableInfo
from flotta_proto.flotta import kv_pb2
from flotta_proto.kvdb import gateway_pb2 as gw

from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.loop_thread import LoopThread

pytestmark = pytest.mark.slow

LOST, BUSY = grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.RESOURCE_EXHAUSTED


@pytest.fixture
async def client(gateway: FakeGateway) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(gateway.address, timeout_ms=30_000) as client:
        yield client


@pytest.fixture
async def orders(client: AsyncClient) -> AsyncTable:
    await client.create_table("orders")
    return client.table("orders")


async def test_table_has_all_key_methods_of_the_client(
    client: AsyncClient, orders: AsyncTable, gateway: FakeGateway
) -> None:
    assert await orders.put("k", "1", ttl_ms=5_000) == 1
    assert await client.get("k") is None
    entry = await orders.get("k")
    assert entry is not None and (entry.value, entry.shard_id) == (b"1", "t10001-0")
    with pytest.raises(flotta.AlreadyExistsError):
        await orders.put("k", "2", if_absent=True)
    results = await orders.batch([Put("a", "2"), Get("a"), Delete("absent")])
    assert (results[0], results[2]) == (2, None)
    assert [entry.key async for entry in orders.scan()] == [b"a", b"k"]
    assert (await orders.count(), await client.count()) == (2, 0)
    assert await orders.delete("k") == 3
    assert [type(request) for request in gateway.seen] == [gw.GetRequest, kv_pb2.ScanRequest], "of `default`"


async def test_client_methods_use_the_table_named_default(client: AsyncClient, gateway: FakeGateway) -> None:
    await client.table("default").put("k", "v")
    assert b"k" in gateway.rows


async def test_table_writes_are_as_retryable_as_client_writes(orders: AsyncTable, gateway: FakeGateway) -> None:
    table = gateway.tables.rows["orders"]
    table.script = [LOST]
    assert await orders.put("k", "v") == 1
    first, second = table.seen
    assert first.ctx.request_id == second.ctx.request_id != ""
    table.script = [None, LOST]
    assert await orders.batch([Put("a", "1"), Put("b", "2")]) == [2, 3]
    async with AsyncClient(gateway.address, idempotent_writes=False) as plain:
        table.script = [LOST]
        with pytest.raises(flotta.OutcomeUnknownError):
            await plain.table("orders").put("k", "v")


async def test_session_resets_when_its_table_is_recreated(
    client: AsyncClient, orders: AsyncTable, gateway: FakeGateway
) -> None:
    session = orders.session()
    await session.put("k", "1")
    await session.get("k")
    await client.drop_table("orders")
    await client.create_table("orders")
    await session.put("l", "2")
    await session.get("l")
    weak = [request.options.session_revision for request in gateway.tables.rows["orders"].seen[1:]]
    assert weak == [1], "the revision of the new table, and not the greater of both"


async def test_missing_table_is_not_a_missing_key(client: AsyncClient) -> None:
    nothing = client.table("nothing")
    for call in (nothing.get("k"), nothing.put("k", "v"), nothing.delete("k"), nothing.count()):
        with pytest.raises(flotta.NoTableError, match="there is no table 'nothing'"):
            await call
    with pytest.raises(flotta.NoTableError):
        _ = [entry async for entry in nothing.scan()]
    assert [type(result) for result in await nothing.batch([Get("k"), Put("k", "v")], return_errors=True)] == [
        flotta.NoTableError
    ] * 2


async def test_write_stays_in_doubt_after_its_table_is_dropped(
    client: AsyncClient, orders: AsyncTable, gateway: FakeGateway
) -> None:
    table = gateway.tables.rows["orders"]
    table.script = [LOST, gw.Status(code=gw.Status.NO_TABLE, message="there is no table 'orders'")]
    with pytest.raises(flotta.OutcomeUnknownError, match="an earlier attempt may have been carried out"):
        await orders.put("k", "v")


async def test_tables_are_created_listed_and_dropped(client: AsyncClient, gateway: FakeGateway) -> None:
    made = await client.create_table("orders", shards=4, replicas=2)
    assert made == TableInfo("orders", "t10001", 4, 2, replicas_now=2)
    await client.create_table("events")
    assert await client.tables() == [TableInfo("events", "t10002", 1, 3, replicas_now=2), made]
    with pytest.raises(flotta.AlreadyExistsError, match="table 'orders' already exists"):
        await client.create_table("orders")
    await client.drop_table("orders")
    with pytest.raises(flotta.NoTableError, match="there is no table 'orders'"):
        await client.drop_table("orders")
    assert [table.name for table in await client.tables()] == ["events"]


async def test_omitted_options_are_unchanged(client: AsyncClient, gateway: FakeGateway) -> None:
    table = await client.create_table("orders")
    assert await client.set_table_options("orders", read_only=True) == replace(table, read_only=True)
    ruled = await client.set_table_options("orders", value_bytes_max=100)
    assert ruled == replace(table, read_only=True, value_bytes_max=100)
    assert await client.tables() == [ruled]
    assert await client.set_table_options("orders", read_only=False, value_bytes_max=0) == table
    for wrong, says in ((-1, "it must be 1 to 16777216, or 0"), ("1", "it must be a whole number")):
        with pytest.raises(flotta.InvalidArgumentError, match=f"value_bytes_max .*{says}"):
            await client.set_table_options("orders", value_bytes_max=wrong)  # type: ignore[arg-type]
    with pytest.raises(flotta.NoTableError):
        await client.set_table_options("nothing", read_only=True)


@pytest.mark.parametrize("code", [gw.Status.PRECONDITION_FAILED, gw.Status.PAYLOAD_TOO_LARGE])
async def test_write_stays_in_doubt_after_options_change(orders: AsyncTable, gateway: FakeGateway, code: Any) -> None:
    gateway.tables.rows["orders"].script = [LOST, gw.Status(code=code, message="the table is read-only")]
    with pytest.raises(flotta.OutcomeUnknownError, match="an earlier attempt may have been carried out"):
        await orders.put("k", "v")


@pytest.mark.usefixtures("three_attempts")
async def test_management_request_with_lost_reply_runs_once(client: AsyncClient, gateway: FakeGateway) -> None:
    tables = gateway.tables
    tables.script = [LOST]
    await client.create_table("orders")
    first, second = tables.seen
    assert first.token == second.token != "" and tables.made == 1
    tables.seen.clear()
    tables.script = [None, LOST]  # the search for its id, and the drop
    await client.drop_table("orders")
    assert not tables.rows
    tables.script = [LOST] * 100
    with pytest.raises(flotta.OutcomeUnknownError):
        await client.create_table("orders")


@pytest.mark.usefixtures("three_attempts")
async def test_management_request_waits_for_a_busy_gateway(client: AsyncClient, gateway: FakeGateway) -> None:
    tables = gateway.tables
    tables.script = [BUSY, BUSY]
    assert await client.tables() == []
    assert len(tables.seen) == 3
    for script, error in (([BUSY], flotta.RateLimitedError), ([LOST, BUSY], flotta.OutcomeUnknownError)):
        tables.script = script + [BUSY] * 100
        with pytest.raises(error):
            await client.create_table(error.__name__)


@pytest.mark.parametrize(
    ("wrong", "says"),
    [
        ({"name": None}, "name is None; it must be a str"),
        ({"name": b"orders"}, "name is of type bytes; it must be a str"),
        ({"name": "\ud800"}, "name holds a lone surrogate"),
        ({"shards": 0}, "shards is 0; it must be 1 or more"),
        ({"shards": "2"}, "shards is of type str; it must be a whole number"),
        ({"replicas": 1.5}, "replicas is 1.5; it must be a whole number"),
        ({"timeout_ms": 0}, "timeout_ms is 0"),
    ],
)
async def test_invalid_table_arguments_are_not_sent(
    client: AsyncClient, gateway: FakeGateway, wrong: dict[str, Any], says: str
) -> None:
    with pytest.raises(flotta.InvalidArgumentError, match=says):
        await client.create_table(**({"name": "orders"} | wrong))
    if "name" in wrong:
        with pytest.raises(flotta.InvalidArgumentError, match=says):
            client.table(**wrong)
        with pytest.raises(flotta.InvalidArgumentError, match=says):
            await client.drop_table(**wrong)
    assert not gateway.tables.seen


async def test_cluster_errors_use_the_callers_argument_names(client: AsyncClient) -> None:
    with pytest.raises(flotta.InvalidArgumentError, match=r"^shards: must be between 1 and 4096"):
        await client.create_table("orders", shards=1 << 40)


async def test_older_gateway_is_reported() -> None:
    gateway = await FakeGateway(knows_tables=False).start()
    async with AsyncClient(gateway.address) as client:
        orders = client.table("orders")
        for call in (client.create_table("orders"), client.tables(), orders.put("k", "v"), orders.count()):
            with pytest.raises(
                flotta.InvalidArgumentError, match=f"{gateway.address} does not support tables; upgrade it"
            ):
                await call
        assert await client.put("k", "v") == 1
    await gateway.kill()


async def test_table_closes_with_its_client(gateway: FakeGateway) -> None:
    async with AsyncClient(gateway.address) as client:
        orders = client.table("orders")
        assert not gateway.peers
    with pytest.raises(flotta.UnavailableError, match="the client is closed"):
        await orders.get("k")


def test_the_blocking_client_has_tables_too() -> None:
    with LoopThread() as loop:
        gateway = loop.run(FakeGateway().start())
        with Client(gateway.address) as client:
            client.create_table("orders")
            orders = client.table("orders")
            assert isinstance(orders, flotta.Table) and isinstance(client, flotta.Table)
            orders.put("k", "v")
            assert [entry.key for entry in orders.scan()] == [b"k"]
            client.drop_table("orders")
            assert client.tables() == []
        loop.run(gateway.kill())
