"""The limits of a request about one key; transactions, calls and scans have more of their own. Each refusal names the
field, and the limit if there is one. A refused request never gets into a shard's log."""

from __future__ import annotations

from dataclasses import dataclass

from flotta_cluster.error_info import NO_INFO, ErrorInfo, ErrorReason
from flotta_cluster.errors import PayloadTooLarge, ServiceError
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX, REQUEST_ID_BYTES_MAX, TTL_MS_MAX, VALUE_BYTES_MAX
from flotta_proto.kvdb.gateway_pb2 import Consistency, ReadMode

CONSISTENCIES = frozenset(Consistency.values())
READ_MODES = frozenset(ReadMode.values())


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


def check_key(key: bytes) -> Refusal | None:
    if not key:
        return Refusal("key", "key must not be empty")
    if len(key) > KEY_BYTES_MAX:
        info = ErrorInfo(ErrorReason.TOO_LONG, "key", len(key), KEY_BYTES_MAX)
        return Refusal("key", f"key has {len(key)} bytes, the limit is {KEY_BYTES_MAX}", info=info)
    return None


def check_value(value: bytes, limits: Limits) -> Refusal | None:
    if len(value) > limits.value_bytes_max:
        whose = f" of table {limits.table}" if limits.table else ""
        text = f"value has {len(value)} bytes, the limit{whose} is {limits.value_bytes_max}"
        info = ErrorInfo(ErrorReason.VALUE_TOO_LARGE, "value", len(value), limits.value_bytes_max)
        return Refusal("value", text, too_large=True, info=info)
    return None


def check_shard_id(shard_id: str) -> Refusal | None:
    return None if shard_id else Refusal("shard_id", "shard_id must not be empty")


def check_read(consistency: int, read_mode: int) -> Refusal | None:
    if consistency not in CONSISTENCIES:
        return Refusal("consistency", f"consistency has the unknown value {consistency}")
    if read_mode not in READ_MODES:
        return Refusal("read_mode", f"read_mode has the unknown value {read_mode}")
    return None


def check_conditions(ttl_ms: int, if_version_equals: int, if_not_exists: bool, request_id: str) -> Refusal | None:
    if ttl_ms > TTL_MS_MAX:
        info = ErrorInfo(ErrorReason.NUMBER_TOO_LARGE, "ttl_ms", ttl_ms, TTL_MS_MAX)
        return Refusal("ttl_ms", f"ttl_ms is {ttl_ms}, the limit is {TTL_MS_MAX}", info=info)
    if if_version_equals and if_not_exists:
        return Refusal("if_not_exists", "if_not_exists and if_version_equals are mutually exclusive")
    if len(request_id.encode()) > REQUEST_ID_BYTES_MAX:
        size = len(request_id.encode())
        info = ErrorInfo(ErrorReason.TOO_LONG, "request_id", size, REQUEST_ID_BYTES_MAX)
        return Refusal("request_id", f"request_id has {size} bytes, the limit is {REQUEST_ID_BYTES_MAX}", info=info)
    return None


def check_delete(ttl_ms: int, if_not_exists: bool, value: bytes) -> Refusal | None:
    if ttl_ms:
        return Refusal("ttl_ms", "ttl_ms has no meaning for a delete; leave it 0")
    if if_not_exists:
        return Refusal("if_not_exists", "if_not_exists has no meaning for a delete; leave it unset")
    if value:
        return Refusal("value", "a delete takes no value; leave it empty")
    return None
