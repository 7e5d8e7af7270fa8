"""`get_all` retries only the gets that need it."""

from __future__ import annotations

from collections.abc import AsyncIterator

import flotta
import pytest
from flotta import AsyncClient, Consistency
from flotta._core.messages import get_request
from flotta._core.requests.get_batches import serialised_table_gets
from flotta_proto.flotta.kv_tables_pb2 import GetAllRequest
from flotta_proto.kvdb import gateway_pb2 as gw

from tests.harness.client.fake_gateway import FakeGateway

BUSY = gw.Status(code=gw.Status.RATE_LIMITED, message="busy", retry_after_ms=1)
DOWN = gw.Status(code=gw.Status.UNAVAILABLE, message="no leader")
GETS = ("users", "k"), ("orders", "k"), ("users", "missing")
VALUES = [b"users", b"orders", None]


@pytest.fixture
async def client(gateway: FakeGateway) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(gateway.address) as client:
        for name in ("users", "orders"):
            await client.create_table(name)
            await client.table(name).put("k", name)
        yield client


async def values(client):
    return [entry and entry.value for entry in await client.get_all(*GETS)]


@pytest.mark.parametrize("consistency", Consistency)
def test_serialised_gets_equal_the_messages(consistency):
    gets = [(table, b"k" * length) for table in ("a", "größe", "t" * 200) for length in (1, 127, 128, 1_024, 1)]
    request = GetAllRequest.FromString(serialised_table_gets(get_request(b"", consistency).SerializeToString(), gets))
    assert [(item.table, item.get) for item in request.items] == [
        (table, get_request(key, consistency)) for table, key in gets
    ]


async def test_only_refused_gets_are_retried(client, gateway):
    gateway.tables.rows["orders"].script = [BUSY]
    assert await values(client) == VALUES
    assert gateway.tables.get_alls == [3, 1]
    gateway.tables.rows["orders"].script = [DOWN]
    with pytest.raises(flotta.UnavailableError, match="no leader"):
        await values(client)
