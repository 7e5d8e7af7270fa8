"""The SDK in a Python program, versus grpcio for etcd and redis-py; the cost of request ids, tenants and principals;
and the rate of a program while one of its shards has no leader.

Each store has one program as its client. Redis is one server that syncs each write; the others have three copies.
"""

from __future__ import annotations

import contextlib
from argparse import Namespace
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

from bench.clients import without_leader
from bench.clients.client_runs import WithClient, by_program, in_use, program_table
from bench.harness.programs import Call, Programs, running
from bench.harness.rounds import Bench, Cell, Plan
from bench.harness.stats import Measure, Spread, ratios
from bench.harness.systems import Flotta, Target
from bench.reporting.goals import Goal, goal_table
from bench.reporting.records import Result, Table
from bench.reporting.tables import by_cell, failures, quietness, rate_table

PROGRAMS = "bench.clients.sdk_programs"
SHARDS = 8
AT_ONCE = (1, 50, 200)
PUTS = {tasks: Call("put", tasks) for tasks in AT_ONCE}
GETS = {tasks: Call("read", tasks) for tasks in AT_ONCE}
AMONG_OTHERS = Call("put_among_others", 50)
THREADS, SINGLE_CALLS = "threads", "threads, single calls"
WITHOUT_PIPELINE = {"FLOTTA_PIPELINE": "0"}
WITH_ID = {operation: Cell(operation, 50, 8, shape="id") for operation in ("put", "get")}
OF_KVDB = {operation: replace(cell, shape="KvDB") for operation, cell in WITH_ID.items()}
# Both have messages of the same size, so that they cost the load generator the same.
WITHOUT_ID = [Cell("put", clients, 8, shape="no id") for clients in (50, 200)]
KEPT = [replace(cell, shape="SDK") for cell in WITHOUT_ID]


@dataclass(frozen=True)
class Comparison:
    """A goal for a ratio: the rate of one workload and system, divided by another's in the same round."""

    what: str
    ours: tuple[str, Cell]
    theirs: tuple[str, Cell]
    least: float
    aim: float

    @property
    def goal(self) -> Goal:
        return Goal(self.what, self.what, self.least, self.aim, True)

    def ratio(self, cells: Mapping[str, Mapping[str, Sequence[Measure]]], figure: str = "rate") -> Spread | None:
        ours, theirs = (cells[cell.name][system] for system, cell in (self.ours, self.theirs))
        return ratios(ours, theirs, figure)


def _pair(what: str, cell: Cell, ours: str, theirs: str, least: float, aim: float) -> Comparison:
    return Comparison(what, (ours, cell), (theirs, cell), least, aim)


OF_PROGRAMS = [
    _pair("puts, 50 tasks at once ÷ redis-py's", PUTS[50], "flotta", "redis", 0.95, 1.2),
    _pair("puts, 50 tasks at once ÷ grpcio's for etcd", PUTS[50], "flotta", "etcd", 2, 3),
    _pair("gets, 50 tasks at once ÷ redis-py's", GETS[50], "flotta", "redis", 1.5, 2),
    _pair("gets, 50 tasks at once ÷ grpcio's for etcd", GETS[50], "flotta", "etcd", 3, 5),
    _pair("puts, 50 threads of a Client ÷ with FLOTTA_PIPELINE=0", PUTS[50], THREADS, SINGLE_CALLS, 2, 4),
    _pair("gets, 50 threads of a Client ÷ with FLOTTA_PIPELINE=0", GETS[50], THREADS, SINGLE_CALLS, 2, 4),
    _pair("puts, one after the other ÷ grpcio's for etcd", PUTS[1], "flotta", "etcd", 1, 1.3),
    _pair("gets, one after the other ÷ grpcio's for etcd", GETS[1], "flotta", "etcd", 1, 1.3),
]
GENERATED = [
    *(
        Comparison(
            f"{operation}s with tenant_id, principal and request id ÷ with a request id alone, ghz, c=50",
            ("flotta", OF_KVDB[operation]),
            ("flotta", WITH_ID[operation]),
            0.95,
            1,
        )
        for operation in WITH_ID
    ),
    *(
        Comparison(
            f"puts with request ids ÷ without, ghz, c={plain.concurrency}",
            ("flotta", kept),
            ("flotta", plain),
            0.8,
            0.95,
        )
        for plain, kept in zip(WITHOUT_ID, KEPT, strict=True)
    ),
]
GOALS = [
    *(each.goal for each in (*OF_PROGRAMS, *GENERATED)),
    Goal(
        "one of eight shards has no leader: rate of tasks that use the others ÷ before",
        without_leader.FACT,
        0.9,
        1,
        True,
    ),
]


