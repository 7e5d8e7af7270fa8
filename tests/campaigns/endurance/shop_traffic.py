"""The shop's programs: they place, import, read and ship orders, watch them, and keep sessions and a lock."""

import asyncio
import math
import time
from collections import Counter, defaultdict
from contextlib import suppress
from datetime import timedelta
from functools import partial
from itertools import count, cycle
from random import Random

from flotta import AnyOf, UpgradeRequiredError

from tests.campaigns.endurance.shop_rows import (
    FREIGHT,
    IMPORTED,
    IMPORTED_NOTE_BYTES,
    LEDGER,
    ORDERS,
    PLACED,
    QUEUES,
    SHIPMENT,
    SHIPPING,
    TICK,
    TICK_MS,
    Order,
    check_merged_page,
    check_order,
    key_of,
    order_of,
)

CUSTOMERS = [f"customer-{number}" for number in range(4)]
WHOLESALERS = [f"wholesaler-{number}" for number in range(8)]
WHOLESALE_PAUSE_S = 0.15  # slow enough that workers catch up after their faults
SUPPLIER = "supplier"  # the customer of all imported orders
IMPORT_BYTES_PER_S = 200_000
IMPORT_ROWS = IMPORT_BYTES_PER_S // IMPORTED_NOTE_BYTES
UNSHIPPED_MAX = 50  # of one customer, who then waits
PAGE_ROWS = 20
SESSION = "session/"
SESSION_TTL_MS = 3_000
EXPIRY_MARGIN_S = 0.5
VISITS = "visits"  # is read and written only under the lock
PAUSE_S = 0.05
ATTEMPTS_MAX = 100


async def record_shipment(job, t):
    customer, number = job.value
    last = await t.get(f"last/{customer}")
    previous = int(last.value) if last else -1
    # If the job is done already, its acknowledgement fails the commit.
    assert previous in (number - 1, number), f"{job.value} ran after number {previous}"
    t.put(f"last/{customer}", str(number))
    await t.increment(key_of(SHIPMENT, customer, number))
    t.ack(job)


