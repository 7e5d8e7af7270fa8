"""Runs the planner while this coordinator leads, and proposes its commands. The planner runs every `plan_every_ms`
while there is work, otherwise after the next change or some of these periods.

The planner is pure (`core/planner/planner.py`). Its commands go through the log like those of operators, and are
checked again when they are applied. A command that was refused or lost does no harm, because the next run finds the
same need.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import replace

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import ServiceError, Unavailable
from flotta_cluster.health.cluster_finding import ClusterFinding
from flotta_runtime.clock import Clock
from flotta_runtime.config.sizes import size_text
from flotta_runtime.logging import get_logger

from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.commands.table_commands import IdentifyTables
from flotta_coordinator.core.copy_space import bytes_by_node
from flotta_coordinator.core.decisions.sentences import sentence_of
from flotta_coordinator.core.health.capacity_advice import limit_warnings, merge_advice
from flotta_coordinator.core.machines.standby import has_grown, standby_nodes
from flotta_coordinator.core.mirroring.kept_tables import expired_tables, kept_table_advice
from flotta_coordinator.core.operations.operation_ends import ended
from flotta_coordinator.core.operations.waiting import is_running, waits
from flotta_coordinator.core.planner.explain import ShardExplanation, explain
from flotta_coordinator.core.planner.node_restrictions import STANDBY
from flotta_coordinator.core.planner.plan_draft import PlanDraft
from flotta_coordinator.core.planner.plan_view import ClusterView, Policy
from flotta_coordinator.core.planner.planner import plan
from flotta_coordinator.core.results import CommandRejection
from flotta_coordinator.core.state import ClusterState
from flotta_coordinator.core.tables.growing_tables import why_never_grows
from flotta_coordinator.leadership import LeaderSession, Leadership
from flotta_coordinator.pipeline import Pipeline
from flotta_coordinator.store import MetadataStore, is_set_within

REST_PERIODS = 5  # without work, the planner waits for a change, or for this many further periods
DROPS_AT_ONCE = 64
REST_PER_WORK = 9  # a run reads every shard, and must leave a large cluster's coordinator time for requests


class PlannerLoop:
    """Runs the planner on the leading coordinator, and proposes its commands. `run()` is its only task."""

    def __init__(
        self,
        store: MetadataStore,
        pipeline: Pipeline,
        leadership: Leadership,
        clock: Clock,
        policy: Policy,
        *,
        period_ms: int,
    ) -> None:
        self._store = store
        self._pipeline = pipeline
        self._leadership = leadership
        self._clock = clock
        self._policy = policy
        self._period_ms = period_ms
        self._rest_ms = 0
        self._log = get_logger("coordinator.planner")
        self.looks = 0  # runs of the planner
        self.decided = 0  # its commands that were carried out
        self._waits: Mapping[int, str] = {}

    async def run(self) -> None:
        changed = asyncio.Event()
        self._store.subscribe(changed)
        try:
            while True:
                session = self._leadership.session
                if session is None:
                    self._waits = {}
                    self._pipeline.now_ms()  # keeps group time going: a new leader continues from there
                    await self._leadership.wait_turn(self._period_ms)
                    continue
                changed.clear()
                busy = await self._run_planner(session)
                await asyncio.sleep(max(self._period_ms, self._rest_ms) / 1000)
                if not busy:
                    await is_set_within(changed, self._period_ms * REST_PERIODS)
        finally:
            self._store.unsubscribe(changed)

    def explain(self, state: ClusterState, shard_id: str) -> ShardExplanation:
        """Why a shard is as it is, and what comes next. Raises as `Leadership.require` does."""
        session = self._leadership.require()
        shard = state.shards[shard_id]
        because = _last_reason(state, "shard-move", shard_id) if shard.moving else ""
        explanation = explain(
            self._view(session, state), self._policy, shard_id, because, session.memory.progress(shard_id)
        )
        table = state.tables[shard.table]
        if not table.options.grow or why_never_grows(table):
            return explanation
        growth = f"{table.name} splits by itself when a shard exceeds {size_text(self._policy.shard_bytes)} or is hot"
        if last := _last_reason(state, "shard-count", table.table_id):
            growth += f"; the last decision: {last}"
        return replace(explanation, now=(*explanation.now, growth))

    def advise(self, state: ClusterState) -> list[ClusterFinding]:
        """Raises as `Leadership.require` does."""
        sizes = self._leadership.require().sizes
        now_ms = self._clock.monotonic_ms()
        merges = merge_advice(state, sizes, self._policy.shard_bytes, now_ms)
        return [*limit_warnings(state), *merges, *kept_table_advice(state)]

    def draft(self, state: ClusterState) -> PlanDraft:
        """The draft with which the planner would begin now. Raises as `Leadership.require` does."""
        return PlanDraft(self._view(self._leadership.require(), state), self._policy)

    def waits_for(self, state: ClusterState) -> dict[int, str]:
        """Why running operations are blocked, by their numbers, as of the last run. Only the leader knows."""
        return {number: reason for number, reason in self._waits.items() if is_running(state, number)}

    def changed_lately(self, state: ClusterState, within_ms: int) -> tuple[str, ...]:
        """Nodes whose record changed within this time; the drain of a DEAD node does not count. Changes that this
        leader has seen are timed by its own clock. Raises as `Leadership.require` does, and Unavailable before every
        node has had the time to be heard."""
        view = self._view(self._leadership.require(), state)
        if not view.ready:
            raise Unavailable(
                "the coordinator leader is new and is still waiting for heartbeats from all nodes; "
                "try again in a few seconds",
                ErrorInfo(ErrorReason.NOT_READY),
            )
        return tuple(sorted(node.node_id for node in view.nodes.values() if node.age_ms < within_ms))

    def _view(self, session: LeaderSession, state: ClusterState) -> ClusterView:
        now_ms = self._clock.monotonic_ms()
        ready = session.failure_detector.has_heard_all_nodes(state.nodes.values(), now_ms)
        awaits_machines = self._leadership.auto_grow and not has_grown(state)
        standby = standby_nodes(state) if awaits_machines else []
        view = session.memory.view(
            state,
            self._policy,
            now_ms=now_ms,
            wall_ms=self._pipeline.now_ms(),
            ready=ready,
            restrictions=lambda node: STANDBY if node.node_id in standby else session.restrictions(node, now_ms),
            sizes=session.sizes,
        )
        view = replace(view, awaits_machines=awaits_machines)
        if reserved := session.reserved_space(state, now_ms):
            return replace(view, loads=view.loads.with_reserved(bytes_by_node(reserved)))
        return view

    async def _run_planner(self, session: LeaderSession) -> bool:
        """Returns whether something was proposed or is in flight."""
        state = self._store.state()
        began_ms = self._clock.monotonic_ms()
        view = self._view(session, state)
        decided = plan(view, self._policy)
        self.looks += 1
        decided += ended(state, view, self._policy, decided)
        self._waits = waits(state, view, session.memory.progress)
        self._rest_ms = min(REST_PER_WORK * (self._clock.monotonic_ms() - began_ms), REST_PERIODS * self._period_ms)
        async with asyncio.TaskGroup() as tasks:
            for command in decided:
                tasks.create_task(self._submit(session, view, command))
            for command in self._upkeep(state):
                tasks.create_task(self._submit_upkeep(command))
        return bool(decided) or any(shard.targets or shard.target_leader for shard in view.shards)

    def _upkeep(self, state: ClusterState) -> list[ClusterCommand]:
        """The commands that are due for tables, whatever their shards do."""
        due: list[ClusterCommand] = [*expired_tables(state, self._pipeline.now_ms())[:DROPS_AT_ONCE]]
        lacks_uids = any(table.number and not table.uid for table in state.tables.values())
        if lacks_uids:
            due.append(IdentifyTables())
        return due

    async def _submit_upkeep(self, command: ClusterCommand) -> None:
        """A table that cannot be dropped now, as without a quorum, is reported for that reason, and tried again."""
        try:
            await self._pipeline.submit(command)
        except ServiceError as error:
            self._log.info("a planned command could not be logged", reason=error.message)

    async def _submit(self, session: LeaderSession, view: ClusterView, command: ClusterCommand) -> None:
        try:
            result = await self._pipeline.submit(command)
        except ServiceError as error:
            self._log.info("a planned command could not be logged", reason=error.message)
            return
        if isinstance(result, CommandRejection):
            self._log.info("a planned command was out of date", reason=result.message)
            return
        self.decided += 1
        session.memory.decided(command, view, self._policy, self._clock.monotonic_ms())


def _last_reason(state: ClusterState, kind: str, subject: str) -> str:
    return next(
        (
            sentence_of(decision)
            for decision in reversed(state.decisions)
            if (decision.kind, decision.subject) == (kind, subject)
        ),
        "",
    )
