"""A request to open a view, and the stages that it passes. Pure.

Invariants, which `Opening.move` checks: a view is frozen only after its entry has committed and the open parts were
awaited; a request is answered once.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from flotta_proto.flotta.storage_pb2 import Operation, ViewOpened

from flotta_storage.core.shard_state import ShardState
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests.connection import Answer


class OpeningStage(Enum):
    """The progress of a request to open a view."""

    RESERVED = auto()  # it has its leases
    LOGGING = auto()  # the entry that moves group time is proposed
    SETTLING = auto()  # it waits for the parts that were open after the entry
    OPEN = auto()
    REFUSED = auto()


_NEXT_STAGES: Final = {
    OpeningStage.RESERVED: {OpeningStage.LOGGING, OpeningStage.REFUSED},
    OpeningStage.LOGGING: {OpeningStage.LOGGING, OpeningStage.SETTLING, OpeningStage.REFUSED},
    OpeningStage.SETTLING: {OpeningStage.OPEN, OpeningStage.REFUSED},
}


@dataclass(slots=True, eq=False, kw_only=True)
class Opening:
    """A view that is being opened. Its request stays as it arrived."""

    request: Operation
    replica: Replica
    answer: Answer
    leases: list[int]  # one for each owner; 0: it has too many
    is_cut: bool  # the shard takes no new parts until the view is confirmed
    pause_ms: int  # of all writes, for a strict view; otherwise 0
    stage: OpeningStage = OpeningStage.RESERVED

    @property
    def granted(self) -> list[int]:
        return [lease for lease in self.leases if lease]

    @property
    def view(self) -> int:
        """The number of the view, which is its first lease; 0 if it has none."""
        return next(iter(self.granted), 0)

    @property
    def is_strict(self) -> bool:
        return self.pause_ms > 0

    def move(self, stage: OpeningStage) -> None:
        assert stage in _NEXT_STAGES.get(self.stage, ()), f"a view cannot go from {self.stage.name} to {stage.name}"
        self.stage = stage

    def describe(self, state: ShardState) -> ViewOpened:
        opened = ViewOpened(view=self.view, shard_index=state.shard_index, shard_count=state.shard_count)
        if self.request.view_owners:
            opened.leases.extend(self.leases)
        return opened
