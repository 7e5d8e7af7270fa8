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

from worlds.queues.checker import ACK, BURY, RELEASE, RETRY, TXN_ACK, JobGrant, JobRecord, QueueChecker, require

FAULTS = (flotta.UnavailableError, flotta.OutcomeUnknownError, flotta.RateLimitedError)
TABLES = DATA_TABLE, QUEUE_TABLE = "default", "queues"
BUSY_QUEUES = ("mail", "images")  # in different shards of two
QUIET_QUEUE = "quiet"
ATTEMPTS_MAX = 3


class QueueWorkload:
    def __init__(self, world: World) -> None:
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

    @contextmanager
    def _enqueuing(self, name: str, options: dict[str, Any]) -> Iterator[bytes]:
        body = b"{%b}%d" % (name.encode(), next(self._serials))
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

    async def enqueue(self, client: AsyncClient, name: str, table: str = DATA_TABLE, **options: Any) -> None:
        """With a row in `table`. All such transactions increment one key, so some abort after their prepare."""

        async def order(t: Any) -> None:
            await t.increment("orders")
            t.put(b"order/" + body, b"")
            t.enqueue(self.queue(client, name), body, **options)

        with self._enqueuing(name, options) as body:
            self._orders.append(body)
            await client.table(table).transact(order)
            self._transcript.count("jobs_enqueued_with_rows")

    async def produce(self, client: AsyncClient) -> None:
        rng = self._rng
        name, kind = rng.choice(BUSY_QUEUES), rng.random()
        options = {"delay_ms": rng.choice((0, 0, 0, 30, 400)), "priority": rng.choice((0, 0, -1, 5))}
        if rng.random() < 0.3:
            options |= {"dedup": "key", "dedup_ms": rng.choice((0, 0, 300))}
        if kind < 0.5:
            await self.put(client, name, **options)
        elif kind < 0.85:
            await self.enqueue(client, name, rng.choice(TABLES), **options)
        else:
            with suppress(*FAULTS):
                await (self._cancel(client, name) if kind < 0.95 else self.queue(client, name).redrive())

    async def _cancel(self, client: AsyncClient, name: str) -> None:
        checker = self.checkers[name]
        if jobs := list(checker.state.jobs.values()):
            record = checker.records[self._rng.choice(jobs).body]
            record.may_be_cancelled = True
            if await self.queue(client, name).cancel(record.job_id):
                require(record.removed_by == "cancel", f"{record.job_id} outlived its cancellation")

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
        require(not job.is_held or (stored and stored.row.version == job.token), f"{job} is lost, but is_held")
        request = rng.choices((ACK, TXN_ACK, RETRY, RELEASE, BURY), (4, 6, 3, 1, 0.5))[0]
        if request == TXN_ACK:
            await self.ack_with_effect(client.table(rng.choice(TABLES)), job, grant)
        elif request == ACK and job.token % 3:
            async with job:  # which may defer the acknowledgement, and reports no result
                grant.request = ACK
        elif request == RETRY:
            grant.delay_ms = rng.choice((0, 150))
            await self.settle(grant, RETRY, job.retry(delay_ms=grant.delay_ms))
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
