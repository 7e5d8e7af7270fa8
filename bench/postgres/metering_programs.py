"""A billing backend, for Flotta's SDK and for PostgreSQL through asyncpg.

One transaction records a batch of events. It reads the customer, stores the events that are new in an indexed table,
and adds their cost to a balance with a lower bound, a quota with an upper bound, and a counter for each meter and hour.
`bench.harness.program_base` has their protocol.
"""

from __future__ import annotations

import asyncio
import os
import random
import sys
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import astuple, dataclass
from datetime import UTC, datetime, timedelta
from itertools import count
from typing import Any

from flotta import AsyncClient, AsyncTransaction, FlottaError, key

from bench.harness.program_base import Program, main
from bench.harness.stats import Load, load_from
from bench.postgres.programs import FILL_ROWS, PLANNER_SETTINGS

CUSTOMERS = [f"customer-{number:02}" for number in range(16)]
METERS = ("api-calls", "tokens", "storage", "egress")
BATCH_EVENTS = (50, 100)
PRICE_CENTS = 3
CREDIT_CENTS = 10**15
QUOTA = 10**15
RETENTION = timedelta(days=90)
SUMMED_ROWS = 300_000
SUMMED_ROWS_VARIABLE = "BENCH_SUMMED_ROWS"
HISTORY_START = datetime(2026, 1, 1, tzinfo=UTC)


@dataclass
class Customer:
    price_cents: int


@dataclass
class Event:
    customer: str
    at: datetime
    meter: str
    quantity: int


Batch = dict[str, Event]
"""By the event's id."""


def past_events(start: int, end: int) -> Batch:
    return {
        f"past-{number:09}": Event(
            CUSTOMERS[0], HISTORY_START + timedelta(seconds=number), METERS[number % len(METERS)], number % 100
        )
        for number in range(start, end)
    }


