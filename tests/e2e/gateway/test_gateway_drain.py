"""Processes are stopped in turn by SIGTERM under load. No call fails if its client has another route.

Two clients have both gateways: the SDK's, and a plain grpc channel that spreads its calls over both addresses and has
only gRPC's built-in retries. Writes carry no request id on the plain channel, so only a call that certainly did not run
may be retried there. A gateway is stopped only once both clients have another: a channel in reconnect backoff has none.
"""

from __future__ import annotations

import asyncio
import signal
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import grpc.aio
from flotta import AsyncClient, FlottaError
from flotta_proto.kvdb import gateway_pb2, gateway_pb2_grpc

from scripts.free_ports import HTTP_OFFSET
from tests.harness.cluster.process_cluster import ProcessCluster, replicas_equal, running, until

WORKERS = 4
SHARDS = 2
ENOUGH = 3  # exchanges of each worker between two events; the first of them may have begun before
BUSY_PAUSE_S = 0.03  # of a worker between two exchanges while a process stops
CALM_PAUSE_S = 0.3  # at all other times
SPREADING = [
    ("grpc.service_config", '{"loadBalancingConfig": [{"round_robin": {}}]}'),
    *((f"grpc.{which}_reconnect_backoff_ms", 200) for which in ("initial", "min", "max")),
]
TIMEOUT_S = 15

Exchange = Callable[[bytes, bytes], Awaitable[None]]
"""Put a value under a key and read it back; raises if either fails."""


@dataclass
class Callers:
    """Workers that call through one client, over and over; every failure is kept."""

    name: str
    exchange: Exchange
    calls: list[int] = field(default_factory=lambda: [0] * WORKERS)  # of each worker
    failures: list[str] = field(default_factory=list)
    longest_s: float = 0
    pause_s: float = CALM_PAUSE_S

    async def run(self, stopping: asyncio.Event) -> None:
        async with asyncio.TaskGroup() as group:
            for number in range(WORKERS):
                group.create_task(self._work(number, stopping))

    async def _work(self, number: int, stopping: asyncio.Event) -> None:
        key, value = b"%s %d" % (self.name.encode(), number), 0
        while not stopping.is_set():
            value, begun = value + 1, time.monotonic()
            try:
                await self.exchange(key, b"%d" % value)
            except (grpc.aio.AioRpcError, FlottaError, AssertionError) as error:
                details = error.details() if isinstance(error, grpc.aio.AioRpcError) else str(error)
                self.failures.append(f"{type(error).__name__}: {details}")
            self.calls[number] += 1
            self.longest_s = max(self.longest_s, time.monotonic() - begun)
            await asyncio.sleep(self.pause_s)

    def __str__(self) -> str:
        failed = len(self.failures)
        return f"{self.name}: {sum(self.calls)} exchanges, {failed} failed, the longest {self.longest_s:.2f} s"


def sdk(client: AsyncClient) -> Exchange:
    async def exchange(key: bytes, value: bytes) -> None:
        await client.put(key, value, timeout_ms=TIMEOUT_S * 1_000)
        entry = await client.get(key, timeout_ms=TIMEOUT_S * 1_000)
        assert entry is not None and entry.value == value, entry

    return exchange


def plain(channel: grpc.aio.Channel) -> Exchange:
    stub = gateway_pb2_grpc.KvGatewayStub(channel)

    async def exchange(key: bytes, value: bytes) -> None:
        put = await stub.Put(gateway_pb2.PutRequest(key=key, value=value), timeout=TIMEOUT_S)
        assert put.status.code == gateway_pb2.Status.OK, put.status
        got = await stub.Get(gateway_pb2.GetRequest(key=key), timeout=TIMEOUT_S)
        assert got.status.code == gateway_pb2.Status.OK and got.kv.value == value, got.status
        # Only this client deletes: that distinguishes its calls from the other's.
        deleted = await stub.Delete(gateway_pb2.DeleteRequest(key=key), timeout=TIMEOUT_S)
        assert deleted.status.code == gateway_pb2.Status.OK, deleted.status

    return exchange


@asynccontextmanager
async def both_clients(addresses: list[str]) -> AsyncIterator[list[Callers]]:
    """They call while the block runs."""
    target, stopping = "ipv4:" + ",".join(addresses), asyncio.Event()
    async with (
        AsyncClient(*addresses) as client,
        grpc.aio.insecure_channel(target, options=SPREADING) as channel,
    ):
        callers = [Callers("sdk", sdk(client)), Callers("round robin", plain(channel))]
        async with asyncio.TaskGroup() as group:
            for caller in callers:
                group.create_task(caller.run(stopping))
            try:
                yield callers
            finally:
                stopping.set()


