"""Races for rooms on real processes: a transaction books a room only if its query finds no booking.

This is a campaign for `make bookings-test`. In CI, the simulated world `commits` covers the same faults.
"""

import asyncio
import itertools
import os
import time
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import dataclass
from random import Random

import pytest
from flotta import AsyncClient

from tests.harness.cluster.process_cluster import QUICK_PLANS, check_agrees, operation_ends, running, until

RACES = int(os.environ.get("BOOKINGS_RACES", "2000"))
SEED = int(os.environ.get("BOOKINGS_SEED", "7"))
TIMEOUT_MS = 60_000  # outlasts every fault, so each booking has a known outcome
SETTINGS = {**QUICK_PLANS, "FLOTTA_COORDINATOR_DISK_PERCENT_MAX": "95"}  # whatever else fills this machine's disk
RACES_AT_ONCE = 32
FAILOVERS = 9  # at equal steps of the campaign
SPLIT_AT_FAILOVER = 7
CROWD = 32
CROWDED_ROOMS = 5
DAYS = 100
ALL_ROWS_S = 120 + RACES // 500  # for the split and the check of the replicas

pytestmark = pytest.mark.timeout(600 + RACES // 10)


@dataclass
class Booking:
    room: int
    day: int
    guest: int


async def create_bookings(client, name, shards):
    await client.create_table(name, shards=shards, timeout_ms=TIMEOUT_MS)
    await client.table(name, Booking).create_index("by_room", ["room", "day"], timeout_ms=TIMEOUT_MS)


class Races:
    """Each race is for another room or day, and has a guest for each client."""

    def __init__(self, clients, table):
        self._tables = [client.table(table, Booking) for client in clients]
        self.winners = {}  # by room and day
        self.conflicts = 0
        self.slowest_s = 0

    async def race(self, number):
        room, day = divmod(number, DAYS)
        began_s = time.monotonic()
        outcomes = await asyncio.gather(*(self._book(Booking(room, day, guest)) for guest in range(len(self._tables))))
        self.slowest_s = max(self.slowest_s, time.monotonic() - began_s)
        winners = [guest for guest, has_won in enumerate(outcomes) if has_won]
        assert len(winners) == 1, f"room {room} was booked for day {day} by the guests {winners}"
        self.winners[room, day] = winners[0]

    async def _book(self, booking):
        runs = 0

        async def book(t):
            nonlocal runs
            runs += 1
            if await t.index("by_room").count(booking.room, booking.day):
                return False
            t.put(f"{booking.guest}/{booking.room}/{booking.day}", booking)
            return True

        has_won = await self._tables[booking.guest].transact(book)
        self.conflicts += runs - 1
        return has_won

    async def check_rows(self):
        """By key, so that a fault of the index cannot hide a row."""
        bookings = [entry.value async for entry in self._tables[0].scan(timeout_ms=TIMEOUT_MS)]
        assert len(bookings) == len(self.winners)
        assert {(booking.room, booking.day): booking.guest for booking in bookings} == self.winners


async def kill_leaders_and_split(cluster, races, counts):
    """A leader also dies during the split."""
    random = Random(SEED)

    async def leader():
        return random.choice((await cluster.admin("GET", "/admin/tables/bookings"))[1]["shards"])["leader"]

    async def split_is_accepted():
        answer = await cluster.admin("POST", "/admin/tables/bookings/shards", {"num_shards": 2})
        return answer[0] == 200 and answer

    for step in range(1, FAILOVERS + 1):
        while len(races.winners) < RACES * step // (FAILOVERS + 1):  # noqa: ASYNC110 - the races have their own deadlines
            await asyncio.sleep(0.1)
        victim = await until(leader, "the table has a leader")
        split = await until(split_is_accepted, "the split is accepted") if step == SPLIT_AT_FAILOVER else None
        await asyncio.sleep(random.uniform(0, 0.3))
        cluster.kill(victim)
        counts["failovers"] += 1
        print(f"{time.strftime('%X')} killed {victim} after {len(races.winners)} races", flush=True)
        await asyncio.sleep(random.uniform(0, 2))
        await cluster.command("start", victim)
        if split is not None:
            assert (await operation_ends(cluster, split, ALL_ROWS_S))["status"] == "DONE"
            counts["races before the split ended"] = len(races.winners)


async def test_no_room_is_booked_twice_through_failovers_and_a_split(tmp_path):
    counts = Counter()
    numbers = itertools.count()
    async with (
        running(tmp_path, coordinators=1, shards=1, gateways=1, settings=SETTINGS) as cluster,
        AsyncClient(cluster.gateway_address(), timeout_ms=TIMEOUT_MS) as first,
        AsyncClient(cluster.gateway_address(), timeout_ms=TIMEOUT_MS) as second,
    ):
        await create_bookings(first, "bookings", shards=1)
        races = Races([first, second], "bookings")

        async def run_races():
            while len(races.winners) < RACES or not faults.done():
                await races.race(next(numbers))

        began_s = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            faults = tasks.create_task(kill_leaders_and_split(cluster, races, counts))
            for _ in range(RACES_AT_ONCE):
                tasks.create_task(run_races())
        took_s = time.monotonic() - began_s
        await races.check_rows()
        await check_agrees(cluster, ALL_ROWS_S)
    events = ", ".join(f"{number} {what}" for what, number in counts.items())
    events += f", the slowest race took {races.slowest_s:.1f} s"
    print(f"{len(races.winners)} races, each with one booking: {races.conflicts} conflicts, {events}, {took_s:.0f} s")
    assert races.conflicts, "too few races to prove much"
    assert len(races.winners) > counts["races before the split ended"]


async def test_no_call_fails_when_a_crowd_races_for_one_room(tmp_path):
    """With the SDK's default timeout."""
    async with running(tmp_path, coordinators=1, shards=1, settings=SETTINGS) as cluster, AsyncExitStack() as stack:
        addresses = [cluster.gateway_address(1 + number % 2) for number in range(CROWD)]
        clients = [await stack.enter_async_context(AsyncClient(address)) for address in addresses]
        for shards in (1, 8):
            await create_bookings(clients[0], f"bookings-{shards}", shards)
            races = Races(clients, f"bookings-{shards}")
            for number in range(CROWDED_ROOMS):
                await races.race(number)
            await races.check_rows()
            outcome = f"{CROWDED_ROOMS} races, {races.conflicts} conflicts, the slowest took {races.slowest_s:.2f} s"
            print(f"{CROWD} clients for one room, shards={shards}: no call failed; {outcome}")
