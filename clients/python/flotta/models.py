"""The types of arguments and results."""

from __future__ import annotations

import base64
import builtins
import enum
from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, field
from datetime import datetime, timedelta, tzinfo
from typing import Any, Generic, Literal, Protocol

from typing_extensions import TypeVar

Data = str | bytes | bytearray | memoryview
"""Keys and values; a `str` is encoded as UTF-8."""
Duration = float | timedelta
"""A number of milliseconds, or a timedelta."""
Instant = int | datetime
"""A number of milliseconds since 1970, or a datetime with a time zone."""
T = TypeVar("T")
V = TypeVar("V", default=bytes)
"""The type of a table's values."""


class Codec(Protocol[T]):
    """Any object with these two methods can be passed to `Client.table` in place of a type."""

    def encode(self, value: T, /) -> bytes:
        """Return the bytes to store. Exceptions are re-raised as InvalidArgumentError."""
        ...

    def decode(self, data: bytes, /) -> T:
        """Return the value for the stored bytes. Exceptions are re-raised as DecodeError."""
        ...


class Consistency(enum.IntEnum):
    """How fresh a read must be. On a mirror, the replication lag comes on top."""

    STRONG = 1
    """Linearizable: the read sees every write that was acknowledged before it began."""
    EVENTUAL = 2
    """Served by any replica, so possibly stale."""


class Guarantee(enum.IntEnum):
    """How fresh a read actually was, which may be fresher than requested. A mirror may lag its source."""

    UNKNOWN = 0
    """The cluster did not report a guarantee."""
    LINEARIZABLE = 1
    """The read reflects every write acknowledged before it began."""
    SESSION = 2
    """The read reflects everything the session had seen."""
    BOUNDED = 3
    """The read is at most `max_staleness_ms` stale."""
    ANY = 4
    """The read reflects some committed state, of any age."""


@dataclass(frozen=True, slots=True)
class Entry(Generic[V]):
    """A key and its value. If only metadata was read, `value` is empty, or None in a typed table.

    `guarantee`, `shard_id` and `revision` describe how `get` read the entry, and are ignored in comparisons. Entries
    from a scan have only `guarantee`; their revisions are in `Page.revisions`.
    """

    key: bytes
    value: V
    version: int
    create_time_ms: int
    update_time_ms: int
    expire_time_ms: int
    """When the key expires, in Unix milliseconds; 0 means never."""
    guarantee: Guarantee = field(default=Guarantee.UNKNOWN, compare=False)
    shard_id: str = field(default="", compare=False)
    revision: int = field(default=0, compare=False)
    """The revision of the shard at the time of the read."""


@dataclass(frozen=True, slots=True)
class Page(Generic[V]):
    """One page of a scan's entries, in key order. It is false if it is empty and no page follows."""

    entries: tuple[Entry[V], ...]
    token: bytes
    """Where the next page starts; empty on the last page."""
    revisions: Mapping[str, int] = field(default_factory=dict, compare=False)
    """The revision at which each shard was read for this page."""

    def __bool__(self) -> bool:
        return bool(self.entries or self.token)

    @property
    def token_text(self) -> str:
        """The token as URL-safe text, which `scan` also accepts. It is not encrypted, and holds a key of the range."""
        return base64.urlsafe_b64encode(self.token).decode().rstrip("=")


