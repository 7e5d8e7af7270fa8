"""Runs a service together with its client program in Python, and tabulates what the program measured."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median

from bench.harness.generators import Work
from bench.harness.programs import Programs, running
from bench.harness.stats import Load, Measure
from bench.harness.systems import Flotta, Target, etcd, flotta, redis
from bench.reporting.records import Table
from bench.reporting.tables import by_cell, quietness


class WithClient(Programs):
    """A running service and its client program. `system`: the program's name in the module; by default the service's
    name."""

    def __init__(
        self,
        folder: Path,
        service: Target,
        module: str,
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
def in_use(folder: Path, *, shards: int, module: str) -> Iterator[tuple[Flotta, dict[str, Programs]]]:
    """Flotta's cluster, and each service with its client program, by name. All are paused."""
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(flotta(folder / "cluster", shards=shards))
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