class EnduranceShop:
    """Each program is a method that runs until `stop` is set. `counts` gets every call, and why one has failed."""

    def __init__(self, client, counts, stop):
        self.client = client
        self.orders = client.table(ORDERS, Order)
        self.ledger = client.table(LEDGER)
        self.shipping = client.queue(SHIPPING, list, table=QUEUES, attempts_max=ATTEMPTS_MAX)
        self.freight = client.queue(FREIGHT, list, table=QUEUES, attempts_max=ATTEMPTS_MAX)
        self.reports = client.queue("reports", str, table=QUEUES, attempts_max=ATTEMPTS_MAX)
        self.acknowledged_s = {PLACED: defaultdict(list), IMPORTED: defaultdict(list)}  # wall times, by customer
        self.watched = set()
        self.unscheduled_s = math.inf  # a wall time
        self._counts = counts
        self._stop = stop
        self._shipped = Counter()
        self._has_any_of = False

    async def open(self):
        await self.client.create_table(ORDERS, grow=True)
        await self.client.create_table(LEDGER, shards=2)
        await self.client.create_table(QUEUES, tags=True)
        await self.orders.create_index("by_customer", ["customer", "number"])
        await self.reports.schedule("pulse", f"*/{TICK_MS // 1000} * * * * *", "", catch_up_ms=timedelta(days=1))

    def data_bytes(self):
        return len(self.acknowledged_s[IMPORTED][SUPPLIER]) * IMPORTED_NOTE_BYTES

    def producers(self):
        return [
            *(self._place_orders(customer) for customer in CUSTOMERS),
            self._import_orders(),
            self._place_wholesale_orders(),
            self._read_orders(),
            self._read_merged_pages(),
            self._count_orders(),
            self._keep_sessions(),
            self._count_visits(),
            self._count_visits(),
        ]

    async def use_new_features(self):
        """Any-of queries need all processes upgraded, and are refused until the cluster has noticed that."""
        with self._counts.attempt("feature probes"), suppress(UpgradeRequiredError):
            await self.orders.index("by_customer").count(AnyOf(CUSTOMERS), end=1)
            self._has_any_of = True
        return self._has_any_of

    async def unschedule(self):
        self.unscheduled_s = time.time()
        await self.reports.unschedule("pulse")

    async def _place_order(self, customer, queue):
        placed_s = self.acknowledged_s[PLACED][customer]
        number = len(placed_s)
        key = key_of(PLACED, customer, number)

        async def place(t):
            if await t.get(key) is None:  # otherwise an attempt of unknown outcome has committed
                t.put(key, order_of(PLACED, customer, number))
                t.enqueue(queue, [customer, number], group=customer)

        await self.orders.transact(place)
        placed_s.append(time.time())

    async def _place_orders(self, customer):
        while not self._stop.is_set():
            if len(self.acknowledged_s[PLACED][customer]) - self._shipped[customer] < UNSHIPPED_MAX:
                with self._counts.attempt("orders"):
                    await self._place_order(customer, self.shipping)
            await asyncio.sleep(PAUSE_S)

    async def _place_wholesale_orders(self):
        for customer in cycle(WHOLESALERS):
            if self._stop.is_set():
                return
            with self._counts.attempt("wholesale orders"):
                await self._place_order(customer, self.freight)
            await asyncio.sleep(WHOLESALE_PAUSE_S)

    async def _import_orders(self):
        imported_s = self.acknowledged_s[IMPORTED][SUPPLIER]
        began_s = time.monotonic()
        while not self._stop.is_set():
            numbers = range(len(imported_s), len(imported_s) + IMPORT_ROWS)
            rows = {key_of(IMPORTED, SUPPLIER, number): order_of(IMPORTED, SUPPLIER, number) for number in numbers}
            with self._counts.attempt("imports"):
                await self.orders.put_many(rows)
                imported_s += [time.time()] * IMPORT_ROWS
            due_s = began_s + self.data_bytes() / IMPORT_BYTES_PER_S
            await asyncio.sleep(max(PAUSE_S, due_s - time.monotonic()))

    async def _read_orders(self):
        """Any imported order, so most reads miss the cache in the end, and a customer's newest orders."""
        random = Random(0)
        index = self.orders.index("by_customer")
        while not self._stop.is_set():
            if imported := len(self.acknowledged_s[IMPORTED][SUPPLIER]):
                key = key_of(IMPORTED, SUPPLIER, random.randrange(imported))
                with self._counts.attempt("gets of old orders"):
                    entry = await self.orders.get(key)
                    assert entry, f"{key} is lost"
                    check_order(key, entry.value)
            customer = random.choice(CUSTOMERS)
            placed = len(self.acknowledged_s[PLACED][customer])
            with self._counts.attempt("index pages"):
                page = index.scan(customer, end=placed, reverse=True, limit=PAGE_ROWS)
                numbers = [entry.value.number async for entry in page]
                assert numbers == [*reversed(range(placed)[-PAGE_ROWS:])], f"{customer} has {placed}, not {numbers}"
            await asyncio.sleep(PAUSE_S)

    async def _read_merged_pages(self):
        """Half of the pages end with the order that one of their customers has just placed."""
        random = Random(1)
        index = self.orders.index("by_customer")
        while not self._stop.is_set():
            customers = random.sample(random.choice((CUSTOMERS, WHOLESALERS)), 3)
            placed = min(len(self.acknowledged_s[PLACED][customer]) for customer in customers)
            if self._has_any_of and placed:
                end = random.choice((placed, random.randint(1, placed)))
                with self._counts.attempt("any-of queries"):
                    page = index.scan(AnyOf(customers), end=end, reverse=True, limit=PAGE_ROWS)
                    check_merged_page([entry.value async for entry in page], customers, end, PAGE_ROWS)
            await asyncio.sleep(5 * PAUSE_S)

    async def _count_orders(self):
        """Across the table's splits. A customer has at most one order that is not acknowledged yet."""
        for customer in cycle(WHOLESALERS):
            placed_s = self.acknowledged_s[PLACED][customer]
            by_key = partial(self.orders.count, f"{PLACED}{customer}/")
            by_index = partial(self.orders.index("by_customer").count, customer)
            for count_orders in (by_key, by_index):
                if self._stop.is_set():
                    return
                placed = len(placed_s)
                with self._counts.attempt("counts"):
                    counted = await count_orders()
                    assert placed <= counted <= len(placed_s) + 1, f"{customer} had {placed} orders, not {counted}"
                await asyncio.sleep(10 * PAUSE_S)

    async def _keep_sessions(self):
        for number in count():
            if self._stop.is_set():
                return
            with self._counts.untimed("sessions"):
                await self._check_session(f"{SESSION}{number}")

    async def _check_session(self, key):
        """A session exists until its TTL is over, and not afterwards."""
        sent_s = time.time()  # the TTL also runs while a fault delays the reply
        await self.ledger.put(key, "", ttl_ms=SESSION_TTL_MS)
        entry = await self.ledger.get(key)
        if entry is None:
            assert time.time() - sent_s > SESSION_TTL_MS / 1000 - EXPIRY_MARGIN_S, f"{key} has expired early"
        await asyncio.sleep(SESSION_TTL_MS / 1000 + EXPIRY_MARGIN_S)
        assert await self.ledger.get(key) is None, f"{key} has outlived its TTL"

    async def _count_visits(self):
        while not self._stop.is_set():
            with self._counts.attempt("locked visits"):
                async with self.client.lock("visits") as held:
                    entry = await self.ledger.get(VISITS)
                    assert not entry or int(entry.value) < held.token, "a fencing token has not increased"
                    # The condition fails if another holder has written meanwhile.
                    await self.ledger.put(VISITS, str(held.token), if_version=entry.version if entry else 0)
            await asyncio.sleep(10 * PAUSE_S)

    async def ship(self):
        """Until it is cancelled."""
        async for job in self.shipping.consume():
            if await self._finish("shipments", job, record_shipment):
                self._shipped[job.value[0]] += 1

    async def report(self):
        """Until it is cancelled."""

        async def complete(job, t):
            await t.increment(f"{TICK}{job.tick_ms}")
            t.ack(job)

        async for job in self.reports.consume():
            await self._finish("ticks", job, complete)

    async def _finish(self, what, job, complete):
        """Retries after a failure. Returns whether the job is known to be done."""
        while True:
            with self._counts.attempt(what):
                await self.ledger.transact(partial(complete, job))
                return True
            if not job.is_held:
                return False
            await asyncio.sleep(PAUSE_S)

    async def watch(self, changes):
        """Until it is cancelled."""
        async for change in changes:
            for key, order in change.rows:
                assert key.decode() not in self.watched, f"the watch has delivered {key} twice"
                check_order(key.decode(), order)
                self.watched.add(key.decode())