@dataclass(frozen=True, slots=True)
class CursorPage(Generic[V]):
    """A page that links to its neighbours, returned by a scan's `page`. Cursors are URL-safe text. A page is false
    if it is empty and has neither `next` nor `previous`."""

    entries: tuple[Entry[V], ...]
    """In the order of the scan, also before a cursor."""
    cursors: tuple[str, ...]
    """The cursor of each entry, to continue after or before it."""
    previous: str | None
    """Pass this as `before` to get the previous page; None on the first page."""
    next: str | None
    """Pass this as `after` to get the next page; None on the last page."""

    def __bool__(self) -> bool:
        return bool(self.entries or self.previous or self.next)


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a conditional commit. It is truthy if the conditions held."""

    succeeded: bool
    """Whether all conditions held."""
    results: list[Any]
    """The result of each step in the branch that ran."""
    version: int
    """The new version of every key that the commit wrote."""

    def __bool__(self) -> bool:
        return self.succeeded


@dataclass(frozen=True, slots=True)
class TableInfo:
    """A table and its options."""

    name: str
    table_id: str
    """A unique id that is never reused, even by a table with the same name."""
    shards: int
    """The number of shards. During a split or merge, the smaller of the old and new counts."""
    replicas: int
    """The configured replication factor. Shards have fewer replicas while the cluster has too few nodes: see
    `replicas_now`."""
    read_only: bool = False
    value_bytes_max: int = 0
    """The maximum value size; 0 means the cluster's limit."""
    tags: bool = False
    """Whether hash tags are enabled: the part of a key between `{` and `}` determines its shard."""
    replicas_now: int = 0
    """The lowest current replica count of any shard."""
    mirror: bool = False
    """Whether the table mirrors a table in another cluster. Writes go to that source table."""
    grow: bool = False
    """Whether the table splits by itself when its shards get large or busy."""
    leader_zone: str = ""
    """The zone that should lead the table's shards; empty if there is no preference."""
    default_ttl_ms: int = 0
    """The TTL of rows that are written without one; 0 if they never expire."""


class _NoDefault(enum.Enum):
    """The type of the marker for an index field without a default."""

    NO_DEFAULT = enum.auto()


@dataclass(frozen=True, slots=True)
class IndexField:
    """A field of an index. A typed table needs only the path, and takes the rest from its class."""

    NO_DEFAULT = _NoDefault.NO_DEFAULT

    path: str
    """A JSON member such as `address.city`, or `$created`, `$updated` or `$tag`."""
    type: builtins.type | str = ""
    """str, int, float, bool, Decimal, date, datetime or UUID, or that name in lower case, as `IndexInfo` has it.
    `datetime` is for times with a time zone, and "naive_datetime" for those without. For a list, its items' type."""
    default: Any = None
    """The value of rows that lack the member. None takes it from the table's class; `IndexField.NO_DEFAULT` makes it
    null whatever the class has."""
    ignore_case: bool = False
    """Compare a string as if the letters A to Z were in lower case. Other letters keep their case."""
    is_list: bool = False
    """The member is a list, and a row is found by each of its distinct items. An index can have one such field."""


@dataclass(frozen=True, slots=True)
class IndexInfo:
    """An index, and the progress of its build."""

    name: str
    fields: tuple[IndexField, ...]
    unique: bool
    state: Literal["building", "ready", "failed"]
    """A unique index fails if existing rows have duplicates, and a strict one if any are invalid. It stays listed until
    it is dropped or created again."""
    shards: int
    shards_ready: int
    rows: int
    """The number of rows that the build has read."""
    error: str
    """Some rows that violate a unique or strict index, if any. A restore or promotion can leave some in a ready one."""
    invalid_rows: int = 0
    """The number of rows that do not fit the index, a few seconds ago. Each shard counts up to 1,000."""
    waits_for: str = ""
    """Why the build cannot continue now, such as a full disk."""
    strict: bool = False
    """Whether the cluster refuses to write a row that does not fit, and the build fails if one exists."""
    skips_invalid: bool = False
    """Whether it was declared with `strict=False`. Otherwise a query that could miss an invalid row raises."""


@dataclass(frozen=True, slots=True)
class LockInfo:
    """The current state of a lock."""

    held_by: tuple[str, ...]
    """Each holder's credential, with its host and process if the client reports them, such as `billing at web-3:4711`.
    Lists at most 100 holders."""
    holders: int
    """The number of holders; 0 if the lock is free."""
    waiting: int
    """The number of clients waiting for the lock."""
    token: int
    """The most recent holder's fencing token; 0 if the lock has never been held."""
    ttl_ms: int
    """A holder that does not renew the lock loses it after this time, or when its heartbeats stop; with 0, only when
    they stop. A `ttl_ms` passed to `lock` overrides this for that holder."""


