"""The processes of a run, their shard map and their clock."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from random import Random
from typing import Any
from unittest.mock import patch

from flotta_cluster.shard_map import ShardMap
from flotta_proto.flotta.storage_pb2 import DECIDE, DECIDE_QUERIED, FINISH, PREPARE, PREPARE_QUERIED
from flotta_sim.checkers import LivenessViolation
from flotta_sim.clock import US_PER_S, Scheduler
from flotta_sim.outsider import Outsider
from flotta_sim.transcript import Transcript
from flotta_storage.cross_shard import recovery
from flotta_storage.replicas import holds

from tests.simulation.worlds.cluster.settings import gateway_settings
from tests.simulation.worlds.cluster.stored_changes import ReportingReplicas, StoredChanges
from tests.simulation.worlds.commits.delays import LATE_S, Delays
from tests.simulation.worlds.commits.focus import Focus
from tests.simulation.worlds.commits.gateway import CommitGateway
from tests.simulation.worlds.commits.node import CommitNode, QueuedLogs

EVENTS_MAX = 100_000  # a run has about 7,000
FIRST_WALL_MS = 1_800_000_000_000
SETTINGS = gateway_settings(("nowhere:1",))


class _NoObserver:
    def __getattr__(self, name: str) -> Callable[..., None]:
        return lambda *counts: None


class CommitSite:
    uncounted: Any = _NoObserver()
    value_bytes_max = 1 << 20  # of the nodes
    logs_type = QueuedLogs
    has_concurrent_scans = False  # otherwise a gateway refuses a page while it makes another

    def __init__(self, seed: int, echo: Callable[[str], None] | None, rng: Random, focus: Focus[Any]) -> None:
        self.seed = seed
        self.rng = rng
        self.focus = focus
        self.scheduler = Scheduler()
        self.transcript = Transcript(self.scheduler, echo=echo)
        self.delays = Delays(rng, self.transcript, focus)
        self.loop = Outsider(self.scheduler, 1).loop
        self.nodes: dict[str, CommitNode] = {}
        self.gateways: list[CommitGateway] = []
        self._settings = SETTINGS.model_copy(update={"attempt_ms": rng.choice((20, 60))})

    def monotonic_ms(self) -> int:
        return self.scheduler.now_ms

    elapsed_ms = monotonic_ms

    def wall_ms(self) -> int:
        return FIRST_WALL_MS + self.scheduler.now_ms

    def start_nodes(self, changes: StoredChanges) -> None:
        for name in ("node-1:1", "node-2:1", "node-3:1"):
            self.nodes[name] = node = CommitNode(self, name, ReportingReplicas(changes))
            self.loop.create_task(node.recovery.run())

    def start_gateways(self, *, with_short_attempts: bool = True) -> None:
        """Once a map is published."""
        settings = self._settings if with_short_attempts else SETTINGS
        self.gateways = [CommitGateway(self, settings, self._map) for _ in range(2)]

    def before_message(self, gateway: CommitGateway, kind: int) -> None:
        """The gateway may die now. Another one takes its place."""
        is_step = kind in (PREPARE, PREPARE_QUERIED, DECIDE, DECIDE_QUERIED, FINISH)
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

    @contextmanager
    def short_times(self) -> Iterator[None]:
        """Holds and recovery get the times of the focus, since safety must not depend on them."""
        focus = self.focus
        times = {"ROUND_MS": 10, "ASK_AFTER_MS": focus.ask_after_ms, "FORGET_EVERY_MS": focus.forget_every_ms}
        with patch.multiple(recovery, **times), patch.object(holds, "HOLD_MS", focus.hold_ms):
            yield

    def run_phase(self, phase: Coroutine[Any, Any, None], limit_s: int) -> None:
        self.loop.keeps_failed = True
        main = self.loop.create_task(phase)
        until_us = self.scheduler.now_us + limit_s * US_PER_S
        while not main.done():
            self.scheduler.run_until(self.scheduler.now_us + US_PER_S // 10)
            for error in self.loop.unseen():
                raise error
            if self.scheduler.now_us > until_us or self.scheduler.steps > EVENTS_MAX:
                raise LivenessViolation("requests, parts or decisions outlive the faults")
        main.result()
