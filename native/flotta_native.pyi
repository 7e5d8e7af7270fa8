"""The native half of Flotta: the Raft host, the gRPC server, links between processes, and the fast path for simple
requests.

Most calls take and return many items at once, and release the GIL. Ids are unsigned 64-bit integers. A replica id is
`node_num << 32 | sequence`, and is never used twice.

The protocols declare every attribute and method that the native code looks up in a Python object. They exist only for
the type check.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence, Sized
from pathlib import Path
from typing import Any, Final, Literal, Protocol, Self, TypeAlias, TypeVar, final, type_check_only

__all__ = [
    "APPLY_ANSWERED",
    "APPLY_CONF",
    "APPLY_EMPTY",
    "APPLY_FAST_PATH",
    "APPLY_NORMAL",
    "APPLY_RUN",
    "APPLY_SNAPSHOT",
    "DROP_CONF_PENDING",
    "DROP_INVALID",
    "DROP_LOST",
    "DROP_NOT_LEADER",
    "DROP_NO_LEADER",
    "DROP_OVERLOADED",
    "DROP_UNKNOWN_GROUP",
    "EVENT_CANCELLED",
    "EVENT_DRAINED",
    "EVENT_HALF_CLOSE",
    "EVENT_MESSAGE",
    "EVENT_OPEN",
    "FAILPOINTS",
    "LINK_DOWN",
    "LINK_FRAME",
    "LINK_HELLO",
    "LINK_NOT_SPOKEN",
    "LINK_REFUSED",
    "LINK_SILENT",
    "LINK_UP",
    "ROLE_CANDIDATE",
    "ROLE_FOLLOWER",
    "ROLE_LEADER",
    "ROLE_PRE_CANDIDATE",
    "TIME_BOUNDS_US",
    "Admission",
    "AppliedRun",
    "Applier",
    "BlockCounts",
    "ClientTls",
    "CommitAttempt",
    "DirectReads",
    "FailpointReached",
    "FastPathLanes",
    "FastPathRouter",
    "FileAppender",
    "FollowerStatus",
    "GroupStatus",
    "HostFailed",
    "IndexEncoder",
    "LinkHub",
    "LinkStats",
    "LogCorruption",
    "LogStats",
    "LoopWatchdog",
    "Membership",
    "NodeScan",
    "Page",
    "Polled",
    "Quota",
    "RaftHost",
    "Refused",
    "RequestRules",
    "RowStream",
    "RpcPeer",
    "RpcServer",
    "RpcStats",
    "ScanReader",
    "ScanTally",
    "ServerTls",
    "SimDisk",
    "armada_rows",
    "chain_problem",
    "encode_changes",
    "key_hashes",
    "read_rows",
    "snappy_pack",
    "snappy_unpack",
]

# Kinds of `Polled.applies`.
APPLY_NORMAL: Final[int]  # payload: the proposed bytes
APPLY_EMPTY: Final[int]  # payload: b""; a new leader's first entry
APPLY_CONF: Final[int]  # payload: Membership after the change
APPLY_ANSWERED: Final[int]  # as APPLY_NORMAL; the host has answered the client, by a plan of `propose_many`
APPLY_FAST_PATH: Final[int]  # as APPLY_NORMAL, for a put of `FastPathLanes`; `request_id` is the revision in the answer
APPLY_RUN: Final[int]  # payload: list with the bytes of each of several entries; see `in_runs` of `RaftHost`
APPLY_SNAPSHOT: Final[int]  # payload: (Membership, manifest bytes); replaces all earlier state

# Reasons in `Polled.dropped`. The proposal or read certainly has no effect.
DROP_NOT_LEADER: Final[int]
DROP_OVERLOADED: Final[int]  # the inbox is full, or the group has too many uncommitted bytes
DROP_UNKNOWN_GROUP: Final[int]
DROP_CONF_PENDING: Final[int]  # another membership change is not applied yet
DROP_LOST: Final[int]  # another entry was committed at the proposal's index
DROP_NO_LEADER: Final[int]  # a read without a leader, or before a new leader's first commit
DROP_INVALID: Final[int]  # such as a membership change that Raft refuses

# Roles in `Polled.roles` and `GroupStatus`.
ROLE_FOLLOWER: Final[int]
ROLE_CANDIDATE: Final[int]
ROLE_LEADER: Final[int]
ROLE_PRE_CANDIDATE: Final[int]

TIME_BOUNDS_US: Final[tuple[int, ...]]
"""The upper bounds of the slots in which durations are counted. One more slot counts longer ones."""

def key_hashes(keys: Sequence[bytes]) -> list[int]:
    """The hash of each key: signed 32 bits, as Java's `Arrays.hashCode(byte[])`; 0 for an empty key."""

def snappy_pack(data: bytes) -> bytes:
    """Compress in Snappy's framing format, with a chunk for every 64 KiB. No data gives no bytes."""

def snappy_unpack(packed: bytes, bytes_max: int) -> bytes:
    """The inverse of `snappy_pack`. ValueError if a chunk is corrupt or incomplete, or the result exceeds
    `bytes_max`."""

@type_check_only
class _RocksIterator(Protocol):
    """An iterator of RocksDB."""

    def seek(self, key: bytes, /) -> None: ...
    def seek_for_prev(self, key: bytes, /) -> None: ...
    def next(self) -> None: ...
    def prev(self) -> None: ...
    def valid(self) -> bool: ...
    def key(self) -> bytes | None:
        """The current key; None at the end."""
    def value(self) -> bytes: ...
    def status(self) -> None:
        """Raise the error that has ended the iterator, if there is one."""

def read_rows(
    rows: _RocksIterator,
    block: list[tuple[bytes, bytes]],
    stop: bytes | None,
    room: tuple[int, int],
    clock: Callable[[], int],
    began_ns: int,
    long_ns: int,
) -> tuple[int, int]:
    """Step a RocksDB iterator forward at least once, and append its rows to `block`. It ends at a position whose row is
    not appended: after a step of `long_ns`, at the iterator's end, at a key from `stop` on, or when the row does not
    fit into `room` (rows, bytes). Returns the appended bytes, and when the last step began."""

_KeyRanges: TypeAlias = tuple[bytes, Sequence[bytes], bytes, bytes, bool]  # prefix, heads, start, end, reverse
_Rows: TypeAlias = Iterator[tuple[bytes, bytes]]

@type_check_only
class _ReadErrors(Protocol):
    """What the streams of one space report to."""

    @property
    def tally(self) -> ScanTally: ...
    def translated(self, error: Exception, doing: str, /) -> Exception:
        """The exception to raise in place of one from RocksDB."""

@final
class RowStream:
    """The rows of a RocksDB iterator in the ranges of a `flotta_replica.merged_keys.KeyRanges`."""

    def __new__(
        cls,
        rows: _RocksIterator,
        owners: object,
        is_shared: bool,
        space: bytes,
        ranges: _KeyRanges,
        slow_ns: int,
        on_slow: Callable[[bytes, bytes, int], None] | None,
        errors: _ReadErrors,
    ) -> RowStream:
        """A stream that keeps `owners` alive for as long as the iterator, and never looks into them.

        `is_shared`: others may move the iterator between two rows. `space` begins each stored key, and is left out.
        `on_slow` gets the empty range and the duration of each step that takes `slow_ns`."""
    def __iter__(self) -> RowStream: ...
    def __next__(self) -> tuple[bytes, bytes]: ...

@final
class ScanTally:
    """Counts the seeks and steps of the scans in one column family. Any thread may use it."""

    def __new__(cls) -> ScanTally: ...
    def add(self, seeks: int, steps: int) -> None: ...
    def totals(self) -> tuple[int, int]: ...

class Refused(Exception):
    """A request is invalid. `args` are the name of the broken rule, the field, its size and the limit."""

