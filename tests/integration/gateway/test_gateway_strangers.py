"""A gateway that other hosts can reach gives clients without a token only what an operator has decided."""

from __future__ import annotations

from contextlib import asynccontextmanager
from functools import partial

import flotta
import grpc
import pytest
from flotta_gateway.app import start
from flotta_gateway.settings import GatewaySettings
from flotta_proto.flotta import access_pb2 as pb
from flotta_proto.kvdb import gateway_pb2, gateway_pb2_grpc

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


async def refusal_of_get(address):
    """One attempt. The SDK would retry until its timeout, and its last attempt might get no answer in time."""
    async with grpc.aio.insecure_channel(address) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await gateway_pb2_grpc.KvGatewayStub(channel).Get(gateway_pb2.GetRequest(key=b"a"), timeout=60)
    return raised.value


async def test_gateway_serves_nobody_until_the_operator_has_decided(cluster):
    async with exposed_gateway(cluster) as gateway:
        address = f"127.0.0.1:{gateway.port}"
        publish = partial(cluster.coordinator.access.publish, follower=gateway.core.credentials)
        async with flotta.AsyncClient(address) as client, flotta.AsyncClient(address, token="made-up") as stranger:
            for state in (pb.AccessState(), anonymous_with(right=pb.ADMIN, implicit=True)):
                await publish(state)
                is_ready, reason = gateway._readiness()
                assert not is_ready and "allow_anonymous" in reason and "revoke anonymous" in reason
                refusal = await refusal_of_get(address)
                assert refusal.code() is grpc.StatusCode.UNAVAILABLE
                assert "allow_anonymous" in refusal.details()

            await publish(anonymous_with(right=pb.NONE))
            assert gateway._readiness()[0]
            with pytest.raises(flotta.PermissionDeniedError, match="token"):
                await client.put("a", "b")

            await publish(anonymous_with(right=pb.ADMIN))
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
