"""Commands that advance and end operations."""

from __future__ import annotations

from dataclasses import dataclass

from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.state import OperationStatus


@dataclass(frozen=True, slots=True)
class CancelOperation(ClusterCommand):
    """An operator cancels an operation."""

    number: int


@dataclass(frozen=True, slots=True)
class SwitchSplit(ClusterCommand):
    """The replicas of a table have prepared their split: all its shards are to split now."""

    number: int


@dataclass(frozen=True, slots=True)
class EndOperation(ClusterCommand):
    """An operation has ended."""

    number: int
    status: OperationStatus
    outcome: str