@final
class RequestRules:
    """The checks and replies that the router and the lanes use, for the requests that Python handles. A check raises
    Refused. Messages must be serialised by protobuf, without unknown fields."""

    @staticmethod
    def node_request(kind: int, message: bytes, value_bytes_max: int) -> bytes:
        """Check a client's get, put or delete. Returns an `OperationFrame` with its request for a storage node, which
        lacks the value and the trace."""
    @staticmethod
    def response(kind: int, key: bytes, reply: bytes, shard_count: int) -> bytes:
        """The response to a get, a put, a delete or a transaction that was done, or found no such key."""
    @staticmethod
    def check_context(context: bytes, scan_options: bytes) -> None:
        """Check a `RequestContext`, and the `ReadOptions` of a scan."""
    @staticmethod
    def check_txn(txn: bytes, value_bytes_max: int, is_part: bool) -> tuple[bytes, bool, bool, int]:
        """Returns its first key, whether it writes and makes rows, and the version of `kv.txn` that it needs."""
    @staticmethod
    def is_simple_txn(txn: bytes) -> bool:
        """Whether a lane may take it: it is valid and writes, has no range, and returns no row."""
    @staticmethod
    def check_step(kind: int, message: bytes) -> None:
        """Check a `Prepare` or a `Decide`, except for its transaction and queries."""
    @staticmethod
    def check_compares(kind: int, message: bytes) -> None:
        """Check the queries of a `Prepare` or a `Decide`."""
    @staticmethod
    def check_reads(queries: Sequence[bytes]) -> None:
        """Check the `IndexRead`s of a transaction, of all tables together."""
    @staticmethod
    def attempt_ms(request_id: bytes) -> int | None:
        """The time of the first attempt, if the id names one."""
    @staticmethod
    def usage(only_reads: bool, size: int, txn: bytes | None, queries: int) -> list[int]:
        """The requests, bytes and keys that a request counts against a quota. `size`: of its key and value."""
    @staticmethod
    def transfer_ms(size: int) -> int:
        """How much longer an attempt may take for a request of this size."""
    @staticmethod
    def early_us(left_us: int) -> int:
        """How long before its deadline a call is answered."""
    @staticmethod
    def keeps_session(session_shards: int, shard_count: int) -> bool:
        """Whether a revision that a session saw with this number of shards (0: unknown) is still that of its key."""
    @staticmethod
    def check_key(key: bytes) -> None: ...
    @staticmethod
    def check_request_id(request_id: str) -> None: ...
    @staticmethod
    def check_write(
        is_delete: bool, options: tuple[int, int, bool, bool, int, bool], value_bytes: int, limit: int
    ) -> None:
        """`options`: the `ttl_ms`, `if_version_equals`, `if_not_exists`, `default_ttl`, `expire_at_ms` and
        `keep_expiry` of an `Operation`."""
    @staticmethod
    def write_entry(
        stamp_ms: int,
        epoch: int,
        key: bytes,
        request_id: str,
        value: bytes,
        delete: bool,
        options: tuple[int, int, bool, bool, int, bool],
        default_ttl_ms: int,
    ) -> bytes:
        """The log entry of a checked put or delete. `default_ttl_ms`: that of its table; 0: none."""
    @staticmethod
    def txn_entry(stamp_ms: int, epoch: int, key: bytes, request_id: str, txn: bytes, default_ttl_ms: int) -> bytes:
        """The log entry of a checked transaction, in the oldest version that has its steps."""
    @staticmethod
    def resolve_part(message: bytes, default_ttl_ms: int) -> bytes:
        """A checked `Prepare` or `Decide` for the log: steps have the table's default TTL instead of their flag."""
    @staticmethod
    def node_conditions(is_delete: bool, version: int | None, if_not_exists: bool) -> tuple[int, bool]:
        """The `if_version_equals` and `if_not_exists` of an `Operation` for those of a client."""
    @staticmethod
    def check_read(consistency: int, mode: int) -> None: ...
    @staticmethod
    def demand(consistency: int, mode: int, staleness_ms_max: int, session_revision: int) -> tuple[int, int, int, bool]:
        """The `ReadGuarantee` of a read, the revision and staleness that count, and whether a follower may serve it."""
    @staticmethod
    def meets_demand(demand: tuple[int, int, int], revision: int, staleness_ms: int | None) -> bool:
        """Whether a state can answer without a read barrier. `staleness_ms`: since its newest barrier began."""
    @staticmethod
    def is_visible(row: bytes, group_ms: int, wall_ms: int) -> bool | None:
        """None: the stored row has expired by `wall_ms`, but not by group time. ValueError for an unknown format."""
    @staticmethod
    def get_reply(call: int, head_only: bool, shard_id: str, row: bytes | None, revision: int, guarantee: int) -> bytes:
        """A `ReplyFrame` with the reply to a get that found this stored row, or none."""
    @staticmethod
    def is_certain_put(operation: bytes, strict_indexes: Sequence[IndexEncoder]) -> bool:
        """Whether it is a put with an epoch that neither a stored row nor one of these indexes can refuse."""

@final
class NodeScan:
    """A valid request for one chunk of a scan."""

    @staticmethod
    def of(operation: bytes) -> NodeScan:
        """Raises Refused if the `flotta.storage.v1.Operation` has invalid shards or an invalid `scan`."""
    @property
    def shards(self) -> list[tuple[str, int]]:
        """Each with its epoch."""
    @property
    def is_merged(self) -> bool: ...
    @property
    def range(self) -> bytes:
        """The serialised `ScanRange`."""
    @property
    def index_id(self) -> int | None:
        """None: the order is that of the keys."""
    @property
    def has_totals(self) -> bool:
        """Whether it is a count that also adds up a field, or groups by one."""
    @property
    def is_plain_page(self) -> bool:
        """Whether it asks for the rows of a single range."""

@final
class BlockCounts:
    """The numbers of keys that counts have found in blocks of one replica. It must see every change of the rows."""

    def __new__(cls) -> BlockCounts: ...
    def wrote(
        self, puts: Sequence[tuple[bytes, bytes]], deletes: Sequence[bytes], cleared: Sequence[tuple[bytes, bytes]]
    ) -> None:
        """Forget the blocks that this write has touched."""
    def replaced(self) -> None:
        """Forget all blocks."""
    def version_for(self, shard_count: int) -> int:
        """The version of the live state, which has this shard count. Blocks count only owned keys, so those of another
        shard count are forgotten."""
    @property
    def memory_bytes(self) -> int: ...

@type_check_only
class _StoredRows(Protocol):
    """The rows of one state, by their stored keys."""

    def get(self, key: bytes, /) -> bytes | None: ...
    def multi_get(self, keys: list[bytes], /) -> Sequence[bytes | None]: ...

@type_check_only
class _OpenStream(Protocol):
    """A function that returns the rows with low <= key < high."""

    def __call__(self, low: bytes, high: bytes, /, *, reverse: bool) -> _Rows: ...

@type_check_only
class _LiveRows(Protocol):
    """The present rows of a replica."""

    def stream(self, low: bytes, high: bytes, /, *, reverse: bool) -> _Rows: ...

@type_check_only
class _ShardState(Protocol):
    """The record of a shard."""

    @property
    def epoch(self) -> int: ...
    @property
    def shard_index(self) -> int: ...
    @property
    def shard_count(self) -> int: ...
    @property
    def has_tags(self) -> bool: ...

@type_check_only
class _OpenIndex(Protocol):
    """An index that has all its entries in a view."""

    @property
    def encoder(self) -> IndexEncoder: ...
    @property
    def skips_queues(self) -> bool:
        """Whether it has entries for the rows of queues, which a scan must hide."""
    @property
    def has_invalid_rows(self) -> bool: ...

@type_check_only
class _ShardView(Protocol):
    """One state of a shard that is not sealed. `src/py/shard_view.rs` wraps it."""

    @property
    def state(self) -> _ShardState: ...
    @property
    def rows(self) -> _StoredRows: ...
    @property
    def live_rows(self) -> _LiveRows | None:
        """None in a frozen view."""
    @property
    def revision(self) -> int: ...
    @property
    def group_ms(self) -> int: ...
    @property
    def checks_locks(self) -> bool: ...
    def wall_ms(self) -> int:
        """The time by which a row that group time has not expired ends a read."""
    def writers_of(self, keys: list[bytes], /) -> Sequence[int]:
        """For each user's key, the vote of a part whose lock blocks reads, or 0."""
    def block_counts(self) -> tuple[BlockCounts, int]:
        """The replica's counts, and their version of this state."""

@type_check_only
class _SpecialKeys(Protocol):
    """The keys of a shard that are expired or locked."""

    @property
    def expired_ms(self) -> dict[bytes, int]: ...
    @property
    def locked(self) -> set[bytes]: ...

@type_check_only
class _Chunk(Protocol):
    """What a `ScanReader` reads in a step. `place` is a position in `views`."""

    @property
    def views(self) -> Sequence[_ShardView]: ...
    def stream_span(self, place: int, low: bytes, high: bytes, /) -> _Rows:
        """The stored keys of a span that a count by blocks has to read."""
    def stream_rest(self, place: int, cut: bytes, /) -> _Rows:
        """The keys of the scan from the tail at which a count by blocks has ended early."""

@final
class Page:
    """A page of a scan or a query, without I/O. The router drives the same object for its attempt."""

    def __new__(cls, scan: bytes, range: bytes, index_id: int, rows_max: int, bytes_max: int) -> Page:
        """From a `ScanRequest`, and a `QueryRange` that is empty or replaces its bounds. `index_id` 0: the range is one
        of keys. The request may ask for at most `rows_max` and `bytes_max`. Raises Refused."""
    @property
    def kind(self) -> Any:
        """The `OperationKind` of its request to a shard."""
    @property
    def tags(self) -> list[bytes]:
        """Each row has one of these, if its table has tags. Empty: any."""
    @property
    def is_empty(self) -> bool:
        """Whether no key is in its range."""
    def request(self, share: float, headroom: float) -> bytes:
        """The `ScanRange` for a shard with this share of the keys. Its rows may take `headroom` times that share of the
        page's bytes."""
    def merge(self, parts: Sequence[bytes]) -> tuple[list[tuple[bytes, bytes]], int, bytes, int]:
        """From `ScanPart`s that cover each key once: the sort key and `KeyValue` of each row, the count, the rest, and
        what is `Missing`. ValueError if a part is malformed."""
    def response(self, parts: Sequence[bytes]) -> bytes:
        """Like `merge`, as a `ScanResponse`. Raises Refused if the token is of another table than the parts."""

@final
class ScanReader:
    """Reads one chunk of a scan from the rows that the shards own.

    `views`, `streams` and `special_keys` have an item for each shard of the request, in its order, and show the same
    states. The streams have the request's rows, or its entries of `index`. A constructor raises ValueError if its
    arguments do not fit the request."""

    @staticmethod
    def of_live_rows(
        request: NodeScan, views: Sequence[_ShardView], index: _OpenIndex | None, guarantee: int
    ) -> ScanReader:
        """A reader of a single range, which opens its streams in live views."""
    @staticmethod
    def of_rows(
        request: NodeScan,
        views: Sequence[_ShardView],
        index: _OpenIndex | None,
        guarantee: int,
        streams: Sequence[_Rows],
    ) -> ScanReader:
        """A reader that looks at the row of each key."""
    @staticmethod
    def of_keys(
        request: NodeScan,
        views: Sequence[_ShardView],
        index: _OpenIndex | None,
        guarantee: int,
        streams: Sequence[_Rows],
        special_keys: Sequence[_SpecialKeys],
    ) -> ScanReader:
        """A reader of a count or a list of positions, which reads no rows."""
    @staticmethod
    def of_blocks(
        request: NodeScan,
        views: Sequence[_ShardView],
        index: _OpenIndex | None,
        guarantee: int,
        special_keys: Sequence[_SpecialKeys],
        ranges: _KeyRanges,
        block_keys: int,
    ) -> ScanReader:
        """A reader of a count, which uses the `BlockCounts` of the views, and asks its chunk for streams when it needs
        them. A new block has `block_keys` keys."""
    def step(self, chunk: _Chunk, rows_max: int, bytes_max: int, keys_max: int, divisor: int) -> float:
        """Read until the chunk ends or that fraction of a limit is reached, and return the greatest share of a limit
        that was used. ValueError if a row has an unknown format."""
    def stop(self) -> None:
        """End the chunk after the last row that it has passed, if there is one. A count by blocks has none, and
        continues by rows."""
    @property
    def ended(self) -> bool: ...
    @property
    def rest(self) -> bytes: ...
    @property
    def overdue_shard(self) -> int | None:
        """The place of the shard whose row has ended the chunk, because it has expired by the clock alone."""
    def locked_entries(self, place: int) -> list[bytes]:
        """The index entries of the locked rows that were read in one shard."""
    @property
    def checks_locks(self) -> bool:
        """Whether any of the views does."""
    def serialised(self, *, as_frame: bool = False) -> bytes:
        """The `ScanPart`, or a `ReplyFrame` that has it."""

