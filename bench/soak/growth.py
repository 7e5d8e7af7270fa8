"""Checks that memory, open files, threads and asyncio tasks of each process do not grow without bound.

Memory is sampled every five seconds. The others depend on the open requests, so they are sampled after each minute,
without load. The first quarter of the samples is the warm-up. After it, the median of the last quarter may exceed that
of the first by: memory 10 % or 16 MB, whichever is more; 10 open files; 2 threads; 20 tasks. A restarted node is shown
but not judged.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from statistics import median

from bench.harness.machine import sample
from bench.harness.stats import slope_per_hour
from bench.harness.systems import Flotta, counter
from bench.reporting.records import Table

MEMORY = "memory MB"
SAMPLE_S = 5.0
WARM_UP_SHARE = 0.25


@dataclass
class Samples:
    """Samples of each process and figure, as (seconds since the start, value)."""

    target: Flotta
    rows: dict[tuple[str, str], list[tuple[float, float]]] = field(default_factory=dict)
    began: float = field(default_factory=time.monotonic)

    def memory_until(self, end: float) -> None:
        """Sample memory until this time of the monotonic clock."""
        while (left := end - time.monotonic()) > 0:
            time.sleep(min(left, SAMPLE_S))
            for name, pid in self.target.pids.items():
                self._note(name, MEMORY, sample(pid).rss_bytes / 1e6)

    def at_rest(self) -> None:
        for name, pid in self.target.pids.items():
            seen = sample(pid)
            self._note(name, "open files", seen.files)
            self._note(name, "threads", seen.threads)
            self._note(name, "asyncio tasks", counter(self.target.metrics_url(name), "flotta_asyncio_tasks "))

    def memory_mb(self, role: str) -> float:
        """The last sample of the largest process with this role."""
        return max(
            samples[-1][1]
            for (name, figure), samples in self.rows.items()
            if figure == MEMORY and name.startswith(role)
        )

    def _note(self, process: str, figure: str, value: float) -> None:
        self.rows.setdefault((process, figure), []).append((time.monotonic() - self.began, value))


@dataclass(frozen=True)
class Growth:
    """The growth of one figure of one process after the warm-up."""

    process: str
    figure: str
    first: float
    last: float
    per_hour: float
    restarted: bool = False

    @property
    def allowed(self) -> float:
        return {MEMORY: max(16.0, self.first * 0.1), "open files": 10, "threads": 2, "asyncio tasks": 20}[self.figure]

    @property
    def too_much(self) -> bool:
        return not self.restarted and self.last - self.first > self.allowed

    @property
    def description(self) -> str:
        return f"{self.process}: {self.figure} grew from {self.first:.1f} to {self.last:.1f}"

    @property
    def verdict(self) -> str:
        return "restarted" if self.restarted else "GROWS" if self.too_much else "flat"


def growths(rows: dict[tuple[str, str], list[tuple[float, float]]], restarted: Collection[str] = ()) -> list[Growth]:
    """The growth of all processes and metrics."""
    found = []
    for (process, figure), samples in sorted(rows.items()):
        after = samples[int(len(samples) * WARM_UP_SHARE) :]
        seconds, values = [moment for moment, _ in after], [value for _, value in after]
        quarter = max(1, len(after) // 4)
        slope = slope_per_hour(seconds, values)
        first, last = median(values[:quarter]), median(values[-quarter:])
        found.append(Growth(process, figure, first, last, slope, process in restarted))
    return found


def growth_table(found: Sequence[Growth], title: str, note: str) -> Table:
    rows = [
        [
            f"{each.process}: {each.figure}",
            f"{each.first:.1f}",
            f"{each.last:.1f}",
            f"{each.per_hour:+.1f}",
            f"{each.allowed:.0f}",
            each.verdict,
        ]
        for each in found
    ]
    header = [
        "process: figure",
        "first quarter after warm-up",
        "last quarter",
        "growth per hour",
        "allowed growth",
        "result",
    ]
    return Table(title, header, rows, note)
