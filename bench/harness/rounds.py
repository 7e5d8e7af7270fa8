"""Measures workloads in alternating rounds: in every round each system runs all its workloads, alone on the machine.

The speed of a machine changes between rounds, by other virtual machines, clocks and disks. Therefore ratios are taken
within a round, and the spread of the rounds shows how reliable they are. Every other round has the systems in reverse
order.

A call is successful if both the load generator and the system's own count say so. After puts, a sample of the written
keys is read back.
"""

from __future__ import annotations

import random
import secrets
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from bench.harness.generators import GENERATORS, Generator, Work, shuffled_keys
from bench.harness.machine import children_cpu_s, machine_busy_s
from bench.harness.shapes import prepared
from bench.harness.stats import Load, Measure
from bench.harness.systems import Target

READ_BACK_KEYS = 100
FILL_CONNECTIONS, FILL_BATCH = 8, 100
BYTES_PER_CELL_MAX = 256 << 20
PROBE_CALLS_PER_CLIENT = 20


@dataclass(frozen=True)
class Cell:
    """One workload: a row of the tables."""

    operation: str
    concurrency: int
    connections: int
    tool: str = "ghz"
    value_bytes: int = 256
    keys: int = 10_000  # put before each round
    rate: int = 0  # calls to start per second, whether or not answers come; 0: each client waits for its answer
    batch: int = 1  # keys in one call; rates and CPU times are then for each key, latencies for the call
    shape: str = ""  # see `Work`

    @property
    def name(self) -> str:
        if self.rate:
            return f"{self.operation} {self.rate}/s"
        size = f" {self.value_bytes} B" if self.value_bytes != 256 else ""
        tool = f" {self.tool}" if self.tool != "ghz" else ""
        batch = f" x{self.batch}" if self.batch > 1 else ""
        shape = f" {self.shape}" if self.shape else ""
        return f"{self.operation}{batch}{shape}{size} c={self.concurrency} conn={self.connections}{tool}"


@dataclass(frozen=True)
class Plan:
    """How long each workload runs. `calls` 0: as many as fit into `seconds` at the last known rate."""

    rounds: int
    seconds: float
    calls: int = 0
    probe_calls_per_client: int = PROBE_CALLS_PER_CLIENT  # to learn the first rate