@final
class IndexEncoder:
    """Computes the entries of one secondary index."""

    def __new__(cls, prefix: bytes, fields: Sequence[tuple[str, int, bytes]], is_unique: bool) -> IndexEncoder:
        """An encoder with the first extraction. `fields` has the path, type and default part of each `IndexField`.
        ValueError if they are not supported."""
    @staticmethod
    def second(
        prefix: bytes,
        fields: Sequence[tuple[str, int, bytes]],
        is_unique: bool,
        list_at: int | None,
        skips_queues: bool,
    ) -> IndexEncoder:
        """An encoder with the second extraction. `list_at`: the place of the list field."""
    def entries(self, rows: Sequence[tuple[bytes, bytes | None]]) -> list[bytes]:
        """The prefix and each position of each (stored key, stored value) pair. Skips absent rows and non-data keys."""
    def entries_of_value(self, key: bytes, value: bytes, create_ms: int, update_ms: int) -> list[bytes]:
        """Like `entries`, for one row as clients see it."""
    def has_entry(self, row_key: bytes, row: bytes, entry: bytes) -> bool:
        """Whether `entry` is one of the row's entries."""

def encode_changes(
    entries: Sequence[bytes],
    created_ms: bytes,
    refused: Sequence[int],
    first_revision: int,
    before_ms: int,
    after: int,
    shard: tuple[int, int],
    bytes: int,
    is_empty: bool,
) -> tuple[bytes, int, int, bool, int]:
    """What a run of writes has changed after the revision `after`, for clients that watch.

    - `created_ms` is as in `AppliedRun`. `refused` has the positions of the writes that changed nothing, in
      order. The first entry has `first_revision`, and the group time before it is `before_ms`.
    - `shard` has the index of the shard and the number of shards.
    - The keys and values have at most as many `bytes`. If the answer `is_empty` so far, the first change may have more.

    Returns the changes as the field `changes` of a serialised `ShardChanges`, their number, the bytes of their keys and
    values, whether there was no room for the next one, and the revision of the last one. ValueError if an entry is no
    write."""

def armada_rows(
    entries: Sequence[bytes], keys_only: bool, rows: int, bytes: int, limit: int, bytes_max: int
) -> tuple[int, bytes, int]:
    """Add rows to an Armada `RangeResponse` that already has `rows` rows with `bytes` bytes.

    Returns the number of `entries` (serialised `KeyValue`s) that fit, their encoding as the field `kvs`, and the bytes
    of all rows then. The first row always fits. `limit` 0: any number of rows. ValueError if an entry is invalid."""

_Outcome: TypeAlias = tuple[int, int, bytes, bool]
_Request: TypeAlias = tuple[bytes, bytes, bytes]

_KeyRange: TypeAlias = tuple[bytes, bytes]

@type_check_only
class _AppliedShard(Protocol):
    """A `ShardState`."""

    @property
    def shard_id(self) -> str: ...
    @property
    def table(self) -> str: ...
    @property
    def epoch(self) -> int: ...
    @property
    def shard_index(self) -> int: ...
    @property
    def shard_count(self) -> int: ...
    @property
    def has_tags(self) -> bool: ...
    @property
    def has_timed_ids(self) -> bool: ...
    @property
    def sealed(self) -> bool: ...
    @property
    def is_source(self) -> bool: ...

@type_check_only
class _RowsHost(Protocol):
    """A `RowsHost`, which describes the methods."""

    @property
    def read(self) -> Callable[[list[bytes]], list[bytes | None]]: ...
    def scan(
        self, bounds: _KeyRange, reverse: bool, skips_foreign: bool, own: list[tuple[bytes, bytes | None]], /
    ) -> _Rows: ...
    def owns_ranges(self, ranges: list[_KeyRange], /) -> bool: ...
    def has_indexed_ids(self) -> bool: ...
    def outdated_ids(self, now_ms: int, limit: int, /) -> list[bytes]: ...

@type_check_only
class _ShardHost(_RowsHost, Protocol):
    """A `ShardHost`, which describes the methods."""

    def is_blocked(
        self, wanted: tuple[list[bytes], list[bytes], list[_KeyRange], list[_KeyRange]], now_ms: int, /
    ) -> bool: ...
    def check_queries(self, queries: list[bytes], now_ms: int, /) -> tuple[int, list[tuple[bytes, int]]]: ...
    def range_locks(self, vote: int, scans: list[_KeyRange], queries: list[bytes], /) -> list[tuple[bytes, bytes]]: ...

@final
class AppliedRun:
    """The outcome of consecutive log entries. A run has either only writes or none."""

    @property
    def count(self) -> int:
        """The number of entries."""
    @property
    def now_ms(self) -> int:
        """The group time after them."""
    @property
    def puts(self) -> list[tuple[bytes, bytes]]:
        """Without the ledger."""
    @property
    def deletes(self) -> list[bytes]: ...
    @property
    def ledger(self) -> bytes | None:
        """None: no entry has written it."""
    @property
    def answers(self) -> dict[int, _Outcome | bytes | list[_Outcome | None]]:
        """By position: an outcome, a serialised `Verdict`, or the outcomes of a take's grants. A finish has none, and
        nor has a write that was simply done.

        An outcome is a kind, a revision, an encoded rest, and whether it repeats an earlier attempt. The rest of a
        write's outcome is a version of eight bytes, and its violation."""
    @property
    def created_ms(self) -> bytes:
        """For each write, the creation time of the row that it put, as eight bytes in the machine's order. 0: it put
        none."""
    @property
    def changes(self) -> list[tuple[int, int, list[tuple[bytes, bytes | None]], None, bytes]]:
        """The fields of a `NotedChange` for each entry that has changed users' rows, except for writes."""
    @property
    def touched(self) -> list[tuple[int, list[bytes]]]:
        """In the source of a merge: revisions, and the stored keys for its history. Writes have none."""

@final
class Applier:
    """Applies `kv.write`, `kv.txn`, `kv.take`, `kv.prepare`, `kv.decide` and `kv.finish` to a shard. It stores
    nothing, and reads through a host.

    Exceptions of the host pass through. ValueError if an entry or a stored row is malformed."""

    def __new__(cls, state: _AppliedShard) -> Self: ...
    def apply(
        self, host: _ShardHost, entries: Sequence[bytes], ledger: bytes | None, revision: int, now_ms: int
    ) -> AppliedRun:
        """Apply the first entry, which has `revision`, and as many of the following ones as fit into its run. `ledger`
        and `now_ms` are the shard's before them."""
    def own(self, keys: Sequence[bytes]) -> list[bool]: ...
    def admits(self, epoch: int, key: bytes) -> bool:
        """Whether a request that was routed by `epoch` may use the key. 0: its sender knew no epoch."""
    @staticmethod
    def footprint(txn: bytes) -> tuple[list[bytes], list[bytes], list[tuple[bytes, bytes]], list[tuple[bytes, bytes]]]:
        """Of a serialised `Txn`: the keys that it only reads and that it writes, and the ranges to read and clear."""
    def read_txn(self, host: _RowsHost, txn: bytes, revision: int, now_ms: int) -> _Outcome:
        """Run a serialised `flotta.txn.v1.Txn` that only reads."""
    def earlier_outcomes(
        self, host: _RowsHost, requests: Sequence[_Request], revision: int, now_ms: int
    ) -> list[_Outcome | None]:
        """For each key, request id and fingerprint, the outcome if the request is repeated or untimely."""
    def record(
        self, host: _RowsHost, requests: Sequence[_Request], outcomes: Sequence[bytes], now_ms: int
    ) -> AppliedRun:
        """The puts and deletes that record an encoded outcome for each request."""

@type_check_only
class _Machine(Protocol):
    """The state machine of a replica."""

    @property
    def version(self) -> int:
        """A number that changes with the state."""

@type_check_only
class _LeaderHolds(Protocol):
    """The reservations at a leader."""

    @property
    def committing(self) -> Sized:
        """Those whose writes are under way."""

@type_check_only
class _Replica(Protocol):
    """A replica of a shard on this node."""

    reads: int  # the native code adds those that it takes
    @property
    def group(self) -> int: ...
    @property
    def machine(self) -> _Machine: ...
    @property
    def holds(self) -> _LeaderHolds: ...

@type_check_only
class _Connection(Protocol):
    """A gateway's link, whose unsent replies count in the node's budget."""

    def answer_frames(self, frames: list[bytes], requests: int, /) -> None: ...

@type_check_only
class _ReadLane(_ShardView, Protocol):
    """A live view that many reads share, while `version` is that of the replica's machine."""

    @property
    def replica(self) -> _Replica: ...
    @property
    def version(self) -> int: ...
    @property
    def applied(self) -> int:
        """The index of the state's last entry."""
    def blocks_gets(self, stored_keys: list[bytes], /) -> bool: ...

