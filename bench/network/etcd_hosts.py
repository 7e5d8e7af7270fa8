"""etcd with its default settings and one member on each host."""

from __future__ import annotations

import asyncio
import json
import time
import urllib.request
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import grpc.aio

from bench.harness.hosts import HOSTS, ip_of, on_host
from bench.harness.systems import processes

CLIENT_PORT, PEER_PORT = 2379, 2380
TIMEOUT_S = 5


class EtcdMember:
    """A client of one member."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._messages, services = grpc.protos_and_services("bench/protos/etcd_kv.proto")
        self._stub = services.KVStub(channel)

    async def put(self, key: str, value: bytes) -> None:
        await self._stub.Put(self._messages.PutRequest(key=key.encode(), value=value), timeout=TIMEOUT_S)

    async def get(self, key: str, *, serializable: bool = False) -> None:
        request = self._messages.RangeRequest(key=key.encode(), serializable=serializable)
        if (await self._stub.Range(request, timeout=TIMEOUT_S)).count != 1:
            raise RuntimeError(f"etcd has no {key}")

    async def transfer(self, source: str, target: str, value: bytes) -> None:
        """Reads two keys, and writes both if they still have `value`."""
        await self.get(source)
        await self.get(target)
        kv, keys = self._messages, (source.encode(), target.encode())
        request = kv.TxnRequest(
            compare=[kv.Compare(target=kv.Compare.VALUE, key=key, value=value) for key in keys],
            success=[kv.RequestOp(request_put=kv.PutRequest(key=key, value=value)) for key in keys],
        )
        if not (await self._stub.Txn(request, timeout=TIMEOUT_S)).succeeded:
            raise RuntimeError("etcd's transaction had a conflict")


@asynccontextmanager
async def etcd_on_hosts(folder: Path) -> AsyncIterator[dict[int, EtcdMember]]:
    peers = ",".join(f"m{host}=http://{ip_of(host)}:{PEER_PORT}" for host in HOSTS)
    commands = {}
    for host in HOSTS:
        client, peer = (f"http://{ip_of(host)}:{port}" for port in (CLIENT_PORT, PEER_PORT))
        commands[f"etcd-{host}"] = [
            *on_host(host),
            *("etcd", "--name", f"m{host}", "--data-dir", str(folder / f"etcd-{host}"), "--initial-cluster", peers),
            *("--listen-client-urls", client, "--advertise-client-urls", client),
            *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
        ]
    async with AsyncExitStack() as stack:
        stack.enter_context(processes(folder, commands))
        await etcd_leader()
        channels = {host: grpc.aio.insecure_channel(f"{ip_of(host)}:{CLIENT_PORT}") for host in HOSTS}
        yield {host: EtcdMember(await stack.enter_async_context(channel)) for host, channel in channels.items()}


async def etcd_leader() -> int:
    """The leader's host, once all members agree on it and on the log."""
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with suppress(OSError):  # a member is still starting
            statuses = {host: _maintenance(host, "status") for host in HOSTS}
            views = {(status.get("leader"), status.get("raftIndex")) for status in statuses.values()}
            for host, status in statuses.items():
                if len(views) == 1 and status.get("leader") == status["header"]["member_id"]:
                    return host
        await asyncio.sleep(0.2)
    raise TimeoutError("etcd's members do not agree on a leader")


async def move_etcd_leader(host: int) -> None:
    _maintenance(
        await etcd_leader(), "transfer-leadership", targetID=_maintenance(host, "status")["header"]["member_id"]
    )
    if await etcd_leader() != host:
        raise RuntimeError(f"etcd's leader did not move to host {host}")


def _maintenance(host: int, method: str, **body: str) -> Any:
    url = f"http://{ip_of(host)}:{CLIENT_PORT}/v3/maintenance/{method}"
    with urllib.request.urlopen(url, json.dumps(body).encode(), TIMEOUT_S) as reply:
        return json.load(reply)
