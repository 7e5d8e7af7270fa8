"""Flotta on the hosts of `hosts.py`: a coordinator, a storage node and a gateway on each, with default timeouts."""

from __future__ import annotations

import asyncio
import secrets
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import grpc.aio
from flotta import AsyncClient
from flotta.command_line.overview import gather
from flotta_cluster.health.overview import Overview
from flotta_proto.kvdb.coordinator_pb2 import InitShardsRequest
from flotta_proto.kvdb.coordinator_pb2_grpc import CoordinatorStub
from flotta_runtime.security.method_access import TOKEN_HEADER

from bench.harness.hosts import HOSTS, ip_of, on_host
from bench.harness.systems import processes

SHARDS = 6
COORDINATOR_PORT, NODE_PORT, GATEWAY_PORT = 9001, 8001, 7000
COORDINATORS = [f"{ip_of(host)}:{COORDINATOR_PORT}" for host in HOSTS]
GATEWAYS = [f"{ip_of(host)}:{GATEWAY_PORT}" for host in HOSTS]
WAIT_S = 90


def _program(host: int, service: str) -> list[str]:
    return [*on_host(host), sys.executable, "-m", f"flotta_{service}"]


@asynccontextmanager
async def flotta_on_hosts(
    data: Path, logs: Path, program: Callable[[int, str], list[str]] = _program
) -> AsyncIterator[None]:
    """A healthy cluster. `program` returns the command for a service on a host."""
    token = secrets.token_hex(24)
    (data / "token").write_text(token)
    peers = ",".join(f"coordinator-{host}={COORDINATORS[host - 1]}" for host in HOSTS)
    commands = {}
    for host in HOSTS:
        member = f"--coordinators {','.join(COORDINATORS)} --advertise {ip_of(host)}"
        for service, name, flags in (
            ("coordinator", f"coordinator-{host}", f"--peers {peers}"),
            ("storage", f"node-{host}", f"{member}:{NODE_PORT} --machine host-{host} --memory-bytes 256MiB"),
            ("gateway", f"gateway-{host}", f"{member}:{GATEWAY_PORT}"),
        ):
            variables = [f"FLOTTA_INTERNAL_TOKEN_FILE={data / 'token'}", f"FLOTTA_{service.upper()}_ZONE=zone-{host}"]
            variables += ["FLOTTA_ALLOW_PLAINTEXT=true", "FLOTTA_ALLOW_ANONYMOUS=true"]
            identity = [] if service == "gateway" else ["--node-id", name, "--data-dir", str(data / name)]
            commands[name] = ["env", *variables, *program(host, service), *flags.split(), *identity]
    with processes(logs, commands):
        await wait_for_status("three nodes", lambda now: [node.status for node in now.nodes] == ["ALIVE"] * len(HOSTS))
        async with grpc.aio.insecure_channel(COORDINATORS[0]) as channel:
            request = InitShardsRequest(num_shards=SHARDS, replication_factor=len(HOSTS))
            reply = await CoordinatorStub(channel).InitShards(request, metadata=((TOKEN_HEADER, token),), timeout=30)
        if not reply.success:
            raise RuntimeError(f"no shards: {reply.message}")
        await wait_until_healthy()
        yield


async def read_status() -> Overview:
    """What `flotta status` shows on the client host."""
    return await gather(GATEWAYS, COORDINATORS, 2_000)


async def wait_for_status(what: str, is_reached: Callable[[Overview], bool]) -> Overview:
    deadline = time.monotonic() + WAIT_S
    while not is_reached(status := await read_status()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {WAIT_S} s for {what}; problems: {status.problems}")
        await asyncio.sleep(0.5)
    return status


async def wait_until_healthy() -> Overview:
    """Ignores the disk, which the hosts share with the rest of the machine."""

    def is_healthy(status: Overview) -> bool:
        return {finding.kind for finding in status.findings if finding.is_problem} <= {"disk-filling", "log-syncs-slow"}

    return await wait_for_status("a healthy cluster", is_healthy)


def leading_host(status: Overview) -> int:
    """The host that leads the most shards."""
    led = Counter(shard.leader for shard in status.shards)
    return max(HOSTS, key=lambda host: led[f"node-{host}"])


def client_of(host: int) -> AsyncClient:
    """A client with default settings that knows all gateways, and starts with the one on `host`."""
    return AsyncClient(*GATEWAYS[host - 1 :], *GATEWAYS[: host - 1])


async def key_per_shard(client: AsyncClient) -> list[str]:
    """One key in each shard, with an empty value."""
    keys = [f"key:{number}" for number in range(10 * SHARDS)]
    await client.put_many(dict.fromkeys(keys, ""), timeout_ms=30_000)
    entries = await client.get_many(keys, timeout_ms=30_000)
    by_shard = {entry.shard_id: entry.key.decode() for entry in entries if entry is not None}
    if len(by_shard) != SHARDS:
        raise RuntimeError(f"the keys reach only the shards {sorted(by_shard)}")
    return list(by_shard.values())
