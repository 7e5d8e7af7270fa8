"""A program that starts calls of several requests three times as fast as its narrow connection can finish them.

Progress: once the flood has lasted for two timeouts, calls succeed at half of the peak rate or more. None fails before
its timeout, and none of another kind fails at all. Afterwards the client holds no place, and a burst succeeds.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from dataclasses import replace
from itertools import count

from flotta import AsyncClient, FlottaError, outside_transaction
from flotta_sim.checkers import LivenessViolation
from flotta_sim.clock import stream
from flotta_sim.muted_logs import muted_logs

from tests.harness.sim.result import RunResult
from tests.simulation.calm_cluster import small
from tests.simulation.worlds.cluster.world import ClusterWorld
from tests.simulation.worlds.sdk.front import Front, FrontProfile
from tests.simulation.worlds.sdk.process import ClientProcess, simulated_sdk
from tests.simulation.worlds.sdk.programs import TIMEOUT_S
from tests.simulation.worlds.sdk.tcp import PathProfile

FLOOD_EVENTS = {"flood_timeouts": "timeouts in floods", "flood_cancellations": "cancelled in floods"}
CONNECTION_REQUESTS = 16
SETTLED_S = 2 * TIMEOUT_S
FLOOD_S = 3 * TIMEOUT_S
STEP_S = 0.1
EARLY_S = 0.5  # a call gives up when it has no time for another attempt


def has_flood(seed: int) -> bool:
    return seed % 16 == 11


class FloodWorld:
    def __init__(self, cluster: ClusterWorld) -> None:
        self._cluster = cluster
        self._transcript = cluster.world.transcript
        self._rng = stream(cluster.world.seed, "sdk/floods")
        self._front = Front(cluster.gateways[0], FrontProfile(requests_max=CONNECTION_REQUESTS))
        self._process = ClientProcess(cluster, 0, [self._front], PathProfile(delay_us=20_000))
        self._work = self._rng.choice((self._transact, self._transact_nested, self._read_snapshot))
        self._keys = map(str, count())
        self._succeeded_s: list[float] = []

    def run(self) -> None:
        self._cluster.start_without_load()
        with simulated_sdk(self._cluster, [self._process]):
            task = self._process.loop.create_task(self._main())
            self._cluster.pass_until(lambda: "" if task.done() else "programs", "still running")
            task.result()

    async def _main(self) -> None:
        async with AsyncClient(self._front.address) as client:
            await client.create_table("shop", shards=1, replicas=1, timeout_ms=30_000)
            self._table = client.table("shop", int)
            await self._table.put("row", 1)
            peak = await self._burst(4 * CONNECTION_REQUESTS)
            rate = await self._flood(peak)
            self._transcript.note("flood", f"{self._work.__name__}: {rate:.0f} of {peak:.0f} calls a second")
            if rate < peak / 2:
                raise LivenessViolation(f"in a flood, {rate:.0f} calls a second succeeded; the peak is {peak:.0f}")
            await asyncio.sleep(STEP_S)
            admission = client._calls.cluster.admission
            if admission.waiting or admission._flows or admission._expiries:
                raise LivenessViolation("an idle client still holds places")
            await self._burst(int(peak))

    async def _burst(self, calls: int) -> float:
        """Returns the rate."""
        began_s = time.monotonic()
        await asyncio.gather(*(self._must_succeed(self._work()) for _ in range(calls)))
        return calls / (time.monotonic() - began_s)

    async def _flood(self, peak: float) -> float:
        """Returns the rate of successes after `SETTLED_S`."""
        began_s = time.monotonic()
        calls = []
        others = []
        while (now_s := time.monotonic() - began_s) < FLOOD_S:
            due = int(peak * (TIMEOUT_S + 3 * now_s)) - len(calls)
            calls += [asyncio.create_task(self._call()) for _ in range(due)]
            others.append(asyncio.create_task(self._must_succeed(self._table.get("row"))))
            await asyncio.sleep(STEP_S)
            self._transcript.count("flood_cancellations", self._rng.choice(calls).cancel())
        await asyncio.wait(calls)
        await asyncio.gather(*others, *(call for call in calls if not call.cancelled()))
        return sum(SETTLED_S <= ended_s - began_s < FLOOD_S for ended_s in self._succeeded_s) / (FLOOD_S - SETTLED_S)

    async def _call(self) -> None:
        began_s = time.monotonic()
        try:
            await self._work()
        except FlottaError as error:
            if time.monotonic() - began_s < TIMEOUT_S - EARLY_S:
                raise LivenessViolation(f"a call failed before its timeout: {error!r}") from error
            self._transcript.count("flood_timeouts")
        else:
            self._succeeded_s.append(time.monotonic())

    async def _must_succeed(self, call) -> None:
        try:
            await call
        except FlottaError as error:
            raise LivenessViolation(f"a call that is not part of the flood failed: {error!r}") from error

    async def _transact(self) -> None:
        async def add_to_three(t):
            for _ in range(3):
                await t.update(next(self._keys), lambda old: old + 1, default=0)

        await self._table.transact(add_to_three)

    async def _transact_nested(self) -> None:
        async def call_within(t):
            await t.get(next(self._keys))
            with outside_transaction():
                await self._table.update(next(self._keys), lambda old: old + 1, default=0)

        await self._table.transact(call_within)

    async def _read_snapshot(self) -> None:
        async with self._table.snapshot() as view:
            await view.get("row")
            await view.count()


def run_flood(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    with muted_logs():
        cluster = ClusterWorld(replace(small(), seed=seed), echo)
        return cluster.run_to_result(FloodWorld(cluster).run)
