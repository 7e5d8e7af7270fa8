"""The tables of the part `features`: a row for each case and peer, with the worst CPU ratios first."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import median
from typing import NamedTuple

from bench.features.costs import Cost
from bench.features.inputs import Inputs
from bench.harness.checkouts import OTHER, OURS
from bench.harness.stats import Measure
from bench.reporting.comparisons import milliseconds, two_digits
from bench.reporting.records import Result, Table
from bench.reporting.tables import quietness

GROWTH_MAX = 1.5  # two runs of a case differ by up to a third
GROWS = "GROWS"
AIM = 2
BANDS = {f"comparisons with at most {AIM}": AIM, f"{AIM} to 5": 5, "5 to 10": 10, "over 10": math.inf}


@dataclass
class Sample:
    """One case on one system, at one scale, in one round."""

    case: str
    system: str
    scale: int
    round: int
    cost: Cost
    foreign_cores: float = 0.0
    stolen_cores: float = 0.0

    def measure(self) -> Measure:
        """The form that records store. A case has no latencies."""
        cost = self.cost
        return Measure(
            system=self.system,
            cell=f"{self.case} x{self.scale}",
            round=self.round,
            calls=cost.count,
            errors=0,
            rate=cost.count / cost.wall_s,
            p50_ms=0.0,
            p99_ms=0.0,
            p999_ms=0.0,
            cpu_us={"program": cost.client_s * 1e6 / cost.count, "server": cost.server_s * 1e6 / cost.count},
            load_cpu_us=0.0,
            foreign_cores=self.foreign_cores,
            stolen_cores=self.stolen_cores,
        )


class Row(NamedTuple):
    """The median costs of a case, at each scale that both systems have completed."""

    case: str
    peer: str
    ours: dict[int, Cost]
    theirs: dict[int, Cost]

    def ratio(self, scale: int) -> float:
        return _cpu_s(self.ours[scale]) / _cpu_s(self.theirs[scale])

    def worst_ratio(self) -> float:
        return max(map(self.ratio, self.ours))

    def growth(self) -> str:
        """Flotta's CPU time for a unit of work at the largest scale ÷ at the smallest."""
        if len(self.ours) < 2:
            return "–"
        small = self.ours[min(self.ours)]
        large = self.ours[max(self.ours)]
        factor = (_cpu_s(large) / large.count) / (_cpu_s(small) / small.count)
        return f"{two_digits(factor)} {GROWS}" if factor > GROWTH_MAX else two_digits(factor)

    def cells(self, scales: Sequence[int]) -> list[str]:
        ours = self.ours[max(self.ours)]
        theirs = self.theirs[max(self.ours)]
        ratios = [two_digits(self.ratio(scale)) if scale in self.ours else "–" for scale in scales]
        size = f"{ours.count:,} {ours.unit}"
        return [self.case, self.peer, *ratios, self.growth(), size, *_times(ours), *_times(theirs)]


def result_of(samples: Sequence[Sample], inputs: Inputs, errors: list[str], errors_of_other: Sequence[str]) -> Result:
    """Its tables are the cases, a summary, and with `--against` the comparison of the checkouts."""
    if not samples:
        return Result("features", [], {}, errors=errors)
    scales = sorted({sample.scale for sample in samples})
    measures = [sample.measure() for sample in samples]
    rows = sorted(_rows(samples), key=Row.worst_ratio, reverse=True)
    with_peers = [row for row in rows if row.peer != OTHER]
    note = f"{inputs.describe()} {quietness(measures)}"
    tables = [
        _case_table("Flotta's CPU time ÷ a peer's, worst first", with_peers, scales, note),
        _summary(with_peers, scales),
    ]
    with_other = [row for row in rows if row.peer == OTHER]
    if with_other or errors_of_other:
        note = "\n  ".join(errors_of_other)
        tables.append(_case_table("This checkout's CPU time ÷ the other's, worst first", with_other, scales, note))
    return Result("features", tables, {}, measures, errors)


def _rows(samples: Sequence[Sample]) -> list[Row]:
    rounds: dict[tuple[str, str], dict[int, list[Cost]]] = {}
    for sample in samples:
        rounds.setdefault((sample.case, sample.system), {}).setdefault(sample.scale, []).append(sample.cost)
    rows = []
    for (case, system), theirs in rounds.items():
        ours = rounds.get((case, OURS), {})
        if system != OURS and (scales := ours.keys() & theirs.keys()):
            medians = [{scale: _median(costs[scale]) for scale in scales} for costs in (ours, theirs)]
            rows.append(Row(case, system, *medians))
    return rows


def _case_table(title: str, rows: Sequence[Row], scales: Sequence[int], note: str) -> Table:
    ratios = [f"ratio at {scale}×" for scale in scales]
    times = ["client + server CPU, ms", "wall, ms", "peer's CPU", "peer's wall"]
    return Table(title, ["case", "peer", *ratios, "growth", "size", *times], [row.cells(scales) for row in rows], note)


def _summary(rows: Sequence[Row], scales: Sequence[int]) -> Table:
    lines = []
    for scale in scales:
        ratios = [row.ratio(scale) for row in rows if scale in row.ours]
        bands = [next(band for band, limit in BANDS.items() if ratio <= limit) for ratio in ratios]
        middle = two_digits(median(ratios)) if ratios else "–"
        lines.append([f"{scale}×", middle, *(str(bands.count(band)) for band in BANDS)])
    return Table("Comparisons by their CPU ratio", ["size", "median ratio", *BANDS], lines)


def _median(rounds: Sequence[Cost]) -> Cost:
    return Cost(
        count=rounds[0].count,
        unit=rounds[0].unit,
        client_s=median(cost.client_s for cost in rounds),
        server_s=median(cost.server_s for cost in rounds),
        wall_s=median(cost.wall_s for cost in rounds),
    )


def _cpu_s(cost: Cost) -> float:
    return cost.client_s + cost.server_s


def _times(cost: Cost) -> list[str]:
    client, server, wall = (milliseconds(1e3 * seconds) for seconds in (cost.client_s, cost.server_s, cost.wall_s))
    return [f"{client} + {server}" if cost.server_s else client, wall]
