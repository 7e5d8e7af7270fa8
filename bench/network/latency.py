"""The latency of one client next to host 1, while hosts 2 and 3 are a round trip away."""

from __future__ import annotations

import asyncio
import socket
import statistics
import subprocess
import sys
import time
from argparse import Namespace
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from flotta import AsyncTransaction, Consistency

from bench.harness.host_cluster import GATEWAYS, client_of, flotta_on_hosts, key_per_shard, wait_for_status
from bench.harness.hosts import delayed, ip_of
from bench.network.etcd_hosts import etcd_on_hosts, move_etcd_leader
from bench.reporting.records import Table

ROUND_TRIPS_MS = (2, 40)
SAMPLES = 30
VALUE = b"v" * 100
Calls = Sequence[Callable[[], Awaitable[object]]]


async def measure(options: Namespace, folder: Path) -> Table:
    async with flotta_on_hosts(folder, folder), client_of(1) as client:
        keys = await key_per_shard(client)
        pairs = list(zip(keys[::2], keys[1::2], strict=True))
        if not options.no_leader_zone:
            await _lead_from_first_zone()
        flotta = await _at_each_distance(
            {
                "put": [partial(client.put, key, VALUE) for key in keys],
                "get": [partial(client.get, key) for key in keys],
                "EVENTUAL get": [partial(client.get, key, consistency=Consistency.EVENTUAL) for key in keys],
                "transfer": [partial(client.transact, partial(_transfer, pair)) for pair in pairs],
            },
        )
    async with etcd_on_hosts(folder) as members:
        await move_etcd_leader(1)
        etcd = await _at_each_distance(
            {
                "put": [partial(members[1].put, key, VALUE) for key in keys],
                "get": [partial(members[1].get, key) for key in keys],
                "EVENTUAL get": [partial(members[1].get, key, serializable=True) for key in keys],
                "transfer": [partial(members[1].transfer, *pair, VALUE) for pair in pairs],
            },
        )
    systems = {"Flotta": flotta, "etcd": etcd}
    columns = {f"{name} at {ms} ms": results[ms] for ms in ROUND_TRIPS_MS for name, results in systems.items()}
    rows = [[name, *(f"{column[name]:.1f}" for column in columns.values())] for name in flotta[ROUND_TRIPS_MS[0]]]
    return Table("Median latency, ms", ["", *columns], rows)


async def _lead_from_first_zone() -> None:
    flotta = Path(sys.executable).with_name("flotta")
    command = [str(flotta), "table", "set", "default", "--leader-zone", "zone-1", "--gateway", GATEWAYS[0]]
    await asyncio.to_thread(subprocess.check_output, command, timeout=60)
    await wait_for_status("leaders in zone-1", lambda status: {shard.leader for shard in status.shards} == {"node-1"})


async def _transfer(keys: Sequence[str], t: AsyncTransaction) -> None:
    for key in keys:
        await t.get(key)
        t.put(key, VALUE)


async def _at_each_distance(operations: Mapping[str, Calls]) -> dict[int, dict[str, float]]:
    results = {}
    for ms in ROUND_TRIPS_MS:
        with delayed(2, ms), delayed(3, ms):
            await asyncio.sleep(1)  # for packets that were lost while the lines were inserted
            rows = {"measured round trip": [_round_trip], **operations}
            results[ms] = {name: await _median_ms(calls) for name, calls in rows.items()}
    return results


async def _round_trip() -> None:
    """The kernel of host 2 answers for a closed port."""
    with suppress(ConnectionRefusedError):
        socket.create_connection((ip_of(2), 1), timeout=5).close()


async def _median_ms(calls: Calls) -> float:
    times_ms = []
    for number in range(SAMPLES):
        began_s = time.monotonic()
        await calls[number % len(calls)]()
        times_ms.append(1000 * (time.monotonic() - began_s))
    return statistics.median(times_ms)
