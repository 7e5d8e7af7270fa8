"""Programs that put and get with the usual client of a store: Flotta's SDK, grpcio for etcd, and redis-py.

`bench.harness.program_base` has their protocol.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import count, cycle

from flotta import AsyncClient, FlottaError
from flotta import Client as BlockingClient
from flotta_cluster.hashing import shard_index

from bench.clients.lock_programs import TTL_MS, OfEtcd, OfFlotta, OfRedis
from bench.harness.program_base import Program, keys_of, main, put_all
from bench.harness.stats import Load, load_from

OTHER_EACH = 100  # requests
SCANNED = 10
KEYS_OF_SHARDS = 10_000


class OfSdk(OfFlotta):
    """The SDK with its defaults, so each write has a request id."""

    def __init__(self) -> None:
        super().__init__()
        self._connected: AsyncClient | None = None

    @property
    def _client(self) -> AsyncClient:
        if self._connected is None:
            raise RuntimeError("connect() was not called")
        return self._connected

    async def connect(self, address: str) -> None:
        if self._connected is not None:
            await self._connected.close()
        self._connected = AsyncClient(address)
        await self._connected.ping()

    async def put_one(self, key: str, value: bytes) -> None:
        await self._client.put(key, value)

    async def get_one(self, key: str) -> None:
        await self._client.get(key)

    async def put_among_others(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        """Puts, where every hundredth request is a delete, a put with a TTL, a conditional put or a scan."""
        client, numbers = self._client, count(1)

        async def scan(key: bytes, _: bytes) -> None:
            async for _row in client.scan(start=key, limit=SCANNED):
                pass

        others: list[Callable[[bytes, bytes], Awaitable[object]]] = [
            lambda key, _: client.delete(key),
            lambda key, data: client.put(key, data, ttl_ms=TTL_MS),
            lambda key, data: client.put(key, data, if_absent=True),
            scan,
        ]

        async def one(key: bytes, data: bytes) -> None:
            turn, is_put = divmod(next(numbers), OTHER_EACH)
            await (client.put(key, data) if is_put else others[turn % len(others)](key, data))

        return await put_all(one, keys_of(load, calls), bytes.fromhex(value), in_flight)

    async def put_beside(
        self, seconds: float, in_flight: int, value: str, shards: int, lost: int, waiting: int
    ) -> Load:
        """Put to all shards but `lost` for some seconds, while `waiting` other tasks put to that one again and
        again."""
        client, data, times_ms = self._client, bytes.fromhex(value), list[float]()
        keys = keys_of(0, KEYS_OF_SHARDS)
        served = cycle([key for key in keys if shard_index(key, shards) != lost])
        unserved = cycle([key for key in keys if shard_index(key, shards) == lost])

        async def work() -> None:
            while (before_s := time.perf_counter()) < end_s:
                await client.put(next(served), data)
                times_ms.append((time.perf_counter() - before_s) * 1e3)

        async def wait() -> None:
            while True:
                try:
                    await client.put(next(unserved), data)
                except FlottaError:
                    continue  # expected: the shard has no leader
                raise RuntimeError("the shard that should have no leader accepted a put")

        began_s = time.perf_counter()
        end_s = began_s + seconds
        waiters = [asyncio.create_task(wait()) for _ in range(waiting)]
        try:
            async with asyncio.TaskGroup() as tasks:
                for _ in range(in_flight):
                    tasks.create_task(work())
            took_s = time.perf_counter() - began_s
            if ended := [one for one in waiters if one.done()]:
                ended[0].result()
        finally:
            for one in waiters:
                one.cancel()
            await asyncio.gather(*waiters, return_exceptions=True)
        return load_from(times_ms, len(times_ms), took_s)


class OfThreads(Program):
    """The SDK's blocking client, shared by as many threads as there are requests at once."""

    def __init__(self) -> None:
        self._connected: BlockingClient | None = None
        self._known: list[bytes] = []

    @property
    def _client(self) -> BlockingClient:
        if self._connected is None:
            raise RuntimeError("connect() was not called")
        return self._connected

    async def connect(self, address: str) -> None:
        if self._connected is not None:
            self._connected.close()
        self._connected = BlockingClient(address)
        await asyncio.to_thread(self._connected.ping)

    async def put(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        keys, data, client = keys_of(load, calls), bytes.fromhex(value), self._client
        self._known = self._known or keys
        return await asyncio.to_thread(by_threads, lambda key: client.put(key, data), keys, in_flight)

    async def read(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        """STRONG gets of existing keys."""
        keys = [self._known[number % len(self._known)] for number in range(calls)]
        return await asyncio.to_thread(by_threads, self._client.get, keys, in_flight)


def by_threads(call: Callable[[bytes], object], keys: Sequence[bytes], threads: int) -> Load:
    """`threads` threads share the keys."""
    left, times_ms = iter(keys), list[float]()

    def work() -> None:
        for key in left:
            before_s = time.perf_counter()
            call(key)
            times_ms.append((time.perf_counter() - before_s) * 1e3)

    with ThreadPoolExecutor(threads) as pool:
        began_s = time.perf_counter()
        for done in [pool.submit(work) for _ in range(threads)]:
            done.result()
        return load_from(times_ms, len(keys), time.perf_counter() - began_s)


SYSTEMS: Mapping[str, Callable[..., Program]] = {
    "flotta": OfSdk,
    "flotta-threads": OfThreads,
    "etcd": OfEtcd,
    "redis": OfRedis,
}

if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:], SYSTEMS))
