"""The part `queue`: jobs ÷ plain puts, Celery ÷ with Redis, delivery time, long queues, and idle consumers.

Each workload has a table with one shard. Each ratio compares rounds that ran one after the other. No system is paused,
since that would break Celery's connections and leases.
"""

from __future__ import annotations

import asyncio
import math
import random
import sys
import time
from argparse import Namespace
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from pathlib import Path
from statistics import median

from flotta import AsyncClient

from bench.harness.stats import ratio_of_medians, spread
from bench.harness.systems import Flotta, flotta, redis
from bench.queues import workloads
from bench.queues.workloads import BATCH_JOBS, IDLE_CONSUMERS, PAUSE_S, Round
from bench.reporting.comparisons import ratio_text
from bench.reporting.records import Result, Table, once
from bench.throughput.cross_shard import CALLERS, VALUE

RATE = f"jobs enqueued, taken and acknowledged singly ÷ plain puts, {CALLERS} callers"
BATCHED = f"the same, taken and acknowledged up to {BATCH_JOBS} at a time"
CELERY = "Celery tasks a second ÷ with Redis as the broker"
DELIVERY = "time from enqueue to a waiting consumer ÷ a lone put"
WAITING = "time of a take from a long queue ÷ from a short one"
FINISHED = "the same after its jobs are finished"
IDLE = f"log entries of {IDLE_CONSUMERS} idle consumers, apart from lease renewals"
RATIOS = {
    RATE: ("jobs, singly", "plain puts", "rate"),
    BATCHED: ("jobs, in batches", "plain puts", "rate"),
    CELERY: ("Celery on Flotta", "Celery on Redis", "rate"),
    DELIVERY: ("delivery", "lone put", "p50_ms"),
    WAITING: ("take, waiting jobs", "take, no waiting jobs", "p50_ms"),
    FINISHED: ("take, finished jobs", "take, no finished jobs", "p50_ms"),
}
IDLE_S = 65  # longer than any call. It also lets the leaders' first minute pass, in which puts cost more
BRIEF_BULK_S = {WAITING: 70, FINISHED: 240}  # with --brief, a slow machine gets a shorter queue
Rounds = dict[str, list[Round]]


def run(given: Namespace, folder: Path) -> Result:
    if given.smoke:
        given = Namespace(**{**vars(given), "seconds": 0.3, "backlog": 2_000})
    with flotta(folder / "queue", shards=1, coordinators=given.coordinators) as target:
        rounds, idle, backlogs = asyncio.run(_measure_sdk(target, given))
        rounds |= _measure_celery(target, given, folder)
    return result_of(rounds, idle, *backlogs)


def result_of(rounds: Rounds, idle: int, waiting: int, finished: int) -> Result:
    facts, rows, rates = {}, [], dict[str, Round]()
    for label, (ours, base, metric) in RATIOS.items():
        a, b = ([getattr(each, metric) for each in rounds[name]] for name in (ours, base))
        facts[label] = spread([our / their for our, their in zip(a, b, strict=True)])
        unit = "{:,.0f}/s" if metric == "rate" else "{:.2f} ms"
        rows.append([label, unit.format(median(a)), unit.format(median(b)), ratio_text(ratio_of_medians(a, b))])
        rates |= {name: _medians(rounds[name]) for name in (base, ours) if metric == "rate"}
    header = ["", "measured", "compared with", "ratio (min–max)"]
    note = f"The long queue has {waiting:,} jobs."
    if finished < waiting:
        note += f" The run had time to finish only {finished:,} of them."
    costs = [[name, f"{each.server_us:,.0f}", f"{each.client_us:,.0f}"] for name, each in rates.items()]
    tables = [
        Table("Queues", header, [*rows, [IDLE, str(idle), "", ""]], note),
        Table("CPU time for each", ["workload", "server CPU, µs", "clients' CPU, µs"], costs),
    ]
    return Result("queue", tables, facts | {IDLE: once(idle)})


def _medians(rounds: list[Round]) -> Round:
    return Round(*map(median, zip(*rounds, strict=True)))


async def alternate(loads: Mapping[str, Callable[[float], Awaitable[Round]]], count: int, seconds: float) -> Rounds:
    rounds: Rounds = {name: [] for name in loads}
    for load in loads.values():
        await load(seconds / 3)  # warm-up
    for _ in range(count):
        for name, load in loads.items():
            rounds[name].append(await load(seconds))
    for name, results in rounds.items():
        text = "{:,.0f} a second, p50 {:.2f} ms, CPU {:,.0f} µs in servers and {:,.0f} in clients"
        print(f"  {name}: {text.format(*_medians(results))}", file=sys.stderr, flush=True)
    return rounds


async def _measure_sdk(target: Flotta, given: Namespace) -> tuple[Rounds, int, list[int]]:
    async with AsyncClient(target.address) as client:
        names = ("jobs", "long", "short", "idle", "celery")
        await asyncio.gather(*(client.create_table(name, shards=1, tags=True) for name in names))
        jobs, long, short, idle, _ = (client.queue("bench", table=name) for name in names)
        rounds: Rounds = {}
        counts = [given.backlog]

        def put() -> Awaitable[object]:
            return client.put(b"key-%06d" % random.randrange(10_000), VALUE)

        async with asyncio.TaskGroup() as tasks:
            entries = tasks.create_task(workloads.idle_entries(target, idle, 1 if given.smoke else IDLE_S))
            for label, step in ((WAITING, workloads.fill), (FINISHED, workloads.drain)):
                began_s, (ours, base, _metric) = time.monotonic(), RATIOS[label]
                seconds_max = BRIEF_BULK_S[label] if given.brief else math.inf
                counts.append(await workloads.in_bulk(partial(step, long), counts[-1], seconds_max))
                print(f"  {step.__name__}: {time.monotonic() - began_s:.0f} s", file=sys.stderr, flush=True)
                takes = {
                    name: partial(workloads.lone_takes, target, queue) for name, queue in ((ours, long), (base, short))
                }
                rounds |= await alternate(takes, given.rounds, given.seconds / 2)
        await client.drop_table("long")  # or its sweeps and statistics would run during the other workloads
        latencies = {
            "lone put": partial(workloads.repeat, target, put, callers=1, pause_s=PAUSE_S),
            "delivery": partial(workloads.deliveries, target, jobs),
        }
        rates = {
            "plain puts": partial(workloads.repeat, target, put),
            "jobs, singly": partial(workloads.single_jobs, target, jobs),
            "jobs, in batches": partial(workloads.batched_jobs, target, jobs),
        }
        rounds |= await alternate(latencies, given.rounds, given.seconds / 2)
        return rounds | await alternate(rates, given.rounds, given.seconds), entries.result(), counts[1:]


def _measure_celery(target: Flotta, given: Namespace, folder: Path) -> Rounds:
    from bench.queues.celery_tasks import celery_load  # the other parts do not need Celery

    with (
        redis(folder / "redis") as server,
        celery_load(target, f"flotta://{target.address}/celery", folder / "on-flotta") as ours,
        celery_load(server, f"redis://{server.address}", folder / "on-redis") as theirs,
    ):
        loads = {"Celery on Flotta": ours.measure, "Celery on Redis": theirs.measure}
        return asyncio.run(alternate(loads, given.rounds, given.seconds))
