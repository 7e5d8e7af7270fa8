"""Bulk writes in small batches, while calls are lost, a server crashes, and the table splits or merges.

Each round has its own keys. It adds 1 to each through a journal, overwrites them with `put_many`, and deletes them with
`delete_many` and `delete_range`. Journaled writes and some range deletions are cancelled at random, and resumed.

Invariants:
- A journaled write changes each row exactly once, and only the invalid rows are refused.
- A deletion that was not interrupted returns the exact count. None deletes another key.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from unittest.mock import patch

from flotta import AsyncClient, AsyncTable
from flotta._async.commits import bulk_deletes, range_deletes
from flotta._async.commits.batch_writer import AsyncBatchWriter
from flotta._async.tables import calls_of_table
from flotta._core.batch_plan import BatchLimits, Keys, Layout, Result, Resume
from flotta._core.requests.retries import CLUSTER_FAILURES
from flotta_cluster.errors import ServiceError
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.txn_pb2 import AddStep, PutUntilStep, Step, Txn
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
from tests.simulation.worlds.sdk.front import STREAM_S_MAX
from tests.simulation.worlds.sdk.process import ClientProcess, simulated_sdk
from tests.simulation.worlds.sdk.tcp import PathProfile

BULK_EVENTS = {
    "bulk_writes_resumed": "bulk writes resumed",
    "bulk_rows_refused": "rows refused in bulk",
    "bulk_batches_misplaced": "misplaced batches",
    "range_deletions_resumed": "range deletions resumed",
    "bulk_reshards": "reshards under bulk writes",
}
TABLE = "bulk-rows"
ROWS = 24
LIMITS = BatchLimits(rows=5)
FAULTS_S = 4
PATIENT_MS = 2 * STREAM_S_MAX * 1_000
"""Outlasts every fault, so each call has a known outcome. A lost call may fail only when the proxy cuts its stream."""
HASTY_MS = 800


def has_bulk_writes(seed: int) -> bool:
    return seed % 16 == 12


def _txn_of(invalid: set[bytes], keys: Keys) -> Txn:
    """An add shows how often it was applied. An expiry time that has passed is refused."""
    steps = [
        Step(put_until=PutUntilStep(key=key, expire_at_ms=1))
        if key in invalid
        else Step(add=AddStep(key=key, number=1))
        for key in keys
    ]
    return Txn(success=steps)


class BulkWorld:
    def __init__(self, cluster: ClusterWorld) -> None:
        self._cluster = cluster
        self._transcript = cluster.world.transcript
        self._rng = stream(cluster.world.seed, "sdk/bulk")
        self._faults: Faults = {}
        self._fronts = [LossyFront(gateway, self._faults) for gateway in cluster.gateways]
        self._process = ClientProcess(cluster, 0, self._fronts, PathProfile())
        self._shards, self._later_shards = self._rng.choice(((1, 2), (2, 4), (2, 1)))
        self._tokens = count()
        self._has_faults = True

    def run(self) -> None:
        self._cluster.start_without_load()
        with (
            simulated_sdk(self._cluster, [self._process]),
            patch.object(bulk_deletes, "LIMITS", LIMITS),
            patch.object(range_deletes, "TXN_ROWS_MAX", LIMITS.rows),
        ):
            task = self._process.loop.create_task(self._main())
            self._cluster.pass_until(lambda: "" if task.done() else "bulk writes", "still running")
            task.result()

    async def _main(self) -> None:
        async with AsyncClient(*(front.address for front in self._fronts), timeout_ms=PATIENT_MS) as client:
            await client.create_table(TABLE, shards=self._shards)
            table = client.table(TABLE)
            await asyncio.gather(self._disturb(), self._run_rounds(table, b"a"), self._run_rounds(table, b"b"))

    async def _run_rounds(self, table: AsyncTable[bytes], caller: bytes) -> None:
        for number in count():
            has_faults = self._has_faults
            await self._run_round(table, b"%s%d/" % (caller, number))
            if not has_faults:
                return

    async def _run_round(self, table: AsyncTable[bytes], prefix: bytes) -> None:
        rng = self._rng
        keys = [b"%s%02d" % (prefix, number) for number in range(ROWS)]
        invalid = set(rng.sample(keys, rng.choice((0, 1, 2))))
        refused = await self._add_with_journal(table, keys, invalid)
        self._expect("the refused rows", refused, invalid)
        await self._expect_rows(table, prefix, {key: b"1" for key in keys if key not in invalid})
        await table.put_many(dict.fromkeys(keys, b"new"), atomic=False)
        listed = rng.sample(keys[1:-1], ROWS // 3)
        self._expect("the count of delete_many", await table.delete_many([*listed, prefix + b"absent"]), len(listed))
        await self._expect_rows(table, prefix, {key: b"new" for key in keys if key not in listed})
        await self._delete_range(table, keys[1], keys[-1], ROWS - 2 - len(listed))
        await self._expect_rows(table, prefix, {keys[0]: b"new", keys[-1]: b"new"})

    async def _add_with_journal(self, table: AsyncTable[bytes], keys: Keys, invalid: set[bytes]) -> set[bytes]:
        """Returns the refused keys. Only the keys and the `Resume` of the present step outlast an interruption."""
        refused: set[bytes] = set()
        layout = self._rng.choice((Layout(), AsyncBatchWriter(calls_of_table(table), None).layout))
        while keys:
            resume = Resume(f"flotta:{self._cluster.world.wall_ms}:{next(self._tokens)}", layout)
            outcomes = None
            while outcomes is None:
                writer = AsyncBatchWriter(calls_of_table(table), HASTY_MS, limits=LIMITS)
                with suppress(TimeoutError, *CLUSTER_FAILURES):
                    async with self._interruption():
                        written = writer.write(keys, partial(_txn_of, invalid), resume=resume)
                        outcomes = [outcome async for outcome in written]
                self._transcript.count("bulk_writes_resumed", outcomes is None)
            refused.update(key for outcome in outcomes if outcome.result is Result.REFUSED for key in outcome.keys)
            keys = [key for outcome in outcomes if outcome.result is Result.MISPLACED for key in outcome.keys]
            self._transcript.count("bulk_batches_misplaced", bool(keys))
            layout = writer.layout
        self._transcript.count("bulk_rows_refused", len(refused))
        return refused

    async def _delete_range(self, table: AsyncTable[bytes], start: bytes, end: bytes, rows: int) -> None:
        if self._rng.random() < 0.5:
            self._expect("the count of delete_range", await table.delete_range(start=start, end=end), rows)
            return
        while True:
            with suppress(TimeoutError, *CLUSTER_FAILURES):
                async with self._interruption():
                    await table.delete_range(start=start, end=end, timeout_ms=HASTY_MS)
                    return
            self._transcript.count("range_deletions_resumed")

    def _interruption(self) -> asyncio.Timeout:
        return asyncio.timeout(self._rng.random() * self._rng.choice((0.01, 0.1, 2)))

    async def _expect_rows(self, table: AsyncTable[bytes], prefix: bytes, rows: dict[bytes, bytes]) -> None:
        self._expect(f"the range {prefix!r}", {row.key: row.value async for row in table.scan(prefix)}, rows)

    def _expect(self, subject: str, actual: object, expected: object) -> None:
        if actual != expected:
            raise SafetyViolation(f"{subject}: {actual}, instead of {expected}")

    async def _disturb(self) -> None:
        self._faults[self._process] = {TABLE: (*LOSSES, *[""] * 100)}
        await asyncio.gather(self._crash(), self._reshard())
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
        link = CoordinatorLink(self._cluster.coordinator_addresses, sim_dial(self._cluster.wires, self._process))
        request = SetShardCountRequest(table=TABLE, num_shards=self._later_shards)
        try:
            await link.call(OperatorStub, lambda stub: stub.SetShardCount, request, timeout_ms=1_000)
        except ServiceError as error:
            self._transcript.note("bulk", f"reshard: {error.message}")
        await asyncio.sleep(FAULTS_S - 1)
        shards = self._cluster.map_rules.newest.table_named(TABLE).num_shards
        self._transcript.count("bulk_reshards", shards != self._shards)


def run_bulk_writes(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    profile = replace(calm(shards=1, nodes=3, factor=3, leap_ms=LEAP_MS, gateways=2), seed=seed)
    with muted_logs():
        cluster = ClusterWorld(profile, echo)
        return cluster.run_to_result(BulkWorld(cluster).run)
