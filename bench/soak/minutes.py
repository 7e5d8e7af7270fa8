"""The minutes of a soak, and its goals.

The speed of a machine can change by half during a run, so minutes are not compared with each other. Instead the aged
cluster takes turns with a young one after the last minute. By minute 9 the shards remember the ids of all writes, since
they forget them only after ten minutes. A node is restarted every ten minutes, first in minute 5, so that no restart
disturbs what is compared.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import median

from bench.harness.stats import Spread, percentile
from bench.reporting.goals import Goal
from bench.reporting.records import Table, once

REMEMBERED = 9
RESTARTS_FROM, RESTARTS_EVERY = 5, 10
QUIET_AFTER_RESTART = 2
BUSY = 0.85  # of a core: a Python process can hardly use more

RATE = "soak: keys/s aged ÷ young"
GETS = "soak: get p50 aged ÷ young"
IDS = "soak: keys/s with ids ÷ without"
QUEUE = "soak: empty queue aged ÷ young"
SOAK_GOALS = [
    Goal("keys/s, aged cluster ÷ young one", RATE, 0.85, 1, True),
    Goal("p50 of a get, aged cluster ÷ young one", GETS, 1.3, 1, False),
    Goal("keys/s with request ids ÷ without, minutes 7 to 9", IDS, 0.6, 0.8, True),
    Goal("time to find the queue empty, aged cluster ÷ young one", QUEUE, 1.5, 1, False),
]
HEADER = [
    "minute",
    "keys/s",
    "get p50",
    "get p99",
    "empty queue p50",
    "prefix scan p50",
    "with ids ÷ without",
    "node MB",
    "gateway MB",
    "coordinator MB",
    "load generator's CPU %",
    "other processes' CPU %",
    "remarks",
]


@dataclass(frozen=True)
class Turn:
    """A few seconds of the load on one cluster. Times are in milliseconds. The queue is read without other load."""

    keys_per_s: float
    get_p50: float
    empty_queue_p50: float


@dataclass(frozen=True)
class Minute:
    """Times are in milliseconds, CPU times are shares of the whole machine."""

    number: int
    keys_per_s: float
    get_p50: float
    get_p99: float
    empty_queue_p50: float
    prefix_scan_p50: float
    with_ids: float  # keys/s while batches with and without ids take turns
    without_ids: float
    node_mb: float
    gateway_mb: float
    coordinator_mb: float
    load_cpu: float
    others_cpu: float
    busiest: float  # greatest share of one core that a process of the load used
    restarted: str = ""
    unknown: int = 0

    @property
    def ids_ratio(self) -> float:
        return ratio(self.with_ids, self.without_ids)

    @property
    def remarks(self) -> str:
        found = [f"{self.restarted} restarted"] if self.restarted else []
        if self.unknown:
            found.append(f"{self.unknown} writes of unknown outcome")
        if self.busiest > BUSY:
            found.append("THE LOAD GENERATOR IS THE LIMIT")
        return ", ".join(found)

    def cells(self) -> list[str]:
        times = (self.get_p50, self.get_p99, self.empty_queue_p50, self.prefix_scan_p50)
        memory = (self.node_mb, self.gateway_mb, self.coordinator_mb)
        return [
            str(self.number),
            f"{self.keys_per_s:.0f}",
            *(format_ms(time, 1) for time in times),
            f"{self.ids_ratio:.2f}",
            *(f"{megabytes:.0f}" for megabytes in memory),
            f"{self.load_cpu * 100:.0f}",
            f"{self.others_cpu * 100:.0f}",
            self.remarks,
        ]


def line(cells: Sequence[str]) -> str:
    """A row for the screen, printed before the next ones are known."""
    return "  ".join(cell.rjust(len(name)) for cell, name in zip(cells, HEADER, strict=True)).rstrip()


def restart_in(number: int, minutes: int) -> bool:
    """Whether a node is restarted in this minute of a run with `minutes` minutes."""
    return number % RESTARTS_EVERY == RESTARTS_FROM and number + QUIET_AFTER_RESTART < minutes


def facts(minutes: Sequence[Minute], aged: Sequence[Turn], young: Sequence[Turn]) -> dict[str, Spread]:
    """The facts for the goals; none if the run was too short. Turns with the same position were neighbours in time."""
    if len(minutes) < REMEMBERED:
        return {}
    pairs = list(zip(aged, young, strict=True))
    return {
        RATE: once(median(ratio(late.keys_per_s, early.keys_per_s) for late, early in pairs)),
        GETS: once(median(slower(late.get_p50, early.get_p50) for late, early in pairs)),
        IDS: once(median(one.ids_ratio for one in minutes[REMEMBERED - 3 : REMEMBERED])),
        QUEUE: once(median(slower(late.empty_queue_p50, early.empty_queue_p50) for late, early in pairs)),
    }


def missed(found: dict[str, Spread]) -> list[str]:
    """A sentence for each goal that was not reached."""
    return [
        f"{goal.what}: {found[goal.fact].middle:.2f}, and the goal is {goal.least:g}"
        for goal in SOAK_GOALS
        if goal.fact in found and goal.verdict(found[goal.fact].middle) == "NOT MET"
    ]


def minute_table(minutes: Sequence[Minute], title: str, note: str) -> Table:
    return Table(title, HEADER, [minute.cells() for minute in minutes], note)


def ratio(rate: float, other: float) -> float:
    """0, which reaches no goal, if there is nothing to compare with."""
    return rate / other if other else 0.0


def slower(late_ms: float, early_ms: float) -> float:
    """How many times slower; infinite, which reaches no goal, if there was no answer."""
    return math.inf if math.isnan(late_ms + early_ms) else late_ms / early_ms


def format_ms(time_ms: float, digits: int) -> str:
    return "none" if math.isnan(time_ms) else f"{time_ms:.{digits}f}"


def p50(times_ms: Sequence[float]) -> float:
    return percentile(sorted(times_ms), 50)
