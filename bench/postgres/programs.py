"""One program, for Flotta's SDK and for PostgreSQL through asyncpg: rows, an index and jobs.

Both decode each row into an `Order`. `bench.harness.program_base` has their protocol.
"""

from __future__ import annotations

import asyncio
import random
import sys
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any

from flotta import AsyncClient, AsyncConsumer, AsyncTransaction

from bench.harness.program_base import Program, main, put_all
from bench.harness.stats import Load

ROWS = 20_000
FILL_ROWS = 1_000
CUSTOMERS = 200
PAGE_ROWS = 20
CALLERS_MAX = 50
NOTE = random.Random(0).randbytes(100).hex()  # brings a row's JSON to 250 bytes
TAKE_MS_MAX = 60_000


@dataclass
class Order:
    customer: str
    number: int
    note: str


def order_of(number: int) -> Order:
    return Order(f"customer-{number % CUSTOMERS:03}", number, NOTE)


def key_of(number: int) -> str:
    return f"order-{number:09}"


class Shop(Program, ABC):
    """Gets and puts use a table without an index. Each operation gets the number of its caller."""

    def __init__(self) -> None:
        self._new_numbers = count(ROWS)
        self._random = random.Random(0)

    @abstractmethod
    async def connect(self, address: str) -> None:
        """Called before each round. The first call stores the rows."""

    @abstractmethod
    async def get_row(self, caller: int, key: str) -> Order: ...

    @abstractmethod
    async def put_row(self, caller: int, key: str, order: Order) -> None: ...

    @abstractmethod
    async def insert_order(self, caller: int, key: str, order: Order) -> None: ...

    @abstractmethod
    async def newest_orders(self, caller: int, customer: str) -> list[Order]: ...

    @abstractmethod
    async def insert_order_and_job(self, caller: int, key: str, order: Order) -> None: ...

    async def insert_order_and_local_job(self, caller: int, key: str, order: Order) -> None:
        """With the queue in the order's shard, if the system has shards."""
        await self.insert_order_and_job(caller, key, order)

    @abstractmethod
    async def pass_job(self, caller: int, order: Order) -> Order:
        """Enqueue a job, take one, and acknowledge it, each durably. Returns the taken one."""

    async def read(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        async def get(caller: int) -> None:
            number = self._random.randrange(ROWS)
            order = await self.get_row(caller, key_of(number))
            if order.number != number:
                raise RuntimeError(f"row {number} is {order}")

        return await repeat(get, calls, in_flight)

    async def put(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        def put(caller: int) -> Awaitable[None]:
            number = self._random.randrange(ROWS)
            return self.put_row(caller, key_of(number), order_of(number))

        return await repeat(put, calls, in_flight)

    async def insert(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        return await self._insert_all(self.insert_order, calls, in_flight)

    async def page(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        async def page(caller: int) -> None:
            customer = order_of(self._random.randrange(CUSTOMERS)).customer
            orders = await self.newest_orders(caller, customer)
            if len(orders) != PAGE_ROWS or orders[0].number <= orders[-1].number:
                raise RuntimeError(f"the newest orders of {customer} are {[order.number for order in orders]}")

        return await repeat(page, calls, in_flight)

    async def order_and_job(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        return await self._insert_all(self.insert_order_and_job, calls, in_flight)

    async def order_and_local_job(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        return await self._insert_all(self.insert_order_and_local_job, calls, in_flight)

    async def job(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        return await repeat(lambda caller: self.pass_job(caller, order_of(caller)), calls, in_flight)

    async def _insert_all(
        self, insert: Callable[[int, str, Order], Awaitable[None]], calls: int, in_flight: int
    ) -> Load:
        def insert_next(caller: int) -> Awaitable[None]:
            number = next(self._new_numbers)
            return insert(caller, key_of(number), order_of(number))

        return await repeat(insert_next, calls, in_flight)


async def repeat(operation: Callable[[int], Awaitable[object]], calls: int, in_flight: int) -> Load:
    free = list(range(in_flight))

    async def call(_key: bytes, _value: bytes) -> None:
        caller = free.pop()
        await operation(caller)
        free.append(caller)

    return await put_all(call, [b""] * calls, b"", in_flight)


async def fill(address: str, numbers: Sequence[int]) -> None:
    """Create Flotta's tables, with these orders."""
    async with AsyncClient(address) as client:
        for name in ("rows", "orders"):
            await client.create_table(name, shards=1)
        for name in ("outbox", "jobs", "shop"):
            await client.create_table(name, shards=1, tags=True)
        for name in ("orders", "shop"):
            await client.table(name, Order).create_index("by_customer", ["customer", "number"])
        for start in range(0, len(numbers), FILL_ROWS):
            orders = {key_of(number): order_of(number) for number in numbers[start : start + FILL_ROWS]}
            for name in ("rows", "orders", "shop"):
                await client.table(name, Order).put_many(orders, atomic=False)


class OnFlotta(Shop):
    """The SDK with its defaults. Each table has one shard."""

    def __init__(self) -> None:
        super().__init__()
        self._client: AsyncClient | None = None
        self._consumers: dict[int, AsyncConsumer[Order]] = {}

    async def connect(self, address: str) -> None:
        if self._client is None:
            await fill(address, range(ROWS))
        await self.close()
        self.open(address)

    def open(self, address: str) -> None:
        client = AsyncClient(address)
        self._client = client
        self._rows = client.table("rows", Order)
        self._orders = client.table("orders", Order)
        self._outbox = client.queue("outbox", Order, table="outbox")
        self._jobs = client.queue("jobs", Order, table="jobs")
        self._shop = client.table("shop", Order)
        self._shop_outbox = client.queue("outbox", Order, table="shop")
        self._by_customer = self._orders.index("by_customer")

    async def close(self) -> None:
        self._consumers.clear()
        if self._client is not None:
            await self._client.close()

    async def get_row(self, caller: int, key: str) -> Order:
        entry = await self._rows.get(key)
        assert entry is not None
        return entry.value

    async def put_row(self, caller: int, key: str, order: Order) -> None:
        await self._rows.put(key, order)

    async def insert_order(self, caller: int, key: str, order: Order) -> None:
        await self._orders.put(key, order)

    async def newest_orders(self, caller: int, customer: str) -> list[Order]:
        return [entry.value async for entry in self._by_customer.scan(customer, reverse=True, limit=PAGE_ROWS)]

    async def insert_order_and_job(self, caller: int, key: str, order: Order) -> None:
        async def place(transaction: AsyncTransaction[Order]) -> None:
            transaction.put(key, order)
            transaction.enqueue(self._outbox, order)

        await self._orders.transact(place)

    async def insert_order_and_local_job(self, caller: int, key: str, order: Order) -> None:
        async def place(transaction: AsyncTransaction[Order]) -> None:
            transaction.put(key, order)
            transaction.enqueue(self._shop_outbox, order)

        await self._shop.transact(place)

    async def pass_job(self, caller: int, order: Order) -> Order:
        if caller not in self._consumers:
            self._consumers[caller] = self._jobs.consume()
        await self._jobs.put(order)
        (job,) = await self._consumers[caller].take(timeout_ms=TAKE_MS_MAX)
        await job.ack()
        return job.value


SCHEMA = """
CREATE TABLE rows (key text PRIMARY KEY, customer text, number bigint, note text);
CREATE TABLE orders (key text PRIMARY KEY, customer text, number bigint, note text);
CREATE INDEX ON orders (customer, number);
CREATE TABLE outbox (id bigserial PRIMARY KEY, customer text, number bigint, note text, held_until timestamptz);
CREATE TABLE jobs (id bigserial PRIMARY KEY, customer text, number bigint, note text, held_until timestamptz);
CREATE INDEX ON outbox (id) WHERE held_until IS NULL;
CREATE INDEX ON jobs (id) WHERE held_until IS NULL;
"""
# Otherwise the plans that are cached for the empty table of jobs would read all of its dead rows.
PLANNER_SETTINGS = {"enable_seqscan": "off", "enable_bitmapscan": "off"}
GET = "SELECT customer, number, note FROM rows WHERE key = $1"
PUT = "INSERT INTO rows VALUES ($1, $2, $3, $4) ON CONFLICT (key) DO UPDATE SET customer = $2, number = $3, note = $4"
INSERT = "INSERT INTO orders VALUES ($1, $2, $3, $4)"
INSERT_WITH_JOB = f"WITH placed AS ({INSERT}) INSERT INTO outbox (customer, number, note) VALUES ($2, $3, $4)"
NEWEST = f"SELECT customer, number, note FROM orders WHERE customer = $1 ORDER BY number DESC LIMIT {PAGE_ROWS}"
ENQUEUE = "INSERT INTO jobs (customer, number, note) VALUES ($1, $2, $3)"
TAKE = """
UPDATE jobs SET held_until = now() + interval '30 seconds'
WHERE id = (SELECT id FROM jobs WHERE held_until IS NULL ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED)
RETURNING id, customer, number, note
"""
ACKNOWLEDGE = "DELETE FROM jobs WHERE id = $1"


class OnPostgres(Shop):
    """PostgreSQL, set up for speed: a connection for each caller, prepared statements, a column for each field, one
    statement for each commit, and a vacuum before each round."""

    def __init__(self) -> None:
        super().__init__()
        self._connections: list[Any] = []

    async def connect(self, address: str) -> None:
        if not self._connections:
            await self._create(f"postgresql://postgres@{address}/postgres")
        await self._connections[0].execute("VACUUM")

    async def _create(self, url: str) -> None:
        import asyncpg  # Flotta's program runs without it

        for _ in range(CALLERS_MAX):
            self._connections.append(await asyncpg.connect(url, ssl=False, server_settings=PLANNER_SETTINGS))
        first = self._connections[0]
        await first.execute(SCHEMA)
        records = [(key_of(number), *columns_of(order_of(number))) for number in range(ROWS)]
        for table in ("rows", "orders"):
            await first.copy_records_to_table(table, records=records)
        await first.execute("ANALYZE rows, orders")

    async def get_row(self, caller: int, key: str) -> Order:
        row = await self._connections[caller].fetchrow(GET, key)
        return Order(*row)

    async def put_row(self, caller: int, key: str, order: Order) -> None:
        await self._connections[caller].execute(PUT, key, *columns_of(order))

    async def insert_order(self, caller: int, key: str, order: Order) -> None:
        await self._connections[caller].execute(INSERT, key, *columns_of(order))

    async def newest_orders(self, caller: int, customer: str) -> list[Order]:
        return [Order(*row) for row in await self._connections[caller].fetch(NEWEST, customer)]

    async def insert_order_and_job(self, caller: int, key: str, order: Order) -> None:
        await self._connections[caller].execute(INSERT_WITH_JOB, key, *columns_of(order))

    async def pass_job(self, caller: int, order: Order) -> Order:
        connection = self._connections[caller]
        await connection.execute(ENQUEUE, *columns_of(order))
        row = None
        async with asyncio.timeout(TAKE_MS_MAX / 1000):
            while row is None:  # others may have locked all the jobs of its snapshot
                row = await connection.fetchrow(TAKE)
        job_id, *columns = row
        await connection.execute(ACKNOWLEDGE, job_id)
        return Order(*columns)


def columns_of(order: Order) -> tuple[str, int, str]:
    return order.customer, order.number, order.note


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:], {"flotta": OnFlotta, "postgres": OnPostgres}))
