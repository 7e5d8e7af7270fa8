"""Runs a cluster under an application's load for a long time, and measures it minute by minute.

    python -m bench soak --minutes 40
    python -m bench soak --minutes 40 --ttl 20

The load uses the Python SDK with its defaults, so every write has a request id: batches of 200 puts of 256 bytes under
100,000 keys, single gets and deletes, a queue, prefix scans and counts. Shards remember request ids for ten minutes, so
only a run of 20 minutes or more shows the cost of forgetting them.

A minute has 50 s of this load, then 8 s of batches with and without request ids in turn, then a moment of rest in which
memory, open files, threads and tasks are counted. At the end the cluster takes turns with a second one, which has had
no load since it was filled. Every key must have its last acknowledged value, and the goals must be reached.
"""

from __future__ import annotations

import contextlib
import os
import random
import signal
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path

from bench.commands import command_parser
from bench.harness.machine import alive, cpu_s, machine_busy_s
from bench.harness.stats import Spread, percentile
from bench.harness.systems import Flotta, flotta
from bench.reporting.goals import goal_table
from bench.reporting.records import QUICK, RESULTS, Result, once, save
from bench.soak.growth import MEMORY, Samples, growth_table, growths
from bench.soak.load_process import LoadProcess, Tally
from bench.soak.minutes import (
    HEADER,
    REMEMBERED,
    SOAK_GOALS,
    Minute,
    Turn,
    facts,
    line,
    minute_table,
    missed,
    p50,
    restart_in,
)
from bench.soak.mixed_load import Others
from bench.soak.writers import Writer

KEYS = 100_000
WRITERS = 2
RESTARTED = "node-3"
STOP_S = 60
LOAD = "load"
CORES = len(os.sched_getaffinity(0))
WITH_AND_WITHOUT = (True, False, False, True)  # so that neither is always the first


@dataclass(frozen=True)
class Plan:
    """The length of the run, and the amount of each kind of load."""

    minutes: int
    ttl_s: float = 0.0
    keys: int = KEYS
    fill: int = KEYS
    load_s: float = 50.0
    turn_s: float = 1.0
    turns: int = 8
    minute_s: float = 60.0
    rest_s: float = 0.5
    first_jobs: int = 1000
    compared_turns: int = 16  # of each cluster
    compared_s: float = 2.0
    looks: int = 50
    coordinators: int = 3

    @property
    def smoke(self) -> bool:
        return self.minute_s < 60

    @property
    def judged(self) -> bool:
        """Whether the run is long enough for the goals and the records."""
        return self.minutes >= REMEMBERED

    def restarts_in(self, number: int) -> bool:
        return number == 2 if self.smoke else restart_in(number, self.minutes)


SMOKE = Plan(
    3,
    keys=2_000,
    fill=2_000,
    load_s=1.0,
    turn_s=0.2,
    turns=2,
    minute_s=1.0,
    rest_s=0.1,
    first_jobs=40,
    compared_turns=1,
    compared_s=0.2,
    looks=10,
    coordinators=1,
)


