"""The limits of a request about one key; transactions, calls and scans have more of their own. Each refusal names the
field, and the limit if there is one. A refused request never gets into a shard's log."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, TypeVarTuple

from flotta_cluster.error_info import NO_INFO, ErrorInfo
from flotta_cluster.errors import PayloadTooLarge, ServiceError
from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from flotta_native import Refused, RequestRules
from flotta_proto.flotta.storage_pb2 import DELETE, Operation
from flotta_runtime.checks.refusals import SENTENCES, BrokenRule

_Arguments = TypeVarTuple("_Arguments")
_NODE_SENTENCES: Final = SENTENCES | {
    "TooLong": "{field} has {size} bytes, the limit is {limit}",
    "ValueTooLarge": "{field} has {size} bytes, the limit is {limit}",
    "NumberTooLarge": "{field} is {size}, the limit is {limit}",
    "ExclusiveConditions": "if_not_exists and if_version_equals are mutually exclusive",
    "NotForDelete": "{field} has no meaning for a delete; leave it unset",
}


@dataclass(frozen=True, slots=True)
class Limits:
    """The size limit of values, of a node or of a table."""

    value_bytes_max: int = VALUE_BYTES_MAX
    table: str = ""  # the name of the table that has these limits; empty: this node has them


@dataclass(frozen=True, slots=True)
class TableRule:
    """The options of a table in the shard map."""

    name: str
    read_only: bool = False
    value_bytes_max: int = 0  # 0: as large as the node takes
    closed: bool = False  # only for callers whose credentials are checked (`serving/closed_tables.py`)
    restoring: bool = False  # it lacks rows of a backup; `read_only` is then set, too
    mirror_copy: int = 0  # for a mirror: the number of its newest copy; `read_only` is then set, too
    mirror_stopped: bool = False  # its source may have lost rows that it has, so it takes nothing from there
    moved: bool = False  # another cluster takes the table over, with its locks; `read_only` is then set, too
    is_kept: bool = False  # it has rows that a mirror has removed; `read_only` is then set, too
    default_ttl_ms: int = 0  # for the writes that ask for it; 0: none

    @property
    def is_mirror(self) -> bool:
        return self.read_only and self.mirror_copy > 0

    @property
    def is_copying(self) -> bool:
        """Whether its rows come from a backup or another cluster, so that they may be incomplete or outdated."""
        return self.is_mirror or (self.read_only and self.restoring)


@dataclass(frozen=True, slots=True)
class Refusal:
    """Why a request is refused. `too_large`: its value exceeds the limit. `unmet`: it is valid, but the state does not
    allow it, such as a write to a read-only table. Otherwise an argument is invalid. `mirrored`: the write belongs to
    the source of the table. `no_space`: the disk is nearly full, so a later retry may succeed."""

    field: str
    message: str
    too_large: bool = False
    unmet: bool = False
    mirrored: bool = False
    no_space: bool = False
    info: ErrorInfo = NO_INFO  # for the client

    @classmethod
    def of_error(cls, field: str, error: ServiceError) -> Refusal:
        """The refusal for the InvalidArgument or PayloadTooLarge of a check that gateways share."""
        return cls(field, error.message, too_large=isinstance(error, PayloadTooLarge), info=error.info)

    @classmethod
    def of_native(cls, refused: Refused, table: str = "") -> Refusal:
        """The refusal for a native check. `table` names the one that has set the limit of values."""
        broken = BrokenRule.of(refused)
        sentences = _NODE_SENTENCES
        if table:
            sentences = sentences | {
                "ValueTooLarge": "{field} has {size} bytes, the limit of table " + table + " is {limit}"
            }
        return cls.of_error(broken.field, broken.error(sentences))


def check_key(key: bytes) -> Refusal | None:
    return _refusal_of(RequestRules.check_key, key)


def check_step(kind: int, prepare_or_decide: bytes) -> Refusal | None:
    return _refusal_of(RequestRules.check_step, kind, prepare_or_decide)


def check_compares(kind: int, prepare_or_decide: bytes) -> Refusal | None:
    return _refusal_of(RequestRules.check_compares, kind, prepare_or_decide)


def check_request_id(request_id: str) -> Refusal | None:
    return _refusal_of(RequestRules.check_request_id, request_id)


def check_read(consistency: int, read_mode: int) -> Refusal | None:
    return _refusal_of(RequestRules.check_read, consistency, read_mode)


def write_options(request: Operation) -> tuple[int, int, bool, bool, int, bool]:
    """The conditions and the expiry of a put or a delete, as `RequestRules` takes them."""
    conditions = (request.if_version_equals, request.if_not_exists)
    return (request.ttl_ms, *conditions, request.default_ttl, request.expire_at_ms, request.keep_expiry)


def check_write(request: Operation, value_bytes: int, limits: Limits) -> Refusal | None:
    """Check the fields of a put or a delete, but for its key. `value_bytes` saves a copy of the value."""
    try:
        RequestRules.check_write(request.kind == DELETE, write_options(request), value_bytes, limits.value_bytes_max)
        RequestRules.check_request_id(request.request_id)
    except Refused as refused:
        return Refusal.of_native(refused, limits.table)
    return None


def _refusal_of(check: Callable[[*_Arguments], None], *arguments: *_Arguments) -> Refusal | None:
    try:
        check(*arguments)
    except Refused as refused:
        return Refusal.of_native(refused)
    return None


def check_shard_id(shard_id: str) -> Refusal | None:
    return None if shard_id else Refusal("shard_id", "shard_id must not be empty")
