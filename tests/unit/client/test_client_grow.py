"""The table option `grow` in the SDK."""

from __future__ import annotations

import flotta
import pytest
from flotta import AsyncClient

from tests.harness.client.fake_gateway import FakeGateway


async def test_grow_combines_with_other_options_and_persists_when_omitted(gateway: FakeGateway) -> None:
    async with AsyncClient(gateway.address) as client:
        created = await client.create_table("orders", tags=True, grow=True, exist_ok=True)
        assert created.tags and created.grow
        assert (await client.set_table_options("orders", value_bytes_max=9)).grow
        changed = await client.set_table_options("orders", read_only=True, grow=False)
        assert changed.read_only and not changed.grow
        with pytest.raises(flotta.InvalidArgumentError, match=r"^grow"):
            await client.set_table_options("orders", grow="yes")