class Bench:
    """Runs workloads on running but paused systems."""

    def __init__(self, folder: Path, plan: Plan, generators: Mapping[str, Generator] = GENERATORS) -> None:
        self._folder = folder
        self._plan = plan
        self._generators = generators
        self._rates: dict[tuple[str, Cell], float] = {}
        self.measures: list[Measure] = []

    def run(self, cells: Mapping[str, tuple[Target, Sequence[Cell]]]) -> list[Measure]:
        """`cells`: by label, a paused system and its workloads. The systems are paused again afterwards."""
        order = list(cells)
        for number in range(self._plan.rounds):
            for label in order if number % 2 == 0 else reversed(order):
                target, wanted = cells[label]
                self._one_round(label, target, wanted, number)
        return self.measures

    def _one_round(self, label: str, target: Target, cells: Sequence[Cell], number: int) -> None:
        target.resume()
        try:
            self._fill(target, cells)
            for cell in cells:
                measure = self._measure(label, target, cell, number)
                self.measures.append(measure)
                progress(measure)
        finally:
            target.pause()

    def _fill(self, target: Target, cells: Sequence[Cell]) -> None:
        """Put every key, so that all keys exist and everything is warm before the measurement."""
        for value_bytes, keys, tool in {(cell.value_bytes, cell.keys, cell.tool) for cell in cells if cell.keys}:
            answered, value = target.answered("put"), secrets.token_bytes(value_bytes)
            if tool == "h2load":
                self._fill_by_batches(target, keys, value)
            else:
                self._generate(target, Cell("put", 50, 8, tool, value_bytes, keys), keys, value)
            missing = keys - (target.answered("put") - answered)
            if missing > 0:
                raise SystemExit(f"error: {target.name} did not acknowledge {missing} of the first {keys} puts")

    def _fill_by_batches(self, target: Target, keys: int, value: bytes) -> None:
        """h2load sends one fixed body on each connection, so the bodies have many keys."""
        names = shuffled_keys(keys, seed=7)
        for start in range(0, keys, FILL_CONNECTIONS * FILL_BATCH):
            some = names[start : start + FILL_CONNECTIONS * FILL_BATCH]
            some += some[: -len(some) % FILL_CONNECTIONS]
            calls = clients = connections = FILL_CONNECTIONS
            work = Work("put", some, value, calls, clients, connections, batch=len(some) // FILL_CONNECTIONS)
            self._generators["h2load"](target, work, self._folder)

    def _generate(self, target: Target, cell: Cell, calls: int, value: bytes) -> Load:
        return self._generators[cell.tool](target, self._work(target, cell, calls, value), self._folder)

    def _work(self, target: Target, cell: Cell, calls: int, value: bytes) -> Work:
        names = shuffled_keys(cell.keys, seed=7)
        clients, connections = cell.concurrency, cell.connections
        work = Work(cell.operation, names, value, calls, clients, connections, cell.rate, cell.batch, cell.shape)
        return prepared(target, work)

    def _calls(self, label: str, target: Target, cell: Cell, value: bytes) -> int:
        if self._plan.calls:
            return self._plan.calls
        if cell.rate:
            return int(cell.rate * self._plan.seconds)
        if (label, cell) not in self._rates:
            probe_calls = self._plan.probe_calls_per_client * max(cell.concurrency, 20)
            calls = max(2 * cell.concurrency, probe_calls // cell.batch)
            probe = self._generate(target, cell, calls - calls % cell.connections, value)
            self._rates[label, cell] = probe.rate
        wanted = int(self._rates[label, cell] * self._plan.seconds)
        limit = BYTES_PER_CELL_MAX // (cell.value_bytes * cell.batch)
        calls = max(min(wanted, limit), 2 * cell.concurrency)
        return calls - calls % cell.connections

    def _measure(self, label: str, target: Target, cell: Cell, number: int) -> Measure:
        value = secrets.token_bytes(cell.value_bytes)
        calls = self._calls(label, target, cell, value)
        work = self._work(target, cell, calls, value)
        answered, cpu, own = target.answered(cell.operation), target.cpu_s(), children_cpu_s()
        (busy, stolen), began = machine_busy_s(), time.monotonic()
        load = self._generators[cell.tool](target, work, self._folder)
        (busy_after, stolen_after), elapsed = machine_busy_s(), time.monotonic() - began
        used = {name: seconds - cpu[name] for name, seconds in target.cpu_s().items()}
        load_s = children_cpu_s() - own
        answered_ok = target.answered(cell.operation) - answered
        operations = calls * cell.batch
        errors = operations - min(load.succeeded * cell.batch, answered_ok)
        if errors > operations // 2 and not cell.rate:
            raise SystemExit(f"error: {errors} of {operations} calls failed: {label}, {cell.name}")
        self._rates[label, cell] = load.rate
        if cell.operation == "put" and cell.tool in ("ghz", "h2load"):
            self._read_back(target, cell, calls, value)
        return Measure(
            system=label,
            cell=cell.name,
            round=number,
            calls=operations,
            errors=errors,
            rate=load.rate * cell.batch,
            p50_ms=load.p50_ms,
            p99_ms=load.p99_ms,
            p999_ms=load.p999_ms,
            cpu_us={name: seconds * 1e6 / operations for name, seconds in used.items()},
            load_cpu_us=load_s * 1e6 / operations,
            foreign_cores=max(0.0, busy_after - busy - sum(used.values()) - load_s) / elapsed,
            stolen_cores=(stolen_after - stolen) / elapsed,
        )

    def _read_back(self, target: Target, cell: Cell, calls: int, value: bytes) -> None:
        """A sample of the written keys must have this run's value."""
        count = min(cell.batch * (cell.connections if cell.tool == "h2load" else calls), cell.keys)
        written = shuffled_keys(cell.keys, seed=7)[:count]
        wanted = random.Random(calls).sample(written, min(READ_BACK_KEYS, len(written)))
        wrong = [key for key, found in zip(wanted, target.read(wanted), strict=True) if found != value]
        if wrong:
            raise SystemExit(f"error: {target.name} acknowledged puts that are not there: {wrong[:5]} of {len(wanted)}")


def progress(measure: Measure) -> None:
    print(
        f"  round {measure.round + 1} {measure.system:<8} {measure.cell:<28} {measure.rate:>8.0f}/s  "
        f"p50 {measure.p50_ms:.2f} ms  p99 {measure.p99_ms:.2f} ms  {measure.cpu_us_total:.0f} µs/op  "
        f"errors {measure.errors}",
        file=sys.stderr,
        flush=True,
    )
