"""Programs work through nginx and HAProxy, with the settings of docs/how-to/deploy/proxies.md and with nginx's default
limits."""

from __future__ import annotations

import asyncio
import random
import re
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from flotta import AsyncClient, primatomic

from tests.harness.cluster.process_cluster import ProcessCluster
from tests.harness.network.reverse_proxies import Proxy, documented_settings, losing_relay, running_proxy

pytestmark = pytest.mark.system

MIB = 1 << 20
TIMEOUT_MS = 30_000
KEEPALIVE_REQUESTS = 1_000  # nginx's default
NGINX_DEFAULTS = """
events {}
http {
    upstream gateways { server 10.0.0.1:7000; server 10.0.0.2:7000; }
    server { listen 7000 http2; location / { grpc_pass grpc://gateways; } }
}
"""


@pytest.fixture(scope="module")
def gateway_ports(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[int]]:
    cluster = ProcessCluster(tmp_path_factory.mktemp("proxies"), coordinators=1, nodes=1, shards=1)
    try:
        asyncio.run(cluster.start())
        asyncio.run(cluster.bootstrap())
        for number in (1, 2):  # a proxy takes a gateway out of service if it is not ready yet
            with primatomic.Client(cluster.gateway_address(number), timeout_ms=TIMEOUT_MS) as client:
                client.create_namespace("app")
                client.put_key("app", "ready", b"")
        yield [cluster.gateway_port, cluster.gateway_port + 1]
    finally:
        asyncio.run(cluster.end())


@pytest.fixture(params=["nginx", "haproxy"])
async def proxy(request: pytest.FixtureRequest, gateway_ports: list[int], tmp_path: Path) -> AsyncIterator[Proxy]:
    async with running_proxy(request.param, documented_settings(request.param), gateway_ports, tmp_path) as started:
        yield started


@pytest.fixture
async def default_nginx(gateway_ports: list[int], tmp_path: Path) -> AsyncIterator[Proxy]:
    async with running_proxy("nginx", NGINX_DEFAULTS, gateway_ports, tmp_path) as started:
        yield started


async def count_by_swaps(client: primatomic.AsyncClient, key: str, swaps: int, value_bytes: int = 8) -> None:
    """A swap that is lost or runs twice fails the count."""
    await client.put_key("app", key, b"0".zfill(value_bytes))
    for number in range(swaps):
        old, new = (str(count).zfill(value_bytes) for count in (number, number + 1))
        assert await client.compare_and_swap("app", key, old, new)


async def test_the_largest_value_passes(proxy: Proxy) -> None:
    value = random.Random(0).randbytes(16 * MIB)
    async with AsyncClient(proxy.address, timeout_ms=TIMEOUT_MS) as client:
        await client.put("large", value)
        entry = await client.get("large")
    assert entry is not None and entry.value == value


@pytest.mark.parametrize("proxy", ["haproxy"], indirect=True)
async def test_gateways_pass_the_health_checks(proxy: Proxy) -> None:
    assert await proxy.health_checks(servers=2) == ["succeeded", "succeeded"]


async def test_calls_a_watch_and_a_lock_survive_reloads(proxy: Proxy) -> None:
    prefix = f"{proxy.program}:"
    written: list[bytes] = []
    reloaded = asyncio.Event()
    async with (
        AsyncClient(proxy.address, timeout_ms=TIMEOUT_MS) as client,
        primatomic.AsyncClient(proxy.address, timeout_ms=TIMEOUT_MS) as holder,
        primatomic.AsyncClient(proxy.address, timeout_ms=TIMEOUT_MS) as waiter,
        client.watch(prefix) as changes,
        asyncio.TaskGroup() as tasks,
    ):

        async def put() -> None:
            key = f"{prefix}{len(written)}".encode()
            await client.put(key, b"x")
            written.append(key)

        async def keep_putting() -> None:
            while not reloaded.is_set():
                await put()

        async def keep_swapping(key: str) -> None:
            while not reloaded.is_set():
                await count_by_swaps(holder, key, 10)

        async def wait_for_lock() -> int:
            async with waiter.lock("app", proxy.program) as second:
                return second.token

        async with holder.lock("app", proxy.program) as held:
            waiting = tasks.create_task(wait_for_lock())
            load = [tasks.create_task(work) for work in (keep_putting(), *map(keep_swapping, "abc"))]
            for _ in range(2):
                await count_by_swaps(holder, "between", 20)
                await proxy.reload()
            await count_by_swaps(holder, "between", 20)
            reloaded.set()
            await asyncio.gather(*load)
            await held.put_key("fenced", b"x")
            assert held.is_held and not waiting.done()
        assert await waiting > held.token
        await put()
        assert [(await anext(changes)).rows for _ in written] == [[(key, b"x")] for key in written]


@pytest.mark.parametrize("program", ["nginx", "haproxy"])
async def test_swap_with_reply_lost_behind_proxy_is_not_retried(
    program: str, gateway_ports: list[int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A retry would return False for a swap that has happened. HAProxy invites one with REFUSED_STREAM."""
    monkeypatch.setenv("FLOTTA_PIPELINE", "0")
    settings = re.sub(r" check port .*", "", documented_settings(program))  # the relay has no HTTP port
    async with primatomic.AsyncClient(f"127.0.0.1:{gateway_ports[0]}", timeout_ms=TIMEOUT_MS) as direct:

        async def is_swapped() -> bool:
            return await direct.get_key("app", "lost") == b"swapped"

        async with (
            losing_relay(gateway_ports[0], b"swapped", is_swapped) as port,
            running_proxy(program, settings, [port, port], tmp_path) as proxy,
            primatomic.AsyncClient(proxy.address, timeout_ms=TIMEOUT_MS) as client,
        ):
            await client.put_key("app", "lost", b"old")
            with pytest.raises(primatomic.DeadlineExceeded, match="no answer"):
                await client.compare_and_swap("app", "lost", b"old", b"swapped")
        assert await is_swapped()


async def test_small_calls_may_total_more_than_default_body_limit(default_nginx: Proxy) -> None:
    callers, value_bytes = 4, 4_096
    swaps = 3 * MIB // (callers * 2 * value_bytes)
    async with primatomic.AsyncClient(default_nginx.address, timeout_ms=TIMEOUT_MS) as client:
        await asyncio.gather(*(count_by_swaps(client, f"body:{n}", swaps, value_bytes) for n in range(callers)))
    assert "too large" not in default_nginx.log.read_text()


async def test_calls_outlast_the_default_requests_per_connection_limit(
    default_nginx: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FLOTTA_PIPELINE", "0")
    callers = 50  # so that calls are on their way when nginx sends GOAWAY
    swaps = 3 * KEEPALIVE_REQUESTS // callers
    async with primatomic.AsyncClient(default_nginx.address, timeout_ms=TIMEOUT_MS) as client:
        await asyncio.gather(*(count_by_swaps(client, f"single:{n}", swaps) for n in range(callers)))
