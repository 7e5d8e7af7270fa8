"""The leader's part in a prepared split: it keeps what heartbeats say about the replicas' copies, switches the table
once they are ready, and explains why it waits. `core/operations/split_readiness.py` decides.

The reports are kept only in memory, so a new leader waits for the next heartbeat of each node.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

from flotta_proto.flotta.cluster_pb2 import SplitReadiness

from flotta_coordinator.core.commands.operation_commands import SwitchSplit
from flotta_coordinator.core.decisions.rewording import in_plain_words
from flotta_coordinator.core.operations import split_readiness
from flotta_coordinator.core.operations.incomplete_splits import incomplete_splits
from flotta_coordinator.core.operations.split_readiness import CopyState, NodeReadiness, Preparation, ReplicaCopy
from flotta_coordinator.core.operations.waiting import is_running, standing
from flotta_coordinator.core.planner.explain import NO_CHANGE, ShardExplanation
from flotta_coordinator.core.planner.growth import AUTHOR
from flotta_coordinator.core.results import CommandRejection
from flotta_coordinator.core.state import ClusterState, Note, OperationKind
from flotta_coordinator.core.transitions import apply
from flotta_coordinator.member import CoordinatorMember


async def take_readiness(member: CoordinatorMember, node_id: str, reports: Iterable[SplitReadiness]) -> None:
    """Take the reports of a heartbeat, and switch the tables that are ready."""
    session = member.leadership.require()
    # A state of a later release counts as not ready.
    known = (report for report in reports if report.state in SplitReadiness.State.values())
    copies = {report.first_child_group: ReplicaCopy(CopyState(report.state), report.rows) for report in known}
    session.splits[node_id] = NodeReadiness(copies)
    for number, preparation in preparations(member, member.store.state()).items():
        if preparation.is_ready:
            await member.pipeline.submit(SwitchSplit(number))  # refused if another heartbeat came first


def preparations(member: CoordinatorMember, state: ClusterState) -> dict[int, Preparation]:
    """The splits that are being prepared, by the numbers of their operations. Only the leader knows."""
    session = member.leadership.session
    by_number = {}
    for operation in state.operations.values():
        if session is None or not operation.is_preparing:
            continue
        preparation = split_readiness.preparation(state, operation, session.splits)
        result = apply(state, SwitchSplit(operation.number), 0) if preparation.is_ready else None
        if isinstance(result, CommandRejection):
            obstacle = in_plain_words(result.info.without_field(result.message))
            obstacle = f"the replicas are ready, but {obstacle}"
            preparation = replace(preparation, is_ready=False, is_deferred=True, obstacle=obstacle)
        by_number[operation.number] = preparation
    return by_number


def waits_for(member: CoordinatorMember, state: ClusterState, splits: Mapping[int, Preparation]) -> dict[int, str]:
    """Why operations are blocked, by their numbers. `splits`: the preparations that count."""
    reasons = {number: preparation.obstacle for number, preparation in splits.items() if preparation.obstacle}
    session = member.leadership.session
    for number, operation in state.operations.items():
        is_resharding = operation.kind is OperationKind.SHARD_COUNT and is_running(state, number)
        if session is None or not is_resharding or operation.is_preparing:
            continue
        if reason := split_readiness.wait_after_switch(state, operation, session.splits):
            reasons[number] = reason
    return reasons | member.planner_loop.waits_for(state)


def notes(member: CoordinatorMember, state: ClusterState) -> list[Note]:
    """All notes for operators. An automatic split that only waits for its turn, as during a backup, is no problem."""
    blocked = {
        number: preparation
        for number, preparation in preparations(member, state).items()
        if not (preparation.is_deferred and state.operations[number].by == AUTHOR)
    }
    session = member.leadership.session
    about_indexes = () if session is None else session.indexes.notes(state)
    retirements = {machine.decommission for machine in member.machines(state)}  # they have findings of their own
    reasons = {number: why for number, why in waits_for(member, state, blocked).items() if number not in retirements}
    return [*standing(state, reasons), *incomplete_splits(state), *about_indexes]


def with_preparation(member: CoordinatorMember, state: ClusterState, explanation: ShardExplanation) -> ShardExplanation:
    """The explanation, with the split that its shard is preparing."""
    shard = state.shards[explanation.shard_id]
    for number, preparation in preparations(member, state).items():
        if state.operations[number].subject == shard.table:
            now = (
                f"it is preparing to split into {shard.splits_to // shard.shard_count} (operation {number})",
                *split_readiness.describe(state, shard, member.leadership.require().splits),
            )
            split = (
                f"the split waits: {preparation.obstacle}"
                if preparation.obstacle
                else "it splits once its table is ready"
            )
            others = (sentence for sentence in explanation.next if sentence != NO_CHANGE)
            return replace(explanation, now=(*explanation.now, *now), next=(*others, split))
    return explanation
