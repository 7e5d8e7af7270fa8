"""The details of an error for programs: why a request was refused, and whether it had an effect. Pure.

An error's class or status code gives its kind, and its `ErrorInfo` tells refusals of one kind apart, like
`google.rpc.ErrorInfo`. Messages are for people, and may change.

Invariant: a reason never changes its name or meaning. Later releases add reasons, and give one to errors that had none,
so a reader treats one that it does not know like none.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable

    from flotta_proto.kvdb import gateway_pb2

_TRAILERS: Final = ("x-flotta-reason", "x-flotta-field", "x-flotta-size", "x-flotta-limit")  # `ErrorInfo`'s order
_DIGITS_MAX: Final = 19


class Effect(StrEnum):
    """The effect of a failed call on the data."""

    NONE = "NONE"
    """Nothing was changed, and nothing will be."""
    PARTIAL = "PARTIAL"
    """The call has several steps. The one that failed changed nothing, but others may have been applied."""
    UNKNOWN = "UNKNOWN"
    """The call may have been applied, or may still be applied later."""


class ErrorReason(StrEnum):
    """Why a request was refused. Later releases add reasons."""

    # Limits
    TOO_LONG = "TOO_LONG"
    """A key, a name or another argument has too many bytes."""
    VALUE_TOO_LARGE = "VALUE_TOO_LARGE"
    """A value exceeds the limit of its table, or of the cluster."""
    REQUEST_TOO_LARGE = "REQUEST_TOO_LARGE"
    """The whole request has too many bytes."""
    TOO_MANY_ITEMS = "TOO_MANY_ITEMS"
    """A request has too many keys, steps or jobs."""
    NUMBER_TOO_LARGE = "NUMBER_TOO_LARGE"
    """An argument, or the result of an increment, is out of range."""
    LIMIT_REACHED = "LIMIT_REACHED"
    """The cluster would have too many tables, shards, nodes or the like."""
    RATE_EXCEEDED = "RATE_EXCEEDED"
    """The caller has exceeded its own rate limit. The cluster is not overloaded."""

    # Writes and transactions
    DISK_FULL = "DISK_FULL"
    """A storage node has too little free space."""
    READ_ONLY = "READ_ONLY"
    """The table accepts no writes here."""
    KEY_LOCKED = "KEY_LOCKED"
    """A transaction across shards has locked a key."""
    NOT_A_NUMBER = "NOT_A_NUMBER"
    """The value to increment is not a whole number."""
    OUT_OF_BOUNDS = "OUT_OF_BOUNDS"
    """An add or an increment would take a counter below its `min`, or above its `max`."""
    EXPIRY_PASSED = "EXPIRY_PASSED"
    """The `expire_at` of a write is not after the cluster's time."""
    REQUEST_ID_REUSED = "REQUEST_ID_REUSED"
    """The request id was used for a different write."""
    REQUEST_ID_UNTIMELY = "REQUEST_ID_UNTIMELY"
    """The time in the request id is too far from the cluster's, or is before a promotion."""
    SEVERAL_SHARDS = "SEVERAL_SHARDS"
    """The keys must be in one shard."""
    TOO_MANY_SHARDS = "TOO_MANY_SHARDS"
    """A transaction spans too many shards."""
    CROSS_SHARD_DISABLED = "CROSS_SHARD_DISABLED"
    """The gateway commits no transactions across shards."""
    TRANSACTION_TOO_LARGE = "TRANSACTION_TOO_LARGE"
    """A transaction reads or returns too much."""
    UPGRADE_REQUIRED = "UPGRADE_REQUIRED"
    """A process runs an older release, or the upgrade is held."""

    # Indexes
    DUPLICATE_VALUE = "DUPLICATE_VALUE"
    """Another row has the same value in a unique index."""
    ROW_NOT_INDEXABLE = "ROW_NOT_INDEXABLE"
    """A row does not fit a strict or unique index."""
    INDEX_CONFLICT = "INDEX_CONFLICT"
    """An index and the table's shards, options or queues exclude each other."""
    INDEX_BUILDING = "INDEX_BUILDING"
    """The index is still being built."""
    INDEX_FAILED = "INDEX_FAILED"
    """The build of the index has failed."""

    # Tables
    NAME_TAKEN = "NAME_TAKEN"
    """A table that is being copied will get this name."""
    DEFAULT_TABLE_REQUIRED = "DEFAULT_TABLE_REQUIRED"
    """The table `default` cannot be dropped or replaced."""
    TABLE_DROPPING = "TABLE_DROPPING"
    """The table, or an earlier one of its name, is being dropped."""
    TABLE_REPLACING = "TABLE_REPLACING"
    """The table is being replaced."""
    TABLE_RESTORING = "TABLE_RESTORING"
    """The table is not completely restored."""
    TABLE_KEPT = "TABLE_KEPT"
    """The table is a kept table, which must be restored first."""
    TABLE_NOT_KEPT = "TABLE_NOT_KEPT"
    """The command is only for kept tables, or for those whose retention has ended."""
    CANNOT_GROW = "CANNOT_GROW"
    """The table cannot split automatically."""

    # Mirrors
    IS_MIRROR = "IS_MIRROR"
    """The command is not for mirrors."""
    NOT_MIRROR = "NOT_MIRROR"
    """The command is only for tables that follow a source."""
    MIRROR_INCOMPLETE = "MIRROR_INCOMPLETE"
    """The mirror is still copying its source."""
    MIRROR_STALLED = "MIRROR_STALLED"
    """The mirror has stopped, and waits for an operator."""
    SOURCE_MISMATCH = "SOURCE_MISMATCH"
    """The table cannot follow this source."""
    PROMOTING = "PROMOTING"
    """The mirror is being promoted."""
    NOT_PROMOTING = "NOT_PROMOTING"
    """The promotion has not begun, or was cancelled."""

    # Shards
    NO_SHARDS = "NO_SHARDS"
    """The cluster has no shards yet."""
    SHARDS_EXIST = "SHARDS_EXIST"
    """The command needs a cluster without shards."""
    SHARD_CREATING = "SHARD_CREATING"
    """A shard is still being created."""
    SHARD_MOVING = "SHARD_MOVING"
    """A replica of the shard is being moved."""
    SHARD_NOT_MOVING = "SHARD_NOT_MOVING"
    """There is no move to cancel."""
    SHARD_RECOVERING = "SHARD_RECOVERING"
    """An unsafe recovery is in progress."""
    RESHARDING = "RESHARDING"
    """Shards are being split or merged."""
    NO_QUORUM = "NO_QUORUM"
    """A shard has no quorum, or would have none afterwards."""
    QUORUM_NOT_LOST = "QUORUM_NOT_LOST"
    """An unsafe recovery is not needed, or not yet allowed."""
    INVALID_PLACEMENT = "INVALID_PLACEMENT"
    """A move would change nothing, or give a node two replicas of the shard."""
    NOT_A_REPLICA = "NOT_A_REPLICA"
    """The node holds no such replica."""
    LEADER_ALREADY_CHOSEN = "LEADER_ALREADY_CHOSEN"
    """The node leads already, or a leadership transfer is in progress."""
    MOVE_NOT_NEEDED = "MOVE_NOT_NEEDED"
    """The purpose of a planned move no longer holds."""
    OUTDATED = "OUTDATED"
    """The request names an epoch, a term or another state that has changed since."""

    # Nodes, machines and coordinators
    TOO_FEW_NODES = "TOO_FEW_NODES"
    """Too few suitable nodes or machines are running."""
    NODE_DEAD = "NODE_DEAD"
    """The node is down."""
    NODE_DRAINING = "NODE_DRAINING"
    """The node is being drained."""
    NODE_NOT_DRAINED = "NODE_NOT_DRAINED"
    """The node must be drained first, or is not being drained."""
    NODE_INELIGIBLE = "NODE_INELIGIBLE"
    """The node cannot take a replica, or lead, now."""
    NODE_REMOVED = "NODE_REMOVED"
    """The node, machine or coordinator was removed from the cluster."""
    IDENTITY_MISMATCH = "IDENTITY_MISMATCH"
    """A process has another data directory or address than the registered one."""
    NODE_UNREACHABLE = "NODE_UNREACHABLE"
    """A process that the command needs cannot be reached at its address."""
    INVALID_ROSTER = "INVALID_ROSTER"
    """The change would not leave a valid set of coordinators."""
    ROSTER_CHANGING = "ROSTER_CHANGING"
    """The set of coordinators is being changed."""
    NO_COORDINATOR = "NO_COORDINATOR"
    """No coordinator that could serve the request responds, or the coordinators have no leader."""
    NOT_READY = "NOT_READY"
    """A process still waits for what it needs, such as the shard map, credentials or a node's report."""
    STOPPING = "STOPPING"
    """The process is shutting down."""
    NOT_CONFIGURED = "NOT_CONFIGURED"
    """The command needs a setting, a package or a launcher that is not in use."""

    # Stored data
    CORRUPT = "CORRUPT"
    """The rows of a replica, or the files of a backup, are corrupt."""
    ARCHIVE_INCOMPLETE = "ARCHIVE_INCOMPLETE"
    """The archive lacks something that a restore to this time needs."""

    # Operations
    OPERATION_RUNNING = "OPERATION_RUNNING"
    """An operation must finish first."""
    OPERATION_FINISHED = "OPERATION_FINISHED"
    """The operation has already finished."""
    WRONG_OPERATION = "WRONG_OPERATION"
    """The command is for another kind or phase of operation."""
    NOT_CANCELLABLE = "NOT_CANCELLABLE"
    """The operation or promotion cannot be cancelled now."""


