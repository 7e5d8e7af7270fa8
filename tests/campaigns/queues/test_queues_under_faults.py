"""Queues on real processes, while workers, gateways and leaders are killed and the table splits and merges.

This is a campaign for `make queues-test`. In CI, the simulated world `queues` covers the same faults.
"""

import asyncio
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import asynccontextmanager, closing
from functools import partial
from random import Random

import pytest
from flotta import AsyncClient
from flotta._core.queues.queue_state import SharedQueueState

from tests.campaigns.queues import queue_worker
from tests.campaigns.queues.queue_worker import BATCH_JOBS, LEASE_MS, TIMEOUT_MS
from tests.harness.cluster.process_cluster import QUICK_PLANS, check_agrees, operation_ends, running, until

JOBS = int(os.environ.get("QUEUES_JOBS", "20000"))
GROUP_JOBS = int(os.environ.get("QUEUES_GROUP_JOBS", "20000"))
JOBS_PER_GROUP = 10
SEED = int(os.environ.get("QUEUES_SEED", "7"))
SETTINGS = {**QUICK_PLANS, "FLOTTA_COORDINATOR_DISK_PERCENT_MAX": "95"}  # whatever else fills this machine's disk
QUEUES = ("mail", "invoices", "images", "reports")
SHARD_COUNTS = (2, 4, 1, 2)  # after each round of faults
WORKERS = 3
JOBS_PER_ORDER = max(10, BATCH_JOBS)
DRAIN_S = 120 + max(JOBS, GROUP_JOBS) // 25
RESHARD_S = 120 + max(JOBS, GROUP_JOBS) // 500

pytestmark = pytest.mark.timeout(600 + DRAIN_S + len(SHARD_COUNTS) * RESHARD_S)


class WorkerProcesses:
    def __init__(self, addresses, log):
        self._addresses, self._log = addresses, log
        self.running = [self._start() for _ in range(WORKERS)]

    def _start(self):
        self._addresses.reverse()
        command = [sys.executable, queue_worker.__file__, ",".join(self._addresses), *QUEUES]
        with self._log.open("ab") as log:
            return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log)

    def check_alive(self):
        assert all(process.poll() is None for process in self.running), self._log.read_text()[-3_000:]

    def replace_oldest(self):
        self.check_alive()
        with self.running.pop(0) as process:
            process.kill()
        self.running.append(self._start())

    def events(self):
        return Counter(self._log.read_text().splitlines())

    def close(self):
        for process in self.running:
            with process:
                process.kill()


@asynccontextmanager
async def cluster_with_workers(folder):
    async with running(folder, coordinators=1, shards=1, settings=SETTINGS) as cluster:
        addresses = [cluster.gateway_address(1), cluster.gateway_address(2)]
        async with AsyncClient(*addresses, timeout_ms=TIMEOUT_MS) as client:
            await client.create_table("queues", tags=True)
            with closing(WorkerProcesses(addresses, folder / "workers.log")) as workers:

                async def all_consume():
                    return await client.table("queues").count("!q{") == WORKERS * len(QUEUES)  # their leases

                await until(all_consume, "the workers have started")
                yield cluster, client, workers


async def drain(client, workers):
    async def is_empty():
        workers.check_alive()
        return not any([await client.table("queues").count(f"!q{{{name}}}b/", limit=1) for name in QUEUES])

    await until(is_empty, "all jobs are acknowledged", DRAIN_S)


class QueueFaults:
    def __init__(self, cluster, workers):
        self._cluster, self._workers, self._random = cluster, workers, Random(SEED)

    def schedule(self):
        for number, shards in enumerate(SHARD_COUNTS):
            gateway = partial(self._restart, ("gateway", "gateway-2")[number % 2])
            faults = [self._kill_worker, self._pause_worker, gateway, partial(self._reshard_and_kill_leader, shards)]
            yield from self._random.sample(faults, len(faults))

    async def _kill_worker(self):
        self._workers.replace_oldest()

    async def _pause_worker(self):
        process = self._workers.running[0]
        process.send_signal(signal.SIGSTOP)
        await asyncio.sleep(1.5 * LEASE_MS / 1_000)
        process.send_signal(signal.SIGCONT)

    async def _restart(self, name):
        self._cluster.kill(name)
        await asyncio.sleep(self._random.uniform(0, 2))
        await self._cluster.command("start", name)

    async def _reshard_and_kill_leader(self, shards):
        admin = self._cluster.admin

        async def leader():
            return self._random.choice((await admin("GET", "/admin/tables/queues"))[1]["shards"])["leader"]

        async def accepted():
            answer = await admin("POST", "/admin/tables/queues/shards", {"num_shards": shards})
            return answer[0] == 200 and answer

        victim = await until(leader, "the table has a leader")
        answer = await until(accepted, f"the table changes to {shards} shards")
        began_s = time.monotonic()
        await asyncio.sleep(self._random.uniform(0, 0.6))
        await self._restart(victim)
        assert (await operation_ends(self._cluster, answer, RESHARD_S))["status"] == "DONE"
        took_s = time.monotonic() - began_s
        jobs = self._workers.events()["first delivery"]
        print(f"{time.strftime('%X')} resharded in {took_s:.0f} s, after {jobs} jobs", flush=True)


