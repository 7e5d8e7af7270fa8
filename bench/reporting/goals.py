"""The goals of single parts, with the measured results. `headline.py` has the main ratios to etcd.

A ratio is Flotta's result divided by the other system's in the same round; the median of the rounds counts. Flotta's
results include the hop through a gateway, while etcd's load goes straight to its leader. With 50 and 200 clients, both
one and eight connections must reach the goals. The same goals apply to h2load, which takes less CPU than ghz.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from bench.harness.stats import Spread
from bench.postgres import metering
from bench.postgres import run as postgres
from bench.queues import run as queues
from bench.queues import workers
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


def _pair(label: str, cell: str, rate: tuple[float, float], cpu: tuple[float, float]) -> list[Goal]:
    """The goals for the rate and for the CPU time of one workload, relative to etcd."""
    return [
        Goal(f"{label}: rate ÷ etcd's", f"{cell}: rate flotta ÷ etcd", *rate, True),
        Goal(f"{label}: servers' CPU per request ÷ etcd's", f"{cell}: CPU flotta ÷ etcd", *cpu, False),
    ]


def _core() -> list[Goal]:
    """Goals with ghz and with h2load."""
    goals = []
    for operation, what, rate, cpu in LIMITS:
        for clients in (50, 200):
            for connections in CONNECTIONS:
                cell = f"{operation} c={clients} conn={connections}"
                goals += _pair(
                    f"{what}, {clients} clients, {connections} connection{'s' if connections > 1 else ''}",
                    cell,
                    rate,
                    cpu,
                )
            cell = f"{operation} c={clients} conn=8"
            goals += _pair(f"{what}, {clients} clients, h2load", f"{cell} h2load", rate, cpu)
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
    Goal("kill -9 of a shard's leader: time until writes succeed again, p99", "fail-over p99 s", 1.5, 0.8, False, "s"),
    Goal("idle `flotta dev`: CPU", "idle flotta dev CPU percent", 1.5, 0.8, False, "% of a core"),
    Goal("idle `flotta dev`: memory", "idle flotta dev MiB", 180, 120, False, "MiB"),
    Goal("idle `flotta server`: CPU", "idle flotta server CPU percent", 3, 1.5, False, "% of a core"),
    Goal("idle `flotta server`: memory", "idle flotta server MiB", 330, 250, False, "MiB"),
    *(Goal(row.fact, row.fact, row.rate_min, row.rate_aim, True) for row in (*postgres.ROWS, *metering.ROWS)),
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
