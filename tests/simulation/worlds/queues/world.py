"""The SDK's producers and consumers against the cluster simulator's processes. `checker.py` lists the invariants.

A run has random faults, after which the queues must drain. Then comes one of `scenarios.py`, and one of
`ready_scenarios.py`, and for some seeds `early_scenarios.py`; or else `lasting_faults.py`. Plans are tiny, so that a
dozen jobs are a backlog.
"""

from __future__ import annotations

import asyncio
import gc
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from unittest.mock import patch

from flotta import AsyncClient
from flotta_cluster.errors import ServiceError
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_runtime.rpc.coordinator_link import CoordinatorLink
from flotta_sim.checkers import LivenessViolation
from flotta_sim.clock import US_PER_S, stream
from flotta_sim.muted_logs import muted_logs
from flotta_sim.rpc import sim_dial
from flotta_storage.queues import delay_backlog, job_counts, take_plan

from tests.harness.sim.result import RunResult
from tests.simulation.worlds.cluster.convergence import gateways_unsettled, shards_unsettled
from tests.simulation.worlds.cluster.lasting_faults import REPLICAS_OF_ORDERS
from tests.simulation.worlds.cluster.profile import ClusterProfile
from tests.simulation.worlds.cluster.splits import check_indexes, slow_pruning
from tests.simulation.worlds.cluster.world import ClusterWorld
from tests.simulation.worlds.indexes.world import draw_profile
from tests.simulation.worlds.queues.early_answers import has_early_answers
from tests.simulation.worlds.queues.entries import EntryObserver
from tests.simulation.worlds.queues.front import CallFaults, QueueFront
from tests.simulation.worlds.queues.lasting_faults import QueueLiveness
from tests.simulation.worlds.queues.scripted.early_scenarios import EarlyScenarios
from tests.simulation.worlds.queues.scripted.ready_scenarios import READY_SCENARIOS, ReadyScenarios
from tests.simulation.worlds.queues.scripted.scenarios import SCENARIOS, QueueScenarios
from tests.simulation.worlds.queues.workload import BUSY_QUEUES, QUEUE_TABLE, TABLES, QueueWorkload
from tests.simulation.worlds.sdk.process import ClientProcess, simulated_sdk
from tests.simulation.worlds.sdk.tcp import PathProfile

RUN_S = 2.5
DRAIN_S = 30
TIMEOUT_MS = 1_200
CLOCKS_SETTLE_S = 5  # until nodes believe the corrected clocks, and these have caught up with group time


