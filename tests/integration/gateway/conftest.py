"""An in-process gateway in front of a fake cluster."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import grpc.aio
import pytest
from flotta_gateway.app import Gateway, start
from flotta_gateway.settings import GatewaySettings
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub

from tests.harness.cluster.cheap_services import rare_timers  # noqa: F401 - a fixture
from tests.harness.cluster.service_loop import pytest_asyncio_loop_factories  # noqa: F401 - a hook
from tests.harness.gateway.fake_cluster import FakeCluster
from tests.harness.gateway.fake_node import TOKEN

StartGateway = Callable[..., Awaitable[tuple[Gateway, KvGatewayStub]]]


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    cluster = await FakeCluster(native=True).start()
    yield cluster
    await cluster.stop()


@pytest.fixture
async def start_gateway() -> AsyncIterator[StartGateway]:
    """Call with a cluster and settings; get a gateway and a stub on it."""
    stops: list[Callable[[], Awaitable[Any]]] = []

    async def make(cluster: FakeCluster, **settings: Any) -> tuple[Gateway, KvGatewayStub]:
        settings.setdefault("coordinators", tuple(coordinator.address for coordinator in cluster.coordinators))
        gateway = await start(
            GatewaySettings(
                listen="127.0.0.1:0", http_listen="127.0.0.1:0", internal_token=TOKEN, stop_timeout_ms=500, **settings
            )
        )
        stops.append(gateway.stop)
        options = [
            ("grpc.max_send_message_length", 20 << 20),
            ("grpc.max_receive_message_length", 20 << 20),
            ("grpc.enable_http_proxy", 0),
        ]
        channel = grpc.aio.insecure_channel(f"127.0.0.1:{gateway.port}", options=options)
        stops.append(channel.close)
        return gateway, KvGatewayStub(channel)

    yield make
    for stop in reversed(stops):
        await stop()
