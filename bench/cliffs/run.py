"""The parts `cliffs` and `write-cliffs`: the CPU time of everyday calls, with and without each option.

A cost is the CPU time of the SDK, the gateway and three storage nodes, less what they use without the calls. With
`--against`, the two checkouts take turns for each call. Neither cluster is paused, since the elections after a pause
would move its leaders.
"""

from __future__ import annotations

import itertools
import time
from argparse import Namespace
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from bench.cliffs.cases import COLD_COUNTS, READS, UNIT, WRITES, Family
from bench.cliffs.tables import SHARDS
from bench.harness.checkouts import OTHER, OURS, checkouts, python_of
from bench.harness.machine import exact_cpu_s, machine_busy_s
from bench.harness.programs import Program
from bench.harness.rounds import progress
from bench.harness.stats import Load, Measure, ratios
from bench.harness.systems import flotta
from bench.reporting.records import Result, Table
from bench.reporting.tables import by_cell, quietness

PROGRAM = "bench.cliffs.program"
SHARE_OF_SECONDS = 0.1  # of `--seconds`, for each call: there are many, and the CPU clocks are exact
SMOKE_S = 0.02
FIRST_MINUTE_S = 65  # in a leader's first minute, writes take a slower path
UNREACHED_RATE = 1_000_000
ROLES = ("program", "gateway", "node")


class System(NamedTuple):
    program: Program
    pids: list[int]  # of all its processes


def reads(given: Namespace, folder: Path) -> Result:
    with _systems(given, folder) as systems:
        _ask_all(systems, "fill_for_reads", cold_groups=given.rounds * COLD_COUNTS)
        return result_of("cliffs", READS, _rounds(systems, READS, given))


def writes(given: Namespace, folder: Path) -> Result:
    with _systems(given, folder) as systems:
        _ask_all(systems, "fill_for_writes")
        if not given.smoke:
            time.sleep(FIRST_MINUTE_S)
        return result_of("write-cliffs", WRITES, _rounds(systems, WRITES, given))


@contextmanager
def _systems(given: Namespace, folder: Path) -> Iterator[dict[str, System]]:
    systems = {}
    with ExitStack() as stack:
        for name, checkout in checkouts(given).items():
            options = {"coordinators": given.coordinators, "transport": given.transport, "checkout": checkout}
            cluster = stack.enter_context(flotta(folder / name, shards=1, **options))
            arguments = {
                "address": cluster.address,
                "token": cluster.add_credential("plain", "admin"),
                "limited_token": cluster.add_credential("limited", "admin", rate=UNREACHED_RATE),
                "pids": {process: pid for process, pid in cluster.pids.items() if process.startswith(ROLES)},
            }
            cluster.deny_anonymous()
            program = Program(folder / f"{name}.log", PROGRAM, "flotta", arguments, {}, python_of(checkout))
            stack.callback(program.kill)
            program.answer()
            systems[name] = System(program, [program.pid, *cluster.pids.values()])
        yield systems


def _ask_all(systems: Mapping[str, System], method: str, **arguments: Any) -> None:
    for system in systems.values():
        system.program.send(method, **arguments)
    for system in systems.values():
        system.program.answer()


def _rounds(systems: Mapping[str, System], families: Sequence[Family], given: Namespace) -> list[Measure]:
    seconds = SMOKE_S if given.smoke else given.seconds * SHARE_OF_SECONDS
    names = [name for family in families for name in family.cases()]
    pids = [pid for system in systems.values() for pid in system.pids]
    measures = []
    for number in range(given.rounds):
        order = [*systems] if number % 2 == 0 else [*reversed(list(systems))]
        _ask_all(systems, "measure_idle")
        for shards, name, label in itertools.product(SHARDS, names, order):
            before = _MachineUse.now(pids)
            answer = systems[label].program.ask("measure", name=name, shards=shards, seconds=seconds)
            after = _MachineUse.now(pids)
            elapsed_s = after.time_s - before.time_s
            load = Load(**answer["load"])
            measure = Measure(
                system=label,
                cell=_cell(name, shards),
                round=number,
                calls=load.calls,
                errors=0,  # a failed call ends the program
                rate=load.rate,
                p50_ms=load.p50_ms,
                p99_ms=load.p99_ms,
                p999_ms=load.p999_ms,
                cpu_us=answer["cpu_us"],
                load_cpu_us=0.0,
                foreign_cores=max(0.0, after.foreign_s - before.foreign_s) / elapsed_s,
                stolen_cores=(after.stolen_s - before.stolen_s) / elapsed_s,
            )
            progress(measure)
            measures.append(measure)
    return measures


class _MachineUse(NamedTuple):
    time_s: float
    foreign_s: float  # only differences have a meaning
    stolen_s: float

    @classmethod
    def now(cls, own_pids: Sequence[int]) -> _MachineUse:
        busy_s, stolen_s = machine_busy_s()
        return cls(time.monotonic(), busy_s - sum(map(exact_cpu_s, own_pids)), stolen_s)


def _cell(name: str, shards: int) -> str:
    return f"{name}; shards: {shards}"


def result_of(part: str, families: Sequence[Family], measures: list[Measure]) -> Result:
    return Result(part, [_table(families, measures, shards) for shards in SHARDS], {}, measures)


def _table(families: Sequence[Family], measures: Sequence[Measure], shards: int) -> Table:
    cells = by_cell(measures)
    unit = cells[_cell(UNIT, SHARDS[0])]
    header = ["call", "SDK / gateway / nodes, µs", "in gets", "÷ plain"]
    if OTHER in unit:
        header += [f"{OTHER}: in gets", f"{OTHER}: ÷ plain", f"CPU ÷ {OTHER}"]
    rows = []
    for family in families:
        plain = cells[_cell(family.name, shards)]
        for name in family.cases():
            systems = cells[_cell(name, shards)]
            row = [name, _by_role(systems[OURS])]
            for system in unit:
                row.append(_cpu_ratio(systems[system], unit[system], digits=1))
                row.append("" if systems is plain else _cpu_ratio(systems[system], plain[system]))
            if OTHER in unit:
                row.append(_cpu_ratio(systems[OURS], systems[OTHER]))
            rows.append(row)
    return Table(f"CPU time of a call, in gets on one shard; shards: {shards}", header, rows, quietness(measures))


def _by_role(rounds: Sequence[Measure]) -> str:
    def cpu_us(measure: Measure, role: str) -> float:
        return sum(us for process, us in measure.cpu_us.items() if process.startswith(role))

    return " / ".join(f"{median(cpu_us(measure, role) for measure in rounds):.0f}" for role in ROLES)


def _cpu_ratio(ours: Sequence[Measure], theirs: Sequence[Measure], digits: int = 2) -> str:
    ratio = ratios(ours, theirs, "cpu_us_total")
    return ratio.text(digits) if ratio else "–"
