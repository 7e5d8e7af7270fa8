"""One small call of each kind, for tests of bursts and overload. Each call checks its result."""

from __future__ import annotations

import asyncio
import uuid
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import dataclass

from flotta import AsyncClient, FlottaError

from tests.harness.cluster.dev_process import dev
from tests.harness.cluster.process_cluster import running

POSTS_PER_AUTHOR = 5
LARGE_ROWS = 4
LARGE_BYTES = 3 << 19  # more than a page
LARGE_VALUE = bytes(LARGE_BYTES)
SITES = {"dev": 1, "cluster": 4}  # the shards of each table
KINDS = (
    *("get", "put", "delete", "batch", "scan", "query", "count", "index_count", "snapshot"),
    *("update", "transaction", "queried_transaction", "enqueue", "take", "large_get", "large_put", "large_scan"),
)


@dataclass
class Post:
    author: int
    text: str


@asynccontextmanager
async def filled_site(name, folder, rows):
    """The gateway's address of `flotta dev` or of three nodes, with the tables of `RequestMix`."""
    if name == "dev":
        with dev(folder) as process:
            assert await asyncio.to_thread(process.announced)
            yield await _fill(process.endpoints()["gateway"], SITES[name], rows)
    else:
        async with running(folder, coordinators=1, shards=1, gateways=1) as cluster:
            yield await _fill(cluster.gateway_address(), SITES[name], rows)


async def _fill(address, shards, rows):
    async with AsyncClient(address, timeout_ms=60_000) as client:
        for name in ("posts", "scratch", "large"):
            await client.create_table(name, shards=shards)
        mix = RequestMix(client, rows)
        await mix.posts.create_index("by_author", ["author"])
        for first in range(0, rows, 500):
            numbers = range(first, min(first + 500, rows))
            await mix.posts.put_many({mix.key(n): Post(n % mix.authors, "x" * 2_000) for n in numbers})
        for n in range(LARGE_ROWS):
            await mix.large.put(str(n), LARGE_VALUE)
        await mix.enqueue(0)
    return address


class RequestMix:
    """Has a method for each of `KINDS`, which takes the number of the call. No two calls conflict."""

    def __init__(self, client, rows):
        self.client = client
        self.rows = rows
        self.authors = rows // POSTS_PER_AUTHOR
        self.posts = client.table("posts", Post)
        self.by_author = self.posts.index("by_author")
        self.scratch = client.table("scratch", int)
        self.large = client.table("large")
        self.jobs = client.queue("jobs")

    def key(self, n):
        return f"{n % self.authors}:{n % self.rows}"

    async def outcome(self, kind, n):
        """Either "ok", or the name of the error."""
        try:
            await getattr(self, kind)(n)
        except FlottaError as error:
            return type(error).__name__
        return "ok"

    async def burst(self, kind, calls, at_a_time):
        numbers = iter(range(calls))
        outcomes = Counter()

        async def call_in_turn():
            for n in numbers:
                outcome = await self.outcome(kind, n)
                outcomes[outcome] += 1

        await asyncio.gather(*(call_in_turn() for _ in range(at_a_time)))
        return dict(outcomes)

    async def get(self, n):
        assert (await self.posts.get(self.key(n))).value.author == n % self.authors

    async def put(self, n):
        assert await self.scratch.put(_new_key(), n)

    async def delete(self, n):
        assert await self.scratch.delete(_new_key()) is None

    async def batch(self, n):
        assert len(await self.posts.get_many([self.key(n + step) for step in range(5)])) == 5

    async def scan(self, n):
        assert len([row async for row in self.posts.scan(f"{n % self.authors}:", limit=20)]) == POSTS_PER_AUTHOR

    async def query(self, n):
        author = n % self.authors
        rows = self.by_author.scan(author, reverse=True, limit=20)
        assert [row.value.author async for row in rows] == [author] * POSTS_PER_AUTHOR

    async def count(self, n):
        assert await self.posts.count() == self.rows

    async def index_count(self, n):
        assert await self.by_author.count(n % self.authors) == POSTS_PER_AUTHOR

    async def snapshot(self, n):
        async with self.posts.snapshot() as view:
            assert (await view.get(self.key(n))).value.author == n % self.authors

    async def update(self, n):
        assert await self.scratch.update(_new_key(), lambda old: old + n, default=0) == n

    async def transaction(self, n):
        async def add_to_two(t):
            return await t.increment(_new_key(), n) + await t.increment(_new_key(), n)

        assert await self.scratch.transact(add_to_two) == 2 * n

    async def queried_transaction(self, n):
        async def store_count(t):
            count = await t.index("by_author").count(n % self.authors)
            t.table(self.scratch).put(_new_key(), count)
            return count

        assert await self.posts.transact(store_count) == POSTS_PER_AUTHOR

    async def enqueue(self, n):
        assert await self.jobs.put(b"job")

    async def take(self, n):
        await self.enqueue(n)
        async with self.jobs.consume() as consumer:
            (job,) = await consumer.take(timeout_ms=60_000)
            await job.ack()

    async def large_get(self, n):
        assert len((await self.large.get(str(n % LARGE_ROWS))).value) == LARGE_BYTES

    async def large_put(self, n):
        assert await self.large.put(str(n % LARGE_ROWS), LARGE_VALUE)

    async def large_scan(self, n):
        assert [len(row.value) async for row in self.large.scan(str(n % LARGE_ROWS))] == [LARGE_BYTES]


def _new_key():
    return uuid.uuid4().hex
