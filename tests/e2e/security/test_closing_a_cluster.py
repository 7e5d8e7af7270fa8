"""A running cluster is closed table by table, under load. Afterwards only what the docs list is open."""

from __future__ import annotations

import asyncio
import os
import signal
from collections import Counter
from pathlib import Path
from typing import Any

import grpc
from flotta import AsyncClient, PermissionDeniedError

from tests.harness.cluster.process_cluster import ROOT, ProcessCluster, running, until
from tests.harness.network.grpc_methods import unauthenticated_answers

PAGE = (
    (ROOT / "docs/reference/security.md").read_text().partition("## Unauthenticated endpoints")[2].partition("\n## ")[0]
)
TABLES = ("default", "orders")


class Program:
    """Puts and gets without end, and counts what becomes of it."""

    def __init__(self, gateway: str, token: str) -> None:
        self._client = AsyncClient(gateway, token=token)
        self.done: Counter[str] = Counter()
        self.refused: set[str] = set()  # tables
        self.errors: list[Exception] = []

    async def run(self, number: int) -> None:
        async with self._client as client:
            while True:
                for name in TABLES:
                    key = f"{number}-{self.done[name] % 50}"
                    try:
                        await client.table(name).put(key, "v")
                        entry = await client.table(name).get(key)
                        assert entry is not None and entry.value == b"v"
                        self.done[name] += 1
                    except PermissionDeniedError:
                        self.refused.add(name)
                    except Exception as error:
                        self.errors.append(error)
                await asyncio.sleep(0.2)  # else the programs take the machine from the cluster


async def order(cluster: ProcessCluster, path: str, body: object, method: str = "POST") -> dict[str, Any]:
    status, answer = await cluster.admin(method, f"/admin/credentials{path}", body)
    assert status == 200, answer
    return dict(answer)


def open_methods(address: str) -> set[str]:
    with grpc.insecure_channel(address) as channel:
        return set(unauthenticated_answers(channel))


async def test_closing_under_load_leaves_only_documented_endpoints_open(
    tmp_path: Path,
) -> None:
    async with running(tmp_path, nodes=1, shards=1, regatta=True) as cluster:
        gateways = [cluster.gateway_address(number) for number in (1, 2)]
        async with AsyncClient(gateways[0]) as client:
            await client.create_table("orders", replicas=1)
        token = (await order(cluster, "", {"name": "billing"}))["token"]
        for name in TABLES:
            await order(cluster, "/billing/grants", {"table": name, "right": "write"})
        known = [Program(gateway, token) for gateway in gateways]
        anonymous_programs = [Program(gateway, "") for gateway in gateways]
        load = [
            asyncio.create_task(program.run(number)) for number, program in enumerate((*known, *anonymous_programs))
        ]
        await until(lambda: working(known), "programs with tokens work")

        for name in reversed(TABLES):
            await order(cluster, "/anonymous/grants", {"table": name, "right": "none"})
            await until(lambda name=name: refused(anonymous_programs, name), f"{name} is closed")
        for scope in ("tables", "cluster"):
            await order(cluster, "/anonymous/grants", {"scope": scope, "right": "none"})
        before = [program.done.total() for program in known]
        await until(lambda: working(known, before), "they work on")
        assert not any(program.refused for program in known)
        assert not any(program.errors for program in (*known, *anonymous_programs)), [
            program.errors[:1] for program in (*known, *anonymous_programs)
        ]

        coordinators = [cluster.pid(f"coordinator-{number}") for number in (1, 2, 3)]
        try:
            for pid in coordinators:
                os.kill(pid, signal.SIGSTOP)
            before = [program.done.total() for program in known]
            await until(lambda: working(known, before), "gateways that are cut off from the coordinators serve on")
        finally:
            for pid in coordinators:
                os.kill(pid, signal.SIGCONT)

        await until(lambda: nothing_open(cluster), "nothing is open that the page does not name")
        await order(cluster, "/billing", None, "DELETE")
        await until(lambda: refused(known, *TABLES), "a program that left may do nothing")
        for task in load:
            task.cancel()
        await asyncio.gather(*load, return_exceptions=True)


async def working(programs: list[Program], before: list[int] | None = None) -> bool:
    """All of them have done more than before."""
    return all(program.done.total() > 4 + least for program, least in zip(programs, before or [0, 0], strict=True))


async def refused(programs: list[Program], *tables: str) -> bool:
    return all(name in program.refused for program in programs for name in tables)


async def nothing_open(cluster: ProcessCluster) -> bool:
    """By every method of every port, without a token; and by the routes of the admin service, without a key."""
    ports = [cluster.port(name) for name in cluster.backend_names()]
    ports += [cluster.gateway_port, cluster.gateway_port + 1, cluster.regatta_port]
    open_ports = await asyncio.gather(*(asyncio.to_thread(open_methods, f"127.0.0.1:{port}") for port in ports))
    surprising = {name for names in open_ports for name in names if not is_named(name)}
    assert all(names for names in open_ports), "each port has something that is open: its health"
    if surprising:
        raise RuntimeError(f"open, and not on the page: {sorted(surprising)}")
    return True


def is_named(method: str) -> bool:
    service, _, name = method.partition("/")
    if service.startswith("grpc."):
        return "health checks and reflection" in PAGE
    return f"`{name}`" in PAGE
