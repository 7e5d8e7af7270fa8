"""Watches, live copies and locks, through the SDK."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractContextManager, AsyncExitStack
from typing import Any

from flotta import AsyncClient, AsyncWatch
from pydantic import TypeAdapter

from bench.features.cases import TIMEOUT_S, Cases, EtcdCases, FlottaCases, RedisCases, expect
from bench.features.inputs import Order

USUAL_READS = 20_000
USUAL_LOCKS = 100
STALENESS_MS = 5_000


class Watchers(Cases, ABC):
    @abstractmethod
    async def put_and_watch(self, watchers: int, puts: int) -> list[int]:
        """Time the puts until all watchers have them. Returns how many each has received."""

    def _watch(self, watchers: int, usual_puts: int) -> None:
        puts = self.inputs.size(usual_puts)
        expect(asyncio.run(asyncio.wait_for(self.put_and_watch(watchers, puts), TIMEOUT_S)), [puts] * watchers)

    def time_1_watcher(self) -> None:
        self._watch(1, 200)

    def time_200_watchers(self) -> None:
        self._watch(200, 20)


def _time_reads(cases: Cases, read: Callable[[str], object]) -> None:
    order = cases.orders[0]
    reads = cases.inputs.size(USUAL_READS)
    with cases.timed(reads, "reads"):
        for _ in range(reads):
            last = read(order.id)
    expect(last, order)


def _time_locks(cases: Cases, lock: Callable[[str], AbstractContextManager[object]]) -> None:
    """A lock raises if it is not acquired, or is lost."""
    count = cases.inputs.size(USUAL_LOCKS)
    with lock("warm-up"):
        pass
    with cases.timed(count, "locks"):
        for number in range(count):
            with lock(f"invoice-{number}"):
                pass


class OnFlotta(Watchers, FlottaCases):
    async def put_and_watch(self, watchers: int, puts: int) -> list[int]:
        async def receive(watch: AsyncWatch[bytes]) -> int:
            rows = 0
            while rows < puts and (change := await watch.next()) is not None:
                rows += len(change.rows)
            return rows

        value = self.inputs.value()
        async with AsyncClient(self.url(), token="") as client, AsyncExitStack() as stack:
            table = client.table("watched")
            watches = [await stack.enter_async_context(table.watch("w")) for _ in range(watchers)]
            with self.timed(puts, "puts"):
                received = asyncio.gather(*map(receive, watches))
                for number in range(puts):
                    await table.put(f"w{number}", value)
                return await received

    def _watch(self, watchers: int, usual_puts: int) -> None:
        self.new_table("watched")
        super()._watch(watchers, usual_puts)

    def time_live_start(self) -> None:
        table = self.filled_table("copied")
        with self.timed(len(self.pairs), "rows"), table.live() as live:
            count = len(live)
        expect(count, len(self.pairs))

    def _read_live(self, **options: Any) -> None:
        table = self.new_table("copied", Order)
        table.put(self.orders[0].id, self.orders[0])
        with table.live(**options) as live:
            _time_reads(self, live.get)

    def time_live_get(self) -> None:
        self._read_live()

    def time_live_get_bounded(self) -> None:
        self._read_live(max_staleness_ms=STALENESS_MS)

    def time_lock(self) -> None:
        _time_locks(self, self.client.lock)


class OnEtcd(Watchers, EtcdCases):
    async def put_and_watch(self, watchers: int, puts: int) -> list[int]:
        import grpc.aio

        async def receive(stream: Any) -> int:
            events = 0
            while events < puts:
                events += len((await stream.read()).events)
            return events

        pb, services = self.protos
        value = self.inputs.value()
        async with grpc.aio.insecure_channel(self.server.address) as channel:
            kv = services.KVStub(channel)
            streams = [services.WatchStub(channel).Watch() for _ in range(watchers)]
            for stream in streams:
                await stream.write(pb.WatchRequest(create_request=pb.RangeRequest(key=b"w", range_end=b"x")))
                await stream.read()  # its confirmation
            with self.timed(puts, "puts"):
                received = asyncio.gather(*map(receive, streams))
                for number in range(puts):
                    await kv.Put(pb.PutRequest(key=b"w%d" % number, value=value))
                return await received


class OnRedis(RedisCases):
    def time_live_start(self) -> None:
        for batch in self.inputs.batches(self.pairs):
            self.redis.hset("copied", mapping=dict(batch))
        with self.timed(len(self.pairs), "rows"):
            count = len(self.redis.hgetall("copied"))
        expect(count, len(self.pairs))

    def time_lock(self) -> None:
        _time_locks(self, lambda name: self.redis.lock(name, timeout=60))


class InDict(Cases):
    """Like a live copy, it decodes a row for each read, so that no caller can change another's object."""

    def time_live_get(self) -> None:
        rows = dict(self.pairs[:1])
        decode = TypeAdapter(Order).validate_json
        _time_reads(self, lambda key: decode(rows[key]))

    time_live_get_bounded = time_live_get


SYSTEMS: dict[str, type[Cases]] = {"flotta": OnFlotta, "etcd": OnEtcd, "Redis": OnRedis, "dict": InDict}
