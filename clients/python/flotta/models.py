"""The types of arguments and results."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Generic

from typing_extensions import TypeVar

Data = str | bytes | bytearray | memoryview
"""Keys and values; a `str` is taken as UTF-8."""
Duration = float | timedelta
"""A number of milliseconds, or a timedelta."""
V = TypeVar("V", default=bytes)
"""The type of a table's values."""


class Consistency(enum.IntEnum):
    """How fresh the answer to a read must be. A mirror adds the time by which it is behind its source."""

    STRONG = 1
    """Linearizable: the read sees every write that was acknowledged before it began."""
    EVENTUAL = 2
    """The state of any replica, which may be old."""


class Guarantee(enum.IntEnum):
    """How fresh the answer to a read is. It may be fresher than was asked for. A mirror may be behind its source."""

    UNKNOWN = 0
    """The cluster did not tell how fresh the answer is."""
    LINEARIZABLE = 1
    """The answer contains every write that was acknowledged before the read began."""
    SESSION = 2
    """The answer contains everything that the session had seen."""
    BOUNDED = 3
    """The answer is at most `max_staleness_ms` old."""
    ANY = 4
    """The answer is some committed state, of any age."""


@dataclass(frozen=True, slots=True)
class Entry(Generic[V]):
    """A key with its value. If only metadata was read, `value` is empty, or None in a typed table.

    `guarantee`, `shard_id` and `revision` tell how a `get` read the entry. Comparisons ignore them. Entries of a scan
    have only `guarantee`; `Page.revisions` has the revisions.
    """

    key: bytes
    value: V
    version: int
    create_time_ms: int
    update_time_ms: int
    expire_time_ms: int
    """When the key expires, in milliseconds since 1970; 0: never."""
    guarantee: Guarantee = field(default=Guarantee.UNKNOWN, compare=False)
    shard_id: str = field(default="", compare=False)
    revision: int = field(default=0, compare=False)
    """The revision of the shard at the time of the read."""


@dataclass(frozen=True, slots=True)
class Page(Generic[V]):
    """Some entries of a scan, in key order."""

    entries: tuple[Entry[V], ...]
    token: bytes
    """Where the next page begins; empty if there is none."""
    revisions: Mapping[str, int] = field(default_factory=dict, compare=False)
    """The revision of each shard at the time when this page read it."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a conditional commit. It is true if the conditions held."""

    succeeded: bool
    """Whether all conditions held."""
    results: list[Any]
    """The result of each step of the branch that was done."""
    version: int
    """The version of all keys that it wrote."""

    def __bool__(self) -> bool:
        return self.succeeded


@dataclass(frozen=True, slots=True)
class TableInfo:
    """A table and its options."""

    name: str
    table_id: str
    """No other table ever has this id, not even one with the same name."""
    shards: int
    """The number of shards; while they split or merge, the smaller of the old and the new number."""
    replicas: int
    """The wanted number of copies of each shard. There are fewer while the cluster has fewer nodes: see
    `replicas_now`."""
    read_only: bool = False
    value_bytes_max: int = 0
    """The largest value that the table accepts; 0: the limit of the cluster."""
    tags: bool = False
    """Whether the part of a key between `{` and `}` decides its shard."""
    replicas_now: int = 0
    """The smallest number of copies that a shard has at present; 0: the cluster's release does not tell."""
    mirror: bool = False
    """Whether the table follows a table of another cluster, which gets its writes."""


@dataclass(frozen=True, slots=True)
class LockInfo:
    """The current state of a lock."""

    held_by: tuple[str, ...]
    """The credential of each holder, with host and process if its client tells them, such as `billing at web-3:4711`;
    at most a hundred. It may be empty while a cluster is upgraded."""
    holders: int
    """The number of holders; 0: the lock is free."""
    waiting: int
    """The number of clients that wait for the lock."""
    token: int
    """The token of the newest holder; 0: nobody has held the lock yet."""
    ttl_ms: int
    """A holder that does not renew the lock loses it after this time, or when its client falls silent; 0: only then.
    For a holder that gave a `ttl_ms` of its own to `lock`, that counts instead."""


class AnyRequest:
    """Base class of `Get`, `Put` and `Delete`. Type checkers give a list of several kinds this type."""

    __slots__ = ()
    key: Data


@dataclass(frozen=True, slots=True)
class Get(AnyRequest):
    """A read in a batch. The fields are the arguments of `AsyncClient.get`."""

    key: Data
    consistency: Consistency = Consistency.STRONG
    max_staleness_ms: Duration = 0
    head_only: bool = False


@dataclass(frozen=True, slots=True)
class Put(AnyRequest):
    """A write in a batch. The fields are the arguments of `AsyncClient.put`."""

    key: Data
    value: Any
    ttl_ms: Duration = 0
    if_version: int | None = None
    if_absent: bool = False
    request_id: str = ""


@dataclass(frozen=True, slots=True)
class Delete(AnyRequest):
    """A deletion in a batch. The fields are the arguments of `AsyncClient.delete`."""

    key: Data
    if_version: int | None = None
    request_id: str = ""


class Call:
    """One call for `call_many`. It takes the arguments of `AsyncClient.call`."""

    __slots__ = ("arguments", "function", "key")

    def __init__(self, function: str, *arguments: Any, key: Data = b"") -> None:
        self.function = function
        self.arguments = arguments
        self.key = key

    def __repr__(self) -> str:
        given = [self.function, *self.arguments]
        return f"Call({', '.join(map(repr, given))}{f', key={self.key!r}' if self.key else ''})"


Request = Get | Put | Delete
"""One request of a batch. Signatures call the same `AnyRequest`."""
Operation = Request
"""The name of `Request` in earlier releases."""
