"""The program of `programs.py` with blocking clients and one caller, as in a typical web worker: Flotta's `Client`, and
psycopg. Its methods are coroutines only for the harness; none of them yields.
"""

from __future__ import annotations

import asyncio
import re
import sys
from abc import abstractmethod
from functools import cache
from typing import Any

from flotta import Client, Consistency, Queue, Table, Transaction

from bench.harness.program_base import main
from bench.harness.stats import Load
from bench.postgres import programs
from bench.postgres.programs import (
    PAGE_ROWS,
    ROWS,
    TAKE_MS_MAX,
    Order,
    Shop,
    columns_of,
    fill,
    key_of,
    order_of,
    repeat,
)

COUNTER = "visits"


class BlockingShop(Shop):
    """Has two more operations."""

    @abstractmethod
    async def get_stale_row(self, key: str) -> Order: ...

    @abstractmethod
    async def add_one(self) -> int: ...

    async def stale_read(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        return await repeat(lambda _: self.get_stale_row(key_of(self._random.randrange(ROWS))), calls, in_flight)

    async def increment(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        return await repeat(lambda _: self.add_one(), calls, in_flight)


class OnFlotta(BlockingShop):
    def __init__(self) -> None:
        super().__init__()
        self._client: Client | None = None

    async def connect(self, address: str) -> None:
        if self._client is None:
            await fill(address, range(ROWS))
        else:
            self._client.close()
        client = Client(address)
        self._client = client
        self._rows = client.table("rows", Order)
        self._counters = client.table("rows", int)
        self._orders = client.table("orders", Order)
        self._by_customer = self._orders.index("by_customer")
        self._outbox = client.queue("outbox", Order, table="outbox")
        self._shop = client.table("shop", Order)
        self._shop_outbox = client.queue("outbox", Order, table="shop")
        self._jobs = client.queue("jobs", Order, table="jobs")
        self._consumer = self._jobs.consume()

    async def get_row(self, caller: int, key: str) -> Order:
        entry = self._rows.get(key)
        assert entry is not None
        return entry.value

    async def get_stale_row(self, key: str) -> Order:
        entry = self._rows.get(key, consistency=Consistency.EVENTUAL)
        assert entry is not None
        return entry.value

    async def put_row(self, caller: int, key: str, order: Order) -> None:
        self._rows.put(key, order)

    async def add_one(self) -> int:
        return self._counters.increment(COUNTER)

    async def insert_order(self, caller: int, key: str, order: Order) -> None:
        self._orders.put(key, order)

    async def newest_orders(self, caller: int, customer: str) -> list[Order]:
        return [entry.value for entry in self._by_customer.scan(customer, reverse=True, limit=PAGE_ROWS)]

    async def insert_order_and_job(self, caller: int, key: str, order: Order) -> None:
        _place(self._orders, self._outbox, key, order)

    async def insert_order_and_local_job(self, caller: int, key: str, order: Order) -> None:
        _place(self._shop, self._shop_outbox, key, order)

    async def pass_job(self, caller: int, order: Order) -> Order:
        self._jobs.put(order)
        (job,) = self._consumer.take(timeout_ms=TAKE_MS_MAX)
        job.ack()
        return job.value


def _place(table: Table[Order], queue: Queue[Order], key: str, order: Order) -> None:
    def place(transaction: Transaction[Order]) -> None:
        transaction.put(key, order)
        transaction.enqueue(queue, order)

    table.transact(place)


class OnPostgres(BlockingShop):
    """Set up as in `programs.OnPostgres`. Every read goes to the primary."""

    def __init__(self) -> None:
        super().__init__()
        self._cursor: Any = None

    async def connect(self, address: str) -> None:
        if self._cursor is None:
            self._create(f"postgresql://postgres@{address}/postgres")
        self._cursor.execute("VACUUM")

    def _create(self, url: str) -> None:
        import psycopg  # Flotta's program runs without it

        options = " ".join(f"-c {name}={value}" for name, value in programs.PLANNER_SETTINGS.items())
        cursor = psycopg.connect(url, sslmode="disable", options=options, autocommit=True).cursor()
        cursor.execute(programs.SCHEMA)
        for table in ("rows", "orders"):
            with cursor.copy(f"COPY {table} FROM STDIN") as copy:
                for number in range(ROWS):
                    copy.write_row((key_of(number), *columns_of(order_of(number))))
        cursor.execute("INSERT INTO rows (key, number) VALUES (%s, 0)", (COUNTER,))
        cursor.execute("ANALYZE rows, orders")
        self._cursor = cursor

    def _run(self, statement: str, *values: object) -> Any:
        named = {str(number): value for number, value in enumerate(values, 1)}
        return self._cursor.execute(_with_named_placeholders(statement), named, prepare=True)

    async def get_row(self, caller: int, key: str) -> Order:
        return Order(*self._run(programs.GET, key).fetchone())

    async def get_stale_row(self, key: str) -> Order:
        return Order(*self._run(programs.GET, key).fetchone())

    async def put_row(self, caller: int, key: str, order: Order) -> None:
        self._run(programs.PUT, key, *columns_of(order))

    async def add_one(self) -> int:
        (number,) = self._run("UPDATE rows SET number = number + 1 WHERE key = $1 RETURNING number", COUNTER).fetchone()
        return int(number)

    async def insert_order(self, caller: int, key: str, order: Order) -> None:
        self._run(programs.INSERT, key, *columns_of(order))

    async def newest_orders(self, caller: int, customer: str) -> list[Order]:
        return [Order(*row) for row in self._run(programs.NEWEST, customer).fetchall()]

    async def insert_order_and_job(self, caller: int, key: str, order: Order) -> None:
        self._run(programs.INSERT_WITH_JOB, key, *columns_of(order))

    async def pass_job(self, caller: int, order: Order) -> Order:
        self._run(programs.ENQUEUE, *columns_of(order))
        job_id, *columns = self._run(programs.TAKE).fetchone()
        self._run(programs.ACKNOWLEDGE, job_id)
        return Order(*columns)


@cache
def _with_named_placeholders(statement: str) -> str:
    """`$1` becomes psycopg's `%(1)s`."""
    return re.sub(r"\$(\d+)", r"%(\1)s", statement)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:], {"flotta": OnFlotta, "postgres": OnPostgres}))
