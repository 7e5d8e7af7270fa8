"""A gateway that other hosts can reach gives clients without a token only what an operator has decided."""

from __future__ import annotations

from contextlib import asynccontextmanager

import flotta
import pytest
from flotta_gateway.app import start
from flotta_gateway.settings import GatewaySettings
from flotta_proto.flotta import access_pb2 as pb

from tests.harness.gateway.fake_node import TOKEN
from tests.harness.waiting import until


@asynccontextmanager
async def exposed_gateway(cluster, **settings):
    gateway = await start(
        GatewaySettings(
            listen="0.0.0.0:0",
            http_listen="127.0.0.1:0",
            coordinators=(cluster.coordinator.address,),
            internal_token=TOKEN,
            stop_timeout_ms=500,
            **settings,
        )
    )
    try:
        await until(lambda: gateway.core.readiness()[0], "a shard map")
        yield gateway
    finally:
        await gateway.stop()


def anonymous_with(**grant):
    return pb.AccessState(
        credentials=[pb.Credential(name="anonymous", grants=[pb.Grant(scope=pb.ALL_TABLES, **grant)])]
    )


@pytest.mark.parametrize("transport", ["native", "grpcio"])
async def test_gateway_serves_nobody_until_the_operator_has_decided(cluster, transport):
    async with exposed_gateway(cluster, transport=transport) as gateway:
        address = f"127.0.0.1:{gateway.port}"
        async with flotta.AsyncClient(address) as client, flotta.AsyncClient(address, token="made-up") as stranger:
            for state in (pb.AccessState(), anonymous_with(right=pb.ADMIN, implicit=True)):
                gateway.core.credentials.take(state)
                is_ready, reason = gateway._readiness()
                assert not is_ready and "allow_anonymous" in reason and "revoke anonymous" in reason
                with pytest.raises(flotta.UnavailableError, match="allow_anonymous"):
                    await client.get("a", timeout_ms=1_000)

            gateway.core.credentials.take(anonymous_with(right=pb.NONE))
            assert gateway._readiness()[0]
            with pytest.raises(flotta.PermissionDeniedError, match="token"):
                await client.put("a", "b")

            gateway.core.credentials.take(anonymous_with(right=pb.ADMIN))
            await client.put("a", "b")
            with pytest.raises(flotta.PermissionDeniedError, match="token"):
                await stranger.get("a")


async def test_allow_anonymous_opens_a_cluster_without_credentials(cluster):
    async with (
        exposed_gateway(cluster, allow_anonymous=True) as gateway,
        flotta.AsyncClient(f"127.0.0.1:{gateway.port}") as client,
    ):
        assert gateway._readiness()[0]
        await client.put("a", "b")
