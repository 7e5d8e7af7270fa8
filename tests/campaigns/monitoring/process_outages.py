"""Scenarios in which processes are down, gone or overloaded."""

from __future__ import annotations

import asyncio
import os
import signal
from contextlib import ExitStack
from socket import create_connection

from tests.campaigns.monitoring.monitored_cluster import in_background

FILES_MAX = 256  # a port accepts half as many connections
FEW_FILES = f"import resource; resource.setrlimit(resource.RLIMIT_NOFILE, ({FILES_MAX}, {FILES_MAX}))"
GET, PUT = (f"FlottaRequestsSlow /flotta.kv.v2.Kv/{method}" for method in ("Get", "Put"))


# Three coordinators, three storage nodes and two gateways


async def healthy(cluster):
    """None: a healthy cluster under load."""
    await cluster.flotta("status")
    yield ()


async def rolling_restart(cluster):
    """None: every process is restarted, one after another."""
    for name in cluster.names:
        if name.startswith(("coordinator", "node")):
            await cluster.flotta("may-restart", name, "--wait")
        await cluster.restart(name)
        await cluster.scraped(name)
    yield ()


async def node_down(cluster):
    """One of three storage nodes is killed."""
    cluster.kill("node-3")
    yield "FlottaProcessDown node-3", "FlottaNodeDead", "FlottaShardsLackReplicas"
    await cluster.start("node-3")


async def quorum_lost(cluster):
    """Two of three storage nodes vanish: requests to a named table fail."""
    await cluster.delete("node-2", "node-3")
    yield (
        *("FlottaShardsWithoutLeader", "FlottaRequestsFail", GET, PUT),
        *("FlottaNodeDead", "FlottaShardsLackReplicas", "FlottaProcessNotReady node-1"),
        "FlottaProblem replicas-without-leader",
    )
    await cluster.start("node-2", "node-3")


async def coordinator_gone(cluster):
    """One of three coordinators vanishes."""
    await cluster.delete("coordinator-3")
    yield ("FlottaCoordinatorMissing",)
    await cluster.start("coordinator-3")


async def no_leader(cluster):
    """Two of three coordinators are killed."""
    cluster.kill("coordinator-2", "coordinator-3")
    yield (
        *("FlottaNoCoordinatorLeads", "FlottaCoordinatorMissing", "FlottaProcessNotReady coordinator-1"),
        *("FlottaProcessDown coordinator-2", "FlottaProcessDown coordinator-3"),
        *("FlottaGatewayCutOff gateway", "FlottaGatewayCutOff gateway-2"),
    )
    await cluster.start("coordinator-2", "coordinator-3")


# One process of each kind


async def gateways_gone(cluster):
    """All gateways vanish."""
    await cluster.delete("gateway")
    yield ("FlottaNoGatewayReady",)
    await cluster.start("gateway")


async def gateways_unready(cluster):
    """The coordinators vanish, and the gateways restart without a shard map."""
    cluster.gets_requests = False  # a Service sends nothing to pods that are not ready
    await cluster.delete("coordinator-1")
    await cluster.restart("gateway")
    yield (
        *("FlottaNoGatewayReady", "FlottaNoCoordinatorLeads"),
        *("FlottaProcessNotReady gateway", "FlottaGatewayCutOff gateway"),
    )
    await cluster.start("coordinator-1")
    yield
    cluster.gets_requests = True


async def coordinators_hang(cluster):
    """The coordinators hang, with their connections open."""
    os.kill(cluster.processes.pid("coordinator-1"), signal.SIGSTOP)
    yield "FlottaNoCoordinatorLeads", "FlottaProcessDown coordinator-1", "FlottaGatewayCutOff gateway"
    os.kill(cluster.processes.pid("coordinator-1"), signal.SIGCONT)


async def admin_gone(cluster):
    """The admin service vanishes."""
    await cluster.delete("admin")
    yield ("FlottaAdminMissing",)
    await cluster.start("admin")


async def all_gone(cluster):
    """All processes vanish, while other clusters are still scraped."""
    await cluster.delete(*cluster.names)
    yield ("FlottaClusterUnreachable",)
    await cluster.start(*cluster.names)


async def all_down(cluster):
    """All processes are killed."""
    cluster.kill(*cluster.names)
    yield "FlottaClusterUnreachable", "FlottaNoCoordinatorLeads", *(f"FlottaProcessDown {n}" for n in cluster.names)
    await cluster.start(*cluster.names)


async def rate_limited(cluster):
    """Clients exceed `tenant_rate_max`."""
    await cluster.reconfigure("gateway", FLOTTA_GATEWAY_TENANT_RATE_MAX="2")
    yield ("FlottaRequestsLimited",)
    await cluster.reconfigure("gateway")


async def too_many_connections(cluster):
    """Clients open more connections than a gateway accepts."""
    limited = cluster.folder / "few-files"
    limited.mkdir()
    (limited / "sitecustomize.py").write_text(FEW_FILES)
    await cluster.reconfigure("gateway", PYTHONPATH=str(limited))

    async def connect():
        while True:
            with ExitStack() as connections:
                for _ in range(FILES_MAX // 2 + 10):
                    connections.enter_context(create_connection(("127.0.0.1", cluster.processes.gateway_port), 5))
                await asyncio.sleep(1)

    async with in_background(connect()):
        yield "FlottaLimitReached gateway", "FlottaProblem connections-exhausted"
    await cluster.reconfigure("gateway")


async def crash_loop(cluster):
    """The admin service crashes again and again."""
    for _ in range(4):
        cluster.kill("admin")
        await cluster.start("admin")
        await cluster.scraped("admin")
    yield ("FlottaProcessRestarts admin",)
