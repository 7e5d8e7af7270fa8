"""The queue's workloads, through the SDK. Each acknowledges as many jobs as it enqueues."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from statistics import median
from typing import NamedTuple

from flotta import AsyncConsumer, AsyncJob, AsyncQueue

from bench.harness.systems import Flotta, Target, counter
from bench.throughput.cross_shard import CALLERS, VALUE, Work

DRAIN_S_MAX = 60
BATCH_JOBS = 100
BULK_JOBS, BULK_CALLERS = 1_000, 3
PAUSE_S = 0.005  # lets a take reach the leader before the next job does
IDLE_CONSUMERS = 100
NEW_SHARD_S = 15  # some seconds after its first write, every shard logs its switch to timed request ids
UNRENEWED_LEASE_MS = 3_600_000


class Round(NamedTuple):
    rate: float
    p50_ms: float  # 0 if it is not measured
    server_us: float  # CPU time for each operation
    client_us: float


class Stopwatch:
    def __init__(self, target: Target, client_cpu_s: Callable[[], float] = time.process_time) -> None:
        self._target, self._client_cpu_s = target, client_cpu_s
        self._cpu_s, self._began_s = self._read_cpu_s(), time.perf_counter()

    def _read_cpu_s(self) -> tuple[float, float]:
        return sum(self._target.cpu_s().values()), self._client_cpu_s()

    def seconds(self) -> float:
        return time.perf_counter() - self._began_s

    def stop(self, count: int, times_s: Sequence[float] = (0,)) -> Round:
        cpu_us = [(after - before) / count * 1e6 for before, after in zip(self._cpu_s, self._read_cpu_s(), strict=True)]
        return Round(count / self.seconds(), median(times_s) * 1e3, *cpu_us)


@asynccontextmanager
async def _consumers(queue: AsyncQueue[bytes], count: int, **options: int) -> AsyncIterator[list[AsyncConsumer[bytes]]]:
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(queue.consume(**options)) for _ in range(count)]


async def _take(consumer: AsyncConsumer[bytes], count: int = 1) -> list[AsyncJob[bytes]]:
    if not (jobs := await consumer.take(count, timeout_ms=DRAIN_S_MAX * 1000)):
        raise RuntimeError(f"no job arrived within {DRAIN_S_MAX} s")
    return jobs


async def _finish(consumer: AsyncConsumer[bytes], count: int) -> int:
    jobs = await _take(consumer, count)
    if lost := await consumer.ack(jobs):
        raise RuntimeError(f"{len(lost)} acknowledgements were refused")
    return len(jobs)


async def repeat(target: Target, work: Work, seconds: float, callers: int = CALLERS, pause_s: float = 0) -> Round:
    watch, times_s = Stopwatch(target), list[float]()

    async def caller() -> None:
        while (before_s := watch.seconds()) < seconds:
            await work()
            times_s.append(watch.seconds() - before_s)
            if pause_s:
                await asyncio.sleep(pause_s)

    await asyncio.gather(*(caller() for _ in range(callers)))
    return watch.stop(len(times_s), times_s)


def no_group() -> str:
    return ""


async def single_jobs(
    target: Target, queue: AsyncQueue[bytes], seconds: float, group: Callable[[], str] = no_group
) -> Round:
    """Each caller enqueues a job, takes one and acknowledges it, in three requests."""
    async with _consumers(queue, CALLERS) as consumers:
        await asyncio.gather(*(consumer.take(timeout_ms=0) for consumer in consumers))  # starts their leases
        free = deque(consumers)

        async def cycle() -> None:
            await queue.put(VALUE, group=group())
            await _finish(consumer := free.popleft(), 1)
            free.append(consumer)

        return await repeat(target, cycle, seconds)


async def batched_jobs(
    target: Target, queue: AsyncQueue[bytes], seconds: float, group: Callable[[], str] = no_group
) -> Round:
    """The callers enqueue single jobs. One consumer takes and acknowledges batches, until none is left."""
    watch, sent, finished = Stopwatch(target), 0, 0

    def put() -> Awaitable[object]:
        nonlocal sent
        sent += 1
        return queue.put(VALUE, group=group())

    async with queue.consume() as consumer, asyncio.TaskGroup() as tasks:
        producers = tasks.create_task(repeat(target, put, seconds))
        while finished < sent or not producers.done():
            finished += await (_finish(consumer, BATCH_JOBS) if finished < sent else asyncio.sleep(0, 0))
        return watch.stop(finished)


async def deliveries(target: Target, queue: AsyncQueue[bytes], seconds: float) -> Round:
    """The latency is from the call of `put` until a waiting consumer has the job."""
    watch, times_s = Stopwatch(target), list[float]()

    async def put() -> float:
        await asyncio.sleep(PAUSE_S)
        before_s = watch.seconds()
        await queue.put(VALUE)
        return before_s

    async with queue.consume() as consumer:
        while watch.seconds() < seconds:
            producer = asyncio.create_task(put())
            (job,) = await _take(consumer)
            arrived_s = watch.seconds()
            times_s.append(arrived_s - await producer)
            await job.ack()
        return watch.stop(len(times_s), times_s)


async def lone_takes(target: Target, queue: AsyncQueue[bytes], seconds: float) -> Round:
    """The latency is of the take alone. A put before it and an acknowledgement after it keep the queue's length."""
    watch, times_s = Stopwatch(target), list[float]()
    async with queue.consume() as consumer:
        while watch.seconds() < seconds:
            await queue.put(b"job")
            before_s = watch.seconds()
            (job,) = await _take(consumer)
            times_s.append(watch.seconds() - before_s)
            await job.ack()
        return watch.stop(len(times_s), times_s)


async def in_bulk(step: Callable[[int], Awaitable[object]], jobs: int, seconds_max: float) -> int:
    """Returns how many of the jobs it handled before the time was up."""
    done, until_s = 0, time.monotonic() + seconds_max

    async def caller() -> None:
        nonlocal done
        while (count := min(BULK_JOBS, jobs - done)) and time.monotonic() < until_s:
            done += count
            await step(count)

    await asyncio.gather(*(caller() for _ in range(BULK_CALLERS)))
    return done


async def fill(queue: AsyncQueue[bytes], count: int) -> None:
    await queue.put_many([b"job"] * count, timeout_ms=60_000)


async def drain(queue: AsyncQueue[bytes], count: int) -> None:
    async with queue.consume() as consumer:
        while count:
            count -= await _finish(consumer, count)


async def idle_entries(target: Flotta, queue: AsyncQueue[bytes], seconds: float) -> int:
    """The log entries of the queue's table while consumers wait, whose leases are too long to need a renewal."""

    def applied() -> int:
        pattern = f'flotta_storage_table_applied_entries_total{{table="{queue.table}"}}'
        return max(counter(target.metrics_url(name), pattern) for name in target.pids if name.startswith("node-"))

    async with _consumers(queue, IDLE_CONSUMERS, lease_ms=UNRENEWED_LEASE_MS) as consumers:
        await asyncio.gather(*(consumer.take(timeout_ms=0) for consumer in consumers))
        await asyncio.sleep(min(seconds, NEW_SHARD_S))
        before = applied()
        takes = asyncio.gather(*(consumer.take() for consumer in consumers))
        await asyncio.sleep(seconds)
        after = applied()
        await fill(queue, IDLE_CONSUMERS)
        for (job,) in await asyncio.wait_for(takes, DRAIN_S_MAX):  # they were all still waiting
            await job.ack()
        if applied() == after:
            raise RuntimeError("the metric of applied entries does not count this table")
        return after - before
