"""Watches of Flotta and etcd: delivery latency, history replay rate, the cost of a watcher to writers, and fan-out
to ten thousand watchers.
"""

from __future__ import annotations

import contextlib
from argparse import Namespace
from pathlib import Path
from statistics import median

from bench.clients.locks import WithClient, by_program, program_table
from bench.harness.programs import Call, running
from bench.harness.rounds import Bench, Cell, Plan
from bench.harness.stats import Spread, percentile, spread
from bench.harness.systems import Target, etcd, flotta
from bench.reporting.records import Result, Table
from bench.reporting.tables import failures, quietness, rate_table, ratio_facts

PROGRAMS = "bench.clients.watch_programs"
LONE, REPLAY = Call("lone", 1), Call("replay", 50)
PUT = Cell("put", 50, 8)
WATCHED = "watched"
LONE_PUTS, REPLAYED, CROWD, CROWD_PUTS = 300, 10_000, 10_000, 20


class Watched(WithClient):
    """A service under load while its program watches all keys."""

    def __init__(self, folder: Path, service: Target) -> None:
        super().__init__(folder, service, PROGRAMS)
        self.changes = 0  # that the program received

    @property
    def speaks(self) -> str:
        return self._service.speaks

    @property
    def address(self) -> str:
        return self._service.address

    def answered(self, operation: str) -> int:
        return self._service.answered(operation)

    def read(self, keys: list[bytes]) -> list[bytes | None]:
        return self._service.read(keys)

    def resume(self) -> None:
        super().resume()
        self.programs["program"].ask("follow")

    def pause(self) -> None:
        self.changes += self.programs["program"].ask("unfollow")
        super().pause()


def run(given: Namespace, folder: Path) -> Result:
    rounds, calls = (1, 64) if given.smoke else (given.rounds, given.calls)
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(flotta(folder / "cluster", shards=1, transport=given.transport))
        members = stack.enter_context(etcd(folder / "members"))
        programs = {
            service.name: stack.enter_context(running(WithClient(folder / f"{service.name}-client", service, PROGRAMS)))
            for service in (cluster, members)
        }
        delivery = Bench(folder, Plan(rounds, given.seconds, calls or LONE_PUTS), {"program": by_program})
        delivery.run({name: (one, [LONE]) for name, one in programs.items()})
        replayed = Bench(folder, Plan(rounds, given.seconds, calls or REPLAYED), {"program": by_program})
        replayed.run({name: (one, [REPLAY]) for name, one in programs.items()})
        watched = Watched(folder / "watched", cluster)
        stack.enter_context(running(watched))
        loaded = Bench(folder, Plan(rounds, given.seconds, given.calls))
        loaded.run({"flotta": (cluster, [PUT]), WATCHED: (watched, [PUT])})
        if not watched.changes:
            raise SystemExit("error: the watcher received no change")
        ours = programs["flotta"]
        ours.resume()
        size, puts = (200, 2) if given.smoke else (CROWD, CROWD_PUTS)
        times_ms = sorted(ours.programs["program"].ask("crowd", watchers=size, puts=puts))
    by_clients = [*delivery.measures, *replayed.measures]
    lone = [one for one in delivery.measures if one.system == "flotta"]
    crowd_row = [str(size), f"{median(times_ms):.0f}", f"{times_ms[-1]:.0f}"]
    tables = [
        program_table("Watch delivery latency (lone) and history replay rate (replay)", by_clients),
        rate_table("Puts while a program reads every change", loaded.measures, quietness(loaded.measures)),
        Table("Delivery of a put to many watchers", ["watchers", "median ms to the last", "longest ms"], [crowd_row]),
    ]
    facts = {
        "watch: p50 ms after the put": spread([one.p50_ms for one in lone]),
        "watch: p99 ms after the put": spread([one.p99_ms for one in lone]),
        "watch: ms until 10,000 are told": Spread(percentile(times_ms, 50), times_ms[0], times_ms[-1]),
        **ratio_facts(replayed.measures, "flotta", "etcd"),
        **ratio_facts(loaded.measures, WATCHED, "flotta"),
    }
    measures = [*by_clients, *loaded.measures]
    return Result("watches", tables, facts, measures, failures(measures))
