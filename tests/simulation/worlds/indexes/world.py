"""The SDK against the cluster simulator's processes, with indexes that are built, queried and dropped under faults.

`replicas.py` checks stored entries after every apply, and `history.py` checks what the clients saw. The cluster's own
observer compares the replicas with each other. Once the faults stop, every build must finish. Clocks are right
throughout, so that the checks know which rows have expired.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import Any

from flotta import AsyncClient, DuplicateError, InvalidArgumentError
from flotta_cluster.errors import ServiceError
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_runtime.rpc.coordinator_link import CoordinatorLink
from flotta_sim.clock import US_PER_MS, stream
from flotta_sim.muted_logs import muted_logs
from flotta_sim.network import NetworkProfile, PartitionMode
from flotta_sim.rpc import sim_dial
from flotta_storage.core.locking.key_locks import writers_of
from flotta_storage.replicas.replica_table import Replica

from tests.harness.sim.profile import FaultProfile, draw_delays, draw_raft
from tests.harness.sim.result import RunResult
from tests.harness.storage.index_oracle import IndexQuery
from tests.simulation.calm_cluster import small
from tests.simulation.worlds.cluster.profile import ClusterProfile
from tests.simulation.worlds.cluster.splits import check_indexes, slow_pruning
from tests.simulation.worlds.cluster.storage import StorageProcess
from tests.simulation.worlds.cluster.workloads.clears import few_rows_are_many
from tests.simulation.worlds.cluster.world import ClusterWorld
from tests.simulation.worlds.indexes.history import Period
from tests.simulation.worlds.indexes.replicas import ReplicaChecks, small_steps
from tests.simulation.worlds.indexes.schema import (
    INDEXES,
    KEYS,
    ORDERED,
    SINGLE,
    STRICT,
    SUMMED,
    TAGGED,
    TWIN_KEYS,
    extraction_by_name,
)
from tests.simulation.worlds.indexes.sums import SumReads
from tests.simulation.worlds.indexes.workload import FAULTS, REFUSALS, IndexWorkload
from tests.simulation.worlds.sdk.front import Front, FrontProfile
from tests.simulation.worlds.sdk.process import ClientProcess, simulated_sdk
from tests.simulation.worlds.sdk.tcp import PathProfile

RUN_MS = 3_500
THINK_S = 0.25


def is_directed(seed: int) -> bool:
    """Such seeds aim requests at states that are too brief for random clients to meet."""
    return seed % 3 == 2


def draw_profile(seed: int) -> ClusterProfile:
    """Faults are milder than in the world `cluster`, because a query needs all shards of its table at once."""
    rng = stream(seed, "indexes/profile")
    faults = FaultProfile(
        crash_every_ms=rng.choice((0, 2_000, 4_000)),
        crash_all_every_ms=rng.choice((0, 0, 0, 6_000)),
        failpoint_every_ms=rng.choice((0, 2_000)),
        pause_every_ms=rng.choice((0, 3_000)),
        disk_full_every_ms=rng.choice((0, 0, 0, 4_000)),
        pause_mean_ms=600,
        down_mean_ms=400,
    )
    network = NetworkProfile(
        delay_mean_us=rng.choice((1_000, 4_000)),
        loss=rng.choice((0, 0.003)),
        partition_mode=rng.choice(list(PartitionMode)),
        partition_symmetric=rng.random() < 0.6,
        partition=rng.choice((0, 0.08)),
        heal=0.2,
        tick_us=100_000,
    )
    raft = replace(draw_delays(draw_raft(rng), seed, plain=False), tick_ms=130, election_ticks=4, heartbeat_ticks=1)
    profile = replace(small(nodes=4, gateways=2), seed=seed, factor=3, slowdown=1, run_ms=RUN_MS, event_every_ms=2_000)
    return replace(
        profile, events=("move", "move", "lead", "restart_gateway"), network=network, faults=faults, raft=raft
    )


class IndexWorld:
    def __init__(self, cluster: ClusterWorld) -> None:
        self._cluster, self._transcript = cluster, cluster.world.transcript
        self._rng = stream(cluster.world.seed, "indexes/schema")
        fronts = [Front(gateway, FrontProfile()) for gateway in cluster.gateways]
        self._process = ClientProcess(cluster, 0, fronts, PathProfile())
        self._workload = IndexWorkload(cluster, self._process, ReplicaChecks(cluster).headers)
        self._clients: list[AsyncClient] = []  # one for each gateway
        self._waits_for = "the tables"
        self._is_over = False
        self._is_directed = is_directed(cluster.world.seed)

    def run(self) -> None:
        cluster = self._cluster
        cluster.scans.stop()
        cluster.nemesis.wait()
        for node in cluster.world.nodes.values():
            node.wall_offset_ms = node.right_offset_ms = 0
        with simulated_sdk(cluster, [self._process]):
            cluster.spawn(self._process, self._program())
            cluster.pass_until(lambda: self._waits_for, "still waiting")
        for check in self._workload.checks:
            check()
        for node in cluster.storages:
            for replica in node.table:
                check_indexes(node, replica)
        self._transcript.count("states_compared", cluster.observer.states.compared)
        self._transcript.count("merges", sum(len(shard.absorbed) for shard in cluster.map_rules.newest.shards.values()))

    async def _program(self) -> None:
        workload, (near, far) = self._workload, (gateway.address for gateway in self._cluster.gateways)
        sums = SumReads(self._cluster, workload)
        while self._cluster.map_rules.newest.default_table is None:  # noqa: ASYNC110 - no event to await
            await asyncio.sleep(0.1)
        async with AsyncClient(near, timeout_ms=3_000) as first, AsyncClient(far, timeout_ms=3_000) as second:
            self._clients = [first, second]
            await first.create_table(TAGGED, shards=self._rng.choice((1, 2, 2)), replicas=3, tags=True)
            await asyncio.gather(*map(self._reset_rows, KEYS))
            await self._create(TAGGED, self._rng.choice(SUMMED))
            steps = [partial(step, client) for client in self._clients for step in (workload.write, workload.write)]
            steps += [partial(workload.read, client) for client in self._clients]
            steps += [partial(sums.read, client) for client in self._clients]
            await asyncio.gather(self._inject_faults(), *map(self._manage, KEYS), *map(self._repeat, steps))
            self._waits_for = "the last queries"
            for table, names in workload.indexes.items():
                for name in names:
                    await self._retry(partial(workload.scan, table, first.table(table).index(name), IndexQuery()))
        self._waits_for = ""

    async def _inject_faults(self) -> None:
        self._cluster.nemesis.resume()
        await asyncio.sleep(RUN_MS / 1_000)
        self._is_over, self._waits_for = True, "a build or a drop"
        self._cluster.operator.stop()
        self._cluster.world.scheduler.after(0, self._cluster.nemesis.stop)

    async def _repeat(self, step: Callable[[], Awaitable[None]]) -> None:
        while not self._is_over:
            await step()
            await asyncio.sleep(self._rng.random() * THINK_S)

    async def _retry(self, call: Callable[[], Awaitable[Any]]) -> None:
        while True:
            try:
                await call()
                return
            except DuplicateError:
                raise
            except (*FAULTS, *REFUSALS) as error:
                self._transcript.note("indexes", f"retrying after {error!r}")
                await asyncio.sleep(0.2)

    async def _reset_rows(self, table: str) -> None:
        rows = {key: self._workload.value() for key in KEYS[table]} | dict.fromkeys(TWIN_KEYS)
        await self._workload.commit(self._clients[1], {table: rows})

    async def _manage(self, table: str) -> None:
        """Creates and drops the table's indexes, and reshards it in between."""
        rng, existing = self._rng, self._workload.indexes[table]
        while not self._is_over:
            name = rng.choice((self._workload.unique[table], rng.choice(ORDERED[table])))
            if name not in existing:
                await self._create(table, name)
            elif rng.random() < 0.5:
                await self._drop(table, name)
            if table == TAGGED and not self._is_over and rng.random() < 0.7:
                await self._reshard()
                if self._is_directed and existing and await self._await_replica(_has_merged_rows, 0.01):
                    await self._scan_all(table, existing[0])
            await asyncio.sleep(rng.random())

    async def _create(self, table: str, name: str) -> None:
        workload = self._workload
        unique = name == workload.unique[table]
        began_ms = workload.now_ms()
        if unique and self._rng.random() < (0.6 if self._is_directed else 0.2):
            await self._leave_duplicates_prepared(table)
        workload.indexes[table].append(name)
        if name == STRICT:
            workload.once_strict.add(table)
        strict = None if unique else name == STRICT  # the first extraction has unique indexes, but no strict ones
        create = partial(self._clients[1].table(table).create_index, name, list(INDEXES[name].fields))
        try:
            await self._retry(partial(create, unique=unique, strict=strict, exist_ok=True))
        except (DuplicateError, InvalidArgumentError) as error:
            history = workload.histories[table]
            has_duplicates = isinstance(error, DuplicateError)
            check = history.check_failed_build if has_duplicates else history.check_invalid_build
            workload.checks.append(partial(check, name, Period(began_ms, workload.now_ms())))
            self._transcript.count("builds_failed" if has_duplicates else "builds_failed_on_invalid_rows")
            await self._drop(table, name)
            await self._reset_rows(table)
            return
        if (table, name) in workload.replaced_ms:
            workload.replaced_ms[table, name] = workload.now_ms()
        self._transcript.note("indexes", f"{table}/{name} is ready")
        self._transcript.count("unique_builds" if unique else "builds")
        self._transcript.count("strict_builds", name == STRICT)
        self._transcript.count("first_extraction_builds", INDEXES[name].is_first_extraction)
        if unique:
            workload.contested.add(table)
        if self._is_directed:
            await self._query_before_finish(table, name)
        if self._is_directed and unique:
            await self._put_without_ids(table, [workload.value("once") for _ in TWIN_KEYS])
            await self._scan_all(table, name)
        if self._is_directed and name == STRICT:
            await self._put_without_ids(table, [workload.value(), workload.broken_value()])
            await self._scan_all(table, name)

    async def _scan_all(self, table: str, name: str) -> None:
        index = self._clients[1].table(table).index(name)
        reads = (self._workload.scan, self._workload.count)
        await asyncio.gather(*(self._retry(partial(read, table, index, IndexQuery())) for read in reads))

    async def _await_replica(self, condition: Callable[[Replica], bool], poll_s: float) -> StorageProcess | None:
        """The first node that gets such a replica, which is usually its leader."""
        for _ in range(100):
            await asyncio.sleep(poll_s)
            for node in self._cluster.storages:
                if any(map(condition, node.table)):
                    return node
        return None

    async def _commit_twins(self, table: str, code: str | None) -> None:
        """The other table decides the transaction, so this one prepares it."""
        home = SINGLE if table == TAGGED else TAGGED
        rows = {home: {KEYS[home][0]: self._workload.value()}}
        rows[table] = {key: self._workload.value(code) for key in TWIN_KEYS}
        await self._workload.commit(self._clients[0], rows)

    async def _leave_duplicates_prepared(self, table: str) -> None:
        """Starts a transaction that writes duplicates, and pauses its gateway once a shard has prepared it."""
        gateway = self._cluster.gateways[0]
        self._cluster.spawn(self._process, self._commit_twins(table, "twice"))
        if await self._await_replica(_has_locked_twins, 0.0005):
            gateway.pause()
            self._cluster.world.scheduler.after(700 * US_PER_MS, gateway.resume)
            self._transcript.count("builds_over_open_parts")

    async def _query_before_finish(self, table: str, name: str) -> None:
        """Cuts a gateway off from a shard that has prepared, so the part stays open after the acknowledgement."""
        world = self._cluster.world
        commit = asyncio.ensure_future(self._commit_twins(table, None))
        if node := await self._await_replica(_has_locked_twins, 0.0005):
            world.network.part(self._cluster.gateways[0].number, node.number, symmetric=False)
            world.scheduler.after(150 * US_PER_MS, world.network.heal)
        await commit
        self._transcript.count("queries_over_open_parts", bool(node and any(map(_has_locked_twins, node.table))))
        await self._scan_all(table, name)

    async def _put_without_ids(self, table: str, values: list[bytes]) -> None:
        """A run is too short for the fast path to know that a request id is new."""
        async with AsyncClient(self._cluster.gateways[0].address, idempotent_writes=False) as client:
            for key, value in zip(TWIN_KEYS, values, strict=True):
                await self._workload.put(client, table, key, value)

    async def _drop(self, table: str, name: str) -> None:
        if name == self._workload.unique[table]:
            self._workload.contested.discard(table)
        self._workload.replaced_ms[table, name] = math.inf
        await self._retry(partial(self._clients[1].table(table).drop_index, name, missing_ok=True))
        self._workload.indexes[table].remove(name)
        self._transcript.count("drops")

    async def _reshard(self) -> None:
        link = CoordinatorLink(self._cluster.coordinator_addresses, sim_dial(self._cluster.wires, self._process))
        shards = self._cluster.map_rules.newest.table_named(TAGGED).num_shards
        request = SetShardCountRequest(table=TAGGED, num_shards=self._rng.choice((1, 1, 4)) if shards == 2 else 2)
        try:
            outcome = await link.call(OperatorStub, lambda stub: stub.SetShardCount, request, timeout_ms=1_500)
        except ServiceError as error:
            outcome = error
        self._transcript.note("indexes", f"reshard: {outcome.message}")


def _has_locked_twins(replica: Replica) -> bool:
    return any(writers_of(replica.machine.view(), TWIN_KEYS, 0))


def _has_merged_rows(replica: Replica) -> bool:
    keys = (key[1:] for key, _ in replica.machine.view().scan(b"d", b"e"))
    return replica.open_merge() is not None and not all(map(replica.state().owns, keys))


def run_indexes(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    """Run one seed to its end, or to the step that broke something."""
    with muted_logs(), few_rows_are_many(), slow_pruning(), small_steps(seed), extraction_by_name():
        cluster = ClusterWorld(draw_profile(seed), echo)
        return cluster.run_to_result(IndexWorld(cluster).run)