# The native code hands these objects back to Python, which needs more of them than their bounds declare.
_LaneT = TypeVar("_LaneT", bound=_ReadLane)
_LaneT_contra = TypeVar("_LaneT_contra", bound=_ReadLane, contravariant=True)
_ConnectionT = TypeVar("_ConnectionT", bound=_Connection)
_ConnectionT_contra = TypeVar("_ConnectionT_contra", bound=_Connection, contravariant=True)

@type_check_only
class _Scanner(Protocol[_LaneT_contra, _ConnectionT_contra]):
    """The node's queue of scans."""

    def begin_at_once(
        self,
        request: NodeScan,
        lanes: Sequence[_LaneT_contra],
        guarantee: int,
        operation: bytes,
        connection: _ConnectionT_contra,
        /,
    ) -> tuple[float, bytes | None, bool]:
        """Take a scan's first step. Returns its cost in steps, the frame of the reply if the scan has ended, and
        whether it continues in the queue."""

@type_check_only
class _Budget(Protocol):
    """The memory for a node's requests and replies."""

    @property
    def bytes(self) -> int:
        """The bytes that are taken."""
    @property
    def full(self) -> bool: ...
    def has_room_for_rows(self, own_bytes: int, /) -> bool: ...

@type_check_only
class _ArrivalLimits(Protocol):
    """The work of the scans that take their first step when they arrive."""

    @property
    def steps_max(self) -> float: ...
    @property
    def time_ms(self) -> int: ...

@type_check_only
class _ReadOwner(Protocol[_LaneT, _ConnectionT]):
    """Python's side of direct reads."""

    @property
    def connections(self) -> dict[int, _ConnectionT]:
        """The links whose reads may be taken, by number."""
    @property
    def scanner(self) -> _Scanner[_LaneT, _ConnectionT] | None:
        """None while all reads are to be left."""
    @property
    def budget(self) -> _Budget: ...
    @property
    def limits(self) -> _ArrivalLimits: ...
    @property
    def refusals(self) -> tuple[type[Exception], ...]:
        """The exceptions after which a read is left to the request handler."""
    @property
    def lanes(self) -> dict[str, Any]:
        """The earlier results of `open_lane`."""
    def open_lane(self, shard_id: str, /) -> _LaneT | None:
        """None if the shard cannot be read here."""
    def catch_up(self, *groups: int) -> None:
        """Apply the committed entries of these groups."""
    def staleness_ms(self, group: int, /) -> int | None:
        """The time since the group's newest completed read barrier began."""
    def now_ms(self) -> int: ...

@final
class DirectReads:
    """Answers the plain gets, pages and counts of gateways. Only for the thread that applies entries."""

    def __new__(cls, *, has_spans: bool, uncounted_bytes: int) -> DirectReads:
        """A reader that leaves traced requests if `has_spans`. Replies go to their connection instead of their link if
        more than `uncounted_bytes` would be unsent there."""
    def poll(
        self,
        owner: _ReadOwner[_LaneT, _ConnectionT],
        hub: LinkHub,
        take_events: Callable[[list[tuple[int, int, Any]], list[tuple[int, BaseException]]], None],
    ) -> None:
        """Poll the hub, and answer the reads of the owner's links. `take_events` gets the events that are left, if
        any, and the link and the error of each frame that has failed."""
    def take(self, owner: _ReadOwner[_LaneT, _ConnectionT], frame: bytes, connection: _ConnectionT) -> bytes:
        """Answer the reads of an `OperationFrame` to `connection`. Returns a frame of the other requests."""
    def take_counts(self) -> tuple[dict[int, int], int, int]:
        """Counts since the last call: frames by the number of reads taken from them, replies with OK, and replies with
        NOT_FOUND."""

class LogCorruption(Exception):
    """The log is corrupt before its end. The text names file and offset. A torn last frame is not corruption."""

class HostFailed(Exception):
    """The host has ended, after `stop`, a failed write, a panic or a broken invariant. The process may continue without
    it."""

class FailpointReached(Exception):
    """Manual mode: a failpoint has ended the simulated process."""

@final
class Membership:
    """The replica ids of a group's members, sorted. `voters_outgoing` has the old voters during a joint change."""

    def __new__(
        cls, voters: Sequence[int] = ..., learners: Sequence[int] = ..., voters_outgoing: Sequence[int] = ...
    ) -> Membership: ...
    @property
    def voters(self) -> list[int]: ...
    @property
    def learners(self) -> list[int]: ...
    @property
    def voters_outgoing(self) -> list[int]: ...
    def __eq__(self, other: object, /) -> bool: ...
    def __ne__(self, other: object, /) -> bool: ...

@final
class FollowerStatus:
    """A follower or learner, as its leader sees it."""

    needs_after: int  # it needs the entries after this index, once it has the snapshot that is being sent
    silent_ms: int | None  # the time since its last response; None: there was none in this term
    installing: bool  # it reports that it is installing a snapshot; older releases never do
    is_full_but_needed: bool  # a voter that is full (`set_disk_state`), while no quorum with space responds
    is_paused: bool  # it is full and gets no entries, because a quorum with space responds

@final
class GroupStatus:
    group: int
    replica: int
    role: int
    term: int
    vote: int
    leader: int  # replica id; 0: none is known
    committed: int
    delivered: int  # the last index that polls have returned or will return next; at first that of `applied`
    first_index: int
    last_index: int
    last_term: int  # the term of the entry at `last_index`
    log_bytes: int
    spill_first_index: int  # the first entry that followers can get: `first_index`, or an earlier one in the spill
    spill_bytes: int  # on disk; not part of `log_bytes`
    membership: Membership
    matched: dict[int, int]  # at a leader, by replica: the last index that is durable there
    pending_snapshot: dict[int, int]  # at a leader, by replica: the index of the snapshot that is being sent
    recent_active: dict[int, bool]  # at a leader, by replica: whether it has answered lately
    followers: dict[int, FollowerStatus]  # at a leader: all other members

@final
class LogStats:
    frames: int
    syncs: int
    bytes: int
    segments: int  # present now
    rotations: int  # how often a new segment was begun
    removed: int  # deleted segments
    rewritten_entries: int
    wakes: int  # how often the host woke Python

@final
class Polled:
    """The output of the host since the last poll. Items of one group are in order."""

    # (node_num, frame): messages for other hosts. Frames to one node must keep their order, and may be lost.
    messages: list[tuple[int, bytes]]
    # (link, frame, is_request): answers that no hub has taken. With `is_request` it is an `OperationFrame` of the link
    # that `FastPathLanes` had taken, and that the application must handle.
    answers: list[tuple[int, bytes, bool]]
    # (node_num, group, to_replica, from_replica, index, term, manifest, message): the application sends the snapshot of
    # the manifest. The receiver makes it durable, and only then passes `message` to `step`.
    snapshot_messages: list[tuple[int, int, int, int, int, int, bytes, bytes]]
    # (group, index, term, request_id, kind, payload): committed entries. `request_id` is 0 if this host did not propose
    # it since its start.
    applies: list[tuple[int, int, int, int, int, bytes | list[bytes] | Membership | tuple[Membership, bytes]]]
    # (group, link, indexes, frame): entries in `applies` that `FastPathLanes` took from a link and that the application
    # must answer. The `OperationFrame` has their operations, without values and conditions.
    undecided: list[tuple[int, int, list[int], bytes]]
    # (group, role, term, leader_replica)
    roles: list[tuple[int, int, int, int]]
    # (group, read_id, index): the read is linearizable once the state machine has applied `index`.
    reads: list[tuple[int, int, int]]
    # (group, request_or_read_id, reason, leader_replica or 0)
    dropped: list[tuple[int, int, int, int]]
    # (group, minimum_index, to_replica): the leader needs a snapshot at this index or later.
    snapshots_wanted: list[tuple[int, int, int]]
    # (group, index): entries up to here keep an old segment file. Flush the group's state and `compact` its log.
    compactions_wanted: list[tuple[int, int]]
    # (group, name, number, text). The name decides what the number is:
    # - The replica: created, removed, recovered.
    # - The intended leader: transfer_refused.
    # - The replica that sent the message: unknown_group, wrong_replica, bad_message.
    # - An index: snapshot_stale (a useful snapshot is at this index or later), snapshot_ignored (the log had it),
    #   spill_failed (the spill could not be read or written, and is empty now; the text says why).
    # - A request id: outcome_unknown (the host will never know the outcome), membership_refused (the text says why).
    # - 0: bad_frame, inbox_full (a frame was dropped), campaign_refused.
    events: list[tuple[int, str, int, str]]
    # The size of the entries in `applies`, as `poll_bytes_max` counts it.
    applied_bytes: int
    # The next poll has more entries.
    more: bool
    def __bool__(self) -> bool: ...

@final
class RpcPeer:
    """The client of a connection. All its calls share this object. A weak reference to it ends with the connection."""

    address: str  # "ipv4:127.0.0.1:1234", "ipv6:[::1]:1234" or "unix:"
    # A line feed, and the verified certificate in Base64. The metadata of each call ends with it, as ":certificate".
    certificate: str | None

def chain_problem(cert_pem: bytes, ca_pem: bytes) -> str:
    """Why links that trust `ca_pem` refuse the signatures of a certificate chain, as the end of a sentence. Empty: no
    reason was found. Dates, purpose and signer are no reasons. An expired certificate, a wrong purpose or an unknown
    signer hides a wrong signature. ValueError if the text is no certificate."""

@final
class ServerTls:
    """The certificate of a server, in PEM form. With `client_ca_pem`, clients must show a certificate that one of these
    has signed. `optional`: clients may also connect without TLS, and so without a certificate.
    `certificate_optional`: clients of TLS may also connect without a valid certificate."""

    def __new__(
        cls,
        cert_pem: bytes,
        key_pem: bytes,
        client_ca_pem: bytes | None = None,
        *,
        optional: bool = False,
        certificate_optional: bool = False,
    ) -> ServerTls:
        """ValueError if a certificate or key cannot be used."""
    def replace(self, cert_pem: bytes, key_pem: bytes, client_ca_pem: bytes | None = None) -> None:
        """Use these for new connections. After a ValueError the old ones stay."""

