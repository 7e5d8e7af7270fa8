"""The rows of `contention` in which the callers of one client race: for a hot key, and for the beds of a room."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial

from flotta import AsyncClient, AsyncTable, AsyncTransaction, FlottaError, IndexField

from bench.harness.systems import Flotta
from bench.throughput.cross_shard import CALLERS

BEDS = 5  # of a room
INDEX = "by_room"


async def hot_key(target: Flotta, client: AsyncClient, seconds: float) -> str:
    await client.create_table("counter")
    table = client.table("counter", int)

    async def add_one() -> bool:
        await table.update("hot", lambda old: old + 1, default=0)
        return True

    outcomes, took_s = await _repeat(add_one, seconds)
    entry = await table.get("hot")
    if not outcomes["failed"] and (entry is None or entry.value != outcomes["committed"]):
        raise SystemExit("error: an update was lost, or applied twice")
    return f"{CALLERS} tasks of one client: {_describe(outcomes, took_s)}"


async def contended_bookings(target: Flotta, client: AsyncClient, seconds: float) -> str:
    results = [f"{shards} shards: {await _book_rooms(client, shards, seconds / 2)}" for shards in (1, 4)]
    return f"{CALLERS} tasks of one client race for each room's {BEDS} beds; {'; '.join(results)}"


async def _book_rooms(client: AsyncClient, shards: int, seconds: float) -> str:
    """All callers want the same room, until it is full."""
    name = f"rooms-{shards}"
    await client.create_table(name, shards=shards)
    table: AsyncTable[dict[str, int]] = client.table(name, dict[str, int])
    await table.create_index(INDEX, [IndexField("room", int)])
    guests = itertools.count()
    open_room = 0

    async def book(room: int, guest: int, t: AsyncTransaction[dict[str, int]]) -> bool:
        if await t.index(INDEX).count(room) >= BEDS:
            return False
        t.put(f"guest-{guest}", {"room": room})
        return True

    async def book_open_room() -> bool:
        nonlocal open_room
        room = open_room
        has_bed = await table.transact(partial(book, room, next(guests)))
        if not has_bed:
            open_room = max(open_room, room + 1)
        return has_bed

    outcomes, took_s = await _repeat(book_open_room, seconds)
    booked = Counter([entry.value["room"] async for entry in table.scan()])
    if max(booked.values()) > BEDS:
        raise SystemExit("error: a room is overbooked")
    return _describe(outcomes, took_s)


async def _repeat(work: Callable[[], Awaitable[bool]], seconds: float) -> tuple[Counter[str], float]:
    """The outcomes of all callers, and their time. `work` returns whether it has written."""
    outcomes = Counter[str]()
    began_s = time.perf_counter()

    async def call() -> None:
        while time.perf_counter() < began_s + seconds:
            try:
                outcome = "committed" if await work() else "declined"
            except FlottaError:
                outcome = "failed"
            outcomes[outcome] += 1

    await asyncio.gather(*(call() for _ in range(CALLERS)))
    return outcomes, time.perf_counter() - began_s


def _describe(outcomes: Counter[str], took_s: float) -> str:
    return (
        f"{outcomes['committed'] / took_s:.0f} commits a second, {outcomes['failed']} of {outcomes.total()} calls fail"
    )
