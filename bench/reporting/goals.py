"""The goals of single parts, with the measured results. `headline.py` has the main ratios to etcd.

A ratio is Flotta's result divided by the other system's in the same round; the median of the rounds counts. Flotta's
results include the hop through a gateway, while etcd's load goes straight to its leader. With 50 and 200 clients, both
one and eight connections must reach the goals. The same goals apply to h2load, which takes less CPU than ghz, and to
one shard, since etcd has one Raft group.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from bench.harness.stats import Spread
from bench.postgres import run as postgres
from bench.queues import groups, workers
from bench.queues import run as queues
from bench.reporting.records import Table
from bench.throughput import cross_shard


@dataclass(frozen=True)
class Goal:
    """`least` is required, `aim` is better. `up`: whether a greater value is better."""

    what: str
    fact: str
    least: float
    aim: float
    up: bool
    unit: str = ""

    def verdict(self, value: float) -> str:
        def reaches(goal: float) -> bool:
            return value >= goal if self.up else value <= goal

        return "aim met" if reaches(self.aim) else "met" if reaches(self.least) else "NOT MET"


CONNECTIONS = (8, 1)
NOT_MEASURED = "not measured"
LIMITS = (
    ("put", "Put", (1.0, 1.5), (1.0, 0.5)),
    ("get", "STRONG Get", (1.3, 2.0), (0.8, 0.4)),
)
ONE_GROUP = "1 shard"


def _pair(label: str, cell: str, ours: str, rate: tuple[float, float], cpu: tuple[float, float]) -> list[Goal]:
    """The goals for the rate and for the CPU time of one workload, relative to etcd."""
    return [
        Goal(f"{label}: rate ÷ etcd's", f"{cell}: rate {ours} ÷ etcd", *rate, True),
        Goal(f"{label}: servers' CPU per request ÷ etcd's", f"{cell}: CPU {ours} ÷ etcd", *cpu, False),
    ]


def _core() -> list[Goal]:
    """Goals with ghz, with h2load, and with one shard."""
    goals = []
    for operation, what, rate, cpu in LIMITS:
        for clients in (50, 200):
            for connections in CONNECTIONS:
                cell = f"{operation} c={clients} conn={connections}"
                goals += _pair(
                    f"{what}, {clients} clients, {connections} connection{'s' if connections > 1 else ''}",
                    cell,
                    "flotta",
                    rate,
                    cpu,
                )
            cell = f"{operation} c={clients} conn=8"
            goals += _pair(f"{what}, {clients} clients, h2load", f"{cell} h2load", "flotta", rate, cpu)
            goals += _pair(f"{what}, {clients} clients, one shard", cell, ONE_GROUP, rate, cpu)
    put_1 = "put c=1 conn=1: p50 flotta ÷ etcd"
    return [*goals, Goal("Put, 1 client: p50 ÷ etcd's", put_1, 1.5, 1.0, False)]


SCAN_CPU = {
    shards: Goal(
        f"scan of 100 rows: servers' CPU with {shards} shards ÷ with 1", f"scan CPU {shards} ÷ 1", bar, aim, False
    )
    for shards, bar, aim in ((8, 2.5, 2), (64, 4, 3))
}
VERSUS_REDIS = {
    operation: Goal(f"{operation}s, 50 tasks: rate ÷ redis-py's", f"{operation} c=50 ÷ redis-py", bar, aim, True)
    for operation, bar, aim in (("put", 0.95, 1.2), ("get", 1.5, 2))
}
GOALS = [
    *_core(),
    Goal(
        "transactions of 2 compares and 2 puts, 50 clients: rate ÷ etcd's", "transactions ÷ etcd, c=50", 0.8, 1.3, True
    ),
    Goal(
        "calls of a function with two keys, 512 at once: rate ÷ etcd's transactions", "calls ÷ etcd, c=512", 3, 10, True
    ),
    Goal(
        "delete_range of a million rows: longest write of another client", "delete_range pause ms", 50, 10, False, "ms"
    ),
    Goal("batches of 100 puts: keys/s ÷ etcd's puts/s with 200 clients", "batch keys ÷ etcd put c=200", 8, 20, True),
    Goal(
        "Put, 50 clients: rate with the native transport ÷ with grpcio",
        "put c=50 conn=8: rate native ÷ grpcio",
        4,
        8,
        True,
    ),
    Goal(
        "STRONG Get, 50 clients: rate with the native transport ÷ with grpcio",
        "get c=50 conn=8: rate native ÷ grpcio",
        4,
        8,
        True,
    ),
    Goal("watch delivery latency after a put is acknowledged: p50", "watch: p50 ms after the put", 5, 2, False, "ms"),
    Goal("watch delivery latency after a put is acknowledged: p99", "watch: p99 ms after the put", 20, 10, False, "ms"),
    Goal("delivery of a put to 10,000 watchers", "watch: ms until 10,000 are told", 1_000, 200, False, "ms"),
    Goal("changes that a new watcher reads: rate ÷ etcd's", "replay c=50: rate flotta ÷ etcd", 1, 3, True),
    Goal(
        "Put, 50 clients, while a program reads every change: rate ÷ unwatched",
        "put c=50 conn=8: rate watched ÷ flotta",
        0.93,
        0.98,
        True,
    ),
    Goal("mirror lag at 2,000 puts/s: p99", "mirror: p99 ms behind", 500, 100, False, "ms"),
    Goal(
        "initial copy of a million rows ÷ backup plus restore",
        "first copy ÷ backup and restoration",
        1.5,
        1,
        False,
    ),
    Goal("a put through a mirror ÷ at its source: p50", "put through the mirror ÷ at the source", 3, 1.5, False),
    Goal(cross_shard.RATE, cross_shard.RATE, 0.3, 0.45, True),
    Goal(cross_shard.LATENCY, cross_shard.LATENCY, 1.8, 1.4, False),
    Goal(cross_shard.PUTS, cross_shard.PUTS, 0.85, 0.95, True),
    Goal(cross_shard.BLOCKED, cross_shard.BLOCKED, 3, 1.5, False, "s"),
    Goal(queues.RATE, queues.RATE, 0.25, 0.4, True),
    Goal(queues.CELERY, queues.CELERY, 0.8, 1.2, True),
    Goal(queues.DELIVERY, queues.DELIVERY, 3, 2, False),
    Goal(queues.WAITING, queues.WAITING, 1.3, 1.1, False),
    Goal(queues.FINISHED, queues.FINISHED, 1.3, 1.1, False),
    Goal(workers.RATE, workers.RATE, 1, 2, True),
    Goal(queues.IDLE, queues.IDLE, 0, 0, False),
    Goal(groups.RATE, groups.RATE, 0.6, 0.9, True),
    Goal(groups.LONG, groups.LONG, 1.3, 1.1, False),
    Goal("idle cluster with 64 shards: CPU of a storage node", "idle storage CPU percent", 2, 1, False, "% of a core"),
    Goal("kill -9 of a shard's leader: time until writes succeed again, p99", "fail-over p99 s", 1.5, 0.8, False, "s"),
    Goal("idle cluster with 64 shards: memory of a storage node", "idle storage MB", 120, 70, False, "MB"),
    Goal("idle `flotta dev`: CPU", "idle flotta dev CPU percent", 1.5, 0.8, False, "% of a core"),
    Goal("idle `flotta dev`: memory", "idle flotta dev MiB", 180, 120, False, "MiB"),
    Goal("idle `flotta server`: CPU", "idle flotta server CPU percent", 3, 1.5, False, "% of a core"),
    Goal("idle `flotta server`: memory", "idle flotta server MiB", 330, 250, False, "MiB"),
    *(Goal(row.fact, row.fact, row.rate_min, row.rate_aim, True) for row in postgres.ROWS),
    *SCAN_CPU.values(),
    *VERSUS_REDIS.values(),
]


def goal_table(facts: Mapping[str, tuple[Spread, str]], goals: Sequence[Goal]) -> Table:
    """A row for each goal; it says so if the goal's part was never run."""
    rows = []
    for goal in goals:
        found = facts.get(goal.fact)
        unit = f" {goal.unit}" if goal.unit else ""
        sign = "≥" if goal.up else "≤"
        limits = [f"{sign} {goal.least:g}{unit}", f"{sign} {goal.aim:g}{unit}"]
        if found is None:
            rows.append([goal.what, *limits, NOT_MEASURED, "", ""])
            continue
        fact, when = found
        measured = f"{fact.middle:.2f}" if fact.low == fact.high else fact.text()
        rows.append([goal.what, *limits, measured + unit, goal.verdict(fact.middle), when[:10]])
    return Table("Goals", ["", "required", "aim", "measured (min–max)", "result", "date"], rows)