@final
class ClientTls:
    """The certificates that outgoing connections trust, and the one that they show, in PEM form."""

    def __new__(
        cls,
        ca_pem: bytes,
        cert_pem: bytes | None = None,
        key_pem: bytes | None = None,
        server_name: str | None = None,
    ) -> ClientTls:
        """Server certificates must be for `server_name`, or else for the host of the address. ValueError if a
        certificate or key cannot be used."""
    def replace(self, ca_pem: bytes, cert_pem: bytes | None = None, key_pem: bytes | None = None) -> None:
        """Use these for new connections. After a ValueError the old ones stay."""

# Metadata of a call. Values of keys that end in "-bin" are bytes.
_Metadata = Sequence[tuple[str, str | bytes]]
_Received = tuple[tuple[str, str | bytes], ...]
# The result of one request of a call: its position in the call, the node's address, the number of shards in the map
# that was used, the serialised Reply or None, the reason if there is none, and whether the request was sent.
_Attempt = tuple[int, str, int, bytes | None, str, bool]
# The age of the call in milliseconds, and the attempts that have ended. For the others the call comes again, with an
# empty message.
_Tried = tuple[float, tuple[_Attempt, ...]]
# (call, method, message, metadata or None, milliseconds until the deadline or None, peer). A call that `fast_path`
# could not finish also has the attempts so far.
_Unary = (
    tuple[int, int, bytes, _Received | None, float | None, RpcPeer]
    | tuple[int, int, bytes, _Received | None, float | None, RpcPeer, _Tried]
)

# Kinds of the stream events of `RpcServer.poll`.
EVENT_OPEN: Final[int]  # (metadata or None, milliseconds until the deadline or None, peer)
EVENT_MESSAGE: Final[int]  # bytes
EVENT_HALF_CLOSE: Final[int]  # None; the client sends no more messages
EVENT_CANCELLED: Final[int]  # None; reset, disconnected or past its deadline; the last event of its call
EVENT_DRAINED: Final[int]  # None; a stream that `send_many` returned has room again

@final
class RpcStats:
    # now
    connections: int
    calls: int  # without an answer
    waiting_calls: int  # not polled yet
    timers: int  # deadlines that have not passed
    request_bytes: int  # requests without an answer
    reply_bytes: int  # replies that are not written yet
    # since the server was created
    connections_total: int
    calls_total: int
    refused_connections: int
    refused_calls: int  # over `calls_max`
    refused_request_bytes: int  # calls refused over `request_bytes_max`
    refused_reply_bytes: int  # calls refused because their client does not read
    failed_handshakes: int
    resets: int  # streams that clients have reset
    reset_floods: int  # connections that were ended for too many resets
    frame_floods: int  # connections that were ended for too many frames without content
    deadlines_exceeded: int
    stalled_requests: int
    stalled_replies: int
    keepalive_timeouts: int
    bytes_in: int
    bytes_out: int
    messages_in: int
    messages_out: int
    packed_messages_in: int
    packed_messages_out: int

@final
class Admission:
    """Decides which request starts next, and which is refused (`native/src/admission.rs`). A request is known by its
    ticket. `now_ms` is the time on a clock of the caller that never goes back."""

    def __new__(cls, capacity: int) -> Admission: ...
    def push(
        self,
        flow: tuple[int, int],
        running_max: int | None,
        cost: int,
        timeout_ms: float,
        is_later_page: bool,
        now_ms: float,
    ) -> int:
        """Add a request, and return its ticket. `running_max` lowers the limit of a new flow."""
    def pop(self, now_ms: float) -> tuple[int, int | None] | None:
        """The next verdict: a ticket, and None if it starts. A refusal has the wait in milliseconds that caused it."""
    def try_extend(self, ticket: int, cost: int) -> bool:
        """Add to the cost of a running request, if that much is free."""
    def leave(self, ticket: int, now_ms: float) -> None:
        """End a request, whether it waits, runs or was refused."""
    def used(self) -> int:
        """The cost of all running requests."""
    def due_ms(self) -> int | None:
        """When to call `pop` even if nothing else happens."""

@final
class Quota:
    """What a credential has used of the limits of one grant (`native/src/fast_path/quota.rs`). Limits and usages are
    (requests, written bytes, keys). `now_ms` is the time on a clock of the caller that never goes back."""

    def __new__(cls) -> Quota: ...
    def set_limits(self, limits: tuple[int, int, int]) -> None:
        """For each second; 0: no limit."""
    def excess(self, usage: tuple[int, int, int], now_ms: float) -> tuple[str, int, float] | None:
        """The unit and the limit that refuse a request, and for how many milliseconds. None admits it."""
    def charge(self, usage: tuple[int, int, int], now_ms: float) -> None: ...
    def keys_per_second(self) -> int: ...
    def free_keys(self, now_ms: float) -> float:
        """The keys that watches may send now; negative while in debt."""
    def charge_watch(self, keys: int, now_ms: float) -> None:
        """Count keys that a watch sends. They never refuse a request."""

@final
class CommitAttempt:
    """One attempt at a two-phase commit, without I/O. Send its `requests` and call `replied`, until there are none."""

    def __new__(
        cls,
        identity: bytes,
        request: bytes,
        request_id: str,
        parts: Sequence[tuple[bytes, int, bytes, bytes, Sequence[bytes]]],
        has_conflict: bool,
    ) -> CommitAttempt:
        """An attempt with this serialised `Attempt`, at a checked request in protobuf's deterministic encoding.

        Each part has the `request_head` of its route, its Raft group, key, `Txn` and `IndexCompare`s. The first is the
        home's. `has_conflict`: the request must not commit."""
    def requests(self) -> list[tuple[bytes, int, str, bytes]]:
        """The shard id, kind, request id and value of each request of the present stage."""
    def replied(self, replies: Sequence[bytes | None], may_decide: bool) -> None:
        """Take the serialised `Reply` to each request: TIMEOUT if its effect is unknown, or None if it has none. Unless
        `may_decide`, prepared parts are aborted."""
    def result(self) -> int | None:
        """0: committed; 1: conflict; 2: aborted; 3: unknown; None: not decided yet. Requests may still follow."""
    def may_hold_locks(self) -> bool:
        """Whether a part is yet to be prepared or finished."""
    def ask_home(self, names_request: bool) -> None:
        """Make the next request a decide that cannot commit, whose verdict ends the attempt."""