async def produce(client, jobs):
    """Each commit also counts its jobs in another table."""

    async def order(batch, t):
        await t.increment("enqueued", len(batch))
        for name, value, options in batch:
            t.enqueue(client.queue(name, dict, attempts_max=100), value, **options)

    for start in range(0, len(jobs), JOBS_PER_ORDER):
        await client.transact(partial(order, jobs[start : start + JOBS_PER_ORDER]))


def draw_job(random, number):
    """Its effect is in the queue's own shard, or in another table."""
    name = random.choice(QUEUES)
    value = {"table": random.choice(("queues", "default")), "key": f"effect/{{{name}}}{number}"}
    return name, value, {"priority": random.randint(-1, 1), "delay_ms": random.choice((0, 0, 0, 500))}


async def test_each_effect_happens_once_through_kills_and_splits(tmp_path):
    random, effects = Random(SEED), {}
    jobs = [draw_job(random, number) for number in range(JOBS)]
    async with cluster_with_workers(tmp_path) as (cluster, client, workers):
        faults = list(QueueFaults(cluster, workers).schedule())
        for number, fault in enumerate(faults):
            share = jobs[number :: len(faults)]
            await produce(client, share[::2])  # so the workers are busy when the fault begins
            await asyncio.gather(produce(client, share[1::2]), fault())
        await drain(client, workers)
        workers.close()
        for table in ("queues", "default"):
            effects |= {row.key.decode(): int(row.value) async for row in client.table(table).scan("effect/")}
        assert not {value["key"] for _, value, _ in jobs} ^ effects.keys()
        assert not {key: times for key, times in effects.items() if times != 1}
        assert int((await client.get("enqueued")).value) == JOBS
        assert not [row.key async for row in client.table("queues").scan("!q{") if b"}c/" not in row.key]
        await check_agrees(cluster)
    events = workers.events()
    redelivered, stale = events["redelivery"], events["stale acknowledgement"]
    print(f"{JOBS} jobs took effect once: {len(faults)} faults, {redelivered} redeliveries, {stale} stale acks")
    assert redelivered


def grouped_jobs(random):
    """Each commit has one job for each of several groups, and the next commit has their next jobs."""
    jobs = []
    for first in range(0, GROUP_JOBS // JOBS_PER_GROUP, JOBS_PER_ORDER):
        groups = [(random.choice(QUEUES), random.choice(("queues", "default"))) for _ in range(JOBS_PER_ORDER)]
        for step in range(JOBS_PER_GROUP):
            for number, (name, table) in enumerate(groups, first):
                value = {"table": table, "key": f"effect/{{{name}}}{number}", "step": step}
                jobs.append((name, value, {"group": f"customer-{number}"}))
    return jobs


async def test_groups_keep_their_order_through_kills_and_splits(tmp_path, monkeypatch):
    random = Random(SEED)
    jobs = grouped_jobs(random)
    monkeypatch.setattr(SharedQueueState, "next_position", lambda *_: (random.randrange(1 << 41), 0))  # wrong clocks
    effects = {}
    async with cluster_with_workers(tmp_path) as (cluster, client, workers):
        faults = list(QueueFaults(cluster, workers).schedule())
        halves = 2 * len(faults)
        shares = [jobs[len(jobs) * part // halves : len(jobs) * (part + 1) // halves] for part in range(halves)]
        for number, fault in enumerate(faults):
            await produce(client, shares[2 * number])
            await asyncio.gather(produce(client, shares[2 * number + 1]), fault())
        await drain(client, workers)

        async def has_only_leases():
            return not [row.key async for row in client.table("queues").scan("!q{") if b"}c/" not in row.key]

        await until(has_only_leases, "the rows of the groups are gone")
        workers.close()
        for table in ("queues", "default"):
            effects |= {row.key.decode(): row.value.split() async for row in client.table(table).scan("effect/")}
        await check_agrees(cluster)
    in_order = [b"%d" % step for step in range(JOBS_PER_GROUP)]
    events = workers.events()
    assert effects.keys() == {value["key"] for _, value, _ in jobs}
    assert not {key: steps for key, steps in effects.items() if steps != in_order}
    assert not events["overlap"]
    redelivered = events["redelivery"]
    print(f"{len(jobs)} jobs in {len(effects)} groups ran in order: {len(faults)} faults, {redelivered} redeliveries")
    assert redelivered


async def test_job_that_outlasts_its_lease_runs_once(tmp_path):
    async with cluster_with_workers(tmp_path) as (_, client, workers):
        await client.queue(QUEUES[0], dict).put({"table": "default", "key": "long", "work_s": 10 * LEASE_MS / 1_000})
        await drain(client, workers)
        assert int((await client.get("long")).value) == 1
    assert workers.events() == {"first delivery": 1}
    print("a job of ten leases ran once")
