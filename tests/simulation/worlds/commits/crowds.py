"""Rival transactions, a flood of snapshots and cancelled calls, through two gateways of a healthy cluster.

Checked: every call ends within a bound, each snapshot has whole transactions, and nothing is held afterwards.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from itertools import count
from typing import Any

from flotta_proto.flotta.txn_pb2 import (
    CloseRequest,
    CrossShardRequest,
    OpenTablesRequest,
    ScanRequest,
    Snapshot,
    Txn,
)
from flotta_proto.flotta.txn_pb2_grpc import CrossShardStub, SnapshotsStub
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_sim.checkers import LivenessViolation, SafetyViolation
from flotta_sim.clock import stream
from flotta_sim.loop import dispose_loops
from flotta_sim.muted_logs import muted_logs

from tests.harness.sim.result import RunResult, run_to_result
from tests.simulation.worlds.cluster.stored_changes import StoredChanges
from tests.simulation.worlds.commits.focus import Focus
from tests.simulation.worlds.commits.shards import TABLE_IDS, ReshapedShards
from tests.simulation.worlds.commits.site import CommitSite

LOAD_S = 0.8
CALL_S = 0.6  # less than the load lasts, so that a call which succeeds only afterwards is too slow
QUIET_S = 0.1  # less than a hold, a reservation or a view lasts by itself
READERS = 6
TABLES = tuple(TABLE_IDS)
KEYS = (b"{a}", b"{b}", b"{c}")


class CrowdWorld(CommitSite):
    has_concurrent_scans = True

    def __init__(self, seed: int, echo: Callable[[str], None] | None) -> None:
        super().__init__(seed, echo, stream(seed, "commit/crowds"), Focus("crowds", None, faults=0))
        self._numbers = count()
        self.delays.fixed_s = self.rng.choice((0.001, 0.002))  # messages keep their order, as on a link

    def run(self) -> None:
        self.run_phase(self._main(), 10)

    async def _main(self) -> None:
        self.start_nodes(StoredChanges([]))
        self.publish(ReshapedShards(self, (1, 2)).next_map())
        self.start_gateways(with_short_attempts=False)
        await asyncio.sleep(QUIET_S)  # for the map
        until_ms = self.monotonic_ms() + LOAD_S * 1000
        work = [self._read] * READERS + [self._write] * self.rng.choice((1, 3)) + [self._cancel_a_call]
        await asyncio.gather(*(self._repeat(step, until_ms) for step in work))
        await asyncio.sleep(QUIET_S)
        self._check_nothing_is_held()

    async def _repeat(self, step: Callable[[], Awaitable[None]], until_ms: float) -> None:
        while self.monotonic_ms() < until_ms:
            await step()
            await asyncio.sleep(self.rng.random() * 0.004)

    async def _call(self, stub: Any, method: str, request: Any) -> Any:
        response = await self.rng.choice(self.gateways).serve(stub, method, request, CALL_S)
        if response.status.code != Status.OK:
            raise LivenessViolation(f"a healthy cluster did not serve {method} in time: {response.status.message}")
        return response

    async def _write(self) -> None:
        """Store the same value under a key in both tables."""
        number = next(self._numbers)
        txn = Txn(success=[{"put": {"key": self.rng.choice(KEYS), "value": b"%d" % number}}])
        request = CrossShardRequest(tables=[{"name": name, "txn": txn} for name in self.rng.sample(TABLES, 2)])
        request.ctx.request_id = f"flotta:{self.wall_ms()}:{number}"
        await self._call(CrossShardStub, "Commit", request)
        self.transcript.count("commits_in_crowds")

    async def _open(self) -> Sequence[Snapshot]:
        response = await self._call(SnapshotsStub, "OpenTables", OpenTablesRequest(tables=TABLES))
        return list(response.snapshots)

    async def _close(self, snapshots: Sequence[Snapshot]) -> None:
        for snapshot in snapshots:
            await self.rng.choice(self.gateways).serve(SnapshotsStub, "Close", CloseRequest(snapshot=snapshot), CALL_S)

    async def _read(self) -> None:
        snapshots = await self._open()
        tables = []
        for snapshot in snapshots:
            page = await self._call(SnapshotsStub, "Scan", ScanRequest(snapshot=snapshot))
            tables.append({row.key: row.value for row in page.entries})
        if tables[0] != tables[1]:
            raise SafetyViolation(f"a snapshot has a part of a transaction: {tables}")
        await self._close(snapshots)
        self.transcript.count("snapshots_in_crowds")

    async def _cancel_a_call(self) -> None:
        task = asyncio.create_task(self.rng.choice((self._open, self._open, self._write))())
        await asyncio.wait([task], timeout=self.rng.random() * 0.02)
        task.cancel()
        await asyncio.wait([task])
        if task.cancelled():
            self.transcript.count("calls_cancelled")
        else:
            await self._close(task.result() or ())

    def _check_nothing_is_held(self) -> None:
        for node in self.nodes.values():
            if len(node.views) or len(node.shards.parking):
                raise LivenessViolation(f"{node.name} still has {len(node.views)} views, or a reservation")
            for replica in node.replicas:
                if replica.holds.is_held(self.monotonic_ms()) or replica.ledger().parts:
                    raise LivenessViolation(f"{replica.shard_id} is still held or locked")


def run_crowds(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    with muted_logs():
        world = CrowdWorld(seed, echo)
        return run_to_result(seed, "with crowds", world.transcript, world.run, lambda: dispose_loops([world.loop]))
