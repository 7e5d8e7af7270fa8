"""The embedded database compared with its alternatives: PySyncObj, etcd with a client, SQLite.

Three programs share a database, and the one that leads calls a command of its own. At the end all three are killed
under load and started again. Everything that was ever acknowledged must still be there.

CPU times are those of all processes, including the calling program.
"""

from __future__ import annotations

import contextlib
import secrets
import time
from argparse import Namespace
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from bench.embedded.systems import etcd_with_client, one_node, pysyncobj, sqlite, three_nodes
from bench.harness.generators import Work
from bench.harness.programs import Call, Programs, running
from bench.harness.rounds import Bench, Cell, Plan
from bench.harness.stats import Load, Measure, Spread, ratios, spread
from bench.harness.systems import Target
from bench.reporting.goals import Goal, goal_table
from bench.reporting.records import Result, Table
from bench.reporting.tables import by_cell, failures, process_table, quietness, rate_table, ratio_table

READ_KEYS = 10_000
READ_TOGETHER = 100
KILL_AFTER_S = 2.0  # counted from the first acknowledged command
FIRST_ACK_TIMEOUT_S = 60
LAST_PUTS = 200_000  # more than the programs can do before the kill


MANY, TOGETHER, WRITERS = Call("put", 512), Call("put_together", 512), Call("put", 64)
ONE, ONE_QUICK = Call("put", 1), Call("quick_put", 1)
GET, MULTI_GET = Call("get", 1, keys=READ_KEYS), Call("get", 1, keys=READ_KEYS, batch=READ_TOGETHER)
GOALS = [
    Goal("commands/s of 512 in flight ÷ PySyncObj's", "embedded ÷ pysyncobj, c=512", 10, 50, True),
    Goal(
        "commands/s of 512 in flight, sent 256 at a time by command_many ÷ PySyncObj's",
        "embedded together ÷ pysyncobj, c=512",
        10,
        50,
        True,
    ),
    Goal("commands/s of 512 in flight ÷ etcd's puts by a client in Python", "embedded ÷ etcd, c=512", 5, 20, True),
    Goal("one command in flight: p50 ÷ etcd's", "embedded p50 ÷ etcd, c=1", 1, 0.7, False),
    Goal("one quick command in flight: p50 ÷ etcd's", "embedded quick p50 ÷ etcd, c=1", 1, 0.7, False),
    Goal("gets from a snapshot", "embedded gets, thousands/s", 200, 500, True, "thousand/s"),
    Goal(
        f"keys of multi_get, {READ_TOGETHER} a call", "embedded multi_get, thousands/s", 500, 1000, True, "thousand/s"
    ),
    Goal("one node, one writer: commands/s ÷ SQLite's", "embedded ÷ sqlite, c=1", 0.6, 1, True),
    Goal("one node, 64 writers: commands/s ÷ SQLite's", "embedded ÷ sqlite, c=64", 5, 20, True),
]


def run(given: Namespace, folder: Path) -> Result:
    rounds, calls = (1, 64) if given.smoke else (given.rounds, given.calls)
    with contextlib.ExitStack() as stack:
        ours = stack.enter_context(running(three_nodes(folder / "flotta")))
        cells: dict[str, tuple[Target, Sequence[Cell]]] = {
            "flotta": (ours, [MANY, TOGETHER, ONE, ONE_QUICK, GET, MULTI_GET]),
            "pysyncobj": (stack.enter_context(running(pysyncobj(folder / "pysyncobj"))), [MANY]),
            "etcd": (stack.enter_context(etcd_with_client(folder / "etcd")), [MANY, ONE]),
            "one node": (stack.enter_context(running(one_node(folder / "one"))), [ONE, WRITERS]),
            "sqlite": (stack.enter_context(running(sqlite(folder / "sqlite"))), [ONE, WRITERS]),
        }
        measures = Bench(folder, Plan(rounds, given.seconds, calls), {"program": _by_program}).run(cells)
        ours.resume()
        killed = killed_and_started(ours, folder / "acknowledged")
    facts, today = _facts(measures), datetime.now(UTC).isoformat()
    goals = goal_table({name: (fact, today) for name, fact in facts.items()}, GOALS)
    pairs = (("flotta", "pysyncobj"), ("flotta", "etcd"), ("one node", "sqlite"))
    found = {pair: ratio_table("", measures, *pair) for pair in pairs}
    rows = [[f"{ours} ÷ {theirs}", *row] for (ours, theirs), table in found.items() for row in table.rows]
    tables = [
        replace(goals, title="Goals for the embedded database"),
        rate_table("Rates, latencies and CPU, that of the calling program included", measures, quietness(measures)),
        Table("Ratios, median of the rounds (min–max)", ["systems", *found[pairs[0]].header], rows),
        process_table("CPU of each process", measures, [*cells]),
        killed,
    ]
    return Result("embedded", tables, facts, measures, failures(measures))


