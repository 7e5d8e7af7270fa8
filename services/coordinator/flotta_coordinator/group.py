"""The coordinators' only Raft group: its number and its members."""

from __future__ import annotations

from typing import Final

from flotta_replica.node.group import Founders

from flotta_coordinator.core.recovery.coordinator_transitions import place_of

GROUP: Final = 1


class Coordinators(Founders):
    """The configured coordinators. One that replaced another has a greater number, which stands for the same place."""

    __slots__ = ()

    def place(self, node_num: int) -> int:
        """See `Founders`."""
        return place_of(node_num)
