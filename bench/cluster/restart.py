"""The time until a killed node serves again, in a cluster of three that one program saturates throughout.

    python -m bench restart                               after ten minutes of transactions that scan
    python -m bench restart --seconds 60 --checkout DIR   with the servers of another checkout, which must be built

The time runs from `kill -9` until the restarted node is ready: it has replayed its log, and has caught up with the
leaders of all its shards. It depends on how long ago the node flushed, so the nodes are killed in turn, several times.
"""

from __future__ import annotations

import asyncio
import os
import signal
import tempfile
import time
from argparse import Namespace
from collections.abc import Sequence
from pathlib import Path

from flotta import AsyncClient

from bench.commands import command_parser
from bench.harness.machine import alive
from bench.harness.stats import spread
from bench.harness.systems import Flotta, flotta
from bench.throughput.cross_shard import Work, load
from bench.throughput.write_workloads import CALLERS, WORKLOADS

NODES = 3
READY_TIMEOUT_S = 300
CALL_TIMEOUT_MS = 60_000  # a slow restart is a result, not an error


async def measure(target: Flotta, given: Namespace) -> list[float]:
    restarts_s = []
    async with AsyncClient(target.address, timeout_ms=CALL_TIMEOUT_MS) as client:
        work = await WORKLOADS[given.workload](client)
        for number in range(given.kills):
            before = await load(target, work, CALLERS, given.between if number else given.seconds)
            name = f"node-{number % NODES + 1}"
            restarts_s.append(await restart_under_load(target, name, work))
            print(f"  {before.rate:,.0f} {given.workload}/s; {name} is ready after {restarts_s[-1]:.1f} s", flush=True)
    return restarts_s


async def restart_under_load(target: Flotta, name: str, work: Work) -> float:
    async def caller() -> None:
        while not restarting.done():
            await work()

    async with asyncio.TaskGroup() as tasks:
        restarting = tasks.create_task(asyncio.to_thread(kill_and_start, target, name))
        for _ in range(CALLERS):
            tasks.create_task(caller())
    return restarting.result()


def kill_and_start(target: Flotta, name: str) -> float:
    killed_s = time.monotonic()
    os.kill(target.pids[name], signal.SIGKILL)
    while alive(target.pids[name]):
        time.sleep(0.02)
    target.script("start", name)
    target.wait_ready(name, READY_TIMEOUT_S)
    return time.monotonic() - killed_s


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("--checkout", type=Path, help="the checkout whose servers run; default: this one")
    parser.add_argument("--workload", choices=WORKLOADS, default="scanning-transactions")
    parser.add_argument("--shards", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=600, help="of load before the first kill")
    parser.add_argument("--kills", type=int, default=6)
    parser.add_argument("--between", type=float, default=10, help="seconds of load before each further kill")
    given = parser.parse_args(words)
    with (
        tempfile.TemporaryDirectory(prefix="flotta-bench-") as folder,
        flotta(Path(folder), nodes=NODES, coordinators=1, shards=given.shards, checkout=given.checkout) as target,
    ):
        restarts_s = asyncio.run(measure(target, given))
    print(f"seconds from kill -9 until the node is ready, median (min–max): {spread(restarts_s).text(1)}")
