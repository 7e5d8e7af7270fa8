"""Transactions across shards under faults that aim at their protocol.

Messages are lost, late or repeated, gateways die before any step, maps arrive late, and shards split, merge and move
several times a second. Holds and recovery get short times, since safety must not depend on them. A seed takes less
than a second, so this simulator finds what the simulator of whole clusters is too slow for.

Checked: all that `worlds/cluster/serial_order.py` checks, and that no part, lock or decision outlives the faults. A
request whose outcome is unknown gets an answer when it is retried after the faults. Then one fault lasts
(`lasting_faults.py`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any
from unittest.mock import patch

from flotta_cluster.shard_map import ShardMap
from flotta_proto.flotta.storage_pb2 import DECIDE, FINISH, PREPARE
from flotta_proto.kvdb.gateway_pb2 import READ_YOUR_WRITES, ReadOptions
from flotta_sim.checkers import LivenessViolation, SafetyViolation
from flotta_sim.clock import US_PER_S, Scheduler, stream
from flotta_sim.loop import dispose_loops
from flotta_sim.muted_logs import muted_logs
from flotta_sim.outsider import Outsider
from flotta_sim.transcript import Transcript
from flotta_storage.core import keys
from flotta_storage.cross_shard import holds, recovery
from sim.result import RunResult, run_to_result

from worlds.cluster.list_clients import STRONG, Call, ListClients
from worlds.cluster.settings import gateway_settings
from worlds.cluster.stored_changes import ReportingReplicas
from worlds.commits.delays import LATE_S, Delays
from worlds.commits.focus import draw_focus
from worlds.commits.gateway import CommitGateway
from worlds.commits.lasting_faults import CommitLiveness
from worlds.commits.node import CommitNode
from worlds.commits.shards import ReshapedShards

FAULTS_S = 1
SETTLE_S = 10
LIVENESS_S = 60
EVENTS_MAX = 100_000  # a seed has about 7,000
FIRST_WALL_MS = 1_800_000_000_000
SETTINGS = gateway_settings(("nowhere:1",))


class _NoObserver:
    def __getattr__(self, name: str) -> Callable[..., None]:
        return lambda *counts: None


class _HastyClients(ListClients):
    timeouts_s = (0.03, 0.1, 0.3, 0.6)
    ttls_ms = (15, 40, 120)
    # A shard has one replica, so a read of a session is as fresh as a strong one.
    fresh_reads = (STRONG, ReadOptions(read_mode=READ_YOUR_WRITES, session_revision=1))

    def __init__(self, world: CommitWorld) -> None:
        super().__init__(stream(world.seed, "commit/clients"), world.focus.mix, world.transcript, world.wall_ms)
        self._world = world

    async def _ask(self, call: Call, timeout_s: float) -> Any:
        return await self._rng.choice(self._world.gateways).serve(*call, timeout_s)


class CommitWorld:
    """Also the clock of all processes."""

    uncounted: Any = _NoObserver()

    def __init__(self, seed: int, echo: Callable[[str], None] | None) -> None:
        self.seed, self.rng, self.scheduler = seed, stream(seed, "commit"), Scheduler()
        self.transcript = Transcript(self.scheduler, echo=echo)
        self.focus = draw_focus(seed, self.rng)
        self.is_native = stream(seed, "commit/native").random() < 0.5  # gateways and shards use their fast paths
        self.delays = Delays(self.rng, self.transcript, self.focus)
        self.loop = Outsider(self.scheduler, 1).loop
        self.nodes: dict[str, CommitNode] = {}
        self.gateways: list[CommitGateway] = []
        self._settings = SETTINGS.model_copy(update={"attempt_ms": self.rng.choice((20, 60))})

    def monotonic_ms(self) -> int:
        return self.scheduler.now_ms

    elapsed_ms = monotonic_ms

    def wall_ms(self) -> int:
        return FIRST_WALL_MS + self.scheduler.now_ms

    def before_message(self, gateway: CommitGateway, kind: int) -> None:
        """The gateway may die now. Another one takes its place."""
        is_step = kind in (PREPARE, DECIDE, FINISH)
        if is_step and self.delays.has_faults and not gateway.is_dead and self.rng.random() < self.focus.deaths:
            gateway.is_dead = True
            self.gateways[self.gateways.index(gateway)] = CommitGateway(self, self._settings, self._map)
            self.transcript.count("gateways_killed")

    def publish(self, following: ShardMap) -> None:
        def take(model: Any) -> None:
            if following.version > model.version:
                model.take(following)

        self._map = following
        for gateway in self.gateways:
            self.loop.call_later(self.delays.draw_s(), gateway.take_map, following)
        for node in self.nodes.values():
            is_late = self.rng.random() < self.focus.late_maps
            self.loop.call_later(max(LATE_S) if is_late else self.delays.draw_s(), take, node.model)

    def run(self) -> None:
        focus = self.focus
        times = {"ROUND_MS": 10, "ASK_AFTER_MS": focus.ask_after_ms, "FORGET_EVERY_MS": focus.forget_every_ms}
        with patch.multiple(recovery, **times), patch.object(holds, "HOLD_MS", focus.hold_ms):
            self._run_phase(self._main(), FAULTS_S + SETTLE_S)
        self._run_phase(CommitLiveness(self, SETTINGS).run(), LIVENESS_S)

    def _run_phase(self, phase: Coroutine[Any, Any, None], limit_s: int) -> None:
        self.loop.keeps_failed = True
        main, until_us = self.loop.create_task(phase), self.scheduler.now_us + limit_s * US_PER_S
        while not main.done():
            self.scheduler.run_until(self.scheduler.now_us + US_PER_S // 10)
            for error in self.loop.unseen():
                raise error
            if self.scheduler.now_us > until_us or self.scheduler.steps > EVENTS_MAX:
                raise LivenessViolation("requests, parts or decisions outlive the faults")
        main.result()

    async def _main(self) -> None:
        rng, clients = self.rng, _HastyClients(self)
        for name in ("node-1:1", "node-2:1", "node-3:1"):
            self.nodes[name] = node = CommitNode(self, name, ReportingReplicas(clients.changes))
            self.loop.create_task(node.recovery.run())
        self.shards = shards = ReshapedShards(self)
        self.publish(shards.next_map())
        self.gateways = [CommitGateway(self, self._settings, self._map) for _ in range(2)]
        work: list[Coroutine[Any, Any, None]] = [clients.loop(0.02) for _ in range(rng.choice((4, 8)))]
        if every_s := self.focus.reshape_every_s:
            work += [shards.reshape(shard, every_s) for shard in shards.all]
        await asyncio.gather(*work, shards.sweep(), self._stop_faults(clients))
        await asyncio.sleep(2 * max(LATE_S))  # for the last late messages and their entries
        await clients.resolve_doubts()
        await clients.read_all()
        while not all(shard.replica.ledger().is_drained for shard in shards.all):  # noqa: ASYNC110 - no event signals it
            await asyncio.sleep(0.05)
        for shard in shards.all:
            if locks := list(shard.replica.machine.view().scan(keys.LOCK_PREFIX, keys.LOCK_END)):
                raise SafetyViolation(f"{shard.replica.shard_id} has locks without a part: {locks}")
        clients.check()

    async def _stop_faults(self, clients: ListClients) -> None:
        await asyncio.sleep(FAULTS_S)
        self.delays.has_faults = False
        clients.stop()


def run_commits(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    with muted_logs():
        world = CommitWorld(seed, echo)
        described = f"seed {seed}: {world.focus}"
        return run_to_result(seed, described, world.transcript, world.run, lambda: dispose_loops([world.loop]))