def _by_program(target: Target, work: Work, folder: Path) -> Load:
    """A load generator for `rounds.Bench`, which lets the program send the load."""
    if not isinstance(target, Programs):
        raise TypeError(f"{target.name} has no program")
    return target.load(work)


def _facts(measures: Sequence[Measure]) -> dict[str, Spread]:
    """The facts that `GOALS` names."""

    def of(system: str, cell: Cell) -> list[Measure]:
        return by_cell(measures)[cell.name][system]

    etcd_alone = of("etcd", ONE)
    found = {
        "embedded ÷ pysyncobj, c=512": ratios(of("flotta", MANY), of("pysyncobj", MANY), "rate"),
        "embedded together ÷ pysyncobj, c=512": ratios(of("flotta", TOGETHER), of("pysyncobj", MANY), "rate"),
        "embedded ÷ etcd, c=512": ratios(of("flotta", MANY), of("etcd", MANY), "rate"),
        "embedded p50 ÷ etcd, c=1": ratios(of("flotta", ONE), etcd_alone, "p50_ms"),
        "embedded quick p50 ÷ etcd, c=1": ratios(of("flotta", ONE_QUICK), etcd_alone, "p50_ms"),
        "embedded gets, thousands/s": spread([measure.rate / 1000 for measure in of("flotta", GET)]),
        "embedded multi_get, thousands/s": spread([measure.rate / 1000 for measure in of("flotta", MULTI_GET)]),
        "embedded ÷ sqlite, c=1": ratios(of("one node", ONE), of("sqlite", ONE), "rate"),
        "embedded ÷ sqlite, c=64": ratios(of("one node", WRITERS), of("sqlite", WRITERS), "rate"),
    }
    return {name: fact for name, fact in found.items() if fact is not None}


def killed_and_started(target: Programs, journal: Path, after_s: float = KILL_AFTER_S) -> Table:
    """Kill all processes with SIGKILL under load and start them again. SystemExit if an acknowledged command is
    lost."""
    value = secrets.token_bytes(MANY.value_bytes)
    finished = list(enumerate(target.loads))
    order = target.next_load(LAST_PUTS, MANY.concurrency, value)
    target.leader().send("put_until_killed", **order, journal=str(journal))
    deadline = time.monotonic() + FIRST_ACK_TIMEOUT_S
    while not (journal.exists() and journal.stat().st_size):
        if time.monotonic() > deadline:
            raise SystemExit(f"error: no command was acknowledged within {FIRST_ACK_TIMEOUT_S} s")
        time.sleep(0.01)
    time.sleep(after_s)
    target.kill()
    began_s = time.monotonic()
    target.start()
    started_s = time.monotonic() - began_s
    reader = target.leader()
    looks = [reader.ask("found", load=load, calls=calls, value=data) for load, (calls, data) in finished]
    last = reader.ask("found", journal=str(journal), value=value.hex())
    acknowledged, found = (sum(counts) for counts in zip(*looks, last, strict=True))
    if found < acknowledged:
        raise SystemExit(f"error: only {found} of {acknowledged} acknowledged commands are there after the kill")
    rows = [
        ["acknowledged commands", f"{acknowledged:,}"],
        ["found", f"{found:,}"],
        ["of these, put just before the kill", f"{last[0]:,}"],
        ["time from the start of the processes until all are ready, s", f"{started_s:.1f}"],
    ]
    return Table("After kill -9 of all three processes at once, under load", ["", ""], rows)
