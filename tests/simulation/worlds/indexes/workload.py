"""Writes of every kind, and index queries, through the SDK."""

from __future__ import annotations

import asyncio
import json
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from itertools import count
from random import Random
from typing import Any

import flotta
import grpc.aio
from flotta import AsyncClient
from flotta_proto.flotta.storage_pb2 import LoadRequest
from flotta_proto.flotta.storage_pb2_grpc import BackupsStub
from flotta_runtime.saved_rows import SavedRow, encode_row
from flotta_sim.clock import US_PER_MS, stream
from flotta_sim.rpc import TOKEN, SimChannel
from flotta_storage.core.rows import RowHeader

from tests.harness.storage.index_oracle import (
    BROKEN_VALUES,
    IndexQuery,
    complete,
    draw_any_of,
    draw_document,
    draw_query,
    extract,
)
from tests.simulation.worlds.cluster.world import ClusterWorld
from tests.simulation.worlds.indexes.history import CLOCK_SLACK_MS, Period, ReadPage, TableHistory
from tests.simulation.worlds.indexes.schema import INDEXES, KEYS, LOADED_KEYS, SINGLE, STRICT, TAGGED, TWIN_KEYS, UNIQUE
from tests.simulation.worlds.sdk.process import ClientProcess

FAULTS = (flotta.UnavailableError, flotta.OutcomeUnknownError, flotta.RateLimitedError)
REFUSALS = (flotta.NoIndexError, flotta.PreconditionFailedError)  # an index is dropped or building, a snapshot is lost
TTLS_MS = (None, None, None, None, 100, 600)
Rows = Mapping[str, Mapping[bytes, bytes | None]]  # by table


