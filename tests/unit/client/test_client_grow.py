"""The table option `grow` at a gateway of an earlier release, which lacks its methods."""

from __future__ import annotations

import flotta
import grpc
import pytest
from fake_gateway import FakeGateway
from fake_tables import FakeTables
from flotta import AsyncClient


async def test_an_earlier_gateway_is_named_and_changes_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    async def unknown(self, request, context):
        await context.abort(grpc.StatusCode.UNIMPLEMENTED, "Method not found!")

    for method in ("CreateGrowing", "SetGrow"):
        monkeypatch.setattr(FakeTables, method, unknown)
    gateway = await FakeGateway().start()
    async with AsyncClient(gateway.address) as client:
        before = await client.create_table("orders")
        for call in (
            client.create_table("users", grow=True),
            client.create_table("users", grow=True, exist_ok=True),
            client.set_table_options("orders", read_only=True, grow=True),
        ):
            with pytest.raises(flotta.InvalidArgumentError, match="does not support the table option grow; upgrade it"):
                await call
        with pytest.raises(flotta.InvalidArgumentError, match=r"^grow"):
            await client.set_table_options("orders", grow="yes")
        assert await client.tables() == [before]
    await gateway.kill()
