"""Counts ranges of a table and of its index, while rows are added, moved and deleted. A ledger has the right results.

Replicas remember counts by blocks of 256 keys. Each shard has several, and a write changes few, so most counts add up
remembered blocks. A block that has missed a write gives a wrong count.
"""

import asyncio
from random import Random

from flotta import IndexField

from tests.campaigns.endurance.count_ledger import CountLedger

STOCK = "stock"
KEYS = [f"item/{number:04}" for number in range(3_000)]
SHELVES = 4
KEYS_PER_WRITE = 3
WRITE_PAUSE_S = 0.3
COUNT_PAUSE_S = 0.5


class StockCounts:
    def __init__(self, client, calls, stop):
        self.ledger = CountLedger()
        self._client = client
        self._table = client.table(STOCK, dict)
        self._calls = calls
        self._stop = stop
        self._random = Random(2)

    async def open(self):
        await self._client.create_table(STOCK, shards=2)
        await self._table.create_index("by_shelf", [IndexField("shelf", "int")])
        for first in range(0, len(KEYS), 500):
            await self._put_many(KEYS[first : first + 500])

    async def write(self):
        writes = (self._put, self._put_many, self._delete, self._delete_range, self._replace)
        while not self._stop.is_set():
            first = self._random.randrange(len(KEYS) - KEYS_PER_WRITE)
            with self._calls.attempt("writes under counts"):
                await self._random.choice(writes)(KEYS[first : first + KEYS_PER_WRITE])
            await asyncio.sleep(WRITE_PAUSE_S)

    async def count(self):
        while not self._stop.is_set():
            with self._calls.attempt("counts"):
                await self._check_range(*sorted(self._random.sample(KEYS, 2)))
            with self._calls.attempt("counts"):
                await self._check_shelf(self._random.randrange(SHELVES))
            await asyncio.sleep(COUNT_PAUSE_S)

    async def check(self):
        """All rows and index entries, after the programs have stopped."""
        await self._check_range("item/", "item0")
        for shelf in range(SHELVES):
            await self._check_shelf(shelf)

    async def _check_range(self, start, end):
        self.ledger.begin_count()
        counted = await self._table.count(start=start, end=end)
        self.ledger.check(f"keys from {start} to {end}", counted, lambda key, _: start <= key < end)

    async def _check_shelf(self, shelf):
        self.ledger.begin_count()
        counted = await self._table.index("by_shelf").count(shelf)
        self.ledger.check(f"shelf {shelf}", counted, lambda _, value: value == shelf)

    async def _put(self, keys):
        shelf = self._random.randrange(SHELVES)
        with self.ledger.writing({keys[0]: shelf}):
            await self._table.put(keys[0], {"shelf": shelf})

    async def _put_many(self, keys):
        shelves = {key: self._random.randrange(SHELVES) for key in keys}
        with self.ledger.writing(shelves):
            await self._table.put_many({key: {"shelf": shelf} for key, shelf in shelves.items()})

    async def _delete(self, keys):
        with self.ledger.writing({keys[0]: None}):
            await self._table.delete(keys[0])

    async def _delete_range(self, keys):
        with self.ledger.writing(dict.fromkeys(keys[:-1])):
            await self._table.delete_range(start=keys[0], end=keys[-1])

    async def _replace(self, keys):
        shelf = self._random.randrange(SHELVES)

        async def replace_item(t):
            t.delete(keys[0])
            t.put(keys[1], {"shelf": shelf})

        with self.ledger.writing({keys[0]: None, keys[1]: shelf}):
            await self._table.transact(replace_item)
