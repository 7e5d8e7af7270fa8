"""Clients of the cluster simulation that commit transactions across the shards of two tables, beside plain requests.

They append to lists, which `serial_order.py` checks. Meanwhile the tables split and merge, and gateways are killed or
paused in the middle of commits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING, Any

import grpc.aio
from flotta_cluster.errors import ServiceError
from flotta_embedded.testing.checkers import SafetyViolation
from flotta_embedded.testing.clock import US_PER_MS, stream
from flotta_embedded.testing.outsider import Outsider
from flotta_embedded.testing.rpc import SimChannel, sim_dial
from flotta_proto.flotta import kv_tables_pb2, operator_pb2, tables_pb2
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.flotta.txn_pb2_grpc import CrossShardStub, SnapshotsStub, TransactionsStub
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_runtime.rpc.coordinator_link import CoordinatorLink

from cluster_sim.clients import CODES
from cluster_sim.serial_order import Key, Lists, Request, check_serial_order, check_whole

if TYPE_CHECKING:
    from cluster_sim.gateway import GatewayProcess
    from cluster_sim.world import Cluster

TABLES = ("left", "right")
NAMES = (b"a", b"b", b"c")
KEYS = tuple((table, name) for table in TABLES for name in NAMES)
LOOPS = 6
ATTEMPTS_MAX = 4
TIMEOUTS_S = (0.2, 0.5, 1.5, 5.0)
IN_DOUBT = (CODES.TIMEOUT, CODES.INTERNAL)
CONFLICTS = (CODES.VERSION_MISMATCH, CODES.ALREADY_EXISTS)

Rows = dict[Key, kv.KeyValue]


class CrossShardClients:
    """Several closed loops; they do nothing unless the profile wants transactions across shards."""

    def __init__(self, cluster: Cluster, outsider: Outsider) -> None:
        self.busy = ""  # what is left to do
        self._cluster = cluster
        self._outsider = outsider
        self._rng = stream(cluster.world.seed, "cluster/cross-shard-clients")
        self._count = cluster.world.transcript.count
        self._stopped = False
        self._events = count(1)
        self._requests: list[Request] = []
        self._commit_us = 10_000  # how long the last commit took
        self._think_s = self._rng.choice((0.03, 0.08))
        self._interruptions = self._rng.choice((0.1, 0.3))  # of commits with several keys
        if cluster.profile.cross_shard:
            cluster.spawn(outsider, self._run())

    def stop(self) -> None:
        """No new request; after the checks the tables go."""
        self._stopped = True

    async def _run(self) -> None:
        self.busy = "transactions across shards are running"
        while self._cluster.map_rules.newest.default_table is None:  # noqa: ASYNC110 - nobody signals it
            await asyncio.sleep(0.2)
        for table in TABLES:
            shards = self._rng.choice((2, 2, 3))
            create = tables_pb2.CreateTableRequest(name=table, num_shards=shards, replication_factor=3, token=table)
            await self._order("Create", create)
        await asyncio.gather(self._reshard(), *(self._loop() for _ in range(LOOPS)))
        self.busy = "the keys of transactions across shards cannot be read"
        while (final := await self._read(KEYS, kv.STRONG)) is None:  # noqa: ASYNC110 - each time is another attempt
            await asyncio.sleep(0.2)
        while undrained := self._undrained():
            self.busy = f"parts or decisions remain: {undrained}"
            await asyncio.sleep(0.2)
        self._count("cross_shard_checked", check_serial_order(self._requests, _lists(final)))
        self.busy = "the tables of transactions across shards are still there"
        for table in TABLES:
            await self._order("Drop", tables_pb2.DropTableRequest(name=table))
        self.busy = ""

    def _undrained(self) -> list[str]:
        replicas = ((node, replica) for node in self._cluster.storages if node.alive for replica in node.table)
        return [f"{one.shard_id} on {node.name}" for node, one in replicas if not one.ledger().is_drained]

    async def _reshard(self) -> None:
        link = CoordinatorLink(self._cluster.coordinator_addresses, sim_dial(self._cluster.wires, self._outsider))
        rng = self._rng
        while not self._stopped:
            request = operator_pb2.SetShardCountRequest(table=rng.choice(TABLES), num_shards=rng.choice((1, 2, 3, 4)))
            with suppress(ServiceError):  # no coordinator leads
                answer = await link.call(OperatorStub, lambda stub: stub.SetShardCount, request, timeout_ms=1_500)
                self._count("cross_shard_reshards", answer.success)
            await asyncio.sleep(rng.random() * 4)

    async def _loop(self) -> None:
        rng = self._rng
        while not self._stopped:
            await asyncio.sleep(rng.random() * self._think_s)
            if rng.random() < 0.1:
                await self._scan(rng.choice(TABLES), is_snapshot=rng.random() < 0.7)
                continue
            keys = rng.sample(KEYS, rng.choice((1, 2, 2, 2, 3, 4)))
            # An eventual read passes locks, so the commit that follows it meets them.
            rows = await self._read(keys, rng.choice((kv.STRONG, kv.EVENTUAL)))
            if rows is not None:  # mostly the first key is written, which makes its shard the home
                writes = tuple(key for key in keys if rng.random() < (0.85 if key == keys[0] else 0.5))
                await self._write(rows, writes if len(keys) > 1 else tuple(keys))

    async def _read(self, keys: Sequence[Key], consistency: Any) -> Rows | None:
        timeout = self._rng.choice(TIMEOUTS_S[:3])

        async def get(key: Key) -> kv.KeyValue | None:
            request = kv.GetRequest(key=key[1], options=kv.ReadOptions(consistency=consistency))
            began = next(self._events)
            answer = await self._ask(KvStub, "Get", kv_tables_pb2.GetRequest(table=key[0], get=request), timeout)
            if answer is None or answer.status.code not in (CODES.OK, CODES.NOT_FOUND):
                return None
            row: kv.KeyValue = answer.kv
            if consistency == kv.STRONG:
                self._saw({key: row}, began)
            return row

        found = await asyncio.gather(*map(get, keys))
        rows = {key: row for key, row in zip(keys, found, strict=True) if row is not None}
        return rows if len(rows) == len(keys) else None

    def _saw(self, rows: Rows, began: int) -> None:
        """Each row was read at a moment of its own."""
        for key, row in rows.items():
            ended = next(self._events)
            self._requests.append(Request(f"r{ended}", _lists({key: row}), (), began, ended, succeeded=True))

    async def _scan(self, table: str, *, is_snapshot: bool) -> None:
        began = next(self._events)
        if is_snapshot:
            opened = await self._ask(SnapshotsStub, "Open", pb.OpenRequest(table=table), 3.0)
            if opened is None or opened.status.code != CODES.OK:
                return
            page = await self._ask(SnapshotsStub, "Scan", pb.ScanRequest(snapshot=opened.snapshot, scan={}), 1.5)
            await self._ask(SnapshotsStub, "Close", pb.CloseRequest(snapshot=opened.snapshot), 0.5)
        else:
            page = await self._ask(KvStub, "Scan", kv_tables_pb2.ScanRequest(table=table, scan={}), 1.5)
        if page is None or page.status.code != CODES.OK:
            return
        rows = {(table, row.key): row for row in page.entries}
        if not page.next_page_token:
            rows = {(table, name): kv.KeyValue() for name in NAMES} | rows
        self._saw(rows, began)
        if is_snapshot:
            check_whole(self._requests, _lists(rows))
            self._count("cross_shard_snapshots")

    async def _write(self, rows: Rows, writes: tuple[Key, ...]) -> None:
        """Append to `writes` if all rows are unchanged. All attempts have one request id."""
        rng, began = self._rng, next(self._events)
        request = Request(f"t{began}", _lists(rows), writes, began)
        self._requests.append(request)
        way = "cross_shard" if len(rows) > 1 else rng.choice(("cross_shard", "one_shard", "put", "put"))
        call = _call_of(way, request, rows, f"flotta:{self._cluster.world.wall_ms}:cross-{began}")
        in_doubt = False
        for _ in range(ATTEMPTS_MAX):
            gateway, sent_us = self._gateway(), self._cluster.world.scheduler.now_us
            timeout = rng.choice(TIMEOUTS_S)
            if writes and len(rows) > 1 and rng.random() < self._interruptions:
                self._interrupt(gateway)
                timeout = max(TIMEOUTS_S)
            elif rng.random() < 0.2:  # the deadline passes in the middle of the commit
                timeout = 0.001 + rng.random() * 1.5 * self._commit_us / 1e6
            answer = await self._ask(*call, timeout, gateway)
            if answer is None or answer.status.code not in (CODES.OK, *CONFLICTS):
                in_doubt |= answer is None or answer.status.code in IN_DOUBT
                await asyncio.sleep(rng.random() * 0.1)
                continue
            succeeded = answer.status.code == CODES.OK and (way == "put" or answer.succeeded)
            if request.succeeded is None:
                request.succeeded, request.ended = succeeded, next(self._events)
                self._count(f"{way}_{'commits' if succeeded else 'conflicts'}")
                self._count("cross_shard_retries_answered", in_doubt)
                if succeeded and len(writes) > 1:
                    self._commit_us = self._cluster.world.scheduler.now_us - sent_us
            elif request.succeeded != succeeded:
                raise SafetyViolation(f"{request.tag} was answered {request.succeeded}, and its repeat {succeeded}")
            if not writes or rng.random() < 0.85:  # otherwise it comes again, as if the answer were lost
                break
        if request.succeeded is None and not in_doubt:
            request.succeeded = False
        self._cluster.world.transcript.note("cross", f"{request.tag} {way} {[*rows]} {writes}: {request.succeeded}")

    def _gateway(self) -> GatewayProcess:
        """One that answers, if there is one. Otherwise all loops would wait for it, and none would meet its locks."""
        gateways = self._cluster.gateways
        return self._rng.choice([one for one in gateways if one.alive and not one.paused] or gateways)

    def _interrupt(self, gateway: GatewayProcess) -> None:
        """Pause or kill the gateway once a shard has prepared, or decided. After a long pause, shards have asked the
        home."""
        rng, scheduler, incarnation = self._rng, self._cluster.world.scheduler, gateway.incarnation

        field = rng.choice(("parts", "decisions"))

        def progress() -> set[tuple[int, Any]]:
            replicas = (replica for node in self._cluster.storages if node.alive for replica in node.table)
            return {(one.group, found) for one in replicas if (found := getattr(one.ledger(), field))}

        before, until_us = progress(), scheduler.now_us + 100 * US_PER_MS

        def resume() -> None:
            if gateway.incarnation == incarnation:
                gateway.resume()

        def strike() -> None:
            are_up = all(one.alive and not one.paused for one in self._cluster.gateways)
            if self._stopped or not are_up or gateway.incarnation != incarnation:
                return
            if progress() <= before:
                if scheduler.now_us < until_us:
                    scheduler.after(US_PER_MS // 2, strike)
                return
            self._count("commits_interrupted")
            if rng.random() < 0.05:
                gateway.crash(power=False, why="in a commit")
            else:
                gateway.pause()
                scheduler.after(rng.choice((50, 100, 200, 200, 300, 1_400)) * US_PER_MS, resume)

        strike()

    async def _order(self, method: str, request: Any) -> None:
        """Until it is done."""
        for tries in count():
            try:
                await self._call(TablesStub, method, request, 4.0, None)
                return
            except grpc.aio.AioRpcError as error:
                if tries and error.code() is grpc.StatusCode.NOT_FOUND:
                    return  # an earlier attempt dropped it
                self._cluster.world.transcript.note("cross", f"{method}: {error.details()}"[:140])
            await asyncio.sleep(0.3)

    async def _ask(self, stub: Any, method: str, request: Any, timeout: float, at: GatewayProcess | None = None) -> Any:
        """The answer; None if the call failed."""
        try:
            return await self._call(stub, method, request, timeout, at)
        except grpc.aio.AioRpcError:
            return None

    async def _call(self, stub: Any, method: str, request: Any, timeout: float, at: GatewayProcess | None) -> Any:
        address = (at or self._gateway()).address
        channel: Any = SimChannel(self._cluster.wires, self._outsider, address, None)
        return await getattr(stub(channel), method)(request, timeout=timeout)


def _lists(rows: Rows) -> Lists:
    return {key: tuple(row.value.decode().split()) for key, row in rows.items()}


def _call_of(way: str, request: Request, rows: Rows, request_id: str) -> tuple[Any, str, Any]:
    """The stub, the method and the message."""
    context, txns = kv.RequestContext(request_id=request_id), dict[str, pb.Txn]()
    for (table, name), row in rows.items():
        txn = txns.setdefault(table, pb.Txn())
        txn.compares.add(key=name, target=pb.Compare.VERSION, version=row.version)
        if (table, name) in request.writes:
            txn.success.add(put=pb.PutStep(key=name, value=b"%s %s" % (row.value, request.tag.encode())))
    if way == "cross_shard":
        tables = [pb.CrossShardRequest.Table(name=table, txn=txn) for table, txn in txns.items()]
        return CrossShardStub, "Commit", pb.CrossShardRequest(tables=tables, ctx=context)
    ((table, txn),) = txns.items()
    if way == "one_shard":
        return TransactionsStub, "Commit", pb.CommitRequest(table=table, txn=txn, ctx=context)
    version, step = txn.compares[0].version, txn.success[0].put
    options = kv.WriteOptions(require_idempotency=True, if_version_equals=version, if_not_exists=not version)
    put = kv.PutRequest(ctx=context, key=step.key, value=step.value, options=options)
    return KvStub, "Put", kv_tables_pb2.PutRequest(table=table, put=put)
