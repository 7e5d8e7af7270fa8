"""The limits of queues."""

from __future__ import annotations

import asyncio
import os
import re
import time
from datetime import timedelta
from pathlib import Path
from statistics import median

from flotta import InvalidArgumentError, PayloadTooLargeError, Schedule
from flotta_cluster.queue_rows import BODY_BYTES_MAX

from tests.campaigns.limits.limit_checks import MIB, Layout, check, for_each, refused
from tests.harness.cluster.process_cluster import until
from tests.harness.queues.frozen_consumers import QUEUE, TIMEOUT_MS, consumer_processes

SMALL_MEMORY_MIB = 80
CONSUMERS = 60
PRODUCERS = 4
BATCH_JOBS = 1_000
TIMED_CALLS = 9
DAY_MS = 86_400_000


async def drain(queue, **options):
    values = []
    async with queue.consume(**options) as consumer:
        while jobs := await consumer.take(1_000, timeout_ms=0):
            values += [job.value for job in jobs]
            assert await consumer.ack(jobs) == []
    return values


@check("queue name")
async def queue_name(target, size):
    queue = target.client.queue("n" * size)
    await queue.put("job")
    assert await drain(queue) == [b"job"]
    with refused(size):
        target.client.queue("n" * (size + 1))
    return "as stated"


@check("job")
async def job_size(target, size):
    queue, body = target.client.queue("size"), os.urandom(size)
    await queue.put(body)
    with refused(size, PayloadTooLargeError):
        await queue.put(body + b"!")
    assert await drain(queue) == [body]
    return "as stated"


@check("job delay")
async def job_delay(target, days):
    queue, delay_ms = target.client.queue("delay"), days * 86_400_000
    job_id = await queue.put("job", delay_ms=delay_ms)
    with refused(delay_ms):
        await queue.put("job", delay_ms=delay_ms + 1)
    assert await drain(queue) == []
    job = await queue.get(job_id)
    assert job.due_ms - job.enqueued_ms == delay_ms
    return "as stated, without waiting for it"


async def check_schedule_limit(target, limit, at_limit, beyond):
    queue = target.client.queue("schedules")
    usual = {"name": "yearly", "cron": "0 0 1 1 *", "value": "job"}
    assert await queue.schedule(**usual | at_limit)
    with refused(limit, PayloadTooLargeError if "value" in beyond else InvalidArgumentError):
        await queue.schedule(**usual | beyond)
    (stored,) = await queue.schedules()
    assert await queue.unschedule(stored.name)
    return "as stated"


@check("schedule name")
async def schedule_name(target, size):
    return await check_schedule_limit(target, size, {"name": "n" * size}, {"name": "n" * (size + 1)})


@check("cron expression")
async def cron_expression(target, size):
    cron = "0 0 1 1 *".rjust(size, "0")
    return await check_schedule_limit(target, size, {"cron": cron}, {"cron": "0" + cron})


@check("set of schedules")
async def schedule_set(target, count):
    queue = target.client.queue("schedule-set")
    schedules = [Schedule(str(number), "@yearly", "job") for number in range(count + 1)]
    assert await queue.set_schedules(schedules[:count])
    with refused(count):
        await queue.set_schedules(schedules)
    assert len(await queue.schedules()) == count
    assert await queue.set_schedules([])
    return "as stated"


@check("scheduled job")
async def scheduled_job(target, size):
    return await check_schedule_limit(target, size, {"value": bytes(size)}, {"value": bytes(size + 1)})


@check("catch-up of a schedule")
async def schedule_catch_up(target, days):
    limit_ms = days * 86_400_000
    return await check_schedule_limit(target, limit_ms, {"catch_up_ms": limit_ms}, {"catch_up_ms": limit_ms + 1})


@check("deduplication key")
async def job_dedup(target, size):
    queue = target.client.queue("d" * 200)
    for value in ("first", "second"):
        await queue.put(value, dedup="k" * size)
    with refused(size):
        await queue.put("job", dedup="k" * (size + 1))
    assert await drain(queue) == [b"first"]
    return "as stated"