@final
class FastPathRouter:
    """Answers gets, writes, batches and transactions of a gateway without Python. It sends them to the leaders of their
    shards by the links of a hub. Calls that it cannot finish come from `RpcServer.poll`, with the attempts so far.

    A router without a server is driven by hand in tests. Methods marked "By hand" are for that. `now_us` is then the
    time on a clock of the caller that never goes back."""

    def __new__(
        cls,
        *,
        calls_max: int = 20_000,
        bytes_max: int = 256 << 20,
        link_calls_max: int = 10_000,
        link_bytes_max: int = 64 << 20,
        value_bytes_max: int = 16 << 20,
        items_max: int = 1_000,
        batch_bytes_max: int = 33 << 19,
        attempt_ms: int = 1_500,
        default_ms: int = 5_000,
        longest_ms: int = 60_000,
        time_bounds_s: Sequence[float] = ...,
        has_spans: bool = False,
        tenant_rate: int = 0,
        principal_rate: int = 0,
    ) -> FastPathRouter:
        """A router with these time limits and rates.

        `attempt_ms`: a retryable request without a reply goes back to Python after this time. `default_ms`: the
        time limit of a call without a deadline. `longest_ms`: the longest one with a deadline. `time_bounds_s`: the
        upper bounds of the slots in which `take_counts` counts durations. `has_spans`: Python handles traced requests.
        Rates are in requests per second, for each tenant and each principal; 0: unlimited."""
    def send_by(self, hub: LinkHub) -> None:
        """Send by the links of this hub, and get their frames before Python. ValueError if the router already has a
        hub, or the hub a router."""
    def set_table(
        self,
        name: str,
        has_tags: bool,
        routes: Sequence[tuple[bytes, str, Sequence[str], int, int]],
        places: Sequence[int | None],
        *,
        is_mirror: bool = False,
        writable_id: str | None = None,
        indexes: dict[str, tuple[int, bytes]] = ...,
        has_unique_index: bool = False,
    ) -> None:
        """Set the routes of a table. A route is (the first bytes of each request, the leader's address or "", the
        addresses of all replicas, the number of shards, the Raft group). `places` has the position of the route for
        each remainder of a key's hash. `is_mirror`: Python takes all but gets and scans, because the table follows one
        of another cluster. `writable_id`: the table's id, if transactions across shards may write to it. `indexes`: the
        ready ones by name, each with its id, the paths and types of its fields, and its serialised definition."""
    def set_map_version(self, version: int) -> None:
        """Call this before `set_table` gets routes of that map."""
    def divide(self, request: bytes) -> list[tuple[str, bytes, bytes, bytes, list[bytes]]] | None:
        """The parts of a checked `CrossShardRequest`, the home's first. Each has its table, shard id, first key, `Txn`
        and `IndexCompare`s. The compare of a range goes to the shard of its start. None: the map lacks a table or a
        shard."""
    def set_home(self, group: int, fence: int, nonce: int) -> None:
        """Make the first attempt at simple transactions across shards that this group decides. `nonce`: 64 random bits
        for attempt ids. If the attempt ends without a result, Python gets the call. It comes with an attempt only if it
        may have committed; the reply in that names the deciding shard, and has the `Attempt` as its value."""
    def set_suspect(self, group: int, is_suspect: bool) -> None:
        """Record whether a shard may be down. Python gets the transactions across shards that need a suspect. The
        router also sets this when a step of its own attempt gets no answer, and clears it when one succeeds."""
    def is_suspect(self, group: int) -> bool: ...
    def drop_table(self, name: str) -> None: ...
    def add_link(self, link: int, address: str) -> None:
        """Use this link of the hub for requests to the address."""
    def leave_link(self, link: int) -> None:
        """Send nothing more by this link."""
    def suspect_link(self, link: int, now_us: int | None = None) -> None:
        """Like `leave_link`, and end the attempts on it that may be retried. `add_link` undoes the former."""
    def remove_link(self, link: int) -> bool:
        """Forget a link that is down. Returns whether the node has answered a request of the router on it."""
    def allow_all(self, allows_all: bool) -> None:
        """Forget all permissions. True: every client may do everything."""
    def allow(
        self,
        authorization: str | None,
        table: str,
        *,
        writes: bool,
        quota: tuple[Quota, float] | None = None,
        valid_ms: int = ...,
        now_us: int | None = None,
    ) -> None:
        """For one second, or `valid_ms` if that is less, clients with this `authorization` may write the table, or only
        read it. `quota`: what their requests count against, and the present time on its clock. Python gets those that
        it would refuse. A call that the router has begun stays counted if Python takes it over."""
    def admit(self, tenant: str, principal: str, *, now_us: int | None = None) -> tuple[int, int]:
        """Count a request that Python handles. (0, 0) if both rates allow it. Otherwise the milliseconds until the
        tenant's rate allows one, and until the principal's does."""
    def limit_pages(self, rows_max: int, page_bytes_max: int, bytes_max: int) -> None:
        """Serve scans from now on. The first two limits are for one page. `bytes_max` is the memory of the
        router's pages. With `rows_max` 0, it takes none."""
    def set_stalled(self, shard_id: str, is_stalled: bool) -> None:
        """The router declines the pages that need a stalled shard."""
    def remember_range(self, query: bytes) -> None:
        """From now on, take the queries that have no range and the conditions of this serialised QueryRequest."""
    def page_bytes(self) -> int:
        """The memory that is reserved for the router's pages."""
    def calls_open(self) -> int: ...
    def bytes_open(self) -> int:
        """The bytes of all keys and values in open calls."""
    def open_on(self, link: int) -> tuple[int, int]:
        """The number of requests on this link without a reply, and their bytes."""
    def sent_by(self, link: int) -> tuple[int, int]:
        """The number of frames and requests that were sent by this link."""
    def take_counts(
        self,
    ) -> tuple[
        list[tuple[int, int, int]],
        list[tuple[str, int]],
        dict[int, int],
        list[tuple[str, list[int], float, int]],
        tuple[list[tuple[str, str, int]], int],
    ]:
        """Counts since the last call:

        - (kind, requests done, requests without such a key) for each kind
        - (table, requests)
        - how many turns sent requests, by the number of requests in the turn
        - (method, calls in each slot of durations, seconds of all calls, cancelled calls)
        - ((tenant, principal, requests) for each, requests of those that did not fit into the list)"""
    def serve(self, paths: Sequence[str]) -> None:
        """By hand: the paths of the methods, in the order of their numbers."""
    def offer(
        self,
        call: int,
        method: int,
        message: bytes,
        *,
        authorization: str | None = None,
        remaining_ms: float | None = None,
        now_us: int,
    ) -> bool:
        """By hand: give the router a call. False if Python must handle it."""
    def take_frames(self) -> list[tuple[int, bytes]]:
        """By hand: (link, frame) for each frame to send now."""
    def replied(self, link: int, frame: bytes, now_us: int) -> bytes:
        """By hand: take a frame of replies. Returns the replies to requests of Python."""
    def lose_link(self, link: int, reason: str, now_us: int) -> None:
        """By hand: the link has ended."""
    def forget(self, call: int, now_us: int) -> None:
        """By hand: the client of this call has gone, or Python has answered it."""
    def expire(self, now_us: int) -> int | None:
        """By hand: give back requests that take too long. Returns when to call this again."""
    def take_done(self) -> list[tuple[int, bytes | None, _Tried | None]]:
        """By hand: (call, response or None, attempts) for each call that has ended here. Further attempts may
        follow."""

@final
class FastPathLanes:
    """Proposes puts, deletes and simple transactions of gateways to a storage node's Raft host without Python, for
    shards with an open *lane*. The host answers a put whose result is certain after its commit, and delivers it as
    APPLY_FAST_PATH. Other committed writes come in `Polled.undecided`. Python gets those that the host does not admit,
    as a frame of their link."""

    def __new__(
        cls, *, requests_max: int = 20_000, bytes_max: int = 256 << 20, has_spans: bool = False
    ) -> FastPathLanes:
        """Python gets all requests above these limits. `has_spans`: it also gets all traced requests."""
    def serve(self, hub: LinkHub, host: RaftHost) -> None:
        """Get the hub's frames before Python. ValueError if there is already a hub."""
    def add_link(self, link: int) -> None:
        """Take requests of this link, which comes from a gateway that has checked them."""
    def remove_link(self, link: int) -> None: ...
    def in_work(self) -> tuple[int, int]:
        """The number of puts without an answer and of gets that Python does not have yet, and the bytes of both."""
    def open_lane(
        self,
        shard_id: str,
        group: int,
        *,
        epoch: int,
        applied: int,
        unlocked: int,
        revision_base: int,
        group_ms: int,
        ids_until_ms: int,
        promoted_ms: int,
        time_ms: int,
        stamp_ms: int,
        value_bytes_max: int,
        takes_parts: bool = False,
        has_unique_index: bool = False,
        txn_version_max: int = 2,
        strict_indexes: Sequence[IndexEncoder] = ...,
        shard_index: int = 0,
        shard_count: int = 0,
        has_tags: bool = False,
        reserved_keys: frozenset[bytes] = ...,
        no_untimed_ids_at: int | None = None,
        default_ttl_ms: int = 0,
        now_us: int | None = None,
    ) -> None:
        """Take the shard's writes for one second. `epoch`, `revision_base` and `group_ms` (group time) are those of
        the state at index `applied`. `time_ms` is the cluster's time, and `stamp_ms` the clock stamp for an entry.
        No entry up to the index `unlocked` still holds a lock; writes to keys that may be locked are left to Python.
        The host answers a transaction only if `shard_index`, `shard_count` and `has_tags` give the shard all its keys.

        Merges may have brought request ids that the host has not seen. So puts whose id has a time up to `ids_until_ms`
        are undecided. Writes whose id has a time before `promoted_ms` are left to Python. `takes_parts`: also take
        the prepares, decides and finishes of simple parts of transactions across shards, as undecided writes. With
        `has_unique_index`, all writes are undecided, and so is a put that does not fit one of `strict_indexes`. Writes
        that use one of `reserved_keys` are left to Python, and if there are any such keys, so are writes with a
        ticket.

        `no_untimed_ids_at`: an index at which the shard had no record of an id without a time. Puts with such ids are
        undecided unless the host has seen all entries since then, or all entries of a whole window of ids."""
    def close_lane(self, shard_id: str) -> None:
        """Leave the shard's writes to Python until its lane is opened again."""
    def close_to_parts(self, shard_id: str) -> None:
        """Reset `takes_parts` of the shard's lane."""
    def open_gets(self, shard_id: str, group: int, *, now_us: int | None = None) -> None:
        """Take the shard's plain gets for one second, since it is led here. They wait until the state can answer
        them."""
    @staticmethod
    def answer(hub: LinkHub, link: int, frame: bytes) -> None:
        """Send a `ReplyFrame` as the host sends its answers: also if the link is full, and not if it has ended."""
    def close_lanes(self) -> None:
        """Leave all requests to Python until it opens lanes again, which may be at once."""
    def take_counts(self) -> tuple[dict[int, int], int, int]:
        """Counts since the last call: frames by their number of plain puts, puts that were certainly lost, and puts
        with an unknown outcome."""
    def frame(self, host: RaftHost, link: int, frame: bytes, now_us: int) -> bytes:
        """By hand: take a frame of a gateway. Returns the requests for Python."""

