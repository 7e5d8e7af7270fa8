"""What blocks a running operation or a part of it, and what an operator can do.

Each message stays the same while it is true, so that a client that waits for an operation can skip duplicates.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from flotta_cluster.health.findings import drop_lost_advice
from flotta_cluster.health.kinds import GROWTH_BLOCKED, NODE_FLAPPING, OPERATION_WAITS, RESTORE_KINDS, is_problem
from flotta_consensus.quorum import has_quorum

from flotta_coordinator.core.decisions.rewording import in_plain_words
from flotta_coordinator.core.messages import name_some
from flotta_coordinator.core.planner.plan_memory import ReportedProgress
from flotta_coordinator.core.planner.plan_view import ClusterView, ShardView
from flotta_coordinator.core.state import (
    OUTSIDE,
    ClusterState,
    Note,
    Operation,
    OperationKind,
    OperationStatus,
)

IDLE_MS = 10_000  # a move without progress for longer waits, unless a snapshot is copied; one to a silent node always
_OF_NODES = (OperationKind.DRAIN, OperationKind.DECOMMISSION)
_OF_TABLES = (OperationKind.REPLICATION_FACTOR, OperationKind.SHARD_COUNT)


def waits(state: ClusterState, view: ClusterView, progress: Callable[[str], ReportedProgress | None]) -> dict[int, str]:
    """What holds operations up, by their numbers. Backups, restores and compactions never have a reason, even if they
    stall. `progress`: reports about moves."""
    running = (
        operation
        for operation in state.operations.values()
        if is_running(state, operation.number) and operation.kind not in OUTSIDE
    )
    reasons = {operation.number: _reason(state, view, operation, progress) for operation in running}
    return {number: reason for number, reason in reasons.items() if reason}


def standing(state: ClusterState, waits_for: Mapping[int, str]) -> list[Note]:
    """All notes for operators: the recorded ones, and one for each operation that waits for a reason which these do not
    give. A note about a restore that was just finished is left out; the planner removes it in its next run."""
    unfinished = {table.restoring.directory for table in state.tables.values() if table.restoring is not None}
    notes = [
        note for _, note in sorted(state.notes.items()) if note.kind not in RESTORE_KINDS or note.subject in unfinished
    ]
    reported = {note.text for note in notes}
    return notes + [
        Note(
            OPERATION_WAITS,
            str(number),
            f"operation {number} ({in_plain_words(state.operations[number].text)}) is blocked: {reason}",
        )
        for number, reason in sorted(waits_for.items())
        if reason not in reported
    ]


def related_to(state: ClusterState, note: Note) -> list[str]:
    """The nodes and shards that a blocked operation works on."""
    operation = state.operations.get(int(note.subject)) if note.kind == OPERATION_WAITS else None
    if operation is None:
        return []
    targets = [name for name in operation.target.split(",") if name in state.nodes]
    shards = (
        shard.shard_id
        for shard in state.shards.values()
        if operation.subject in (shard.table, *(replica.node_id for replica in (*shard.members, *shard.targets)))
    )
    return list(filter(None, (operation.subject, *targets, *shards)))


def is_running(state: ClusterState, number: int) -> bool:
    operation = state.operations.get(number)
    return operation is not None and operation.status is OperationStatus.RUNNING


def _reason(
    state: ClusterState, view: ClusterView, operation: Operation, progress: Callable[[str], ReportedProgress | None]
) -> str:
    shards = [shard for shard in view.shards if _concerns(state, operation, shard)]
    reasons = (
        *([] if operation.kind is OperationKind.RECOVER else _without_quorum(view, shards)),
        *_noted(state, operation),
        *(_without_space(view, shards) if operation.kind is OperationKind.SHARD_COUNT else ()),
        *_stalled(view, shards, progress),
        *(_held_back(state, view, shards) if operation.kind in _OF_NODES else ()),
        *(_away(view, shards) if operation.kind is OperationKind.REBALANCE else ()),
    )
    return next(iter(reasons), "")


def _concerns(state: ClusterState, operation: Operation, shard: ShardView) -> bool:
    if operation.kind in _OF_NODES:
        return operation.subject in (*shard.members, *shard.targets)
    if operation.kind in _OF_TABLES:
        return shard.table == state.tables[operation.subject].name
    return operation.kind is OperationKind.REBALANCE or shard.shard_id == operation.subject


def _without_quorum(view: ClusterView, shards: list[ShardView]) -> Iterator[str]:
    lost = [shard for shard in shards if not view.has_quorum(shard.members)]
    if lost:
        dead = sorted({node_id for shard in lost for node_id in shard.members if not view.living((node_id,))})
        have = "has" if len(lost) == 1 else "have"
        names = name_some([shard.shard_id for shard in lost])
        last_resort = f"if no replica can be recovered, {drop_lost_advice(lost[0].table)}"
        yield f"{names} {have} no quorum: restart {name_some(dead)}, or see `flotta recover`; {last_resort}"


def _noted(state: ClusterState, operation: Operation) -> Iterator[str]:
    table = state.tables.get(operation.subject)
    subject = operation.subject if table is None else table.name
    problems = (note for note in state.notes.values() if is_problem(note.kind) and note.kind != GROWTH_BLOCKED)
    yield from (note.text for note in problems if note.subject == subject)
    if operation.kind is OperationKind.REBALANCE:
        yield from (note.text for note in state.notes.values() if note.kind == NODE_FLAPPING)


def _without_space(view: ClusterView, shards: list[ShardView]) -> Iterator[str]:
    """A split after its switch."""
    parents = {shard.parent for shard in shards if shard.awaited}
    for shard in shards:
        nodes = (view.nodes[node_id] for node_id in shard.members if node_id in view.nodes)
        full = [node.node_id for node in nodes if node.restrictions.lacks_space]
        if shard.shard_id not in parents or not full:
            continue
        remedy = "enlarge the disk or free space (`flotta status` shows how much)"
        others = [node_id for node_id in shard.members if node_id not in full and view.alive((node_id,))]
        if shard.leader in full and has_quorum(len(others), len(shard.members)):
            remedy += f", or run `flotta transfer {shard.shard_id} {others[0]}`"
        yield f"the split of {shard.shard_id} lacks disk space on {name_some(full)}, and cannot be cancelled: {remedy}"


def _stalled(
    view: ClusterView, shards: list[ShardView], progress: Callable[[str], ReportedProgress | None]
) -> Iterator[str]:
    for shard in shards:
        coming = [node_id for node_id in shard.targets if node_id not in shard.members] or [*shard.targets]
        coming = coming or ([shard.target_leader] if shard.target_leader else [])
        silent = [node_id for node_id in coming if not view.alive((node_id,))]
        if not silent and (shard.idle_ms < IDLE_MS or shard.copying):
            continue
        said = progress(shard.shard_id)
        why = said.waits_for if said is not None and said.waits_for else "it has made no progress for a while"
        if silent:
            why = f"{name_some(silent)} {'does' if len(silent) == 1 else 'do'} not respond"
        yield f"{shard.shard_id} is moving to {name_some(coming)}: {why}; see `flotta why {shard.shard_id}`"


def _held_back(state: ClusterState, view: ClusterView, shards: list[ShardView]) -> Iterator[str]:
    """Moves of a drain that the planner postpones for minutes."""
    flapping = {note.subject: note.text for note in state.notes.values() if note.kind == NODE_FLAPPING}
    takers = sorted(node.node_id for node in view.nodes.values() if node.takes)
    for shard in shards:
        options = [node_id for node_id in takers if node_id not in shard.members]
        if shard.targets or not options:
            continue
        if shard.held:
            yield f"an operator recently cancelled a move of {shard.shard_id}, so the planner leaves it alone for now"
        elif all(node_id in flapping or node_id in shard.avoid for node_id in options):
            why = flapping.get(options[0], f"a move to {options[0]} failed recently, so it is avoided for now")
            yield f"{shard.shard_id} can only move to {name_some(options)}: {why}"


def _away(view: ClusterView, shards: list[ShardView]) -> Iterator[str]:
    away = sorted({node_id for shard in shards for node_id in shard.members if not view.alive((node_id,))})
    if away:
        it = f"{away[0]} does" if len(away) == 1 else f"{name_some(away)} do"
        yield f"{it} not respond: restart {name_some(away)}, or remove a node with `flotta drain NODE --remove`"