class Metering(Program, ABC):
    """A call that raises one of `errors` counts as failed."""

    errors: tuple[type[Exception], ...]

    def __init__(self) -> None:
        self.summed_rows = int(os.environ.get(SUMMED_ROWS_VARIABLE, SUMMED_ROWS))
        self._numbers = count()
        self._random = random.Random(0)

    @abstractmethod
    async def connect(self, address: str) -> None:
        """Called before each round. The first call stores the rows."""

    @abstractmethod
    async def record(self, caller: int, customer: str, batch: Batch) -> None: ...

    @abstractmethod
    async def total_balance(self) -> int: ...

    @abstractmethod
    async def past_quantity(self, customer: str) -> int: ...

    async def event(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        return await self._record_all(calls, in_flight, (1, 1), in_flight)

    async def event_of_one_customer(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        return await self._record_all(calls, in_flight, (1, 1), 1)

    async def batch(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        return await self._record_all(calls, in_flight, BATCH_EVENTS, in_flight)

    async def batch_of_one_customer(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        return await self._record_all(calls, in_flight, BATCH_EVENTS, 1)

    async def first_sum(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        """Neither system remembers sums, so each is a first one."""
        expected = sum(number % 100 for number in range(self.summed_rows))

        async def add_up(_caller: int) -> None:
            if (total := await self.past_quantity(CUSTOMERS[0])) != expected:
                raise RuntimeError(f"the sum is {total} instead of {expected}")

        return await self._repeat(add_up, calls, in_flight)

    async def _record_all(self, calls: int, in_flight: int, sizes: tuple[int, int], customers: int) -> Load:
        sent_cents = 0
        recorded_cents = 0

        async def record(caller: int) -> None:
            nonlocal sent_cents, recorded_cents
            customer = CUSTOMERS[caller % customers]
            batch = self._new_batch(customer, self._random.randint(*sizes))
            cents = PRICE_CENTS * sum(event.quantity for event in batch.values())
            sent_cents += cents
            await self.record(caller, customer, batch)
            recorded_cents += cents

        balance = await self.total_balance()
        load = await self._repeat(record, calls, in_flight)
        charged_cents = balance - await self.total_balance()
        if not recorded_cents <= charged_cents <= sent_cents:
            raise RuntimeError(f"{charged_cents} cents were charged for events of {recorded_cents}")
        return load

    def _new_batch(self, customer: str, size: int) -> Batch:
        now = datetime.now(UTC)
        numbers = [next(self._numbers) for _ in range(size)]
        return {f"event-{n:09}": Event(customer, now, METERS[n % len(METERS)], 1 + n % 9) for n in numbers}

    async def _repeat(self, operation: Callable[[int], Awaitable[None]], calls: int, in_flight: int) -> Load:
        left = iter(range(calls))
        times_ms = []

        async def call_all(caller: int) -> None:
            for _ in left:
                began_s = time.perf_counter()
                try:
                    await operation(caller)
                except self.errors as error:
                    print(repr(error), file=sys.stderr)
                else:
                    times_ms.append((time.perf_counter() - began_s) * 1e3)

        began_s = time.perf_counter()
        await asyncio.gather(*map(call_all, range(in_flight)))
        return load_from(times_ms, calls, time.perf_counter() - began_s)


class OnFlotta(Metering):
    """The SDK with its defaults. Each table has one shard."""

    errors = (FlottaError,)

    def __init__(self) -> None:
        super().__init__()
        self._client: AsyncClient | None = None

    async def connect(self, address: str) -> None:
        earlier = self._client
        if earlier is not None:
            await earlier.close()
        client = self._client = AsyncClient(address)
        self._customers = client.table("customers", Customer)
        self._events = client.table("events", Event)
        self._counters = client.table("counters", int)
        self._history = client.table("history", Event)
        if earlier is None:
            await self._fill(client)

    async def _fill(self, client: AsyncClient) -> None:
        for name in ("customers", "events", "counters", "history"):
            await client.create_table(name, shards=1)
        for table in (self._events, self._history):
            await table.create_index("usage", ["customer", "at", "meter", "quantity"])
        await self._customers.put_many(dict.fromkeys(CUSTOMERS, Customer(PRICE_CENTS)))
        await self._counters.put_many({key(customer, "balance"): CREDIT_CENTS for customer in CUSTOMERS})
        for start in range(0, self.summed_rows, FILL_ROWS):
            events = past_events(start, min(start + FILL_ROWS, self.summed_rows))
            rows = {key(event.customer, event_id): event for event_id, event in events.items()}
            await self._history.put_many(rows, ttl_ms=RETENTION, atomic=False)

    async def record(self, caller: int, customer: str, batch: Batch) -> None:
        keys = [key(customer, event_id) for event_id in batch]

        async def store(t: AsyncTransaction[Event]) -> None:
            account, *stored = await t.get_all((self._customers, customer), *((self._events, name) for name in keys))
            assert account is not None
            hourly = Counter[tuple[str, datetime]]()
            for name, event, entry in zip(keys, batch.values(), stored, strict=True):
                if entry is None:
                    t.put(name, event, ttl_ms=RETENTION)
                    hourly[event.meter, event.at.replace(minute=0, second=0, microsecond=0)] += event.quantity
            counters = t.table(self._counters)
            counters.add(key(customer, "balance"), -account.value.price_cents * hourly.total(), min=0)
            counters.add(key(customer, "used"), hourly.total(), max=QUOTA)
            for (meter, hour), quantity in hourly.items():
                counters.add(key(customer, "hourly", meter, hour), quantity)

        await self._events.transact(store)

    async def total_balance(self) -> int:
        entries = await self._counters.get_many(key(customer, "balance") for customer in CUSTOMERS)
        return sum(entry.value for entry in entries if entry is not None)

    async def past_quantity(self, customer: str) -> int:
        return int(await self._history.index("usage").sum("quantity", customer))


SCHEMA = f"""
CREATE TABLE customers (id text PRIMARY KEY, price_cents bigint);
CREATE TABLE events (
    id text, customer text, at timestamptz, meter text, quantity bigint, PRIMARY KEY (customer, id)
);
CREATE INDEX ON events (customer, at, meter, quantity);
CREATE TABLE history (LIKE events INCLUDING ALL);
CREATE TABLE accounts (
    customer text PRIMARY KEY, balance bigint CHECK (balance >= 0), used bigint CHECK (used <= {QUOTA})
);
CREATE TABLE hourly (customer text, meter text, hour timestamptz, quantity bigint, PRIMARY KEY (customer, meter, hour));
"""
# The account is locked before the hourly counters, so batches cannot deadlock.
RECORD = """
WITH new AS (
    INSERT INTO events
    SELECT id, $1, at, meter, quantity
    FROM unnest($2::text[], $3::timestamptz[], $4::text[], $5::bigint[]) AS batch (id, at, meter, quantity)
    ON CONFLICT DO NOTHING
    RETURNING at, meter, quantity
), charged AS (
    UPDATE accounts SET balance = balance - price_cents * total, used = used + total
    FROM customers, (SELECT coalesce(sum(quantity), 0)::bigint AS total FROM new) AS sums
    WHERE customer = $1 AND id = $1
    RETURNING customer
)
INSERT INTO hourly SELECT customer, meter, date_trunc('hour', at), sum(quantity) FROM charged, new GROUP BY 1, 2, 3
ON CONFLICT (customer, meter, hour) DO UPDATE SET quantity = hourly.quantity + excluded.quantity
"""


class OnPostgres(Metering):
    """PostgreSQL, set up for speed as in `programs.py`. It keeps its events forever."""

    def __init__(self) -> None:
        import asyncpg  # Flotta's program runs without it

        super().__init__()
        self.errors = (asyncpg.PostgresError,)
        self._connect = asyncpg.connect
        self._connections: list[Any] = []

    async def connect(self, address: str) -> None:
        if not self._connections:
            await self._create(f"postgresql://postgres@{address}/postgres")
        await self._connections[0].execute("VACUUM")

    async def _create(self, url: str) -> None:
        for _ in CUSTOMERS:
            self._connections.append(await self._connect(url, ssl=False, server_settings=PLANNER_SETTINGS))
        first = self._connections[0]
        await first.execute(SCHEMA)
        await first.copy_records_to_table("customers", records=[(name, PRICE_CENTS) for name in CUSTOMERS])
        await first.copy_records_to_table("accounts", records=[(name, CREDIT_CENTS, 0) for name in CUSTOMERS])
        past = [(event_id, *astuple(event)) for event_id, event in past_events(0, self.summed_rows).items()]
        await first.copy_records_to_table("history", records=past)
        await first.execute("ANALYZE customers, accounts, history")

    async def record(self, caller: int, customer: str, batch: Batch) -> None:
        rows = [(event_id, event.at, event.meter, event.quantity) for event_id, event in batch.items()]
        await self._connections[caller].execute(RECORD, customer, *zip(*rows, strict=True))

    async def total_balance(self) -> int:
        return int(await self._connections[0].fetchval("SELECT sum(balance) FROM accounts"))

    async def past_quantity(self, customer: str) -> int:
        query = "SELECT sum(quantity) FROM history WHERE customer = $1"
        return int(await self._connections[0].fetchval(query, customer))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:], {"flotta": OnFlotta, "postgres": OnPostgres}))