@final
class RpcServer:
    """A gRPC server. `poll` returns all calls that have arrived, and `reply_many` answers many at once.

    Each call has a unique number. A call that `poll` has returned is either answered, or `poll` reports its end.
    Answers to ended calls are ignored. Messages are decompressed (gzip, deflate, zstd, snappy). A reply has the
    compression of its request if the client accepts it and the reply becomes smaller."""

    def __new__(
        cls,
        methods: Sequence[tuple[str, bool]],
        *,
        message_bytes_max: int = 17 << 20,
        metadata_bytes_max: int = 64 << 10,
        calls_max: int = 20_000,
        request_bytes_max: int = 256 << 20,
        reply_bytes_max: int = 256 << 20,
        connections_max: int = 10_000,
        streams_per_connection_max: int = 2_000,
        resets_per_second_max: int = 5_000,
        idle_frames_per_second_max: int = 20_000,
        keepalive_ms: int = 30_000,
        keepalive_timeout_ms: int = 10_000,
        stall_ms: int = 20_000,
        stream_window_bytes: int = 1 << 20,
        receive_window_bytes: int = 0,
        value_bytes_max: int = 0,
        tls: ServerTls | None = None,
        links: LinkHub | None = None,
        fast_path: FastPathRouter | None = None,
    ) -> RpcServer:
        """A server for these methods.

        `methods`: (path, whether a side streams). The number of a method is its position. Other paths are answered
        with UNIMPLEMENTED. With `tls` all connections need TLS. With `links`, links can connect to the same port.
        `fast_path` gets each unary call first. The error for a message that is too long names `value_bytes_max`, unless
        that is 0. ValueError names an invalid option."""
    def start(self, listen: str, *, shared: bool = False) -> int:
        """Listen on all addresses of `host:port`, or on `unix:/path`. Can be called several times. Returns the port, or
        0 for a path. `shared`: other servers of this user that set it may listen on the same port."""
    def notify_fd(self) -> int:
        """A descriptor that is readable while `poll` has something."""
    def poll(
        self,
    ) -> tuple[
        list[_Unary],
        list[tuple[int, int, int, bytes | tuple[_Received | None, float | None, RpcPeer] | None]],
        list[int],
    ]:
        """Returns the unary calls for one turn, some of each connection; stream events (kind, call, method, data), in
        order; and the unary calls that ended before their answer. Metadata leaves out the headers of gRPC and HTTP."""
    def reply_many(
        self, replies: Sequence[tuple[int, bytes] | tuple[int, int, str, bytes | None, _Metadata | None]]
    ) -> None:
        """Answer unary calls, with (call, payload) for status OK, or (call, code, message, payload, trailers).
        ValueError or TypeError if one is invalid; then none is sent."""
    def initial_metadata(self, call: int, metadata: _Metadata) -> None:
        """Send headers of a stream. This is ignored after its first message."""
    def send_many(self, messages: Sequence[tuple[int, bytes]]) -> list[int]:
        """Send (call, message) on streams. Returns the calls with more than `stream_window_bytes` unsent: send no more
        on them until EVENT_DRAINED."""
    def finish(self, call: int, code: int, message: str = "", trailers: _Metadata | None = None) -> None:
        """End a stream after its last message is written."""
    def credit(self, call: int, bytes: int) -> None:
        """The handler has consumed messages of this size. Call it for each message, even an empty one: the server stops
        reading a stream with `stream_window_bytes` of unconsumed messages."""
    def park(self, call: int) -> None:
        """A unary call waits for something that may take long. Other calls of its connection do not wait for it,
        and the client of a pipeline is notified."""
    def drain(self) -> None:
        """Accept no new connections or calls. Open calls finish, and then their connections close."""
    def stop(self, grace_ms: int) -> None:
        """Drain, and end the remaining calls after `grace_ms`. Blocks. Other threads can answer calls meanwhile."""
    def stats(self) -> RpcStats: ...
    def call_times(self) -> list[tuple[str, list[int], int]]:
        """(path, calls in each slot of TIME_BOUNDS_US, nanoseconds of all calls) for each unary method. The time is
        that from a call's headers until its answer is ready. Calls that their deadline or
        their client has ended count too, and refused ones do not."""
    def plaintext_hosts(self) -> list[str]:
        """Where TLS is optional: up to 64 hosts that had a connection without it at some time since the last call."""
    def notices(self) -> list[tuple[str, str, int]]:
        """(kind, address of the first client, count) for each kind of attack or fault since the last call:
        accept_failed, calls_wait, frame_flood, reset_flood, tls_failed, tls_missing, tls_unexpected, too_big,
        too_many_calls, too_many_connections, unfinished_request, unread_connection, unread_replies, unread_reply."""

@final
class FileAppender:
    """Appends to the files of a directory, in order, on a thread of its own. Only `flush` waits for the disk."""

    def __new__(cls, dir: Path, *, queued_bytes_max: int, files_max: int) -> FileAppender:
        """An appender that keeps at most `files_max` files open between two flushes."""
    def append(self, name: str, head: bytes, data: bytes) -> bool:
        """Queue both parts for a file, which is created if it is missing. False if the queue is full."""
    def flush(self) -> None:
        """Wait until all earlier appends are done or have failed, and their files are closed. It syncs nothing."""
    def take_failures(self) -> dict[str, int]:
        """The files with a failed append since the last call, and the `errno` of each."""

@final
class LoopWatchdog:
    """Watches the event loop of a service from a native thread; a process has at most one. The loop counts as blocked
    after 3 s without a heartbeat if a thread hangs in disk I/O, and otherwise after 10 s. Until the next heartbeat,
    each threaded `RaftHost` leads only groups without other voters, and each `RpcServer` refuses health checks."""

    def __new__(cls) -> LoopWatchdog: ...
    def heartbeat(self) -> str | None:
        """Call this about twice a second. Returns the cause of the blockage that it ends: "disk" or "unknown"."""
    def stop(self) -> None: ...

@final
class SimDisk:
    """A simulated disk in memory. A crash may lose, tear or reorder unsynced writes."""

    def __new__(cls, seed: int) -> SimDisk: ...
    def crash(self) -> dict[str, int]:
        """Drop, tear or keep each unsynced write, by the seed. Returns the counts `lost`, `torn` and `kept`."""
    def copied(self, seed: int) -> SimDisk:
        """An independent copy of this disk, with all writes, synced or not."""
    def reset_faults(self) -> None: ...
    def fail_sync_after(self, syncs: int) -> None:
        """After this number of syncs the next one fails."""
    def fill_up_after(self, bytes: int) -> None:
        """The disk takes this many more bytes, and then fails with ENOSPC."""
    def flip_bit(self, path: str, offset: int) -> None: ...
    def files(self) -> dict[str, int]: ...
    def unsynced_bytes(self) -> int: ...

# Kinds of `LinkHub.poll`.
LINK_HELLO: Final[int]  # (purpose: str, hello: bytes, peer: RpcPeer); accept or refuse this incoming link in time
LINK_UP: Final[int]  # greeting: bytes; an outgoing link was accepted
LINK_REFUSED: Final[int]  # reason: str; LINK_DOWN follows
LINK_FRAME: Final[int]  # bytes
LINK_SILENT: Final[int]  # bool; True after `suspect_ms` of silence, False once the peer answers again
LINK_DOWN: Final[int]  # reason: str; the last event of every link
LINK_NOT_SPOKEN: Final[str]
"""The reason in LINK_DOWN if the peer did not answer as a link does: another kind of server listens there, or the peer
was just ending."""

@final
class LinkStats:
    """Counts since the hub was created."""

    links: int  # open now
    frames_in: int
    frames_out: int
    bytes_in: int
    bytes_out: int
    not_taken: int  # frames that `send_many` refused
    raft_frames_in: int
    raft_frames_out: int
    raft_frames_lost: int  # dropped from a full queue for newer ones, or given to an ending link
    turned_away: int  # connections above the limit, or without a valid HELLO in time
    wakes: int  # how often Python was woken

@final
class LinkHub:
    """Links to other processes of the cluster.

    Each link has a unique number. Its frames keep their order, and both sides can send once it is up. The hub stops
    reading a link with more than `unread_bytes_max` of unpolled frames. It also does so if the link has refused a
    frame, while more than half of `unsent_bytes_max` is unsent.

    A silent peer gets a ping after `keepalive_ms`. If it does not answer within `keepalive_timeout_ms`, the link ends.
    It also ends if the peer reads nothing for both times together."""

    def __new__(
        cls,
        *,
        frame_bytes_max: int = 64 << 20,
        unsent_bytes_max: int = 64 << 20,
        unread_bytes_max: int = 32 << 20,
        connections_max: int = 1_024,
        hello_timeout_ms: int = 5_000,
        keepalive_ms: int = 10_000,
        keepalive_timeout_ms: int = 5_000,
        suspect_ms: int | None = None,
    ) -> LinkHub:
        """ValueError names an invalid option."""
    def notify_fd(self) -> int:
        """A descriptor that is readable while `poll` has something."""
    def poll(self) -> list[tuple[int, int, tuple[str, bytes, RpcPeer] | bytes | str]]:
        """The events since the last call, in order: (kind, link, data)."""
    def connect(
        self, address: str, purpose: str, hello: bytes, *, timeout_ms: int, tls: ClientTls | None = None
    ) -> int:
        """Begin a link to `host:port`, `[::1]:port` or `unix:/path`, which must be accepted within `timeout_ms` after
        the name lookup. ValueError if `purpose` has more than 255 bytes, or `hello` more than 64 KiB. LINK_DOWN reports
        other errors."""
    def accept(self, link: int, greeting: bytes) -> None:
        """Answer LINK_HELLO, after which the link is up. If this is too late, LINK_DOWN reports the end. ValueError if
        the greeting has more than 64 KiB."""
    def refuse(self, link: int, reason: str) -> None: ...
    def send_many(self, frames: Sequence[tuple[int, bytes]]) -> list[int]:
        """Send (link, frame), in order. Returns the links of refused frames: the link is not up, the frame has more
        than `frame_bytes_max`, or the link would have more than `unsent_bytes_max` unsent. A link without unsent frames
        takes one of any allowed size."""
    def unsent_bytes(self, link: int) -> int:
        """The bytes that the kernel has not taken yet; 0 for an ended link."""
    def close(self, link: int, reason: str) -> None:
        """Write the frames that were taken, send the peer the reason, and end the link. LINK_DOWN follows, after
        `keepalive_timeout_ms` at the latest. Frames that were read before still come."""
    def shut_down(self) -> None:
        """End all links now, without further events. A deleted hub does the same."""
    def attach_raft(self, host: RaftHost) -> None:
        """Send the host's frames by bound links, without Python. `RaftHost.poll` returns those for other nodes.
        RuntimeError in manual mode, or if another host is attached."""
    def detach_raft(self) -> None:
        """End the bound links. `RaftHost.poll` returns all frames again. This also happens when the host ends."""
    def bind_raft(self, link: int, node_num: int) -> None:
        """Send the host's frames to a node by this outgoing link, beginning with those that were not polled. The link
        bound before is closed. If more than `unsent_bytes_max` are unsent, the oldest frames are lost. The host is
        notified that the node is unreachable when frames are lost, and when the link ends. An ended link is ignored.
        RuntimeError without a host."""
    def accept_raft(self, link: int, greeting: bytes, node_num: int) -> None:
        """Accept the link, and pass its Raft frames to the host. Frames that are not from this node are refused.
        RuntimeError without a host."""
    def peer_clocks(self) -> list[tuple[int, int, int]]:
        """(node_num, the peer's clock in ms in its newest frame, the monotonic time in ms at which that came)."""
    def set_clock_offset(self, ahead_of_monotonic_ms: int) -> None:
        """From now on send peers a clock that is so much ahead of the monotonic one; 0: the wall clock, as at first."""
    def stats(self) -> LinkStats: ...

