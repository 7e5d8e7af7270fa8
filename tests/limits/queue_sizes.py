"""The limits of queues."""

from __future__ import annotations

import os
from datetime import timedelta

from flotta import PayloadTooLargeError
from limit_checks import check, refused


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
