"""`Table.rewrite` beside writers, while calls are lost, servers crash, and the table splits or merges.

Each pass stamps the rows with its number. It is cancelled at random, and resumed from its last progress. Each row has
one writer, which therefore knows what the row must hold.

Invariants:
- A row has its writer's last count and its first expiry time, and a deleted row stays deleted.
- After a pass, every row has its stamp.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

from flotta import AsyncClient, AsyncTable, Entry, RewriteProgress
from flotta._core.requests.retries import CLUSTER_FAILURES
from flotta_cluster.errors import ServiceError
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_runtime.rpc.coordinator_link import CoordinatorLink
from flotta_sim.checkers import SafetyViolation
from flotta_sim.clock import US_PER_S, stream
from flotta_sim.muted_logs import muted_logs
from flotta_sim.rpc import sim_dial
from flotta_storage.replicas.clock_filter import LEAP_MS

from tests.harness.sim.result import RunResult
from tests.simulation.calm_cluster import calm
from tests.simulation.worlds.cluster.world import ClusterWorld
from tests.simulation.worlds.locks.lossy_front import LOSSES, Faults, LossyFront
from tests.simulation.worlds.sdk.process import ClientProcess, simulated_sdk
from tests.simulation.worlds.sdk.tcp import PathProfile

TABLE = "rewritten"
ROWS = 30
WRITERS = 3
FAULTS_S = 4
TIMEOUT_MS = 60_000  # outlasts every fault, so each update has a known outcome
TTL_MS = 3_600_000


class RewriteWorld:
    def __init__(self, cluster: ClusterWorld) -> None:
        self._cluster = cluster
        self._transcript = cluster.world.transcript
        self._rng = stream(cluster.world.seed, "rewrites")
        self._faults: Faults = {}
        self._fronts = [LossyFront(gateway, self._faults) for gateway in cluster.gateways]
        self._application = ClientProcess(cluster, 0, self._fronts, PathProfile())
        self._rewriter = ClientProcess(cluster, 1, self._fronts, PathProfile())
        self._shards = self._rng.choice((1, 2))
        self._counts = {b"%02d" % number: 0 for number in range(ROWS)}
        self._expiries: dict[bytes, int] = {}
        self._passes_done = 0
        self._has_faults = True
        self._is_rewriting = True
        self._waits_for = "the rewrite and the writers"

    def run(self) -> None:
        cluster = self._cluster
        cluster.start_without_load()
        with simulated_sdk(cluster, [self._application, self._rewriter]):
            cluster.spawn(self._application, self._run_application())
            cluster.pass_until(lambda: self._waits_for, "still waiting")

    def _new_client(self, timeout_ms: int) -> AsyncClient:
        return AsyncClient(*(front.address for front in self._fronts), timeout_ms=timeout_ms)

    async def _run_application(self) -> None:
        keys = list(self._counts)
        async with self._new_client(TIMEOUT_MS) as client:
            await client.create_table(TABLE, shards=self._shards)
            table = client.table(TABLE, dict)
            for key in keys:
                await table.put(key, {"id": int(key), "count": 0, "stamp": 0}, ttl_ms=self._rng.choice((None, TTL_MS)))
            self._expiries = {entry.key: entry.expire_time_ms async for entry in table.scan()}
            self._cluster.spawn(self._rewriter, self._run_passes())
            writers = [self._write(table, keys[number::WRITERS]) for number in range(WRITERS)]
            await asyncio.gather(self._disturb(), *writers)
            for key in keys:
                self._check(key, await table.get(key), self._passes_done)
        self._waits_for = ""

    async def _write(self, table: AsyncTable[dict], keys: list[bytes]) -> None:
        while self._is_rewriting:
            key = self._rng.choice(keys)
            passes_done = self._passes_done
            self._check(key, await table.get(key), passes_done)
            if self._rng.random() < 0.04:
                await table.delete(key)
                self._counts.pop(key, None)
                self._transcript.count("rows_deleted")
            elif key in self._counts:
                await table.update(key, lambda row: row | {"count": row["count"] + 1})
                self._counts[key] += 1
                self._transcript.count("rows_updated")
            await asyncio.sleep(self._rng.random() * 0.15)

    def _check(self, key: bytes, entry: Entry[dict] | None, passes_done: int) -> None:
        count = None if entry is None else entry.value["count"]
        if count != self._counts.get(key):
            raise SafetyViolation(f"row {key!r} has the count {count}, but its writer left {self._counts.get(key)}")
        if entry is not None and entry.expire_time_ms != self._expiries[key]:
            raise SafetyViolation(f"row {key!r} expires at {entry.expire_time_ms}, not at {self._expiries[key]}")
        if entry is not None and entry.value["stamp"] < passes_done:
            raise SafetyViolation(f"pass {passes_done} has missed row {key!r}")

    async def _run_passes(self) -> None:
        async with self._new_client(800) as client:
            while self._has_faults:
                await self._run_pass(client.table(TABLE, dict), self._passes_done + 1)
                self._passes_done += 1
                await asyncio.sleep(self._rng.random() * 0.1)
        self._is_rewriting = False

    async def _run_pass(self, table: AsyncTable[dict], number: int) -> None:
        reports = [RewriteProgress()]
        seen = set()

        def stamp(row: dict) -> dict:
            self._transcript.count("rows_reread", row["id"] in seen)
            seen.add(row["id"])
            return row | {"stamp": number}

        while True:
            seen.clear()
            rate = self._rng.choice((None, None, 100))
            with suppress(TimeoutError, *CLUSTER_FAILURES):
                async with asyncio.timeout(self._rng.random() * self._rng.choice((0.02, 0.3, 1))):
                    await table.rewrite(stamp, start=reports[-1].next_key, rate=rate, on_progress=reports.append)
                    return
            self._transcript.count("rewrites_resumed")

    async def _disturb(self) -> None:
        self._faults[self._rewriter] = {TABLE: (*LOSSES, *[""] * 60)}
        await asyncio.gather(self._crash(), self._reshard(), asyncio.sleep(FAULTS_S))
        self._faults.clear()
        self._has_faults = False

    async def _crash(self) -> None:
        await asyncio.sleep(self._rng.random() * FAULTS_S)
        node = self._rng.choice([*self._cluster.gateways, *self._cluster.storages])
        scheduler = self._cluster.world.scheduler
        scheduler.after(0, partial(node.crash, power=self._rng.random() < 0.5, why="a fault"))
        scheduler.after(US_PER_S, node.start)

    async def _reshard(self) -> None:
        await asyncio.sleep(self._rng.random())
        link = CoordinatorLink(self._cluster.coordinator_addresses, sim_dial(self._cluster.wires, self._application))
        request = SetShardCountRequest(table=TABLE, num_shards=3 - self._shards)
        try:
            await link.call(OperatorStub, lambda stub: stub.SetShardCount, request, timeout_ms=1_000)
        except ServiceError as error:
            self._transcript.note("rewrites", f"reshard: {error.message}")
        await asyncio.sleep(FAULTS_S - 1)
        shards = self._cluster.map_rules.newest.table_named(TABLE).num_shards
        self._transcript.count("reshards", shards != self._shards)


def run_rewrites(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    """Run one seed to its end, or to the step that broke something."""
    profile = replace(calm(shards=1, nodes=3, factor=3, leap_ms=LEAP_MS, gateways=2), seed=seed)
    with muted_logs():
        cluster = ClusterWorld(profile, echo)
        return cluster.run_to_result(RewriteWorld(cluster).run)
