"""Results of `transitions.apply`: the next state with everything that changed, or a rejection."""

from __future__ import annotations

import enum
from dataclasses import dataclass

from flotta_cluster.error_info import ErrorInfo, ErrorReason

from flotta_coordinator.core.state import ClusterState


class RejectCode(enum.Enum):
    """The reason why a command was rejected. The values are sent in `rejection.code` of replies."""

    INVALID_ARGUMENT = "INVALID_ARGUMENT"  # wrong in any state
    NOT_FOUND = "NOT_FOUND"
    ALREADY_EXISTS = "ALREADY_EXISTS"
    FAILED_PRECONDITION = "FAILED_PRECONDITION"
    PERMISSION_DENIED = "PERMISSION_DENIED"


@dataclass(frozen=True, slots=True)
class CommandRejection:
    """The result of a refused command. Nothing changed. `message` is one sentence for the caller."""

    code: RejectCode
    field: str
    message: str
    passing: bool = False  # it may be accepted some seconds later
    reason: ErrorReason | None = None  # None: the code and the field say it all

    @property
    def info(self) -> ErrorInfo:
        return ErrorInfo(self.reason or "", self.field)


class CommandRefused(Exception):
    """A transition refuses its command. `apply` turns this into its rejection."""

    def __init__(
        self, code: RejectCode, field: str, message: str, *, passing: bool = False, reason: ErrorReason | None = None
    ) -> None:
        super().__init__(message)
        self.rejection = CommandRejection(code, field, message, passing, reason)


@dataclass(frozen=True, slots=True)
class Reply:
    """The answer to the caller of an accepted command."""

    message: str
    map_version: int
    node_num: int = 0  # the number of a node or coordinator that was welcomed
    new_epoch: int = 0  # the shard's epoch once its move is done, or the least one after its recovery
    operation: int = 0  # number of the operation that the command began or belongs to
    taken: int = 0  # how many reports had something new


@dataclass(frozen=True, slots=True)
class Applied:
    """The command was accepted. `changed` is false if it changed nothing; `state` is then the same object as before."""

    state: ClusterState
    reply: Reply
    changed: bool = False
    nodes: tuple[str, ...] = ()  # ids of changed and removed records, sorted
    shards: tuple[str, ...] = ()
    tables: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()  # keys of changed and removed notes; notes are not part of the map
    operations: tuple[int, ...] = ()  # numbers of changed and removed operations
    decisions: int = 0  # how many were added
    recoveries: bool = False  # changed; not part of the map
    former: bool = False  # the records of dropped tables changed
    credentials: tuple[str, ...] = ()  # names of changed and removed ones; not part of the map
    starts: tuple[str, ...] = ()  # ids of nodes whose start is newer or removed; not part of the map
    archives: tuple[str, ...] = ()  # places of changed and removed ones; not part of the map
    access_log: int = 0  # how many entries were added
    sign_outs: bool = False  # changed; not part of the map
    leap: bool = False  # the map's version leapt: watchers with an earlier one need the whole map

    @property
    def visible(self) -> bool:
        """Did the map change?"""
        return bool(self.nodes or self.shards or self.tables or self.leap)


Result = Applied | CommandRejection