async def flowing(callers: list[Callers]) -> None:
    """Every worker of every client makes that many exchanges more."""
    goals = [(caller, number, calls + ENOUGH) for caller in callers for number, calls in enumerate(caller.calls)]

    async def enough() -> bool:
        return all(client.calls[number] >= goal for client, number, goal in goals)

    await until(enough, f"{ENOUGH} exchanges of every worker")


async def terminate(cluster: ProcessCluster, name: str, callers: list[Callers]) -> float:
    """SIGTERM, with many calls before and after it; how long it took to end."""

    async def gone() -> bool:
        return not cluster.alive(name)

    for caller in callers:
        caller.pause_s = BUSY_PAUSE_S
    await flowing(callers)
    begun = time.monotonic()
    cluster.kill(name, by=signal.SIGTERM)
    await until(gone, f"{name} has ended")
    took_s = time.monotonic() - begun
    await flowing(callers)
    for caller in callers:
        caller.pause_s = CALM_PAUSE_S
    return took_s


async def page(port: int, path: str) -> list[bytes]:
    """The lines of what a process answers over HTTP."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port + HTTP_OFFSET)
    try:
        writer.write(b"GET %s HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n" % path.encode())
        return (await reader.read()).splitlines()
    finally:
        writer.close()


async def start_again(cluster: ProcessCluster, name: str, port: int) -> None:
    """Back, and /readyz says so."""

    async def ready() -> bool:
        return (await page(port, "/readyz"))[0].split()[1] == b"200"

    await cluster.command("start", name)
    await until(ready, f"{name} is ready")


async def reached(port: int) -> None:
    """The plain channel calls this gateway too."""

    async def called() -> bool:
        lines = await page(port, "/metrics")
        deletes = [line for line in lines if line.startswith(b"grpc_server_started_total") and b'"Delete"' in line]
        return any(float(line.split()[-1]) > 0 for line in deletes)

    await until(called, f"the gateway at {port} is called")


def print_summary(callers: list[Callers], ended: list[tuple[str, float]]) -> None:
    took = ", ".join(f"{name} {seconds:.2f} s" for name, seconds in ended)
    print(f"\nended after {took}\n" + "\n".join(map(str, callers)))


def none_failed(*callers: Callers) -> None:
    failures = [failure for caller in callers for failure in caller.failures]
    assert not failures, failures[:5]


async def test_stopping_gateways_loses_no_calls(tmp_path: Path) -> None:
    """The first one is back when the second one stops, so both clients must return to it."""
    ended: list[tuple[str, float]] = []
    async with running(tmp_path, coordinators=1, nodes=1, shards=1, gateways=2) as cluster:
        first, second = cluster.gateway_port, cluster.gateway_port + 1
        async with both_clients([cluster.gateway_address(1), cluster.gateway_address(2)]) as callers:
            await reached(first)
            await reached(second)
            ended.append(("gateway", await terminate(cluster, "gateway", callers)))
            await start_again(cluster, "gateway", first)
            await reached(first)
            ended.append(("gateway-2", await terminate(cluster, "gateway-2", callers)))
        print_summary(callers, ended)
        none_failed(*callers)


async def leader(cluster: ProcessCluster) -> str:
    """The node that leads most shards."""

    async def found() -> str | None:
        leaders = [shard["leader"] for shard in (await cluster.shards()).values() if shard["leader"]]
        return Counter(leaders).most_common(1)[0][0] if leaders else None

    return str(await until(found, "a node leads"))


async def test_stopping_storage_nodes_hand_over_and_lose_no_calls(tmp_path: Path) -> None:
    """A leader that stops waits until a follower is close to its log. The second node may hand over to the first."""
    ended: list[tuple[str, float]] = []
    async with running(tmp_path, coordinators=1, shards=SHARDS, gateways=2) as cluster:
        async with both_clients([cluster.gateway_address(1), cluster.gateway_address(2)]) as callers:
            for _ in range(2):
                name = await leader(cluster)
                ended.append((name, await terminate(cluster, name, callers)))
                assert "stopping as a leader" not in cluster.log(name), "a leadership was not handed over"
                await start_again(cluster, name, cluster.port(name))
        print_summary(callers, ended)
        none_failed(*callers)
        await replicas_equal(cluster)