class AnyRequest:
    """Base class of `Get`, `Put` and `Delete`. Type checkers infer it for a list that mixes them."""

    __slots__ = ()
    key: Data


@dataclass(frozen=True, slots=True)
class Get(AnyRequest):
    """A read in a batch. The fields are the arguments of `AsyncClient.get`."""

    key: Data
    consistency: Consistency = Consistency.STRONG
    max_staleness_ms: Duration | None = None
    head_only: bool = False


@dataclass(frozen=True, slots=True)
class Put(AnyRequest):
    """A write in a batch. The fields are the arguments of `AsyncClient.put`."""

    key: Data
    value: Any
    ttl_ms: Duration | None = None
    if_version: int | None = None
    if_absent: bool = False
    request_id: str = ""
    _: KW_ONLY
    expire_at: Instant | None = None
    keep_expiry: bool = False
    persist: bool = False


@dataclass(frozen=True, slots=True)
class Delete(AnyRequest):
    """A deletion in a batch. The fields are the arguments of `AsyncClient.delete`."""

    key: Data
    if_version: int | None = None
    request_id: str = ""


JobState = Literal["ready", "delayed", "blocked", "running", "dead"]


@dataclass(frozen=True, slots=True)
class JobInfo(Generic[V]):
    """A job in a queue. `value` is None if `body` does not fit the queue's type. `attempts` counts its deliveries, and
    `error` says why the last one failed. Times are in milliseconds since 1970; `due_ms` is 0 unless it is delayed."""

    id: str
    state: JobState
    value: V | None
    body: bytes
    priority: int
    attempts: int
    attempts_max: int
    enqueued_ms: int
    due_ms: int
    error: str
    group: str = ""


@dataclass(frozen=True, slots=True)
class Schedule(Generic[V]):
    """An item for `Queue.set_schedules`. The fields are the arguments of `Queue.schedule`."""

    name: str
    cron: str
    value: V
    _: KW_ONLY
    zone: str | tzinfo = "UTC"
    priority: int = 0
    catch_up_ms: Duration = 30_000
    overlap: bool = True


@dataclass(frozen=True, slots=True)
class ScheduleInfo(Generic[V]):
    """A schedule of a queue. `value` is None if `body` does not fit the queue's type. `last_ms` is the last tick that
    got a job, or 0, and `next_ms` the one that follows, both in milliseconds since 1970. `skipped_ms` is the last tick
    that `overlap=False` has skipped, or 0. If this client or the queue's leader cannot evaluate the schedule, only
    `name` and `error` are set."""

    name: str
    cron: str = ""
    zone: str = ""
    value: V | None = None
    body: bytes = b""
    priority: int = 0
    catch_up_ms: int = 0
    last_ms: int = 0
    next_ms: int = 0
    error: str = ""
    overlap: bool = True
    skipped_ms: int = 0


@dataclass(frozen=True, slots=True)
class QueueStats:
    """The numbers of a queue's jobs and live consumers. `ready` includes delayed jobs that are due, and the jobs of
    expired consumers. `oldest_ready_ms` is the longest that one of them has waited. With `partial`, the numbers are
    lower bounds: the count did not finish within its timeout. `blocked` jobs wait for an earlier job of their group.

    `paused`, `running_max` and the rate of `rate_jobs` in `rate_ms` are the queue's settings; 0 means no limit.
    `schedules` is the number of its schedules."""

    name: str
    ready: int = 0
    delayed: int = 0
    running: int = 0
    dead: int = 0
    consumers: int = 0
    oldest_ready_ms: int = 0
    partial: bool = False
    blocked: int = 0
    paused: bool = False
    rate_jobs: int = 0
    rate_ms: int = 0
    running_max: int = 0
    schedules: int = 0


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
"""One request in a batch. Signatures refer to it as `AnyRequest`."""
