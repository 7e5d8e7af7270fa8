"""Window counters that transactions increment through the SDK, under the faults of the commit simulator.

Checked: a counter expires exactly one TTL after its creation, and one that outlasts the run has every increment once.
Each transaction also puts a receipt whose expiry time may pass during its commit, and the tables' default TTL changes
with every map. A receipt that is refused must leave no increment, and a retry must get its first outcome.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

from flotta import AsyncClient, Entry, OutcomeUnknownError, PreconditionFailedError, UnavailableError
from flotta_cluster.error_info import ErrorReason
from flotta_proto.kvdb.coordinator_pb2 import ClusterState
from flotta_sim.checkers import SafetyViolation
from flotta_sim.clock import stream
from flotta_sim.loop import dispose_loops
from flotta_sim.muted_logs import muted_logs

from tests.harness.sim.result import RunResult, run_to_result
from tests.simulation.worlds.cluster.serial_order import Key
from tests.simulation.worlds.cluster.stored_changes import StoredChanges
from tests.simulation.worlds.commits.delays import LATE_S
from tests.simulation.worlds.commits.focus import Focus
from tests.simulation.worlds.commits.queries.sdk import ADDRESS, simulated_sdk
from tests.simulation.worlds.commits.shards import TABLE_IDS, ReshapedShards
from tests.simulation.worlds.commits.site import CommitSite

FAULTS_S = 0.8
SETTLE_S = 20
CLIENTS = 3
LASTING_MS = 3_600_000
TTLS_MS = {b"{a}": 150, b"{b}": LASTING_MS, b"{c}": None}  # None: the table's default
MAPS_MAX = 10_000
RECEIPT_TTLS_MS = (1, 15, 30, 60, LASTING_MS, LASTING_MS)
KEYS = [(table, name) for table in TABLE_IDS for name in TTLS_MS]


class _ShardsWithDefaults(ReshapedShards):
    def _next_state(self, dead: str) -> ClusterState:
        state = super()._next_state(dead)
        for table in state.tables:
            table.options.default_ttl_ms = LASTING_MS + state.map_version
        return state


class CounterWorld(CommitSite):
    def __init__(self, seed: int, echo: Callable[[str], None] | None) -> None:
        focus = Focus("counters", None, faults=0.02, deaths=0.02, reshape_every_s=0.3)
        super().__init__(seed, echo, stream(seed, "commit/counters"), focus)
        self._confirmed = Counter[Key]()
        self._unknown = Counter[Key]()

    def run(self) -> None:
        with simulated_sdk(self), self.short_times():
            self.run_phase(self._main(), SETTLE_S)

    async def _main(self) -> None:
        self.start_nodes(StoredChanges([]))
        shards = _ShardsWithDefaults(self, (1, 2))
        first_map = shards.next_map()
        for node in self.nodes.values():  # a real node makes its replicas from a map, which has their default TTL
            node.model.take(first_map)
        self.publish(first_map)
        self.start_gateways()
        work = [self._count() for _ in range(CLIENTS)]
        work += [shards.reshape(shard, self.focus.reshape_every_s) for shard in shards.all]
        await asyncio.gather(*work, shards.sweep(), self._stop_faults())
        await asyncio.sleep(2 * max(LATE_S))  # for the last late messages and their entries
        await shards.wait_until_drained()
        async with AsyncClient(ADDRESS) as client:
            for table, name in KEYS:
                if TTLS_MS[name] in (LASTING_MS, None):
                    self._check_total((table, name), await client.table(table).get(name))

    async def _stop_faults(self) -> None:
        await asyncio.sleep(FAULTS_S)
        self.delays.has_faults = False

    async def _count(self) -> None:
        async with AsyncClient(ADDRESS) as client:
            while self.delays.has_faults:
                await self._increment(client, self.rng.sample(KEYS, self.rng.choice((1, 2))))

    async def _increment(self, client: AsyncClient, keys: Sequence[Key]) -> None:
        entries: list[Entry | None] = []  # checked outside the function, whose errors a conflict would hide
        receipt_table, tag = self.rng.choice(KEYS)
        receipt_key = tag + b"receipt"
        expire_at = self.wall_ms() + self.rng.choice(RECEIPT_TTLS_MS)

        async def increment(t: Any) -> None:
            for table, name in keys:
                entries.append(await t.table(table).get(name))
                await t.table(table).increment(name, ttl_ms=TTLS_MS[name])
            entries.append(await t.table(receipt_table).get(receipt_key))
            t.table(receipt_table).put(receipt_key, str(expire_at), expire_at=expire_at)
            await asyncio.sleep(self.rng.random() * 0.02)

        try:
            await client.table(keys[0][0]).transact(increment)
        except OutcomeUnknownError:
            self._unknown.update(keys)
        except UnavailableError as error:
            self.transcript.note("counters", repr(error))
        except PreconditionFailedError as error:
            if error.reason != ErrorReason.EXPIRY_PASSED or expire_at > self.wall_ms():
                raise
            self.transcript.count("expiries_passed")
        else:
            self._confirmed.update(keys)
        for entry in entries:
            self._check_expiry(entry)

    def _check_expiry(self, entry: Entry | None) -> None:
        if entry is None:
            return
        if entry.key not in TTLS_MS:
            if entry.expire_time_ms != int(entry.value):
                raise SafetyViolation(f"a receipt has another expiry time than it was given: {entry}")
            return
        ttl_ms = TTLS_MS[entry.key]
        allowed = (ttl_ms,) if ttl_ms else range(LASTING_MS + 1, LASTING_MS + MAPS_MAX)
        if entry.expire_time_ms - entry.create_time_ms not in allowed:
            raise SafetyViolation(f"the expiry time of a counter has moved: {entry}")
        self.transcript.count("expiries_kept", int(entry.value) > 1)

    def _check_total(self, key: Key, entry: Entry | None) -> None:
        self._check_expiry(entry)
        total = 0 if entry is None else int(entry.value)
        if not 0 <= total - self._confirmed[key] <= self._unknown[key]:
            outcomes = f"{self._confirmed[key]} confirmed and {self._unknown[key]} unknown increments"
            raise SafetyViolation(f"{key} is {total} after {outcomes}")


def run_counters(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    with muted_logs():
        world = CounterWorld(seed, echo)
        return run_to_result(seed, "with counters", world.transcript, world.run, lambda: dispose_loops([world.loop]))
