"""The list of checks, and what they share. A check receives its target, and the numbers of its row on the page."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

import pytest
from flotta import AsyncClient, AsyncTable, InvalidArgumentError

from tests.harness.cluster.process_cluster import ProcessCluster

MIB = 1 << 20


@dataclass(frozen=True, eq=False)
class Layout:
    """Checks with the same object share a cluster."""

    coordinators: int = 1
    nodes: int = 1
    shards: int = 1
    memory: str = "1GiB"


SHARED = Layout(coordinators=3, nodes=3, shards=4)
EMBEDDED = Layout(coordinators=0, nodes=3)


@dataclass(frozen=True)
class LimitCheck:
    item: str
    run: Callable[..., Awaitable[str]]  # returns what it tested
    layout: Layout
    gap: str  # what it does not test at the stated size, and why


@dataclass(frozen=True)
class Target:
    cluster: ProcessCluster
    client: AsyncClient
    resources: ExitStack  # closed after the cluster has stopped

    async def new_table(self, shards: int = 1) -> AsyncTable[bytes]:
        name = f"table-{os.urandom(6).hex()}"
        await self.client.create_table(name, shards=shards)
        return self.client.table(name)


CHECKS: dict[str, LimitCheck] = {}
_OVERLOAD = "only an overloaded process reaches it"
_FLOOD = "a defence against floods; see `make overload`"
UNTESTED = {
    "lifetime of a request id": "takes ten minutes",
    "request duration": "needs a request that hangs for a minute",
    "open requests at a gateway": _OVERLOAD,
    "requests at a gateway that wait for an unavailable shard": _OVERLOAD,
    "pending requests from a gateway to one node": _OVERLOAD,
    "open requests at a storage node": _OVERLOAD,
    "unread replies per gateway port": _OVERLOAD,
    "waiting consumers": _OVERLOAD,
    "rows per second": "has no fixed size",
    "admin API body": "needs no cluster; the tests of the admin API reach it",
    "snapshot lifetime": "takes an hour",
    "coordinators": "the other checks run with 1 or 3; the test cluster has no ports for 5",
    "source clusters for mirrors": "the setting cannot name a second one",
    "Embedded: watch history": "takes an hour",
    **dict.fromkeys(("gRPC port", "gRPC message", "gRPC call", "gRPC connection"), _FLOOD),
    **dict.fromkeys(("HTTP request", "HTTP port", "client address"), _FLOOD),
}


def check(item: str, layout: Layout = SHARED, *, gap: str = "") -> Callable[[Any], None]:
    def register(run: Any) -> None:
        CHECKS[run.__name__] = LimitCheck(item, run, layout, gap)

    return register


def refused(limit: int | str, error: type[Exception] = InvalidArgumentError) -> Any:
    """The block must raise an error that names the limit."""
    return pytest.raises(error, match=limit if isinstance(limit, str) else rf"\b({limit}|{limit:,})\b")


def make_rows(count: int, total_bytes: int = 0) -> dict[bytes, bytes]:
    """Incompressible rows, whose 8-byte keys and values add up to `total_bytes` if that is given."""
    size, rest = divmod(total_bytes or 16 * count, count)
    return {b"k%07d" % number: os.urandom(size - 8 + (number < rest)) for number in range(count)}


async def read_all(table: AsyncTable[bytes]) -> dict[bytes, bytes]:
    return {entry.key: entry.value async for entry in table.scan()}


async def for_each(call: Callable[[Any], Awaitable[object]], items: Iterable[Any], concurrency: int = 32) -> None:
    remaining = iter(items)

    async def work() -> None:
        for item in remaining:
            await call(item)

    async with asyncio.TaskGroup() as tasks:
        for _ in range(concurrency):
            tasks.create_task(work())
