"""Runs many seeds, and requires that every expected event occurred.

A campaign that found nothing because nothing happened is a failure too: the counts of all seeds are added up, and each
event that the simulator requires must appear.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Executor, wait
from dataclasses import dataclass, field, replace
from functools import cache, partial
from importlib import import_module
from itertools import count as numbers
from itertools import islice
from pathlib import Path

from tests.harness.sim.result import RunResult

WORLDS = {path.parent.name: path.parent for path in sorted(Path(__file__).resolve().parent.glob("worlds/*/world.py"))}
SEED_S_MAX = 300  # ten times the time of the longest seeds


@dataclass(frozen=True, slots=True)
class Simulator:
    """What a campaign runs. `demanded` and `also_reported` are counts of its transcripts. Each of `seed_filters` has
    a predicate for seeds, and the events that such seeds rule out."""

    world: str
    run: Callable[[int, Callable[[str], None] | None], RunResult]
    demanded: Mapping[str, str]
    also_reported: Sequence[str] = ()
    seed_filters: Mapping[str, tuple[Callable[[int], object], Sequence[str]]] = field(default_factory=dict)

    @property
    def corpus(self) -> Path:
        return WORLDS[self.world] / "corpus.txt"

    def reproduce(self, seed: int) -> str:
        return f"make sim WORLD={self.world} SEED={seed}"

    def without(self, counts: Sequence[str]) -> Simulator:
        """The same simulator, for seeds that cannot trigger these events."""
        return replace(self, demanded={name: label for name, label in self.demanded.items() if name not in counts})


def load_simulator(world: str) -> Simulator:
    """Imports only this world, because imports can take longer than a seed."""
    return import_module(f"tests.simulation.worlds.{world}.simulator").SIMULATOR


@dataclass(frozen=True, slots=True)
class CorpusSeed:
    """A seed of a corpus. It is run without what was not drawn yet when it was found: `plain` means neither delays nor
    anything later, `alone` no second cluster."""

    seed: int
    mark: str
    note: str


def _read(path: Path) -> list[CorpusSeed]:
    results: list[CorpusSeed] = []
    for number, line in enumerate(path.read_text().splitlines(), 1):
        text, _, note = line.partition("#")
        if not text.strip():
            continue
        seed, *marks = text.split()
        if not seed.isdigit() or marks not in ([], ["plain"], ["alone"]) or not note.strip():
            raise ValueError(f"{path.name} line {number}: a seed, 'plain' or 'alone' if it is, then '# what it found'")
        results.append(CorpusSeed(int(seed), "".join(marks), note.strip()))
    return results


def read_corpus(path: Path) -> list[tuple[int, str]]:
    """Every seed that ever failed, with the note of what it was."""
    return [(kept.seed, kept.note) for kept in _read(path)]


@cache
def marked_seeds(path: Path, mark: str = "plain") -> frozenset[int]:
    return frozenset(kept.seed for kept in _read(path) if kept.mark == mark)


@dataclass(slots=True)
class Campaign:
    """What a number of seeds came to."""

    simulator: Simulator
    counts: Counter[str] = field(default_factory=Counter)
    results: list[RunResult] = field(default_factory=list)
    seconds: float = 0.0

    def add(self, result: RunResult) -> None:
        self.counts.update(result.counts)
        self.results.append(result)

    def failures(self) -> list[RunResult]:
        return [result for result in self.results if result.violation]

    def missing(self) -> list[str]:
        """What should have happened somewhere and did nowhere."""
        return [label for name, label in self.simulator.demanded.items() if not self.counts[name]]

    def summary(self) -> str:
        """The counts, and what is wrong; a clean campaign ends in `clean`."""
        seeds = len(self.results)
        rate = f"{self.seconds / seeds:.2f} s a seed" if seeds else "no seeds"
        lines = [f"{seeds} seeds, {rate}, {sum(result.steps for result in self.results)} events"]
        lines += [f"  {label:<22} {self.counts[name]:>9}" for name, label in self.simulator.demanded.items()]
        lines += [f"  {name.replace('_', ' '):<22} {self.counts[name]:>9}" for name in self.simulator.also_reported]
        died = sorted(name.removeprefix("died_at ") for name in self.counts if name.startswith("died_at "))
        lines.append(f"  died at {len(died)} different failpoints: {', '.join(died) or 'none'}")
        lines += [f"VACUOUS: no {label} in the whole campaign" for label in self.missing()]
        lines += [
            f"FAILED seed {failure.seed}: {failure.violation}\n  reproduce: {self.simulator.reproduce(failure.seed)}"
            for failure in self.failures()
        ]
        if not self.failures() and not self.missing():
            lines.append("clean")
        return "\n".join(lines)


def _run_timed(simulator: Simulator, seed: int) -> tuple[RunResult, float]:
    began = time.monotonic()
    result = simulator.run(seed, None)
    return result, time.monotonic() - began


def _run_in_worker(world: str, seed: int) -> tuple[RunResult, float]:
    """Takes the world's name, because a simulator cannot be pickled."""
    return _run_timed(load_simulator(world), seed)


def _run_in_pool(pool: Executor, world: str, seeds: Iterable[int]) -> Iterator[tuple[RunResult, float]]:
    """Ends at a seed that hangs, because that keeps its worker."""
    # Not `pool.map`, which cancels the rest: Python 3.11 fails on cancelled futures when a worker is killed.
    futures = [(seed, pool.submit(_run_in_worker, world, seed)) for seed in seeds]
    for seed, future in futures:
        if not wait([future], SEED_S_MAX).done:
            violation = f"the run did not end within {SEED_S_MAX} s"
            yield RunResult(seed, digest="", counts={}, violation=violation, tail=[], described="", steps=0), SEED_S_MAX
            return
        yield future.result()


def run_campaign(
    simulator: Simulator,
    seeds: Iterable[int],
    log: Callable[[str], None] = lambda line: None,
    failures_max: int = 5,
    pool: Executor | None = None,
) -> Campaign:
    """Gives up after some failures. Results are in the order of the seeds, also with a pool of processes."""
    campaign = Campaign(simulator)
    runs = map(partial(_run_timed, simulator), seeds) if pool is None else _run_in_pool(pool, simulator.world, seeds)
    for result, took in runs:
        seed = result.seed
        campaign.seconds += took
        campaign.add(result)
        log(f"seed {seed}: {result.violation or 'ok'} ({took:.1f} s, {result.digest[:12]})")
        if result.violation:
            log("\n".join(["  " + line for line in result.tail[-12:]]))
            log(f"  reproduce: {simulator.reproduce(seed)}")
            if len(campaign.failures()) >= failures_max:
                break
    return campaign


def fresh_seeds(count: int, base: int, is_wanted: Callable[[int], object] | None = None) -> Sequence[int]:
    """Seeds that no earlier campaign used, if the base is fresh. `is_wanted` leaves some out."""
    if is_wanted is None:
        return range(base, base + count)
    return list(islice(filter(is_wanted, numbers(base)), count))