@check("jobs per put_many")
async def job_batch(target, count, size):
    queue, bodies = target.client.queue("batch"), [os.urandom(size // count) for _ in range(count)]
    await queue.put_many(bodies)
    with refused(count):
        await queue.put_many(["job"] * (count + 1))
    assert await drain(queue) == bodies
    return "as stated"


@check("group name")
async def job_group(target, size):
    queue = target.client.queue("g" * 200)
    await queue.put_many(["first", "second"], group="g" * size)
    with refused(size):
        await queue.put("job", group="g" * (size + 1))
    assert await drain(queue) == [b"first", b"second"]
    return "as stated"


@check("jobs per put_many with a group")
async def job_group_batch(target, count):
    queue = target.client.queue("group-batch")
    bodies = [b"%d" % number for number in range(count)]
    await queue.put_many(bodies, group="g" * 255)
    with refused(count):
        await queue.put_many(["job"] * (count + 1), group="g")
    assert await drain(queue) == bodies
    return "as stated"


@check("jobs per take")
async def job_take(target, count, size):
    queue = target.client.queue("take")
    await queue.put_many(["job"] * count + [bytes(size // 2)] * 3)
    async with queue.consume() as consumer:
        batches = [await consumer.take(count, timeout_ms=0) for _ in range(3)]
        assert list(map(len, batches)) == [count, 2, 1]
        with refused(count):
            await consumer.take(count + 1)
    return "as stated"


@check("rate limit", gap="the limit is stored, but not reached")
async def queue_rate(target, jobs, days):
    queue = target.client.queue("rate")
    await queue.limit(rate=f"{jobs}/{days}d")
    for limit, rate in ((jobs, f"{jobs + 1}/s"), (f"to {days}d", f"1/{days + 1}d")):
        with refused(limit):
            await queue.limit(rate=rate)
    await queue.put("job")
    assert await drain(queue) == [b"job"]
    return "as stated"


@check("running limit")
async def queue_running(target, jobs):
    queue = target.client.queue("running")
    with refused(jobs):
        await queue.limit(running=jobs + 1)
    held = []  # a job that is garbage-collected would be retried
    async with queue.consume() as consumer:
        for _ in range(jobs // 1_000):
            await queue.put_many([b""] * 1_000)
            held += await consumer.take(1_000)
        assert len(held) == jobs
        await queue.limit(running=jobs)
        await queue.put("waiting")
        assert await drain(queue) == []
        await held[0].ack()
        assert await drain(queue) == [b"waiting"]
    return "as stated"


@check("consumer lease")
async def job_lease(target, shortest_ms, hours):
    queue = target.client.queue("lease")
    for lease_ms, step in ((shortest_ms, -1), (timedelta(hours=hours) // timedelta(milliseconds=1), 1)):
        await queue.put("job")
        assert await drain(queue, lease_ms=lease_ms) == [b"job"]
        with refused(lease_ms):
            queue.consume(lease_ms=lease_ms + step)
    return "as stated"


@check("error of a job")
async def job_error(target, size):
    queue = target.client.queue("error")
    await queue.put("job")
    async with queue.consume() as consumer:
        await consumer.bury(await consumer.take(), error="e" * (size + 1))
    assert [job.error for job in await queue.dead()] == ["e" * size]
    return "as stated"


async def median_ms(call):
    times_ms = []
    for _ in range(TIMED_CALLS):
        began_s = time.monotonic()
        await call()
        times_ms.append((time.monotonic() - began_s) * 1000)
    return median(times_ms)


async def time_stats_and_takes(queue, consumer, **expected):
    """Adds as many jobs as it takes, so the expected counts stay."""

    async def count():
        stats = await queue.stats()
        assert {state: getattr(stats, state) for state in expected} == expected and not stats.partial, stats

    async def take():
        await queue.put("job")
        (job,) = await consumer.take(1)
        await job.ack()

    began_s = time.monotonic()
    await queue.stats()
    first_ms = (time.monotonic() - began_s) * 1000
    stats_ms = await median_ms(count)
    return f"stats {stats_ms:.0f} ms (the first {first_ms:.0f}), put, take and ack {await median_ms(take):.0f} ms"


@check("jobs in a queue", Layout())
async def queue_length(target, count):
    queue = target.client.queue("long")
    batches = range(count // BATCH_JOBS)
    results = {}
    async with queue.consume() as consumer:
        await for_each(lambda _: queue.put_many(["job"] * BATCH_JOBS), batches, PRODUCERS)
        results["ready"] = await time_stats_and_takes(queue, consumer, ready=count, delayed=0)
        for _ in batches:
            assert await consumer.ack(await consumer.take(BATCH_JOBS)) == []
        results["finished"] = await time_stats_and_takes(queue, consumer, ready=0, delayed=0)
        for number in batches:
            await queue.put_many(["job"] * BATCH_JOBS, delay_ms=DAY_MS + number)
            assert await consumer.take(BATCH_JOBS, timeout_ms=0) == []  # which sorts the new jobs by due time
        results["delayed"] = await time_stats_and_takes(queue, consumer, ready=0, delayed=count)
    return "; ".join(f"all {state}: {times}" for state, times in results.items())


def peak_bytes(pid):
    """The most resident memory that a process has had, as the kernel has recorded it."""
    return int(re.search(r"VmHWM:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())[1]) << 10


@check("memory with the largest jobs", Layout(nodes=3, memory=f"{SMALL_MEMORY_MIB}MiB"))
async def job_memory(target, node_extra_bytes, gateway_bytes):
    """Consumers freeze while they wait, win jobs that they do not read, and resume together. This happens twice."""
    cluster = target.cluster
    queue = target.client.queue(QUEUE)
    body = os.urandom(BODY_BYTES_MAX)

    async def is_idle():
        stats = await queue.stats(timeout_ms=TIMEOUT_MS)
        assert stats.dead == 0
        return stats.consumers >= CONSUMERS and stats.ready + stats.delayed + stats.running == 0

    async with consumer_processes(cluster.gateway_address(), CONSUMERS) as consumers:
        await until(is_idle, "all consumers wait", 120)
        for _ in range(2):
            await asyncio.sleep(1)  # for their next takes
            consumers.freeze()
            await for_each(lambda _: queue.put(body, timeout_ms=TIMEOUT_MS), range(2 * CONSUMERS), PRODUCERS)
            assert (await queue.stats(timeout_ms=TIMEOUT_MS)).running > 0
            consumers.resume()
            await until(is_idle, "all jobs are acknowledged", 300)
    node_peak = max(peak_bytes(cluster.pid(f"node-{number}")) for number in range(1, cluster.nodes + 1))
    gateway_peak = peak_bytes(cluster.pid("gateway"))
    peaks = f"peaks of {node_peak // MIB} MiB at a node and {gateway_peak // MIB} MiB at the gateway"
    assert node_peak <= SMALL_MEMORY_MIB * MIB + node_extra_bytes, peaks
    assert gateway_peak <= gateway_bytes, peaks
    return f"{CONSUMERS} consumers that freeze and resume, with {peaks}"