class ErrorInfo(NamedTuple):
    """The details of a refusal. Each is empty or 0 if it is not known."""

    reason: str = ""  # an `ErrorReason`, unless a later release has sent it
    field: str = ""  # of the request
    size: int = 0  # of the field, if that exceeds `limit`
    limit: int = 0
    # Of an add that its row has refused. Only a status in a response has these.
    table: str = ""
    key: bytes = b""
    value: str = ""  # the counter, if the sum is out of bounds

    def without_field(self, message: str) -> str:
        """The refusal's message without a leading `field: `, for readers who did not write the request's fields."""
        return message.removeprefix(f"{self.field}: ")

    @classmethod
    def of_message(cls, message: gateway_pb2.ErrorInfo) -> ErrorInfo:
        return cls(
            message.reason, message.field, message.size, message.limit, message.table, message.key, message.value
        )

    def to_message(self) -> gateway_pb2.ErrorInfo | None:
        """The protobuf form. None if nothing is known, which leaves a message's field unset."""
        if self == NO_INFO:
            return None
        from flotta_proto.kvdb import gateway_pb2  # slow to import, and `errors.py` imports this module

        return gateway_pb2.ErrorInfo(**self._asdict())

    @classmethod
    def of_trailers(cls, trailer: Callable[[str], str | None]) -> ErrorInfo:
        """Read the information from a failed gRPC call. `trailer` looks up its trailing metadata."""
        reason, field, size, limit = (trailer(name) or "" for name in _TRAILERS)
        return cls(reason, field, _number(size), _number(limit))

    def to_trailers(self) -> list[tuple[str, str]]:
        """gRPC's metadata is printable ASCII, so a field with another name is left out."""
        texts = [(name, str(value)) for name, value in zip(_TRAILERS, self, strict=False) if value]
        return [(name, text) for name, text in texts if text.isascii() and text.isprintable()]


NO_INFO: Final = ErrorInfo()


def _number(text: str) -> int:
    return int(text) if text.isdecimal() and len(text) <= _DIGITS_MAX else 0
