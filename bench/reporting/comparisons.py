"""The published tables of Flotta and its peers. A row's rates and ratios come from the same rounds of one part."""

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

    def ratio(self) -> str:
        """The ratio of the median rates, with the range of the rounds."""
        return ratio_text(ratio_of_medians([our.rate for our in self.ours], [their.rate for their in self.theirs]))


def compare(result: Result, cell: Cell, peer: str) -> Comparison:
    systems = by_cell(result.measures).get(cell.name, {})
    ours = systems.get("flotta", [])
    theirs = systems.get(peer, [])
    if not ours or [our.round for our in ours] != [their.round for their in theirs]:
        raise SystemExit(f"error: the record of part {result.part} lacks rounds of `{cell.name}`; run that part again")
    return Comparison(ours, theirs)


def comparison_tables(result: Result, cells: Mapping[str, Cell], peers: Mapping[str, str]) -> str:
    """Rates in one table and costs in another, since one table with all columns is too wide to read.

    `cells` has the workloads by their labels, and `peers` the titles by the names of their systems.
    """
    rates = Table("", ["operation, callers", "Flotta, per second"], [])
    for title in peers.values():
        rates.header.extend([f"{title}, per second", "ratio (min–max)"])
    theirs = [f"{title}'s" for title in peers.values()]
    costs = Table("", ["operation, callers", "Flotta's latency, ms", *theirs, "Flotta's server CPU, µs", *theirs], [])
    for label, cell in cells.items():
        pairs = [compare(result, cell, peer) for peer in peers]
        systems = [pairs[0].ours, *(pair.theirs for pair in pairs)]
        of_peers = [text for pair in pairs for text in (rate(pair.theirs), pair.ratio())]
        rates.rows.append([label, rate(pairs[0].ours), *of_peers])
        cpu = [rounded(_median(rounds, "servers_cpu_us")) for rounds in systems]
        costs.rows.append([label, *map(_latency, systems), *cpu])
    return f"{rates.markdown()}\n\nLatency and CPU time in the same rounds:\n\n{costs.markdown()}"


def rate(rounds: Sequence[Measure]) -> str:
    return f"{_median(rounds, 'rate'):,.0f}"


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


def ratio_text(ratio: Spread) -> str:
    return f"{two_digits(ratio.middle)} ({two_digits(ratio.low)}–{two_digits(ratio.high)})"


def two_digits(ratio: float) -> str:
    """More digits would only show noise."""
    if ratio < 0.995:
        return f"{ratio:.2f}"
    return f"{ratio:.1f}" if ratio < 9.95 else rounded(ratio)
