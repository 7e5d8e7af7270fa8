"""The servers' CPU time for the queries of a list page, compared with a page of 20 rows.

Three nodes, articles of 2 KB, and one query at a time. Each ratio compares rounds that ran one after the other.
"""

from __future__ import annotations

import asyncio
import random
import tempfile
from argparse import Namespace
from collections.abc import Sequence
from pathlib import Path

from flotta import AnyOf, AsyncClient, AsyncScan, AsyncTable, IndexField

from bench.commands import command_parser
from bench.harness.systems import Flotta, flotta
from bench.throughput.indexes import PAGE_ROWS, alternate, print_ratio

AUTHORS = 500
FOLLOWED = 200
COUNT_LIMIT = 1_000
CHUNK_ROWS = 500
PAGE = f"page of {PAGE_ROWS}"


class Articles:
    """A table, and the queries that are measured on it. Each checks its result."""

    def __init__(self, table: AsyncTable[bytes], rows: int) -> None:
        rng = random.Random(1)
        followed = set(rng.sample(range(AUTHORS), FOLLOWED))
        self._table = table
        self._rows = rows
        self._authors = [rng.randrange(AUTHORS) for _ in range(rows)]
        self._newest = range(rows)[::-1]
        self._feed = [number for number in self._newest if self._authors[number] in followed]
        self._followed = AnyOf(f"author-{author}" for author in followed)
        self._by_time = table.index("by_time")
        self._by_author = table.index("by_author")

    async def fill(self) -> None:
        await self._table.create_index("by_time", [IndexField("time", int)])
        await self._table.create_index("by_author", [IndexField("author", str), IndexField("time", int)])
        for first in range(0, self._rows, CHUNK_ROWS):
            numbers = range(first, min(first + CHUNK_ROWS, self._rows))
            rows = {_key(number): self._article(number) for number in numbers}
            await self._table.put_many(rows, atomic=False, timeout_ms=60_000)

    async def page(self) -> None:
        await _check_page(self._by_time.scan(reverse=True, limit=PAGE_ROWS), self._newest)

    async def middle_page(self) -> None:
        offset = self._rows // 2
        await _check_page(self._by_time.scan(reverse=True, limit=PAGE_ROWS, offset=offset), self._newest[offset:])

    async def feed(self) -> None:
        await _check_page(self._by_author.scan(self._followed, reverse=True, limit=PAGE_ROWS), self._feed)

    async def count(self) -> None:
        _check(await self._by_time.count(), self._rows)

    async def count_to_limit(self) -> None:
        _check(await self._by_time.count(limit=COUNT_LIMIT), min(self._rows, COUNT_LIMIT))

    async def count_feed(self) -> None:
        _check(await self._by_author.count(self._followed), len(self._feed))

    def _article(self, number: int) -> bytes:
        body = random.randbytes(1_000).hex().encode()
        return b'{"author": "author-%d", "time": %d, "body": "%s"}' % (self._authors[number], number, body)


def _key(number: int) -> bytes:
    return b"article-%08d" % number


async def _check_page(scan: AsyncScan[bytes], numbers: Sequence[int]) -> None:
    _check([entry.key async for entry in scan], [_key(number) for number in numbers[:PAGE_ROWS]])


def _check(result: object, expected: object) -> None:
    if result != expected:
        raise SystemExit(f"error: a query returned {result} instead of {expected}")


async def _measure(target: Flotta, shards: int, given: Namespace) -> None:
    async with AsyncClient(target.address, timeout_ms=30_000) as client:
        name = f"articles-{shards}"
        await client.create_table(name, shards=shards)
        articles = Articles(client.table(name), given.rows)
        await articles.fill()
        queries = {
            f"count of {given.rows:,}": articles.count,
            f"count up to {COUNT_LIMIT:,}": articles.count_to_limit,
            f"page at offset {given.rows // 2:,}": articles.middle_page,
            f"newest {PAGE_ROWS} of {FOLLOWED} authors": articles.feed,
            f"count for {FOLLOWED} authors": articles.count_feed,
        }
        print(f"shards: {shards}")
        rounds = await alternate(target, {PAGE: articles.page} | queries, 1, given)
        for query in queries:
            print_ratio(rounds, query, PAGE, "cpu_us")


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("--rows", type=int, default=10_000, help="of each table")
    parser.add_argument("--shards", type=int, nargs="+", default=[1, 8], help="measures a table for each number")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.5, help="the length of a round")
    given = parser.parse_args(words)
    with tempfile.TemporaryDirectory() as folder, flotta(Path(folder), shards=1) as target:
        for shards in given.shards:
            asyncio.run(_measure(target, shards, given))
