"""Keeps the ids of Raft groups, and the table ids that follow from them, from being reused after a rollback.

Storage nodes delete a replica by its group. Coordinators that start from older disks have an older counter, and cannot
know which groups were issued since. They cannot even tell a rollback from a restart. So each process skips a random
number of groups when it first leads, and two histories of a cluster almost certainly share no new group.

The process that founds the cluster skips none: every other history begins with a process that does.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.state import ClusterState

SKIP_MIN: Final = 1 << 20  # above the groups that the founding process issues
SKIP_RANGE: Final = 1 << 32  # ids stay exact as JSON numbers for millions of restarts


def draw_skip(random_below: Callable[[int], int] = secrets.randbelow) -> int:
    return SKIP_MIN + random_below(SKIP_RANGE)


class GroupSkip:
    """Skips Raft group ids, so that none is reused after a rollback. One per process. `groups`: how many it skips."""

    def __init__(self, groups: int) -> None:
        self._groups = groups
        self._group_min: int | None = None  # None until this process has led

    def add_to(self, command: ClusterCommand, state: ClusterState) -> ClusterCommand:
        """Every command carries the skip until one has been applied."""
        next_group = state.counters.group_id
        if self._group_min is None:
            self._group_min = next_group + self._groups if state.cluster_id else 0
        if next_group >= self._group_min:
            return command
        return replace(command, group_min=self._group_min)
