"""Namespaces versus etcd and Redis: keys, keys with a TTL, compare-and-swap, and a lock that changes hands. Then the
cost of ten thousand clients that wait for locks.

The client of each service is a Python program with the service's own messages, or with redis-py. Redis is one server
that syncs each write; the others have three copies.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import time
from argparse import Namespace
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median

from bench.harness.generators import Work
from bench.harness.machine import sample
from bench.harness.programs import Call, Programs, running
from bench.harness.rounds import Bench, Cell, Plan
from bench.harness.stats import Load, Measure
from bench.harness.systems import Flotta, Target, etcd, flotta, redis
from bench.reporting.records import Result, Table
from bench.reporting.tables import by_cell, failures, quietness

CELLS = [Call(operation, clients) for operation in ("put", "put_expiring", "read", "swap") for clients in (1, 50)] + [
    Call("hand_over", 16)
]
PARKED, LOCKS, WAKES = 10_000, 100, 1_000
PROGRAMS = "bench.clients.lock_programs"


class WithClient(Programs):
    """A running service and its client program. `system`: the program's name in the module; by default the service's
    name."""

    def __init__(
        self,
        folder: Path,
        service: Target,
        module: str = PROGRAMS,
        system: str = "",
        variables: Mapping[str, str] | None = None,
        python: str = sys.executable,
    ) -> None:
        super().__init__(service.name, folder, module, system or service.name, {"program": {}}, variables, python)
        self._service = service

    def start(self) -> None:
        super().start()
        self.pids |= self._service.pids

    def resume(self) -> None:
        os.kill(self.pids["program"], signal.SIGCONT)
        self._service.resume()
        self.programs["program"].ask("connect", address=self._service.address)


@contextlib.contextmanager
def in_use(
    folder: Path, transport: str, *, shards: int, module: str = PROGRAMS
) -> Iterator[tuple[Flotta, dict[str, Programs]]]:
    """Flotta's cluster, and each service with its client program, by name. All are paused."""
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(flotta(folder / "cluster", shards=shards, transport=transport))
        services = [
            cluster,
            stack.enter_context(etcd(folder / "members")),
            stack.enter_context(redis(folder / "redis")),
        ]
        programs = {
            service.name: stack.enter_context(running(WithClient(folder / f"{service.name}-client", service, module)))
            for service in services
        }
        yield cluster, programs


def run(given: Namespace, folder: Path) -> Result:
    rounds, calls = (1, 64) if given.smoke else (given.rounds, given.calls)
    with in_use(folder, given.transport, shards=1) as (cluster, programs):
        cells: dict[str, tuple[Target, Sequence[Cell]]] = {name: (one, CELLS) for name, one in programs.items()}
        measures = Bench(folder, Plan(rounds, given.seconds, calls), {"program": by_program}).run(cells)
        ours = programs["flotta"]
        ours.resume()
        waiting = parked(ours, cluster, 200 if given.smoke else PARKED, 1 if given.smoke else 60)
    tables = [program_table("Keys and locks from a program in Python", measures), waiting]
    return Result("locks", tables, {}, measures, failures(measures))


def by_program(target: Target, work: Work, folder: Path) -> Load:
    """A load generator for `rounds.Bench`, which lets the program send the load."""
    if not isinstance(target, Programs):
        raise TypeError(f"{target.name} has no program")
    return target.load(work)


def program_table(title: str, measures: Sequence[Measure]) -> Table:
    """Medians of the rounds, with the program's own CPU time in a column of its own."""
    rows = []
    for cell, systems in by_cell(measures).items():
        for system, found in systems.items():
            rows.append(
                [
                    cell,
                    system,
                    f"{median(one.rate for one in found):.0f}",
                    f"{median(one.p50_ms for one in found):.2f}",
                    f"{median(one.p99_ms for one in found):.2f}",
                    f"{median(one.servers_cpu_us for one in found):.0f}",
                    f"{median(one.cpu_us['program'] for one in found):.0f}",
                ]
            )
    header = ["workload", "system", "ops/s", "p50 ms", "p99 ms", "servers' CPU µs/op", "program's CPU µs/op"]
    return Table(title, header, rows, quietness(measures))


def parked(target: Target, cluster: Flotta, clients: int, watch_s: float) -> Table:
    """CPU and memory of a cluster while many clients wait for locks, and how soon the next client gets a released
    lock."""
    if not isinstance(target, Programs):
        raise TypeError(f"{target.name} has no program")
    program = target.programs["program"]
    names = ["gateway", *(name for name in cluster.pids if name.startswith("node"))]
    before = {name: sample(cluster.pids[name]).rss_bytes for name in names}
    program.ask("park", clients=clients, locks=LOCKS)
    time.sleep(min(watch_s, 5))
    used, began_s = cluster.cpu_s(), time.monotonic()
    time.sleep(watch_s)
    passed_s, now = time.monotonic() - began_s, cluster.cpu_s()
    rows = [
        [
            name,
            f"{round((sample(cluster.pids[name]).rss_bytes - before[name]) / 1e6)} MB more",
            f"{(now[name] - used[name]) / passed_s * 100:.1f} % of a core",
        ]
        for name in names
    ]
    woken = Load(**program.ask("wake", calls=min(WAKES, clients // 2)))
    rows.append(
        ["from a release to the next client's answer", f"p50 {woken.p50_ms:.2f} ms", f"p99 {woken.p99_ms:.2f} ms"]
    )
    title = f"{clients:,} clients wait for {LOCKS} locks; nothing is released for {watch_s:.0f} s"
    return Table(title, ["", "", ""], rows)