@dataclass
class Soak:
    """A running cluster and its load."""

    target: Flotta
    plan: Plan
    writers: Sequence[LoadProcess]
    others: LoadProcess
    total: Tally = field(default_factory=Tally)
    minutes: list[Minute] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.samples = Samples(self.target)

    def run(self) -> None:
        print(line(HEADER), flush=True)
        began = time.monotonic()
        for number in range(1, self.plan.minutes + 1):
            minute = self._minute(number)
            self.minutes.append(minute)
            print(line(minute.cells()), flush=True)
            time.sleep(max(0.0, began + number * self.plan.minute_s - time.monotonic()))

    def ask(self, processes: Sequence[LoadProcess], method: str, *arguments: object) -> Tally:
        """Let all these processes do this at the same time; returns their results together."""
        for process in processes:
            process.begin(method, *arguments)
        return self._results(processes)

    def take_turn(self) -> Turn:
        self._begin_load(self.plan.compared_s)
        seen = self._results([*self.writers, self.others])
        time.sleep(self.plan.rest_s)
        looks = self.ask([self.others], "look", self.plan.looks)
        return Turn(seen.keys_per_s, p50(seen.times_ms["get"]), p50(looks.times_ms["empty queue"]))

    def _begin_load(self, seconds: float) -> None:
        for writer in self.writers:
            writer.begin("write", seconds, True)
        self.others.begin("live", seconds)

    def _results(self, processes: Sequence[LoadProcess]) -> Tally:
        together = Tally()
        for process in processes:
            together.add(process.result())
        self.total.count(together)
        return together

    def _minute(self, number: int) -> Minute:
        processes, unknown = [*self.writers, self.others], self.total.unknown
        cpu, busy, began = self._cpu_s(), machine_busy_s()[0], time.monotonic()
        self._begin_load(self.plan.load_s)
        restarted = RESTARTED if self.plan.restarts_in(number) else ""
        if restarted:
            restart(self.target, restarted)
        self.samples.memory_until(began + self.plan.load_s)
        seen = self._results(processes)
        used = {process: seconds - cpu.get(process, 0.0) for process, seconds in self._cpu_s().items()}
        elapsed = time.monotonic() - began
        foreign = machine_busy_s()[0] - busy - sum(used.values())
        load = [used[process] for process in used if process[0] == LOAD]
        rates = self._with_and_without_ids()
        time.sleep(self.plan.rest_s)
        self.samples.at_rest()
        return Minute(
            number=number,
            keys_per_s=seen.keys_per_s,
            get_p50=p50(seen.times_ms["get"]),
            get_p99=percentile(sorted(seen.times_ms["get"]), 99),
            empty_queue_p50=p50(seen.times_ms["empty queue"]),
            prefix_scan_p50=p50(seen.times_ms["prefix scan"]),
            with_ids=rates[True],
            without_ids=rates[False],
            node_mb=self.samples.memory_mb("node"),
            gateway_mb=self.samples.memory_mb("gateway"),
            coordinator_mb=self.samples.memory_mb("coordinator"),
            load_cpu=sum(load) / elapsed / CORES,
            others_cpu=max(0.0, foreign) / elapsed / CORES,
            busiest=max(load) / elapsed,
            restarted=restarted,
            unknown=self.total.unknown - unknown,
        )

    def _with_and_without_ids(self) -> dict[bool, float]:
        """Keys/s with and without request ids, alternating, under all other load."""
        rates: dict[bool, list[float]] = {True: [], False: []}
        self.others.begin("live", self.plan.turns * self.plan.turn_s)
        for turn in range(self.plan.turns):
            with_ids = WITH_AND_WITHOUT[turn % len(WITH_AND_WITHOUT)]
            rates[with_ids].append(self.ask(self.writers, "write", self.plan.turn_s, with_ids).keys_per_s)
        self._results([self.others])
        return {with_ids: sum(found) / len(found) for with_ids, found in rates.items()}

    def _cpu_s(self) -> dict[tuple[str, int], float]:
        """CPU seconds of each process of the cluster and the load. The pid is a part of the key, since a restarted
        process begins at 0."""
        cluster = {(name, pid): cpu_s(pid) for name, pid in self.target.pids.items()}
        return {**cluster, **{(LOAD, process.pid): cpu_s(process.pid) for process in [*self.writers, self.others]}}


def restart(target: Flotta, name: str) -> None:
    """Restart a node as an operator does for an upgrade: SIGTERM, then start."""
    pid = target.pids[name]
    os.kill(pid, signal.SIGTERM)
    deadline = time.monotonic() + STOP_S
    while alive(pid):
        if time.monotonic() > deadline:
            raise SystemExit(f"error: {name} did not end within {STOP_S} s of SIGTERM")
        time.sleep(0.05)
    target.script("start")


