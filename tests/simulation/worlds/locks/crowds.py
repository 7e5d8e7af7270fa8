"""Rivals for one lock on a healthy cluster, some of which are cancelled or time out while they wait.

Checked: every patient call gets the lock within a bound, no two hold it, and it is free at once afterwards.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from flotta.primatomic import AsyncClient, DeadlineExceeded
from flotta_sim.checkers import LivenessViolation, SafetyViolation
from flotta_sim.clock import US_PER_S
from flotta_sim.muted_logs import muted_logs
from flotta_storage.replicas.clock_filter import LEAP_MS

from tests.harness.sim.result import RunResult
from tests.simulation.calm_cluster import calm
from tests.simulation.worlds.cluster.world import ClusterWorld
from tests.simulation.worlds.locks.lossy_front import LossyFront
from tests.simulation.worlds.sdk.process import ClientProcess, simulated_sdk
from tests.simulation.worlds.sdk.tcp import PathProfile

NAMESPACE = "crowded"
KEY = "wanted"
PATIENT = 4
IMPATIENT = 3
LOAD_S = 3.0
WORK_S = 0.02
WAIT_MS = 1_500  # less than the load lasts, so that a call which succeeds only afterwards is too slow
QUIET_S = 0.5
TTL_MS = 30_000  # so that a claim which was left behind does not end by itself
RUN_US = 60 * US_PER_S


class LockCrowd:
    def __init__(self, cluster: ClusterWorld) -> None:
        self._cluster = cluster
        fronts = [LossyFront(gateway, faults={}) for gateway in cluster.gateways]
        self._process = ClientProcess(cluster, 0, fronts, PathProfile())
        self._rng = self._process.rng
        self._transcript = cluster.world.transcript
        self._is_held = False

    def run(self) -> None:
        cluster = self._cluster
        cluster.start_without_load()
        with simulated_sdk(cluster, [self._process]):
            task = self._process.loop.create_task(self._main())
            until_us = cluster.world.scheduler.now_us + RUN_US
            while not task.done():
                if cluster.world.scheduler.now_us > until_us:
                    raise LivenessViolation("a call in a crowd did not return")
                cluster.pass_ms(20)
            task.result()

    def _new_client(self) -> AsyncClient:
        return AsyncClient(self._rng.choice(self._cluster.gateways).address, timeout_ms=30_000)

    async def _main(self) -> None:
        async with self._new_client() as checker:
            await checker.create_namespace(NAMESPACE)
            await self._work(checker, 30_000)  # until the shard serves
            clients = [self._new_client() for _ in range(PATIENT + IMPATIENT)]
            steps = [self._wait_patiently] * PATIENT + [self._give_up] * IMPATIENT
            until_s = self._process.loop.time() + LOAD_S
            await asyncio.gather(*(self._repeat(*pair, until_s) for pair in zip(steps, clients, strict=True)))
            await asyncio.sleep(QUIET_S)
            if not await checker.acquire_lock(NAMESPACE, KEY, 0):  # the others are open, and could keep a claim alive
                raise LivenessViolation("the lock is still claimed after all its calls have ended")
            for client in clients:
                await client.close()

    async def _repeat(self, step, client: AsyncClient, until_s: float) -> None:
        while self._process.loop.time() < until_s:
            await step(client)
            await asyncio.sleep(self._rng.random() * WORK_S)

    async def _work(self, client: AsyncClient, timeout_ms: int) -> None:
        async with client.lock(NAMESPACE, KEY, ttl_ms=TTL_MS, timeout_ms=timeout_ms):
            if self._is_held:
                raise SafetyViolation("two clients of a crowd hold the lock")
            self._is_held = True
            try:
                await asyncio.sleep(self._rng.random() * WORK_S)
            finally:
                self._is_held = False

    async def _wait_patiently(self, client: AsyncClient) -> None:
        try:
            await self._work(client, WAIT_MS)
        except DeadlineExceeded as error:
            raise LivenessViolation(f"a healthy cluster let a rival starve: {error}") from error
        self._transcript.count("locks_in_crowds")

    async def _give_up(self, client: AsyncClient) -> None:
        limit_ms = self._rng.choice((5, 50, 300)) * self._rng.random()
        if self._rng.random() < 0.3:
            with suppress(DeadlineExceeded):
                await self._work(client, int(limit_ms))
            return
        try:
            async with asyncio.timeout(limit_ms / 1000):
                await self._work(client, WAIT_MS)
        except TimeoutError:
            self._transcript.count("waiters_cancelled")


def run_crowd(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    profile = replace(calm(shards=1, nodes=1, factor=1, leap_ms=LEAP_MS, gateways=2), seed=seed)
    with muted_logs():
        cluster = ClusterWorld(profile, echo)
        return cluster.run_to_result(LockCrowd(cluster).run)