@final
class RaftHost:
    """All Raft replicas of a node, and the log that they share. In threaded mode the host has a thread. In manual mode
    the caller drives it, for tests."""

    def __new__(
        cls,
        node_num: int,
        dir: str,
        *,
        applied: Mapping[int, int],
        mode: Literal["threaded", "manual"] = "threaded",
        disk: SimDisk | None = None,
        seed: int = 0,
        tick_ms: int = 100,
        election_ticks: int = 10,
        heartbeat_ticks: int = 2,
        segment_bytes: int = 64 << 20,
        entry_bytes_max: int = 32 << 20,
        message_bytes_max: int = 1 << 20,
        inflight_messages_max: int = 256,
        uncommitted_bytes_max: int = 64 << 20,
        unapplied_bytes_max: int = 32 << 20,
        inbox_bytes_max: int = 256 << 20,
        poll_bytes_max: int = 512 << 10,
        snapshot_timeout_ticks: int = 600,
        apply_delay_ms: int = 0,
        in_step: bool | None = None,
        in_runs: bool = False,
    ) -> RaftHost:
        """Open the log and recover every group in it. Raises LogCorruption, OSError, or ValueError for an invalid
        option.

        - `applied`: the durable applied index of each group's state machine. So much is certainly committed.
        - `apply_delay_ms`: longest time until a follower learns of a commit, and again until its `poll` has the
          entry (see `note_reader`). Entries with a waiter are not delayed. In manual mode the time is that given to
          `drive`.
        - `unapplied_bytes_max`: a follower drops appends while it installs a snapshot and its log is larger than this.
          It drops appends of committed entries while more than this waits for `poll`.
        - `poll_bytes_max`: one `poll` returns at most so many bytes of entries, or one larger entry.
        - `in_runs`: `Polled.applies` has consecutive entries as one APPLY_RUN if all of them are APPLY_FAST_PATH, or if
          none was proposed here. The request id of the run is the revision in the answer to its first put, and each
          further put has the next revision. 0: none was proposed here.
        - `in_step`: all leaders of this host send heartbeats at the same ticks. The default is True in threaded mode.
        """
    def notify_fd(self) -> int:
        """A descriptor that is readable while `poll` has something. Threaded mode only."""
    def start(self) -> None: ...
    def stop(self, timeout_ms: int = 10_000) -> None:
        """End the thread after its current round."""
    def groups(self) -> list[int]: ...
    def tombstones(self) -> dict[int, list[int]]:
        """By group: the ids of this node's replicas that were permanently removed."""
    def status(self, groups: Sequence[int] | None = None) -> list[GroupStatus]:
        """The status of these groups, or of all. Groups that do not exist are left out. Waits for the current round."""
    def pending_install(self, group: int) -> tuple[int, int, Membership, bytes] | None:
        """(index, term, membership, manifest) of a snapshot that the log has, but the state machine may lack."""
    def create_group(self, group: int, replica: int, voters: Sequence[int]) -> None:
        """Create a replica, durably at the event `created`. With `voters` it is one of the group's first voters, which
        all start at index 1 and term 1. Without, it is empty, and does not vote until it gets a snapshot. ValueError if
        the group exists, if this replica id was removed before, or if `voters` lacks `replica`."""
    def recover_group(
        self, group: int, from_replica: int, replica: int, term_min: int, payloads: Sequence[bytes]
    ) -> None:
        """Unsafe recovery of a group that has lost its quorum, durable at the event `recovered`.

        The local replica `from_replica` becomes `replica`, the only voter, in a term above its own and above
        `term_min`. All entries of its log are committed, then the change to this one voter, then the payloads.
        Membership changes that it had not applied are dropped. The old replica id can never be used again. ValueError
        if this is not possible."""
    def remove_group(self, group: int) -> None:
        """Remove a replica permanently, durably at the event `removed`."""
    def propose_many(
        self,
        proposals: Sequence[tuple[int, int, bytes]],
        plans: Sequence[tuple[int, int, int, int, int, int, bytes, Sequence[int], int]] = ...,
    ) -> None:
        """Propose (group, request_id, payload) for each. Request ids are not 0, and are never used again. ValueError if
        a payload is empty or longer than `entry_bytes_max`; then nothing is proposed.

        A plan lets the host answer writes of one shard itself, after their commit and before they are applied. It has
        the first request id, and then the fields of `flotta_consensus.api.AnswerPlan`. Plans are in the order of
        the proposals. The host answers a write only if its result is certain. It then delivers it as APPLY_ANSWERED,
        which can be delayed."""
    def propose_in_term(self, proposal: tuple[int, int, bytes], term: int) -> None:
        """Like `propose_many`, for one proposal. In any other term it is dropped, as by a follower."""
    def release(self, group: int) -> bool:
        """Deliver the delayed entries of a group with the next polls. Returns whether these have anything besides
        `messages` and `answers`, of whichever group."""
    def want_next(self, group: int) -> bool:
        """Like `release`. If the group has no delayed entries, its next ones are not delayed."""
    def note_reader(self, group: int) -> bool:
        """For the next second, deliver the group's entries within `apply_delay_ms`, instead of up to 16 times that.
        True: some may have been overdue, and the next polls have them."""
    def read_index_many(self, reads: Sequence[tuple[int, int]]) -> None:
        """Begin (group, read_id) for each, at leaders and followers. A change of leaders can lose a read: repeat it
        with a new id after a timeout."""
    def step(self, frame: bytes) -> None:
        """Take a frame of another host. An invalid one causes an event and changes nothing."""
    def transfer_leader(self, group: int, to_replica: int) -> None: ...
    def campaign(self, group: int) -> None: ...
    def request_snapshot(self, group: int) -> None:
        """Ask the leader for a snapshot, since the state is corrupt. Until it is here the replica votes, but takes no
        entries. At a leader, or without a known one, nothing happens: call again."""
    def change_membership(
        self, group: int, request_id: int, changes: Sequence[tuple[Literal["voter", "learner", "remove"], int]]
    ) -> None:
        """Change the members of a group. Several changes become one joint change, which ends by itself.

        Add a new replica as a learner, and make it a voter only once `matched` shows that it has caught up. It cannot
        vote before it has its snapshot, so a group that needs its vote may have no leader until then."""
    def snapshot_ready(self, group: int, index: int, manifest: bytes) -> None:
        """The application has a snapshot at exactly `index`. The event `snapshot_stale` asks for a newer one."""
    def report_snapshot(self, group: int, to_replica: int, ok: bool) -> None: ...
    def snapshot_progress(self, group: int, to_replica: int) -> None:
        """A snapshot is still being sent, so its `snapshot_timeout_ticks` begin again."""
    def report_unreachable(self, node_num: int) -> None: ...
    def set_disk_state(self, state: Literal["has_space", "nearly_full", "full"]) -> None:
        """Report this node's disk to the leaders of its replicas. A leader sends no entries to a "full" follower while
        it and a quorum of responding voters have space."""
    def snapshot_installed(self, group: int, index: int) -> None:
        """The state machine has the state of the APPLY_SNAPSHOT at `index`. Call this for each one."""
    def compact(self, group: int, index: int, spill_after: int | None = None) -> None:
        """Remove the entries up to `index`, which must be durable in the state machine.

        Removed entries after `spill_after` stay available to followers, in temporary files: the group's *spill*.
        Earlier ones leave the spill; None: all do. With `index` 0 only the spill shrinks."""
    def poll(self, bytes_max: int = ...) -> Polled:
        """The output since the last call, or a part of it (`Polled.more`). Groups with little output then go first.
        `bytes_max` lowers `poll_bytes_max` for this call. HostFailed once the host has ended."""
    def take_lone_entry(self, wait_us: int) -> tuple[int, int, int, int, int, bytes] | None:
        """Wait for an entry that was proposed here. Returns its tuple of `Polled.applies`. None if it does not come in
        time, or if there is other output too: then `poll` has all of it."""
    def log_stats(self) -> LogStats: ...
    def find_lost_segment(self) -> str | None:
        """The path of a needed file of the log that was deleted, truncated or overwritten. Blocks; for any thread."""
    def sync_times(self) -> tuple[list[int], int, int]:
        """The durations of the log's syncs: their number in each slot of TIME_BOUNDS_US, the nanoseconds of all, and
        those of the present one (0: none). Answers while the disk hangs."""
    # Manual mode only.
    def tick(self, ticks: int = 1) -> None: ...
    def drive(self, now_us: int = 0) -> int:
        """Run rounds until nothing is ready. Returns their number. Raises FailpointReached or HostFailed.

        `now_us` is the time on a clock of the caller that never goes back. Delays of `poll` depend on it too."""
    def due_us(self) -> int | None:
        """The time on the clock of `drive` at which `drive` and `poll` must be called, even if nothing happens."""
    def salvage(self) -> Polled:
        """After FailpointReached: the output that had left the process before it ended, and may still arrive."""
    def arm_failpoint(self, name: str, hits: int = 1) -> None:
        """End the simulated process when it passes this point for the given time."""
    def log_entries(self, group: int, low: int, high: int) -> list[tuple[int, int, int, bytes]]:
        """(index, term, kind, payload) for each entry of the log, for tests."""

FAILPOINTS: Final[tuple[str, ...]]
"""raft.before_append, raft.after_append, raft.before_sync, raft.after_sync, raft.before_send, raft.before_deliver,
raft.before_rotate, raft.after_rotate, raft.before_compact_record, raft.before_segment_remove,
raft.after_snapshot_record, raft.before_create_record, raft.before_remove_record.
In threaded mode FLOTTA_FAILPOINTS="raft.before_sync=abort@3" ends the process when it passes the point the third
time."""
