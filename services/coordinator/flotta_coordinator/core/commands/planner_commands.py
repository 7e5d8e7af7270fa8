"""Commands that the planner proposes."""

from __future__ import annotations

from dataclasses import dataclass

from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.state import Purpose


@dataclass(frozen=True, slots=True)
class MoveShard(ClusterCommand):
    """Move a shard to these nodes. Refused if the reason for the move no longer holds."""

    shard_id: str
    epoch: int
    nodes: tuple[str, ...]  # all nodes that should hold it
    purpose: Purpose
    reason: str


@dataclass(frozen=True, slots=True)
class HandOver(ClusterCommand):
    """Let another member lead a shard."""

    shard_id: str
    epoch: int
    leader_node_id: str
    reason: str


@dataclass(frozen=True, slots=True)
class GiveUp(ClusterCommand):
    """Give up what is in flight for a shard: exactly these targets, or exactly this leader."""

    shard_id: str
    targets: tuple[int, ...]
    target_leader: str
    reason: str


@dataclass(frozen=True, slots=True)
class GrowTable(ClusterCommand):
    """Split each shard of a table with the option `grow` into `factor`, if it still has `from_shards` shards."""

    table_id: str
    from_shards: int
    factor: int
    reason: str


@dataclass(frozen=True, slots=True)
class Standing:
    """A problem that no command of the planner can solve. It stands until its cause is gone."""

    kind: str
    subject: str
    text: str


@dataclass(frozen=True, slots=True)
class SetNotes(ClusterCommand):
    """Record problems that are new, and remove those that are over, by their keys."""

    standing: tuple[Standing, ...]
    over: tuple[str, ...]