class IndexWorkload:
    def __init__(self, cluster: ClusterWorld, process: ClientProcess, headers: Mapping[bytes, set[RowHeader]]) -> None:
        self.histories = {table: TableHistory(headers) for table in KEYS}
        self.indexes: dict[str, list[str]] = {table: [] for table in KEYS}  # those that may exist
        self.replaced_ms: dict[tuple[str, str], float] = {}  # when a dropped index was ready again; infinite until then
        self.contested: set[str] = set()  # tables whose writers try to break the unique index
        self.checks: list[Callable[[], None]] = []
        self._cluster, self._process = cluster, process
        self._transcript = cluster.world.transcript
        self._rng = rng = stream(cluster.world.seed, "indexes/workload")
        self._options_rng = stream(cluster.world.seed, "indexes/options")
        self.unique = {table: rng.choice(names) for table, names in UNIQUE.items()}
        self.once_strict: set[str] = set()  # tables on which the strict index was created
        self._serials = count(1)
        self._recent = {table: deque[tuple[bytes, bytes]](maxlen=8) for table in KEYS}
        self._codes: dict[bytes, str | None] = {}  # of each key's last acknowledged write
        self._hot = {table: deque[tuple[bytes, str | None]](maxlen=4) for table in KEYS}  # just claimed or released
        rare = (self._delete, self._touch, self._clear, self._load, self._swap, self._call, self._inherit)
        self._writes = [self._put] * 4 + [self._transact] * rng.choice((1, 5))
        self._writes += [write for write in rare if rng.random() < 0.7]

    def now_ms(self) -> float:
        world = self._cluster.world
        return world.wall_ms + world.scheduler.now_us % US_PER_MS / US_PER_MS

    def value(self, code: str | None = None) -> bytes:
        document = draw_document(self._rng) | {"code": code, "serial": next(self._serials)}
        return json.dumps(document, ensure_ascii=self._rng.random() < 0.5).encode()

    def broken_value(self) -> bytes:
        return self._rng.choice(BROKEN_VALUES) % next(self._serials)

    def _neighbours(self, table: str, key: bytes = b"") -> list[bytes]:
        """A key, and another one with its tag."""
        key = key or self._rng.choice(KEYS[table])
        return [key, self._rng.choice([other for other in KEYS[table] if other[:-1] == key[:-1] and other != key])]

    def _draw_row(self, table: str, reuse: float = 0.15) -> tuple[bytes, bytes]:
        """`reuse`: the probability of a code that another row has just claimed or released."""
        rng = self._rng
        key, code = rng.choice(KEYS[table]), f"c{next(self._serials)}" if rng.random() < 0.9 else None
        if rng.random() < 0.04:
            return key, self.broken_value()
        if table in self.contested and self._hot[table] and rng.random() < reuse:
            holder, code = rng.choice(self._hot[table])
            key = self._neighbours(table, holder)[1]
        self._hot[table].extend([(key, code), (key, self._codes.get(key))])
        return key, self.value(code)

    async def record(self, kind: str, rows: Rows, call: Awaitable[Any]) -> bool:
        """Makes a write, and returns whether it was acknowledged."""
        began_ms = self.now_ms()
        writes = [self.histories[table].begin(some, began_ms) for table, some in rows.items()]
        for table, some in rows.items():
            self._recent[table].extend((key, value) for key, value in some.items() if value)
        try:
            await call
        except (*FAULTS, grpc.aio.AioRpcError, flotta.DuplicateError, flotta.InvalidArgumentError) as error:
            self._transcript.note("indexes", f"{kind} since {began_ms:.1f} {rows}: {type(error).__name__}")
            self._check_error(error, rows, Period(began_ms, self.now_ms()))
            for write in writes:
                write.is_rejected = kind not in ("clears", "loads") and not isinstance(
                    error, flotta.OutcomeUnknownError
                )
            return False
        self._transcript.note("indexes", f"{kind} since {began_ms:.1f} {rows}")
        self._transcript.count(kind)
        for write in writes:
            write.ended_ms = self.now_ms()
            self._codes |= {key: _code(value) for key, value in write.rows.items()}
        return True

    def _check_error(self, error: Exception, rows: Rows, period: Period) -> None:
        if isinstance(error, flotta.DuplicateError):
            (table,) = (table for table in rows if self.unique[table] == error.index)
            self.checks.append(partial(self.histories[table].check_duplicate, error.index, rows[table], period))
            self._transcript.count("duplicates_rejected")
        elif isinstance(error, flotta.InvalidArgumentError):
            # A touch has no rows here, and is rejected if the stored row is invalid.
            if rows and not any(self._may_refuse(table, *row) for table, some in rows.items() for row in some.items()):
                raise error
            self._transcript.count("invalid_rows_rejected")

    def _may_refuse(self, table: str, key: bytes, value: bytes | None) -> bool:
        names = [self.unique[table], STRICT] if table in self.once_strict else [self.unique[table]]
        return value is not None and any(None in extract(INDEXES[name], key, value) for name in names)

    async def write(self, client: AsyncClient) -> None:
        await self._rng.choice(self._writes)(client, self._rng.choice((SINGLE, TAGGED, TAGGED)))

    async def _put(self, client: AsyncClient, table: str, reuse: float = 0.4) -> None:
        key, value = self._draw_row(table, reuse)
        await self.put(client, table, key, value, self._rng.choice(TTLS_MS))

    async def put(self, client: AsyncClient, table: str, key: bytes, value: bytes, ttl_ms: int | None = None) -> None:
        if ttl_ms:
            self.histories[table].expiring.add(value)
        await self.record("puts", {table: {key: value}}, client.table(table).put(key, value, ttl_ms=ttl_ms))

    async def _delete(self, client: AsyncClient, table: str) -> None:
        key = self._rng.choice(KEYS[table])
        await self.record("deletes", {table: {key: None}}, client.table(table).delete(key))

    async def _touch(self, client: AsyncClient, table: str) -> None:
        key, ttl_ms = self._rng.choice(KEYS[table]), self._rng.choice((None, 300))
        rows = client.table(table)
        await self.record("touches", {}, rows.persist(key) if ttl_ms is None else rows.touch(key, ttl_ms=ttl_ms))

    async def _call(self, client: AsyncClient, table: str) -> None:
        key, value = self._draw_row(table)
        await self.record("calls", {table: {key: value}}, client.table(table).call("store", key, value, key=key))

    async def _swap(self, client: AsyncClient, table: str) -> None:
        keys = self._neighbours(table)
        codes = [self._codes.get(key) if table in self.contested else None for key in reversed(keys)]
        await self.commit(client, {table: dict(zip(keys, map(self.value, codes), strict=True))})

    async def _inherit(self, client: AsyncClient, table: str) -> None:
        """Takes the code of a row that has expired, usually before it is swept."""
        code = f"c{next(self._serials)}"
        for key, ttl_ms in zip(self._neighbours(table), (20, None), strict=True):
            await self.put(client, table, key, self.value(code), ttl_ms)
            await asyncio.sleep((ttl_ms + CLOCK_SLACK_MS + 1) / 1_000 if ttl_ms else 0)

    async def _transact(self, client: AsyncClient, table: str) -> None:
        """A rival put and a query follow while parts of the transaction may be open."""
        rows: dict[str, dict[bytes, bytes | None]] = {}
        for name in (table, TAGGED, self._rng.choice(list(KEYS))):
            key, value = self._draw_row(name)
            rows.setdefault(name, {})[key] = value if self._rng.random() < 0.85 else None
        rival = asyncio.ensure_future(self._contest(client, name))
        await self.commit(client, rows)
        await self.read(client)
        await rival

    async def _contest(self, client: AsyncClient, table: str) -> None:
        if table in self.contested:
            await asyncio.sleep(self._rng.random() * 0.006)
            await self._put(client, table, reuse=1)

    async def commit(self, client: AsyncClient, rows: Rows) -> bool:
        async def write_all(t: Any) -> None:
            for table, some in rows.items():
                for key, value in some.items():
                    t.table(table).put(key, value) if value else t.table(table).delete(key)

        return await self.record("transactions", rows, client.table(next(iter(rows))).transact(write_all))

    async def _clear(self, client: AsyncClient, table: str) -> None:
        start, end = sorted(self._rng.sample(KEYS[table], 2)) if self._rng.random() < 0.8 else (b"", b"")
        keys = [key for key in KEYS[table] if start <= key < end] if end else [*KEYS[table], *LOADED_KEYS, *TWIN_KEYS]
        bounds: dict[str, Any] = {"start": start, "end": end} if end else {"everything": True}
        clear = client.table(table).delete_range(**bounds, count=False)
        await self.record("clears", {table: dict.fromkeys(keys)}, clear)

    async def _load(self, client: AsyncClient, table: str) -> None:
        """As a restore does. Loads are not checked for duplicates, so the row has no code."""
        state, now_ms = self._cluster.map_rules.newest, self._cluster.world.wall_ms
        key, value = self._rng.choice(LOADED_KEYS), self.value()
        table_id = state.table_named(table).table_id
        shard = self._rng.choice([shard for _, shard in sorted(state.shards.items()) if shard.table == table_id])
        if shard.leader:
            channel = SimChannel(self._cluster.wires, self._process, state.nodes[shard.leader].address, TOKEN)
            row = encode_row(SavedRow(key, value, 1, now_ms - 5_000, now_ms - 1_000, 0))
            request = LoadRequest(shard_id=shard.shard_id, rows=row, group_time_ms=now_ms)
            load = BackupsStub(channel).Load(request, timeout=1, metadata=channel.metadata)
            await self.record("loads", {table: {key: value}}, load)

    def samples(self, table: str, name: str, rng: Random) -> list[tuple[Any, ...]]:
        """The entries of recent rows, from which queries take their values."""
        times_ms = (int(self.now_ms()) - rng.randrange(2_000) for _ in count())
        extracted = (extract(INDEXES[name], *row, next(times_ms), next(times_ms)) for row in self._recent[table])
        return [values for entries in extracted for values in complete(entries)]

    async def read(self, client: AsyncClient) -> None:
        rng, began_ms = self._rng, self.now_ms()
        table = rng.choice((SINGLE, TAGGED, TAGGED))
        if not self.indexes[table]:
            return
        name = rng.choice(self.indexes[table])
        samples = self.samples(table, name, rng)
        query = draw_query(rng, samples) if samples and rng.random() < 0.9 else IndexQuery(invalid=True)
        query = query._replace(values=draw_any_of(self._options_rng, query.values, samples))
        try:
            if rng.random() < 0.1:
                async with client.table(table).snapshot() as view:
                    await self.scan(table, view.index(name), query, Period(began_ms, self.now_ms()))
            elif rng.random() < 0.2 and not query.invalid:
                await self.count(table, client.table(table).index(name), query, self._options_rng.choice((0, 0, 1, 4)))
            elif self._options_rng.random() < 0.2 and not query.invalid:
                await self._skip(table, client.table(table).index(name), query, self._options_rng.randint(1, 5))
            else:
                await self.scan(table, client.table(table).index(name), query)
        except (*FAULTS, *REFUSALS) as error:
            self._transcript.note("indexes", f"query of {table}/{name}: {error!r}")
            self._transcript.count("queries_failed")
        except flotta.InvalidArgumentError as error:
            # The token of a page is refused by a newer index with the same name.
            if self.replaced_ms.get((table, name), 0) < began_ms:
                raise
            self._transcript.note("indexes", f"query of the replaced {table}/{name}: {error!r}")
            self._transcript.count("queries_of_replaced_indexes")

    async def count(self, table: str, index: Any, query: IndexQuery, limit: int = 0) -> None:
        began_ms = self.now_ms()
        values, bounds = query.arguments(INDEXES[index.name].fields)
        total = await index.count(*values, **bounds, limit=limit or None)
        period = Period(began_ms, self.now_ms())
        self.checks.append(partial(self.histories[table].check_count, index.name, query, period, total, limit))
        self._transcript.count("counts")

    async def _skip(self, table: str, index: Any, query: IndexQuery, offset: int) -> None:
        began_ms = self.now_ms()
        values, bounds = query.arguments(INDEXES[index.name].fields)
        scan = index.scan(*values, **bounds, reverse=query.reverse, offset=offset, limit=1)
        entries = [entry async for entry in scan]
        period = Period(began_ms, self.now_ms())
        self.checks.append(partial(self.histories[table].check_offset, index.name, query, period, offset, entries))
        self._transcript.count("rows_at_offsets", len(entries))

    async def scan(self, table: str, index: Any, query: IndexQuery, snapshot: Period | None = None) -> None:
        """`snapshot`: when the snapshot that `index` reads was taken."""
        size, began_ms, pages = self._rng.choice((2, 4, 50, 50)), self.now_ms(), list[ReadPage]()
        values, bounds = query.arguments(INDEXES[index.name].fields)
        scan = partial(index.scan, *values, **bounds, reverse=query.reverse)
        shard_counts = set()
        async for page in (index.invalid if query.invalid else scan)(page_size=size).pages():
            if not pages:  # the list grows, so a scan that fails later is checked too
                self.checks.append(partial(self.histories[table].check_pages, index.name, query, pages))
            pages.append(ReadPage(snapshot or Period(began_ms, self.now_ms()), page.entries, not page.token))
            keys = [entry.key for entry in page.entries]
            self._transcript.note("indexes", f"page of {table}/{index.name} since {began_ms:.1f}: {keys}")
            self._transcript.count("snapshot_pages" if snapshot else "pages")
            self._transcript.count("invalid_rows_listed" if query.invalid else "rows_read", len(keys))
            self._transcript.count("rows_repeated_by_lists", len(keys) - len(set(keys)))
            if any(isinstance(value, flotta.AnyOf) for value in values):
                self._transcript.count("rows_of_several_values", len(keys))
            shard_counts.add(len(page.revisions))
            await asyncio.sleep(self._rng.choice((0, 0, 0.1)) if page.token else 0)
            began_ms = self.now_ms()
        self._transcript.count("scans_across_resharding", len(shard_counts) > 1)


def _code(value: bytes | None) -> str | None:
    (entry,) = extract(INDEXES["code"], b"", value or b"{}")
    return None if entry is None else entry[0]
