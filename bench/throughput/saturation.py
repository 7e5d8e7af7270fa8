"""Latency under load: calls start at a fixed rate, from a tenth of the system's capacity to beyond it.

When clients wait for their answers, a slow server slows them down, which hides the effect of overload. Here the rate
stays the same. The capacity is the rate that 200 waiting clients reach in the same run. Calls that fail beyond the
capacity are a result, not an error.
"""

from __future__ import annotations

from argparse import Namespace
from pathlib import Path

from bench.harness.rounds import Bench, Cell, Plan
from bench.harness.stats import Measure
from bench.harness.systems import Target, etcd, flotta
from bench.reporting.records import Result, Table
from bench.reporting.tables import quietness

SHARES = (0.1, 0.25, 0.5, 0.75, 0.9, 1.0, 1.1, 1.25)
CLOSED = {operation: Cell(operation, 200, 8) for operation in ("put", "get")}


def run(given: Namespace, folder: Path) -> Result:
    with flotta(folder / "saturation", transport=given.transport) as ours, etcd(folder / "etcd") as theirs:
        targets: dict[str, Target] = {"flotta": ours, "etcd": theirs}
        for target in targets.values():
            target.pause()
        plan = Plan(1, 1.0 if given.smoke else given.seconds * 2, given.calls)
        closed = Bench(folder, plan).run({name: (target, [*CLOSED.values()]) for name, target in targets.items()})
        capacity = {(measure.system, measure.cell): measure.rate for measure in closed}
        shares = SHARES[:2] if given.smoke else SHARES
        wanted = {
            name: [
                _step(operation, capacity[name, cell.name] * share)
                for operation, cell in CLOSED.items()
                for share in shares
            ]
            for name in targets
        }
        opened = Bench(folder, plan).run({name: (target, wanted[name]) for name, target in targets.items()})
    header = ["system", "requests started", "ops/s", "p50 ms", "p99 ms", "p99.9 ms", "failed %", "CPU µs/op"]
    rows = [_row(measure) for measure in opened]
    note = (
        f"Shares of the rate that 200 clients reach when each waits for its answer: {', '.join(map(str, shares))}. "
        f"{quietness(opened)}"
    )
    return Result("saturation", [Table("Latency at fixed request rates", header, rows, note)], {}, [*closed, *opened])


def _step(operation: str, rate: float) -> Cell:
    return Cell(operation, 200, 8, rate=max(10, int(round(rate, -1))))


def _row(measure: Measure) -> list[str]:
    return [
        measure.system,
        measure.cell,
        f"{measure.rate:.0f}",
        f"{measure.p50_ms:.2f}",
        f"{measure.p99_ms:.2f}",
        f"{measure.p999_ms:.2f}",
        f"{measure.errors / measure.calls * 100:.2f}",
        f"{measure.cpu_us_total:.1f}",
    ]
