"""Producers and consumers, which use the SDK's public interface and report to the checkers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager, suppress
from itertools import count
from typing import Any

import flotta
from flotta import AsyncClient, AsyncConsumer, AsyncJob, AsyncQueue, LeaseLostError
from flotta_sim.clock import stream
from flotta_sim.world import World

from tests.simulation.worlds.queues.checker import (
    ACK,
    BURY,
    RELEASE,
    RETRY,
    SNOOZE,
    TOMORROW_MS,
    TXN_ACK,
    JobGrant,
    JobRecord,
    QueueChecker,
    require,
)
from tests.simulation.worlds.queues.inspections import check_purge, check_stats

FAULTS = (flotta.UnavailableError, flotta.OutcomeUnknownError, flotta.RateLimitedError)
TABLES = DATA_TABLE, QUEUE_TABLE = "default", "queues"
BUSY_QUEUES = ("mail", "images")  # in different shards of two
QUIET_QUEUE = "quiet"
ATTEMPTS_MAX = 3


class QueueWorkload:
    def __init__(self, world: World, *, clocks_jump: bool) -> None:
        self._clocks_jump = clocks_jump
        self._transcript, self._rng = world.transcript, stream(world.seed, "queues/workload")
        self._attempts_max = {name: self._rng.randint(1, ATTEMPTS_MAX) for name in BUSY_QUEUES} | {QUIET_QUEUE: 10}
        self.checkers = {name: QueueChecker(n, world.transcript.count) for name, n in self._attempts_max.items()}
        self.busy_loop: asyncio.AbstractEventLoop | None = None  # of the worker that began the last job
        self._consumers: list[AsyncConsumer[bytes]] = []
        self._is_stopped = False
        self._serials = count(1)
        self._orders: list[bytes] = []  # the bodies of jobs that were enqueued with a row

    def queue(self, client: AsyncClient, name: str) -> AsyncQueue[bytes]:
        return client.queue(name, attempts_max=self._attempts_max[name], backoff_ms=50)

    # --- producers

    def _new_body(self, name: str) -> bytes:
        return b"{%b}%d" % (name.encode(), next(self._serials))

    @contextmanager
    def _enqueuing(self, name: str, options: dict[str, Any]) -> Iterator[bytes]:
        body = self._new_body(name)
        record = self.checkers[name].expect(body, JobRecord(**options))
        try:
            yield body
            record.is_committed = True
        except FAULTS as error:
            record.is_committed = None if isinstance(error, flotta.OutcomeUnknownError) else False
            self._transcript.count("enqueues_failed")
        self._transcript.note(name, f"enqueue of {body!r} {options}: {record.is_committed} {record.job_id}")

    async def put(self, client: AsyncClient, name: str, **options: Any) -> None:
        with self._enqueuing(name, options) as body:
            self.checkers[name].check_put(body, await self.queue(client, name).put(body, **options))

    async def schedule(self, client: AsyncClient, name: str, count: int) -> None:
        """Add jobs for tomorrow, whose ids precede those of most others."""
        options = {"delay_ms": TOMORROW_MS, "priority": 1}
        bodies = [self._new_body(name) for _ in range(count)]
        records = [self.checkers[name].expect(body, JobRecord(**options)) for body in bodies]
        await self.queue(client, name).put_many(bodies, **options)
        for record in records:
            record.is_committed = True
        self._transcript.count("jobs_for_tomorrow", count)

    async def enqueue(self, client: AsyncClient, name: str, table: str = DATA_TABLE, **options: Any) -> None:
        """With a row in `table`. All such transactions increment one key, so some abort after their prepare."""

        async def order(t: Any) -> None:
            await t.increment("orders")
            t.put(b"order/" + body, b"")
            t.enqueue(self.queue(client, name), body, **options)

        with self._enqueuing(name, options | {"is_in_transaction": True}) as body:
            self._orders.append(body)
            await client.table(table).transact(order)
            self._transcript.count("jobs_enqueued_with_rows")

    async def produce(self, client: AsyncClient) -> None:
        rng = self._rng
        name, kind = rng.choice(BUSY_QUEUES), rng.random()
        options = {"delay_ms": rng.choice((0, 0, 0, 30, 400)), "priority": rng.choice((0, 0, -1, 5))}
        if rng.random() < 0.4:
            options |= {"dedup": "key", "dedup_ms": rng.choice((None, None, 300))}
        if kind < 0.08:  # all but the first share a commit
            await asyncio.gather(*(self.put(client, name, **options) for _ in range(3)))
        elif kind < 0.45:
            await self.put(client, name, **options)
        elif kind < 0.9:
            await self.enqueue(client, name, rng.choice(TABLES), **options)
        else:
            with suppress(*FAULTS):
                await self.schedule(client, name, rng.randint(4, 10))

    # --- operators

    async def operate(self, client: AsyncClient) -> None:
        name = self._rng.choice(BUSY_QUEUES)
        (action,) = self._rng.choices(("count", "cancel", "redrive", "purge", "purge dead"), (8, 4, 2, 1.5, 0.5))
        jobs = list(self.checkers[name].state.jobs)
        with suppress(*FAULTS):
            if action == "count":
                await self.count(client, name)
            elif action == "redrive":
                await self.queue(client, name).redrive()
            elif action != "cancel":
                await self.purge(client, name, dead=action == "purge dead")
            elif jobs:
                await self.cancel(client, name, self._rng.choice(jobs))

    async def count(self, client: AsyncClient, name: str) -> None:
        history = self.checkers[name].history
        start = len(history) - 1
        stats = await self.queue(client, name).stats()
        check_stats(stats, history[start:])
        self._transcript.count("stats_compared")

    async def cancel(self, client: AsyncClient, name: str, job_id: str) -> None:
        checker = self.checkers[name]
        job = checker.state.jobs[job_id]
        record = checker.records[job.body]
        record.may_be_cancelled = True
        start = len(checker.history) - 1
        if await self.queue(client, name).cancel(job_id):
            require(record.removed_by == "cancel", f"{job_id} outlived its cancellation")
            return
        states = checker.history[start:]
        was_idle = all(job_id in s.jobs and s.state_of(s.jobs[job_id], s.now_ms) != "running" for s in states)
        require(not was_idle, f"{job.key} was not running, but could not be cancelled")

    async def purge(self, client: AsyncClient, name: str, *, dead: bool = False) -> None:
        checker = self.checkers[name]
        start = len(checker.history) - 1
        checker.purges_running += 1
        try:
            await self.queue(client, name).purge(dead=dead)
        except FAULTS:
            for job in checker.state.jobs.values():  # its last request may still arrive
                checker.records[job.body].may_be_cancelled = True
            raise
        finally:
            checker.purges_running -= 1
        check_purge(checker.history[start:], dead=dead)
        self._transcript.count("purges")

    # --- consumers

    async def consume(self, client: AsyncClient, name: str) -> None:
        rng = self._rng
        options = {"lease_ms": rng.choice((700, 1_400)), "prefetch": rng.choice((1, 3))}
        async with self.queue(client, name).consume(**options, idle_ms=rng.choice((300, 900))) as consumer:
            self._consumers.append(consumer)
            while not self._is_stopped:
                with suppress(flotta.UnavailableError):
                    async with aclosing(aiter(consumer)) as jobs:
                        async for job in jobs:
                            await self._work(client, name, job)
                            if rng.random() < 0.1:
                                break

    def stop_consumers(self) -> None:
        self._is_stopped = True
        for consumer in self._consumers:
            consumer.stop()

    async def _work(self, client: AsyncClient, name: str, job: AsyncJob[bytes]) -> None:
        rng, grant = self._rng, self.receive(name, job)
        self.busy_loop = asyncio.get_running_loop()
        await asyncio.sleep(rng.random() * rng.choice((0, 0.05, 0.05, 0.4)))
        stored = self.checkers[name].state.jobs.get(job.id)
        is_held = stored is not None and stored.row.version == job.token
        require(is_held or not job.is_held or self._clocks_jump, f"{job} is lost, but is_held")
        request = rng.choices((ACK, TXN_ACK, RETRY, RELEASE, SNOOZE, BURY), (4, 6, 3, 1, 1, 0.5))[0]
        if request == TXN_ACK:
            await self.ack_with_effect(client.table(rng.choice(TABLES)), job, grant)
        elif request == ACK and job.token % 3:
            async with job:  # which may defer the acknowledgement, and reports no result
                grant.request = ACK
        elif request == RETRY:
            grant.delay_ms = rng.choice((0, 150))
            await self.settle(grant, RETRY, job.retry(delay_ms=grant.delay_ms))
        elif request == SNOOZE:
            grant.delay_ms = 100
            await self.settle(grant, SNOOZE, job.snooze(grant.delay_ms))
        else:
            await self.settle(grant, request, getattr(job, request)())

    def receive(self, name: str, job: AsyncJob[bytes]) -> JobGrant:
        self._transcript.note(name, f"received {job.value!r}: {job}, token {job.token}")
        return self.checkers[name].check_delivery(job.value, job.id, job.token, job.attempt)

    async def settle(self, grant: JobGrant, request: str, call: Awaitable[None]) -> None:
        grant.request = request
        try:
            await call
            grant.is_confirmed = True
        except LeaseLostError:
            grant.is_confirmed = False
            self._transcript.count("stale_tokens")
        except FAULTS:
            self._transcript.count("settlements_in_doubt")

    async def ack_with_effect(
        self, table: Any, job: AsyncJob[bytes], grant: JobGrant, ready: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """`ready` runs just before the commit."""

        async def complete(t: Any) -> None:
            await t.increment(b"effect/" + job.value)
            t.ack(job)
            if ready is not None:
                await ready()

        await self.settle(grant, TXN_ACK, table.transact(complete))
        if grant.is_confirmed is None:
            async with job:
                raise RuntimeError("the transaction failed")

    async def check_end(self, client: AsyncClient) -> None:
        orders, effects = dict.fromkeys(self._orders, False), dict[bytes, int]()
        for table in TABLES:
            async for row in client.table(table).scan(timeout_ms=30_000):
                kind, _, body = row.key.partition(b"/")
                if kind == b"order":
                    orders[body] = True
                elif kind == b"effect":
                    effects[body] = effects.get(body, 0) + int(row.value)
        for checker in self.checkers.values():
            checker.check_end(orders, effects)
