"""Bookings that query an index in their transaction ÷ the same with a `t.get`.

Three nodes, and the SDK's defaults. Every booking is for another room, so nothing conflicts. Both kinds write the same
row to a table with the same index. Each ratio compares rounds that ran one after the other.
"""

from __future__ import annotations

import asyncio
import tempfile
from argparse import Namespace
from collections.abc import Sequence
from functools import partial
from itertools import count
from pathlib import Path

from flotta import AsyncClient, AsyncTable, AsyncTransaction, IndexField

from bench.commands import command_parser
from bench.harness.systems import Flotta, flotta
from bench.throughput.cross_shard import CALLERS
from bench.throughput.indexes import alternate, print_ratio

INDEX = "by_room"
FIELDS = [IndexField("room", int), IndexField("day", int)]
DAY = 1
BY_QUERY = "bookings with a query"
BY_KEY = "bookings with a get"


def _key(room: int) -> bytes:
    return b"booking-%09d" % room


def _booking(room: int) -> bytes:
    return b'{"room": %d, "day": %d, "guest": "ann"}' % (room, DAY)


async def _book_by_query(room: int, t: AsyncTransaction[bytes]) -> None:
    if await t.index(INDEX).count(room, DAY) == 0:
        t.put(_key(room), _booking(room))


async def _book_by_key(room: int, t: AsyncTransaction[bytes]) -> None:
    if await t.get(_key(room)) is None:
        t.put(_key(room), _booking(room))


class Bookings:
    def __init__(self, table: AsyncTable[bytes]) -> None:
        self._table = table
        self._rooms = count()

    async def book_by_query(self) -> None:
        await self._table.transact(partial(_book_by_query, next(self._rooms)))

    async def book_by_key(self) -> None:
        await self._table.transact(partial(_book_by_key, next(self._rooms)))

    async def check(self) -> None:
        calls = next(self._rooms)
        if (rows := await self._table.count(timeout_ms=60_000)) != calls:
            raise SystemExit(f"error: {calls:,} calls booked {rows:,} rooms")


async def _measure(target: Flotta, given: Namespace) -> None:
    async with AsyncClient(target.address) as client:
        await client.create_table("bookings", shards=given.shards)
        table = client.table("bookings")
        await table.create_index(INDEX, FIELDS)
        await asyncio.sleep(given.settle_seconds)
        bookings = Bookings(table)
        workloads = {BY_QUERY: bookings.book_by_query, BY_KEY: bookings.book_by_key}
        for callers in (1, CALLERS):
            rounds = await alternate(target, workloads, callers, given)
            print_ratio(rounds, BY_QUERY, BY_KEY, "rate")
            print_ratio(rounds, BY_QUERY, BY_KEY, "cpu_us")
        await bookings.check()


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("--shards", type=int, default=1, help="of the table")
    parser.add_argument("--settle-seconds", type=float, default=65, help="writes cost more in a leader's first minute")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.5, help="the length of a round")
    given = parser.parse_args(words)
    with tempfile.TemporaryDirectory() as folder, flotta(Path(folder), shards=1) as target:
        asyncio.run(_measure(target, given))
