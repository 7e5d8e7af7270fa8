"""The published tables of Flotta and a peer. A row's ratio and both its rates come from the same rounds of one part."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from statistics import median
from typing import NamedTuple

from bench.harness.rounds import Cell
from bench.harness.stats import Measure, Spread, ratio_of_medians
from bench.reporting.records import Result, Table
from bench.reporting.tables import by_cell


class Comparison(NamedTuple):
    """One workload on both systems, round by round."""

    ours: Sequence[Measure]
    theirs: Sequence[Measure]

    def rates(self) -> list[str]:
        return [f"{_median(rounds, 'rate'):,.0f}" for rounds in (self.ours, self.theirs)]

    def ratio(self) -> Spread:
        return ratio_of_medians([our.rate for our in self.ours], [their.rate for their in self.theirs])

    def equation(self) -> str:
        return f"{' ÷ '.join(self.rates())} = **{self.ratio().middle:.2f}**"

    def costs(self) -> list[str]:
        cpu = [rounded(_median(rounds, "servers_cpu_us")) for rounds in (self.ours, self.theirs)]
        return [_latency(self.ours), _latency(self.theirs), *cpu]


def compare(result: Result, cell: Cell, peer: str) -> Comparison:
    systems = by_cell(result.measures).get(cell.name, {})
    ours = systems.get("flotta", [])
    theirs = systems.get(peer, [])
    if not ours or [our.round for our in ours] != [their.round for their in theirs]:
        raise SystemExit(f"error: the record of part {result.part} lacks rounds of `{cell.name}`; run that part again")
    return Comparison(ours, theirs)


def comparison_tables(rows: Mapping[str, Comparison], peer_title: str) -> str:
    """Rates in one table and costs in another, since one table with all columns is too wide to read."""
    rates = Table(
        "",
        ["operation, callers", "Flotta, per second", f"{peer_title}, per second", "ratio (min–max)"],
        [[label, *row.rates(), row.ratio().text()] for label, row in rows.items()],
    )
    theirs = f"{peer_title}'s"
    costs = Table(
        "",
        ["operation, callers", "Flotta's latency, ms", theirs, "Flotta's server CPU, µs", theirs],
        [[label, *row.costs()] for label, row in rows.items()],
    )
    return f"{rates.markdown()}\n\nLatency and CPU time in the same rounds:\n\n{costs.markdown()}"


def _median(rounds: Sequence[Measure], figure: str) -> float:
    return float(median(getattr(measure, figure) for measure in rounds))


def _latency(rounds: Sequence[Measure]) -> str:
    return " / ".join(milliseconds(_median(rounds, figure)) for figure in ("p50_ms", "p99_ms"))


def rounded(value: float) -> str:
    """Rounded to hundreds from 1,000 on, and to tens from 100 on."""
    step = next((step for step in (100, 10) if value >= 10 * step), 1)
    return f"{math.floor(value / step + 0.5) * step:,}"


def milliseconds(value: float) -> str:
    if value < 0.05:
        return "< 0.1"
    return f"{value:.1f}" if value < 9.95 else rounded(value)
