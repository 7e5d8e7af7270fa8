"""Clients of the SDK that query indexes in transactions, while plain writes move rows into and out of the ranges."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from itertools import count
from typing import Any

from flotta import (
    AnyOf,
    AsyncClient,
    DuplicateError,
    NoIndexError,
    OutcomeUnknownError,
    PreconditionFailedError,
    UnavailableError,
    outside_transaction,
)
from flotta_sim.clock import US_PER_MS, stream

from tests.simulation.worlds.cluster.serial_order import Key
from tests.simulation.worlds.cluster.stored_changes import StoredChanges
from tests.simulation.worlds.commits.queries.focus import QueryMix
from tests.simulation.worlds.commits.queries.model import (
    BY_GUEST,
    BY_ROOM,
    BY_TAG,
    SEVERAL,
    Get,
    Query,
    Read,
    Row,
    tag_of,
    writer_of,
)
from tests.simulation.worlds.commits.queries.sdk import ADDRESS
from tests.simulation.worlds.commits.queries.serial_search import Operation, check_serializable
from tests.simulation.worlds.commits.site import CommitSite

# With two shards, each has two keys of a table.
NAMES = {"left": (b"{l}1", b"{l}2", b"{la}1", b"{lc}1"), "right": (b"{r}1", b"{r}2", b"{ra}1", b"{rc}1")}
KEYS = tuple((table, name) for table, names in NAMES.items() for name in names)
ROOMS = ("a", "b")
DAYS = (1, 2, 3)
GUESTS = ("ann", "bob", "cy")
TTLS_MS = (25, 50, 100)
TIMEOUTS_MS = (100, 1_000, 1_000, 3_000)
FOLLOW_S_MAX = 0.05
PATIENT_MS = 5_000
READS_FIRST = ("read", "write")
STEP_ORDERS = (READS_FIRST, ("write", "read"), ("read", "write", "read"), ("write", "read", "write", "read"))


class QueryClients:
    def __init__(self, site: CommitSite) -> None:
        self.changes = StoredChanges(KEYS)
        self._site = site
        self._mix: QueryMix = site.focus.mix
        self._rng = stream(site.seed, "commit/queries/clients")
        self._count = site.transcript.count
        self._numbers = count(1)
        self._operations: list[Operation] = []

    async def loop(self, think_s: float) -> None:
        """One client, until the faults stop."""
        mix = self._mix
        async with AsyncClient(ADDRESS, timeout_ms=PATIENT_MS) as client:
            while self._site.delays.has_faults:
                await asyncio.sleep(self._rng.random() * think_s)
                choice = self._rng.random()
                if choice < mix.plain_writes:
                    await self._write_plainly(client, self._rng.choice(KEYS))
                elif choice < mix.plain_writes + mix.observers:
                    for key in self._rng.sample(KEYS, 4):
                        await self._get(client, key)
                elif self._rng.random() < mix.bookings:
                    await self._book(client)
                else:
                    await self._transact(client, *self._draw_transaction())

    async def read_all(self) -> None:
        async with AsyncClient(ADDRESS, timeout_ms=PATIENT_MS) as client:
            await asyncio.gather(*(self._get(client, key) for key in KEYS))

    def check(self) -> None:
        """Once no part is open any more."""
        changes = self.changes.in_order()
        stored = {key: [writer_of(value[0]) for value in values if value] for key, values in changes.items()}
        self._count("query_operations_checked", check_serializable(self._operations, stored))

    def _begin(self, began_us: int | None = None) -> Operation:
        return Operation(f"o{next(self._numbers)}", self._site.scheduler.now_us if began_us is None else began_us)

    async def _record(self, call: Awaitable[object], last_run: Callable[[], Operation]) -> bool:
        """Return whether the call succeeded. Errors that no fault explains end the run."""
        try:
            await call
        except OutcomeUnknownError as error:
            self._operations.append(last_run())
            self._note(last_run(), repr(error))
        except UnavailableError as error:
            self._note(last_run(), repr(error))
        except (NoIndexError, PreconditionFailedError) as error:
            if not self._mix.rebuild_every_s:
                raise
            self._count("queries_without_index")
            self._note(last_run(), repr(error))
        else:
            last_run().ended_us = self._site.scheduler.now_us
            self._operations.append(last_run())
            self._note(last_run(), "ok")
        return last_run().is_acknowledged

    def _note(self, operation: Operation, outcome: str) -> None:
        text = f"since {operation.began_us / 1e6}: read {operation.reads}, wrote {operation.writes}: {outcome}"
        self._site.transcript.note("queries", f"{operation.name} {text}")

    async def _get(self, client: AsyncClient, key: Key) -> None:
        operation = self._begin()

        async def get() -> None:
            entry = await client.table(key[0]).get(key[1])
            operation.reads.append((Get(key), entry and writer_of(entry.value)))

        await self._record(get(), lambda: operation)

    async def _write_plainly(self, client: AsyncClient, key: Key) -> None:
        operation = self._begin()
        table = client.table(key[0])
        if self._rng.random() < self._mix.deletes:
            operation.writes[key] = None
            call = table.delete(key[1])
        else:
            value, ttl_ms = self._draw_put(operation, key)
            call = table.put(key[1], value, ttl_ms=ttl_ms)
        self._count("writes_beside_queries", await self._record(call, lambda: operation))

    def _draw_put(self, operation: Operation, key: Key, into: Query | None = None) -> tuple[str, int | None]:
        """Add it to the operation, and return its value and TTL. The row matches `into`, if that is possible."""
        rng = self._rng
        guests = tuple(rng.sample(GUESTS, rng.randrange(3)))
        rows = [Row(operation.name, room, day, guests) for room in ROOMS for day in DAYS]
        matching = [row for row in rows if into is not None and into.result({key: row})]
        row = rng.choice(matching or rows)
        ttl_ms = rng.choice(TTLS_MS) if rng.random() < self._mix.expiring else None
        if ttl_ms:
            row = row._replace(expires_us=(operation.began_us // US_PER_MS + ttl_ms) * US_PER_MS)
        operation.writes[key] = row
        return row.encode(), ttl_ms

    async def _book(self, client: AsyncClient) -> None:
        rng = self._rng
        table, name = rng.choice(KEYS)
        room = rng.choice(ROOMS)
        query = Query("count", table, BY_ROOM, (room, DAYS[0]))
        runs = [self._begin()]

        async def book(t: Any) -> None:
            run = self._begin(runs[0].began_us)
            runs.append(run)
            taken = await self._read(client, t, query)
            run.reads.append((query, taken))
            if not taken:
                run.writes[table, name] = row = Row(run.name, room, DAYS[0])
                t.put(name, row.encode())

        if await self._record(client.table(table).transact(book), lambda: runs[-1]):
            self._count("rooms_booked", len(runs[-1].writes))

    async def _transact(
        self, client: AsyncClient, reads: Sequence[Read], written: Sequence[Key], into: Query | None = None
    ) -> None:
        """`reads` begin with a query, if there are any. `into`: as for `_draw_put`."""
        deleted = [key for key in written[1:] if self._rng.random() < self._mix.deletes]  # a put shows the outcome
        runs = [self._begin()]
        followers: list[asyncio.Task[None]] = []
        steps = self._rng.choice(STEP_ORDERS) if self._mix.merges else READS_FIRST

        async def function(t: Any) -> None:
            run = self._begin(runs[0].began_us)
            runs.append(run)
            for step in steps:
                if step == "read":
                    await self._read_each(client, t, run, reads)
                else:
                    self._write_each(t, run, written, deleted, into)
            if not (reads and written):
                return
            with outside_transaction():
                if len(runs) == 2 and self._rng.random() < self._mix.overtaken:
                    await self._overtake(client, reads[0], written[0])
                elif self._rng.random() < self._mix.followed:
                    followers.append(asyncio.create_task(self._follow(client, reads[0], written[0])))

        first_table = self._rng.choice(list(NAMES)) if reads else written[0][0]
        call = client.table(first_table).transact(function, timeout_ms=self._rng.choice(TIMEOUTS_MS))
        if await self._record(call, lambda: runs[-1]):
            self._count_commit([read for read, _ in runs[-1].reads], written, conflicts=len(runs) - 2)
        await asyncio.gather(*followers)

    async def _read_each(self, client: AsyncClient, t: Any, run: Operation, reads: Sequence[Read]) -> None:
        for read in reads:
            if isinstance(read, Query):
                own_writes = tuple((key, row) for key, row in run.writes.items() if key[0] == read.table)
                run.reads.append((read._replace(own_writes=own_writes), await self._read(client, t, read)))
            elif read.key not in run.writes:
                run.reads.append((read, await self._read(client, t, read)))

    def _write_each(
        self, t: Any, run: Operation, written: Sequence[Key], deleted: Sequence[Key], into: Query | None
    ) -> None:
        for key in written:
            if key in deleted:
                run.writes[key] = None
                t.table(key[0]).delete(key[1])
            else:
                value, ttl_ms = self._draw_put(run, key, into)
                t.table(key[0]).put(key[1], value, ttl_ms=ttl_ms)

    async def _follow(self, client: AsyncClient, query: Query, written: Key) -> None:
        await asyncio.sleep(self._rng.random() * FOLLOW_S_MAX)
        await self._overtake(client, query, written)
        if self._mix.expiring:
            await asyncio.sleep(FOLLOW_S_MAX)
            await self._overtake(client, query, written)

    async def _overtake(self, client: AsyncClient, query: Query, written: Key) -> None:
        """Make or see a change to the table that a transaction has queried, and then read a row that it has yet to
        write. If the change matters to its query, no serial order has a place for that transaction."""
        rng = self._rng
        keys = [key for key in KEYS if key[0] == query.table and key != written]
        if rng.random() < self._mix.expiring:
            await asyncio.gather(*(self._get(client, key) for key in keys))
        elif rng.random() < self._mix.across:
            deciding = rng.choice([key for key in KEYS if key[0] != query.table and key != written])
            await self._transact(client, [], [deciding, rng.choice(keys)], into=query)
        else:
            await asyncio.gather(*(self._write_plainly(client, key) for key in rng.sample(keys, 2)))
        await self._get(client, written)

    def _count_commit(self, reads: Sequence[Read], written: Sequence[Key], conflicts: int) -> None:
        for query in (read for read in reads if isinstance(read, Query)):
            self._count(f"queried_by_{query.method}")
            self._count("queried_with_limit", bool(query.limit))
            self._count("queried_in_reverse", query.reverse)
            self._count("queried_with_offset", bool(query.offset))
            self._count("queried_with_any_of", query.has_any_of)
            self._count("queried_after_writes", bool(query.own_writes))
            self._count("queried_without_writes", not written)
            self._count("queried_elsewhere", any(table != query.table for table, _ in written))
            self._count("query_conflicts", conflicts)

    def _draw_transaction(self) -> tuple[list[Read], list[Key]]:
        """Its reads, and the keys that it writes."""
        rng = self._rng
        mix = self._mix
        queried, other = rng.sample(list(NAMES), 2)
        if rng.random() < mix.unqueried:
            return [], [(table, rng.choice(NAMES[table])) for table in (queried, other)]
        reads: list[Read] = [self._draw_query(queried)]
        if rng.random() < 0.2:
            reads.append(self._draw_query(rng.choice(list(NAMES))))
        if rng.random() < 0.2:
            reads.append(Get(rng.choice(KEYS)))
        if rng.random() < mix.read_only:
            return [*reads, self._draw_query(other)] if rng.random() < 0.5 else reads, []
        table = other if rng.random() < mix.elsewhere else queried
        return reads, [(table, name) for name in rng.sample(NAMES[table], rng.choice((1, 1, 2)))]

    def _draw_query(self, table: str) -> Query:
        rng = self._rng
        query = self._draw_range_query(table)
        if not self._mix.merges:
            return query
        firsts = {BY_ROOM: ROOMS, BY_GUEST: GUESTS, BY_TAG: [tag_of(name) for name in NAMES[table]]}
        values = tuple(
            tuple(rng.sample(choices, 2)) if rng.random() < 0.6 else value
            for value, choices in zip(query.values, (firsts[query.index], DAYS), strict=False)
        )
        if query.method == "scan":
            query = query._replace(offset=rng.randrange(2))
        elif query.method == "count":
            query = query._replace(limit=rng.randrange(3))
        return query._replace(values=values)

    def _draw_range_query(self, table: str) -> Query:
        rng = self._rng
        index = rng.choice(self._mix.indexes)
        if index == BY_GUEST:
            exact: tuple[Any, ...] = (rng.choice(GUESTS),)
            ranges = [Query("scan", table, index, exact), Query("scan", table, index, start="b")]
        else:
            first = rng.choice(ROOMS) if index == BY_ROOM else tag_of(rng.choice(NAMES[table][:3]))
            exact = (first, rng.choice(DAYS))
            whole = Query("scan", table, index, (first,))
            ranges = [whole, whole, whole._replace(values=()), whole._replace(start=2), whole._replace(end=3)]
        query = rng.choice(ranges)._replace(reverse=rng.random() < 0.4)
        if rng.random() < self._mix.limited:
            return query._replace(limit=rng.choice((1, 1, 2)))
        counted = query._replace(method="count", reverse=False)
        return rng.choice((query, counted, Query("count", table, index, exact), Query("get", table, index, exact)))

    def _index_of(self, client: AsyncClient, t: Any, query: Query) -> Any:
        return t.table(query.table).index(query.index)

    async def _read(self, client: AsyncClient, t: Any, read: Read) -> object:
        """The result, in the form of the model."""
        if isinstance(read, Get):
            entry = await t.table(read.key[0]).get(read.key[1])
            return entry and writer_of(entry.value)
        index = self._index_of(client, t, read)
        values = list(read.values)
        if read.index == BY_TAG and values:
            tags = values[0]
            values[0] = tuple(f"{{{tag}}}" for tag in tags) if isinstance(tags, tuple) else f"{{{tags}}}"
        values = [AnyOf(value) if isinstance(value, tuple) else value for value in values]
        given = {"start": read.start, "end": read.end, "limit": read.limit or None}
        options = {name: value for name, value in given.items() if value is not None}
        if read.method == "count":
            return await index.count(*values, **options)
        if read.method == "scan":
            entries = await index.scan(*values, **options, reverse=read.reverse, offset=read.offset)
            return [(entry.key, writer_of(entry.value)) for entry in entries]
        try:
            entry = await index.get(*values)
        except DuplicateError:
            return SEVERAL
        return [] if entry is None else [(entry.key, writer_of(entry.value))]