def lasting_fault_of(seed: int) -> str:
    faults = list(REPLICAS_OF_ORDERS)
    return faults[seed // 8 % len(faults)].name if seed % 8 == 7 else ""


def has_clock_jumps(seed: int) -> bool:
    return seed % 4 == 1


def _draw_profile(seed: int) -> ClusterProfile:
    profile = replace(draw_profile(seed), lasting_fault=lasting_fault_of(seed))
    if not has_clock_jumps(seed):
        return profile
    faults = replace(profile.faults, clock_jump_every_ms=300, clock_jump_max_ms=5_000)
    return replace(profile, faults=faults, clocks=replace(profile.clocks, believed_after_ms=400))


class QueueWorld:
    workload_type = QueueWorkload
    profile_of = staticmethod(_draw_profile)

    def __init__(self, cluster: ClusterWorld) -> None:
        self._cluster, self._transcript = cluster, cluster.world.transcript
        self._rng = stream(cluster.world.seed, "queues/faults")
        self._workload = self.workload_type(cluster.world, clocks_jump=has_clock_jumps(cluster.world.seed))
        self._faults = CallFaults()
        self._entries = EntryObserver(cluster, self._workload.checkers)
        self._fronts = [QueueFront(gateway, self._faults, self._workload.checkers) for gateway in cluster.gateways]
        self._processes: list[ClientProcess] = []
        self._workers: list[ClientProcess] = []  # the live ones
        self._main = self._new_process()
        self._waits_for = "the tables"
        self._is_over = False
        self._steps_running = 0

    def run(self) -> None:
        cluster = self._cluster
        cluster.scans.stop()
        cluster.nemesis.wait()
        for node in cluster.world.nodes.values():
            node.wall_offset_ms = node.right_offset_ms = 0
        for node in cluster.coordinators:  # so that splits and merges finish under load
            node.settings = node.settings.model_copy(update={"plan_every_ms": 200})
        with simulated_sdk(cluster, self._processes), self._entries.installed():
            cluster.spawn(self._main, self._program())
            cluster.pass_until(lambda: self._waits_for, "still waiting")
        for process in self._processes:
            for error in process.loop.unseen():
                raise error
        for node in cluster.storages:
            for replica in node.table:
                check_indexes(node, replica)
        self._transcript.count("merges", sum(len(shard.absorbed) for shard in cluster.map_rules.newest.shards.values()))

    def _new_process(self) -> ClientProcess:
        process = ClientProcess(self._cluster, len(self._processes), self._fronts, PathProfile())
        process.loop.keeps_failed = True
        self._processes.append(process)
        return process

    def _new_client(self) -> AsyncClient:
        return AsyncClient(*(front.address for front in self._rng.sample(self._fronts, 2)), timeout_ms=TIMEOUT_MS)

    async def _program(self) -> None:
        cluster, workload = self._cluster, self._workload
        await self._wait("the first table", lambda: cluster.map_rules.newest.default_table is None)
        async with self._new_client() as client:
            shards = self._rng.choice((1, 2, 2))
            await client.create_table(QUEUE_TABLE, shards=shards, replicas=3, tags=True, timeout_ms=30_000)
            await self._run_with_faults(client)
        power_cuts = self._transcript.counts["power_cuts"]
        await self._wait("jobs", lambda: [key for queue in workload.checkers.values() for key in queue.unfinished()])
        workload.stop_consumers()
        await self._wait("the workers", lambda: len(self._workers))
        cluster.nemesis.disarm_native_failpoints()
        await self._wait("the cluster", lambda: shards_unsettled(cluster) or gateways_unsettled(cluster))
        if self._transcript.counts["power_cuts"] > power_cuts:  # by failpoints that were still armed
            await self._replace_dead_links()
        if has_clock_jumps(cluster.world.seed):
            await asyncio.sleep(CLOCKS_SETTLE_S)
        self._waits_for = "the last phase"
        if cluster.profile.lasting_fault:
            await QueueLiveness(cluster, self._main, workload).run()
        else:
            await self._run_scenarios()
        self._waits_for = ""

    async def _replace_dead_links(self) -> None:
        """A gateway notices an idle link to a host that lost power only when it uses it. With the SDK's default
        timeout that delays a call, but the scenarios have a shorter one."""
        for front in self._fronts:
            async with AsyncClient(front.address) as client:
                for table in TABLES:
                    await client.table(table).count()
                    await client.table(table).delete_range(prefix="absent/")

    async def _run_scenarios(self) -> None:
        cluster = self._cluster
        workload = self._workload
        client = self._new_client()
        name = list(SCENARIOS)[cluster.world.seed % len(SCENARIOS)]
        await QueueScenarios(cluster, workload, self._entries, self._faults, client).run(name)
        name = list(READY_SCENARIOS)[cluster.world.seed % len(READY_SCENARIOS)]
        await READY_SCENARIOS[name](ReadyScenarios(workload, self._faults, client))
        self._transcript.count(name)
        if has_early_answers(cluster.world.seed):
            await EarlyScenarios(cluster.world, workload, client).run()
        await workload.check_end(client)
        await client.close()  # not after a violation, which the return of held jobs would mask

    async def _wait(self, what: str, trouble: Callable[[], object]) -> None:
        for _ in range(DRAIN_S * 10):
            if not trouble():
                return
            await asyncio.sleep(0.1)
        raise LivenessViolation(f"still waiting for {what} after {DRAIN_S} s without faults: {trouble()}")

    async def _run_with_faults(self, client: AsyncClient) -> None:
        cluster, produce = self._cluster, partial(self._workload.produce, client)
        self._start_worker()
        self._start_worker()
        self._faults.probability = self._rng.choice((0, 0.03, 0.1))
        cluster.nemesis.resume()
        operate = partial(self._workload.operate, client)
        steps = ((produce, 0.3), (produce, 0.3), (operate, 0.4), (self._reshard, 0.6), (self._disturb_worker, 2))
        for step, pause_s in steps:
            cluster.spawn(self._main, self._repeat(step, pause_s))
        await asyncio.sleep(RUN_S)
        self._is_over, self._faults.probability = True, 0
        cluster.operator.stop()
        cluster.world.scheduler.after(0, cluster.nemesis.stop)
        await self._wait("the producers", lambda: self._steps_running)
        for node in cluster.world.nodes.values():
            node.wall_offset_ms = 0

    async def _repeat(self, step: Callable[[], Awaitable[None]], pause_s: float) -> None:
        await asyncio.sleep(self._rng.random() * pause_s)
        while not self._is_over:
            self._steps_running += 1
            await step()
            self._steps_running -= 1
            await asyncio.sleep(self._rng.random() * pause_s)

    def _start_worker(self) -> None:
        async def work() -> None:
            client = self._new_client()
            await asyncio.gather(*(self._workload.consume(client, name) for name in BUSY_QUEUES))
            await client.close()
            self._workers.remove(process)

        self._workers.append(process := self._new_process())
        self._cluster.spawn(process, work())

    async def _disturb_worker(self) -> None:
        """Prefers a worker that has just begun a job."""
        rng = self._rng
        with suppress(TimeoutError):
            self._workload.busy_loop = None
            async with asyncio.timeout(0.4):
                while self._workload.busy_loop is None:  # noqa: ASYNC110 - events do not cross loops
                    await asyncio.sleep(0.02)
        busy = [process for process in self._workers if process.loop is self._workload.busy_loop]
        process, fault = rng.choice(busy or self._workers), rng.choice(("workers_paused", "workers_killed"))
        self._transcript.count(fault)
        self._transcript.note(process.name, fault)
        if fault == "workers_paused":
            process.paused_until_us = self._cluster.world.scheduler.now_us + int(rng.uniform(0.7, 1.7) * US_PER_S)
            return
        process.loop.kill()
        has_lost_power = rng.random() < 0.5
        for tcp in process.connections():
            tcp.is_forgotten = has_lost_power
            tcp.reset()
        self._workers.remove(process)
        self._start_worker()

    async def _reshard(self) -> None:
        link = CoordinatorLink(self._cluster.coordinator_addresses, sim_dial(self._cluster.wires, self._main))
        shards = self._cluster.map_rules.newest.table_named(QUEUE_TABLE).num_shards
        request = SetShardCountRequest(table=QUEUE_TABLE, num_shards=3 - shards)
        try:
            outcome = await link.call(OperatorStub, lambda stub: stub.SetShardCount, request, timeout_ms=1_000)
        except ServiceError as error:
            outcome = error
        self._transcript.note("queues", f"reshard: {outcome.message}")


def run_queues(seed: int, echo: Callable[[str], None] | None = None, world: type[QueueWorld] = QueueWorld) -> RunResult:
    """Run one seed to its end, or to the step that broke something."""
    with (
        muted_logs(),
        patch.object(logging.getLogger("flotta"), "disabled", True),
        patch.object(take_plan, "UPKEEP_MOVES_MAX", 3),
        patch.multiple(delay_backlog, SURVEY_ROWS=8, LISTED_MAX=4),
        patch.object(job_counts, "STEP_ROWS", 2),
        slow_pruning(),
    ):
        cluster = ClusterWorld(world.profile_of(seed), echo)
        result = cluster.run_to_result(world(cluster).run)
        # A killed worker's async generators await when they are finalized, which Python would report in a later run.
        with patch("sys.unraisablehook", lambda report: None):
            del cluster
            gc.collect(1)
    return result
