"""Clients that commit transactions across the shards of two tables, alongside plain requests, scans and snapshots.

They append to lists, delete them and give them TTLs, and `serial_order.py` checks the outcome. Each simulator has a
subclass that connects to its gateways.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from itertools import count
from random import Random
from typing import Any, NamedTuple

from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_proto.flotta import kv_tables_pb2
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.txn_pb2_grpc import CrossShardStub, SnapshotsStub, TransactionsStub
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_sim.checkers import SafetyViolation
from flotta_sim.transcript import Transcript

from tests.simulation.worlds.cluster.serial_order import Key, Lists, Request, check_serial_order
from tests.simulation.worlds.cluster.stored_changes import StoredChanges

# Both tables have tags. The last two keys of each share theirs, and so are a range within one shard.
NAMES = {"left": (b"la", b"lb", b"{l}1", b"{l}2"), "right": (b"ra", b"rb", b"{r}1", b"{r}2")}
KEYS = tuple((table, name) for table, names in NAMES.items() for name in names)
ATTEMPTS_MAX = 4
IN_DOUBT = (kv.Status.TIMEOUT, kv.Status.INTERNAL)
CONFLICTS = (kv.Status.VERSION_MISMATCH, kv.Status.ALREADY_EXISTS, kv.Status.NOT_FOUND)
STRONG, EVENTUAL = kv.ReadOptions(consistency=kv.STRONG), kv.ReadOptions(consistency=kv.EVENTUAL)

Rows = dict[Key, kv.KeyValue]
Call = tuple[Any, str, Any]
"""The stub, the method and the message."""


class Mix(NamedTuple):
    """The keys in use, and the shares of each kind of request."""

    keys: Sequence[Key]
    scans: float = 0.02
    gets: float = 0.05
    read_only: float = 0.05  # of transactions
    deletes: float = 0.1  # of writes
    expiring: float = 0
    ranges: float = 0.2  # of transactions with several keys
    other_writes: float = 0.5  # of the keys of a transaction after its first
    reserving: float = 0.1  # of transactions
    holds_ms: Sequence[int] = (1, 20)  # of reservations
    lasting_keys: Sequence[Key] = ()  # never get a TTL
    probes_expiry: bool = False  # see `ListClients._probe_expiry`


def draw_mix(rng: Random) -> Mix:
    keys = rng.choice((KEYS, KEYS, KEYS[:4], rng.sample(KEYS, 4)))
    scans, gets, read_only = (rng.choice((0.03, 0.1, 0.3)) for _ in range(3))
    return Mix(keys, scans, gets, read_only, deletes=rng.choice((0.1, 0.5)), expiring=rng.choice((0, 0.1, 0.5)))


class ListClients(ABC):
    timeouts_s: Sequence[float] = (0.2, 0.5, 1.5, 5.0)
    ttls_ms: Sequence[int] = (100, 400, 1_500)
    fresh_reads: Sequence[kv.ReadOptions] = (STRONG,)  # these must see all that was acknowledged

    def __init__(self, rng: Random, mix: Mix, transcript: Transcript, wall_ms: Callable[[], int]) -> None:
        self.changes = StoredChanges(KEYS)
        self._rng, self._mix, self._transcript, self._wall_ms = rng, mix, transcript, wall_ms
        self._count = transcript.count
        self._stopped = False
        self._events = count(1)
        self._requests: list[Request] = []
        self._in_doubt: list[tuple[Request, str, Call]] = []
        self._snapshots: list[Lists] = []

    @abstractmethod
    async def _ask(self, call: Call, timeout_s: float) -> Any:
        """The answer of some gateway; None if the call failed."""

    async def _send(self, call: Call, request: Request) -> Any:
        """One attempt of a request that may write."""
        return await self._ask(call, self._rng.choice(self.timeouts_s))

    def stop(self) -> None:
        """No new request begins."""
        self._stopped = True

    async def loop(self, think_s: float) -> None:
        rng = self._rng
        while not self._stopped:
            await asyncio.sleep(rng.random() * think_s)
            if (choice := rng.random()) < self._mix.scans / 4:
                await self._read_strictly()
            elif choice < self._mix.scans:
                await self._scan(rng.choice(self._mix.keys)[0], is_snapshot=rng.random() < 0.7)
            elif rng.random() < self._mix.gets:
                for key in rng.choices(self._mix.keys, k=3):
                    await self._read([key], rng.choice(self.fresh_reads))
            else:
                await self._transact()

    async def resolve_doubts(self) -> None:
        """Repeat each request with an unknown outcome until it is answered."""
        while self._in_doubt:
            await self._commit(*self._in_doubt.pop(), in_doubt=True)

    async def read_all(self) -> None:
        while await self._read(KEYS, STRONG) is None:  # noqa: ASYNC110 - each time is another attempt
            await asyncio.sleep(0.2)

    def check(self) -> None:
        """Once no part is open any more."""
        changes = self.changes.in_order()
        self._count("cross_shard_checked", check_serial_order(self._requests, changes, self._snapshots))
        self._count("cross_shard_removals", sum(values.count(()) for values in changes.values()))

    async def _transact(self) -> None:
        rng = self._rng
        keys = rng.sample(self._mix.keys, min(len(self._mix.keys), rng.choice((1, 2, 2, 2, 3, 4))))
        scanned = rng.choice(keys)[0] if len(keys) > 1 and rng.random() < self._mix.ranges else ""
        in_range = NAMES[scanned][rng.choice((0, 2)) :] if scanned else ()  # from 0: all shards of the table
        keys += [(scanned, name) for name in in_range if (scanned, name) not in keys]
        ticket = await self._reserve(keys) if rng.random() < self._mix.reserving else 0
        # A guess stands for a read of long ago. An eventual read passes locks, so the commit that follows meets them.
        guessed = {keys[-1]: kv.KeyValue()} if rng.random() < self._mix.deletes else {}
        rows = await self._read([key for key in keys if key not in guessed], rng.choice((STRONG, EVENTUAL)))
        if rows is None:
            return
        rows |= guessed
        # Mostly the first key is written, which makes its shard the home.
        writes = tuple(key for key in keys if rng.random() < (0.85 if key == keys[0] else self._mix.other_writes))
        writes = tuple(keys) if len(keys) == 1 else () if rng.random() < self._mix.read_only else writes
        began = next(self._events)
        request = Request(f"t{began}", _lists(rows), writes, began)
        request.deletes = tuple(key for key in writes if rows[key].version and rng.random() < self._mix.deletes)
        may_expire = [key for key in writes if key not in self._mix.lasting_keys]
        request.expiring = tuple(key for key in may_expire if rng.random() < self._mix.expiring)
        way = "cross_shard" if len(rows) > 1 else rng.choice(("cross_shard", "one_shard", "plain", "plain"))
        txns = _txns_of(request, rows, scanned, in_range, rng.choice(self.ttls_ms))
        self._requests.append(request)
        call = _call_of(way, txns, f"flotta:{self._wall_ms()}:cross-{began}")
        if way != "plain":
            call[2].ticket = ticket
        if scanned:
            names = [name for name in in_range if rows[scanned, name].version]
            call[2].scanned.add(keys=names, versions=[rows[scanned, name].version for name in names])
        if self._mix.probes_expiry:
            await asyncio.gather(self._commit(request, way, call), self._probe_expiry(request, rows))
        else:
            await self._commit(request, way, call)
        self._count("cross_shard_ranges", bool(scanned and request.succeeded))
        self._count("scans_across_shards", bool(len(in_range) > 2 and request.succeeded))

    async def _probe_expiry(self, request: Request, rows: Rows) -> None:
        """When a row that an open transaction has read expires, read that row, and then the transaction's writes.

        If the row is gone and the writes are not there yet, the transaction must not commit."""
        expiring = [key for key, row in rows.items() if row.expire_time_ms and key not in request.writes]
        if not expiring:
            return
        key = expiring[0]
        left_ms = rows[key].expire_time_ms - self._wall_ms()
        await asyncio.sleep(max(0, left_ms + 1) / 1000)
        if request.succeeded is None:
            self._count("expiries_probed")
            await self._read([key], STRONG)
            await self._read(request.writes, STRONG)

    async def _reserve(self, keys: Sequence[Key]) -> int:
        request = pb.CrossShardRequest(ticket=next(self._events), hold_ms=self._rng.choice(self._mix.holds_ms))
        for table in sorted({table for table, _ in keys}):
            steps = [{"delete": {"key": key[1]}} for key in keys if key[0] == table]
            request.tables.add(name=table, txn={"success": steps})
        answer = await self._ask((CrossShardStub, "Reserve", request), max(self.timeouts_s[0], request.hold_ms / 1000))
        self._count("reservations", answer is not None and answer.succeeded)
        return request.ticket

    async def _read(self, keys: Sequence[Key], options: kv.ReadOptions) -> Rows | None:
        timeout_s = self._rng.choice(self.timeouts_s[:3])

        async def get(key: Key) -> kv.KeyValue | None:
            request = kv_tables_pb2.GetRequest(table=key[0], get=kv.GetRequest(key=key[1], options=options))
            began = next(self._events)
            answer = await self._ask((KvStub, "Get", request), timeout_s)
            if answer is None or answer.status.code not in (kv.Status.OK, kv.Status.NOT_FOUND):
                return None
            row: kv.KeyValue = answer.kv
            if options is not EVENTUAL:
                self._saw({key: row}, began)
            return row

        found = await asyncio.gather(*map(get, keys))
        rows = {key: row for key, row in zip(keys, found, strict=True) if row is not None}
        return rows if len(rows) == len(keys) else None

    def _saw(self, rows: Rows, began: int) -> None:
        """Each row was read at a moment of its own."""
        for key, tags in _lists(rows).items():
            ended = next(self._events)
            self._requests.append(Request(f"r{ended}", {key: tags}, (), began, ended, succeeded=True))
            self._transcript.note("cross", f"r{ended} since {began}: {key} ends in {tags[-1:]}")

    async def _read_strictly(self) -> None:
        """All rows of a strict snapshot count as one transaction."""
        began, timeout_s, rows = next(self._events), self.timeouts_s[2], Rows()
        tables = sorted({table for table, _ in self._mix.keys})
        request = pb.OpenTablesRequest(tables=tables, strict=True)
        opened = await self._ask((SnapshotsStub, "OpenTables", request), 2 * timeout_s)
        if opened is None or opened.status.code != kv.Status.OK:
            return
        ended, snapshots = next(self._events), dict(zip(tables, opened.snapshots, strict=True))
        for table, name in self._mix.keys:
            read = pb.ScanRequest(snapshot=snapshots[table], keys=[name])
            page = await self._ask((SnapshotsStub, "Read", read), timeout_s)
            if page is not None and page.status.code == kv.Status.OK:
                row = page.entries[0] if page.entries else kv.KeyValue()
                if not 0 < row.expire_time_ms <= max(part.expired_ms for part in snapshots[table].parts):
                    rows[table, name] = row
        for snapshot in opened.snapshots:
            await self._ask((SnapshotsStub, "Close", pb.CloseRequest(snapshot=snapshot)), timeout_s)
        self._requests.append(Request(f"r{ended}", _lists(rows), (), began, ended, succeeded=True))
        self._count("strict_snapshots", len(rows) > 1)

    async def _scan(self, table: str, *, is_snapshot: bool) -> None:
        began, timeout_s = next(self._events), self.timeouts_s[2]
        if is_snapshot:
            opened = await self._ask((SnapshotsStub, "Open", pb.OpenRequest(table=table)), 2 * timeout_s)
            if opened is None or opened.status.code != kv.Status.OK:
                return
            snapshot = opened.snapshot
            page = await self._ask((SnapshotsStub, "Scan", pb.ScanRequest(snapshot=snapshot, scan={})), timeout_s)
            await self._ask((SnapshotsStub, "Close", pb.CloseRequest(snapshot=snapshot)), timeout_s)
        else:
            page = await self._ask((KvStub, "Scan", kv_tables_pb2.ScanRequest(table=table, scan={})), timeout_s)
        if page is None or page.status.code != kv.Status.OK:
            return
        rows = {(table, row.key): row for row in page.entries}
        if not page.next_page_token:
            rows = {(table, name): kv.KeyValue() for name in NAMES[table]} | rows
        self._transcript.note("cross", f"{'a snapshot' if is_snapshot else 'a scan'} since {began}")
        self._saw(rows, began)
        if is_snapshot:
            self._snapshots.append(_lists(rows))
            self._count("cross_shard_snapshots")

    async def _commit(self, request: Request, way: str, call: Call, *, in_doubt: bool = False) -> None:
        """All attempts have one request id."""
        rng = self._rng
        for _ in range(ATTEMPTS_MAX):
            answer = await self._send(call, request)
            if answer is None or answer.status.code not in (kv.Status.OK, *CONFLICTS):
                in_doubt |= answer is None or answer.status.code in IN_DOUBT
                if not in_doubt and rng.random() < 0.5:
                    break  # a retry would hide a false claim that nothing was written
                await asyncio.sleep(rng.random() * self.timeouts_s[0] / 2)
                continue
            succeeded = answer.status.code == kv.Status.OK and (way == "plain" or answer.succeeded)
            if request.succeeded is None:
                request.succeeded, request.ended = succeeded, next(self._events)
                self._count(f"{way}_{'commits' if succeeded else 'conflicts'}")
                self._count("cross_shard_retries_answered", in_doubt)
            elif request.succeeded != succeeded:
                raise SafetyViolation(f"{request.tag} was answered {request.succeeded}, and its repeat {succeeded}")
            if not request.writes or rng.random() < 0.85:  # otherwise it comes again, as if the answer were lost
                break
        if request.succeeded is None and in_doubt:
            self._in_doubt.append((request, way, call))
        elif request.succeeded is None:
            request.succeeded = False
        read = {key[1]: tags[-1:] for key, tags in request.reads.items()}
        text = f"read {read}, wrote {request.writes}, deleted {request.deletes}: {request.succeeded}"
        self._transcript.note("cross", f"{request.tag} {way} {text}")


def _lists(rows: Rows) -> Lists:
    return {key: tuple(row.value.decode().split()) for key, row in rows.items()}


def _txns_of(request: Request, rows: Rows, scanned: str, in_range: Sequence[bytes], ttl_ms: int) -> dict[str, pb.Txn]:
    """By table. `scanned`: the table whose range is compared as a whole, instead of its keys."""
    txns = dict[str, pb.Txn]()
    for key, row in rows.items():
        table, name = key
        txn = txns.setdefault(table, pb.Txn())
        if name not in in_range:
            txn.compares.add(key=name, target=pb.Compare.VERSION, version=row.version)
        if key in request.deletes:
            txn.success.add(delete=pb.DeleteStep(key=name))
        elif key in request.writes:
            value = b"%s %s" % (row.value, request.tag.encode())
            txn.success.add(put=pb.PutStep(key=name, value=value, ttl_ms=ttl_ms * (key in request.expiring)))
    if scanned:
        digest = digest_of_rows((name, version) for name in in_range if (version := rows[scanned, name].version))
        txns[scanned].compares.add(key=in_range[0], range_end=in_range[-1] + b"z", target=pb.Compare.ROWS, value=digest)
    return txns


def _call_of(way: str, txns: dict[str, pb.Txn], request_id: str) -> Call:
    context = kv.RequestContext(request_id=request_id)
    if way == "cross_shard":
        tables = [pb.CrossShardRequest.Table(name=table, txn=txn) for table, txn in txns.items()]
        return CrossShardStub, "Commit", pb.CrossShardRequest(tables=tables, ctx=context)
    ((table, txn),) = txns.items()
    if way == "one_shard":
        return TransactionsStub, "Commit", pb.CommitRequest(table=table, txn=txn, ctx=context)
    version, step = txn.compares[0].version, txn.success[0]
    options = kv.WriteOptions(
        require_idempotency=True, ttl_ms=step.put.ttl_ms, if_version_equals=version or None, if_not_exists=not version
    )
    if step.HasField("delete"):
        delete = kv.DeleteRequest(ctx=context, key=step.delete.key, options=options)
        return KvStub, "Delete", kv_tables_pb2.DeleteRequest(table=table, delete=delete)
    put = kv.PutRequest(ctx=context, key=step.put.key, value=step.put.value, options=options)
    return KvStub, "Put", kv_tables_pb2.PutRequest(table=table, put=put)