@contextlib.contextmanager
def filled_cluster(plan: Plan, folder: Path) -> Iterator[Soak]:
    numbers = list(range(plan.keys))
    random.Random(3).shuffle(numbers)
    with flotta(folder, coordinators=plan.coordinators) as target, contextlib.ExitStack() as stack:
        writers = [
            stack.enter_context(LoadProcess(Writer, target.address, numbers[n::WRITERS], plan.ttl_s))
            for n in range(WRITERS)
        ]
        others = stack.enter_context(LoadProcess(Others, target.address, plan.keys))
        run = Soak(target, plan, writers, others)
        run.ask(writers, "fill", plan.fill // WRITERS)
        run.ask([others], "work_off", plan.first_jobs)
        yield run


def take_turns(aged: Soak, young: Soak) -> tuple[list[Turn], list[Turn]]:
    aged_turns: list[Turn] = []
    young_turns: list[Turn] = []
    order = [(aged, aged_turns), (young, young_turns)]
    for _ in range(aged.plan.compared_turns):
        for run, turns in order:
            turns.append(run.take_turn())
        order.reverse()  # so that neither is always the first
    return aged_turns, young_turns


def soak(plan: Plan, folder: Path) -> Result:
    """The young cluster starts first, because the aged one would finish its compactions meanwhile."""
    with filled_cluster(plan, folder / "young") as young, filled_cluster(plan, folder / "soak") as run:
        run.run()
        turns = take_turns(run, young)
        run.ask(run.writers, "read_back")
        run.total.count(young.total)
        answers = run.target.answers()
    return _result(run, facts(run.minutes, *turns), answers)


def _result(run: Soak, found: dict[str, Spread], answers: dict[str, int]) -> Result:
    total, plan = run.total, run.plan
    grown = growths(run.samples.rows, {minute.restarted for minute in run.minutes})
    errors = missed(found)
    if total.failed:
        errors.append(f"{total.failed} of {total.calls} calls failed; answers of the gateway: {answers}")
    if total.wrong:
        errors.append(f"{total.wrong} answers were wrong")
    errors += total.messages
    tables = [minute_table(run.minutes, _title(plan), _note(total))]
    if plan.judged:
        errors += [each.description for each in grown if each.too_much]
        today = datetime.now(UTC).isoformat()
        tables.insert(0, goal_table({name: (fact, today) for name, fact in found.items()}, SOAK_GOALS))
    tables.append(
        growth_table(
            grown,
            "Growth of memory, files, threads and tasks",
            "Files, threads and tasks are counted while the cluster is idle.",
        )
    )
    memory = [each.per_hour for each in grown if each.figure == MEMORY and not each.restarted]
    return Result("soak", tables, {**found, "soak memory MB per hour": once(max(memory))}, errors=errors)


def _title(plan: Plan) -> str:
    expiring = f", whose keys expire after {plan.ttl_s:g} s" if plan.ttl_s else ""
    return f"Soak: {plan.minutes} minutes of batches with request ids{expiring}"


def _note(total: Tally) -> str:
    return (
        f"{total.calls} calls, {total.failed} failed, {total.unknown} writes of unknown outcome; {total.checked} keys "
        f"read back, {total.wrong} wrong answers. Times in ms."
    )


def part(plan: Plan) -> str:
    """The name of the record. Runs with expiring keys have one of their own."""
    if not plan.judged:
        return QUICK
    return "soak-ttl" if plan.ttl_s else "soak"


def main(words: Sequence[str]) -> int:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("--minutes", type=float, default=10, help="length of the run in whole minutes; at least 1")
    parser.add_argument("--ttl", type=float, default=0, help="TTL of the batches' keys in seconds; 0: none")
    parser.add_argument("--fill", type=int, default=KEYS, help="puts before the first minute")
    parser.add_argument("--smoke", action="store_true", help="only to see that all of it runs")
    parser.add_argument("--results", type=Path, default=RESULTS, help="directory of the records")
    given = parser.parse_args(words)
    plan = (
        replace(SMOKE, ttl_s=given.ttl)
        if given.smoke
        else Plan(max(1, round(given.minutes)), given.ttl, fill=given.fill)
    )
    with tempfile.TemporaryDirectory(prefix="flotta-soak-") as folder:
        result = soak(plan, Path(folder))
    result = save(replace(result, part=part(plan)), given.results)
    print(f"\n{result.text()}")
    for error in result.errors:
        print(f"error: {error}", file=sys.stderr)
    return 1 if result.errors else 0
