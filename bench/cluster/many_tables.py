"""Many tables on a cluster of three nodes: the time to create one, and the cost of a thousand unused ones.

A table counts as created once a client of a second gateway has written to it. CPU time and memory are those of the
storage nodes, from /proc, so they are valid on a busy machine; the times need a quiet one.

    python -m bench many-tables [--tables 1000] [--idle-s 30]
"""

from __future__ import annotations

import asyncio
import statistics
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import grpc.aio
from flotta_proto.flotta import kv_tables_pb2, tables_pb2
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.kvdb.gateway_pb2 import PutRequest, Status

from bench.commands import command_parser
from bench.harness.machine import sample
from bench.harness.systems import Flotta, flotta

TIMEOUT_S = 60
PART = 100  # tables at the beginning and at the end whose times are compared
DROPPED_AT_ONCE = 16


async def make(first: grpc.aio.Channel, other: grpc.aio.Channel, name: str) -> float:
    """Milliseconds until a client of another gateway could write to a new table."""
    began = time.perf_counter()
    await TablesStub(first).Create(tables_pb2.CreateTableRequest(name=name), timeout=TIMEOUT_S)
    put = kv_tables_pb2.PutRequest(table=name, put=PutRequest(key=b"k", value=b"v"))
    answer = await KvStub(other).Put(put, timeout=TIMEOUT_S)
    if answer.status.code != Status.OK:
        raise SystemExit(f"error: a write to {name}: {answer.status.message}")
    return (time.perf_counter() - began) * 1000


def storage(target: Flotta) -> dict[str, int]:
    return {name: pid for name, pid in target.pids.items() if name.startswith("node-")}


def memory(target: Flotta) -> int:
    """Bytes of memory of all storage nodes."""
    return sum(sample(pid).rss_bytes for pid in storage(target).values())


def idle_share(target: Flotta, seconds: float) -> float:
    """The share of a core that a storage node uses without requests."""
    nodes = storage(target)
    before = target.cpu_s()
    time.sleep(seconds)
    after = target.cpu_s()
    return sum(after[name] - before[name] for name in nodes) / len(nodes) / seconds


async def drop(first: grpc.aio.Channel, names: list[str]) -> None:
    slots = asyncio.Semaphore(DROPPED_AT_ONCE)

    async def one(name: str) -> None:
        async with slots:
            await TablesStub(first).Drop(tables_pb2.DropTableRequest(name=name), timeout=TIMEOUT_S)

    await asyncio.gather(*(one(name) for name in names))


async def measure(target: Flotta, tables: int, idle_s: float) -> None:
    second = target.gateway_port + 1
    names = [f"table-{number}" for number in range(tables)]
    async with (
        grpc.aio.insecure_channel(target.address) as first,
        grpc.aio.insecure_channel(f"127.0.0.1:{second}") as other,
    ):
        idle_before, memory_before = idle_share(target, idle_s), memory(target)
        times = [await make(first, other, name) for name in names]
        idle, held = idle_share(target, idle_s), memory(target)
        began = time.perf_counter()
        await drop(first, names)
        dropped_s = time.perf_counter() - began
    part = min(PART, tables // 2)
    cuts = statistics.quantiles(times, n=100)
    print(
        f"time to create a table, until another gateway can write to it: p50 {cuts[49]:.0f} ms, p99 {cuts[98]:.0f} ms"
    )
    ratio = statistics.median(times[-part:]) / statistics.median(times[:part])
    print(f"time for the last {part} of {tables} tables ÷ the first {part}: {ratio:.2f}")
    print(f"CPU of an idle storage node: {idle_before:.1%} of a core without tables, {idle:.1%} with {tables}")
    print(f"memory: {(held - memory_before) / tables / len(storage(target)) / 2**20:.3f} MB for each replica")
    print(f"{tables} tables dropped in {dropped_s:.1f} s")


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("--tables", type=int, default=1_000)
    parser.add_argument("--idle-s", type=float, default=30)
    given = parser.parse_args(words)
    with (
        tempfile.TemporaryDirectory(prefix="flotta-tables-") as folder,
        flotta(Path(folder), gateways=2) as target,
    ):
        asyncio.run(measure(target, given.tables, given.idle_s))