def run(given: Namespace, folder: Path) -> Result:
    rounds, calls = (1, 64) if given.smoke else (given.rounds, given.calls)
    plan = Plan(rounds, given.seconds, calls)
    with contextlib.ExitStack() as stack:
        cluster, used = stack.enter_context(in_use(folder, shards=SHARDS, module=PROGRAMS))
        cells: dict[str, tuple[Target, Sequence[Cell]]] = {
            name: (one, [*PUTS.values(), *GETS.values()]) for name, one in used.items()
        }
        cells["flotta"] = (used["flotta"], [*PUTS.values(), *GETS.values(), AMONG_OTHERS])
        for name, variables in ((THREADS, {}), (SINGLE_CALLS, WITHOUT_PIPELINE)):
            cells[name] = (stack.enter_context(_threads(folder / name, cluster, variables)), [PUTS[50], GETS[50]])
        programs = Bench(folder, plan, {"program": by_program}).run(cells)
        wanted = [*WITH_ID.values(), *OF_KVDB.values(), *WITHOUT_ID, *KEPT]
        generated = Bench(folder, plan).run({"flotta": (cluster, wanted)})
    beside, lost = without_leader.measured(given, folder, PROGRAMS)
    facts = {**facts_of(OF_PROGRAMS, programs), **facts_of(GENERATED, generated), without_leader.FACT: beside}
    today = datetime.now(UTC).isoformat()
    tables = [
        replace(
            goal_table({name: (fact, today) for name, fact in facts.items()}, GOALS), title="Goals for Python programs"
        ),
        program_table("Puts and gets from a program in Python", programs),
        _beside_others(programs),
        lost,
        rate_table("Requests with request ids, tenants and principals, sent by ghz", generated, quietness(generated)),
    ]
    measures = [*programs, *generated]
    return Result("sdk", tables, facts, measures, failures(measures))


def _threads(
    folder: Path, cluster: Flotta, variables: Mapping[str, str]
) -> contextlib.AbstractContextManager[Programs]:
    """A program whose threads share one blocking client."""
    return running(WithClient(folder, cluster, PROGRAMS, "flotta-threads", variables))


def facts_of(pairs: Sequence[Comparison], measures: Sequence[Measure]) -> dict[str, Spread]:
    """The ratio of each pair, by the name of its goal."""
    cells = by_cell(measures)
    found = {each.what: each.ratio(cells) for each in pairs}
    return {name: ratio for name, ratio in found.items() if ratio is not None}


def _beside_others(measures: Sequence[Measure]) -> Table:
    """The rate and the program's CPU time with the SDK, divided by the others' in the same round."""
    cells = by_cell(measures)
    others = [
        _pair("", cell, "flotta", name, 0, 0) for cell in (*PUTS.values(), *GETS.values()) for name in ("etcd", "redis")
    ]
    others += [_pair("", cell, THREADS, SINGLE_CALLS, 0, 0) for cell in (PUTS[50], GETS[50])]
    others.append(Comparison("", ("flotta", AMONG_OTHERS), ("flotta", PUTS[50]), 0, 0))
    rows = []
    for each in others:
        found = [each.ratio(cells, figure) for figure in ("rate", "program_cpu_us")]
        (ours, cell), (theirs, other) = each.ours, each.theirs
        names = [f"{cell.name}, {ours}", theirs if cell == other else f"{other.name}, {theirs}"]
        rows.append([*names, *("–" if ratio is None else ratio.text() for ratio in found)])
    return Table(
        "Ratios, median of the rounds (min–max)",
        ["workload, system", "compared with", "rate ratio", "ratio of the program's CPU"],
        rows,
    )
