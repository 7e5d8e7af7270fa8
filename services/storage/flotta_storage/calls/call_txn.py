"""The reads and writes of operators' functions, over a state that does not change. Pure.

A `Round` has several calls that run one after the other. Each sees what the calls before it wrote, and all are logged
as one entry (`calls_command.py`). The round remembers what was read, so that the entry can detect a change (optimistic
concurrency control), and the rows to write.

`CallTxn` has `get`, `put`, `delete`, `scan` and `now_ms` like the transactions of `flotta_embedded`, so a function that
needs no more runs in both. Its writes join the round when the function returns. A function that fails or exceeds a
limit writes nothing, but its reads still count.
"""

from __future__ import annotations

from collections.abc import Iterator, Set
from typing import Final

from flotta_cluster.hashing import has_tags, is_within_one_tag
from flotta_cluster.ranges import after_prefix
from flotta_cluster.requests.omitted import OMITTED
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX, MESSAGE_BYTES_MAX, VALUE_BYTES_MAX
from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_cluster.requests.txn_checks import RANGES_MAX, STEPS_MAX
from flotta_proto.flotta.calls_pb2 import CallRound, ReadRange
from flotta_replica.api import View
from flotta_replica.range_arguments import checked_prefix
from flotta_replica.scanned_rows import ScannedRows
from flotta_replica.view import Row

from flotta_storage.core import keys
from flotta_storage.core.rows import header_of, value_of
from flotta_storage.core.shard_state import ShardState
from flotta_storage.core.txn_limits import RANGE_ROWS_MAX, READ_BYTES_MAX

ROUND_BYTES: Final = 8 << 20  # size of a round's log entry; the last call may exceed it
ROUND_KEYS: Final = 20_000  # keys that a round reads or writes; the last call may exceed it


class TooEarly(BaseException):
    """A function reads a range, but the rows that the round before writes have no versions yet. Not an `Exception`, so
    that functions hardly ever catch it."""


class Round:
    """The reads and writes of function calls that run one after the other, and share a log entry.

    `value_bytes_max`: the limit of its table. `name`: no other round of the shard has it. `before`: the round
    before, if it is not known to be done.
    """

    def __init__(
        self,
        view: View,
        state: ShardState,
        now_ms: int,
        value_bytes_max: int = VALUE_BYTES_MAX,
        name: bytes = b"",
        before: Round | None = None,
    ) -> None:
        self.name = name
        self.before = before
        self.read_after: list[bytes] = []  # keys that were read, and that the round before writes
        self.view = view
        self.state = state
        self.now_ms = now_ms
        self.value_bytes_max = value_bytes_max
        self.versions: dict[bytes, int] = {}  # by key, of the rows that were read; 0: there is no row
        self.ranges: list[ReadRange] = []
        self.written: dict[bytes, bytes | None] = {}
        self.gone: set[bytes] = set()  # deleted keys, also those that were put again: their rows are new
        self.rows = 0  # number of rows of ranges that were read
        self.read_bytes = 0  # size of all rows that were read
        self.entry_bytes = 0  # size of the log entry so far
        self._stored: dict[bytes, bytes | None] = {}  # values that were read, since many functions read the same keys

    @property
    def is_full(self) -> bool:
        """Whether the remaining calls have to wait for the next round."""
        return (
            self.rows >= RANGE_ROWS_MAX
            or self.read_bytes >= READ_BYTES_MAX
            or self.entry_bytes >= ROUND_BYTES
            or len(self.versions) + len(self.read_after) + len(self.written) >= ROUND_KEYS
        )

    def stored(self, key: bytes) -> bytes | None:
        """The value before this round."""
        if key in self._stored:
            return self._stored[key]
        self.entry_bytes += len(key)
        if self.before is not None and key in self.before.written:
            value = self._stored[key] = self.before.written[key]
            if value is None:
                self.versions[key] = 0
            else:
                self.read_after.append(key)
                self.read_bytes += len(value)
            return value
        raw = self.view.get(keys.data_key(key))
        header = header_of(raw) if raw is not None else None
        stored_value = None
        if raw is None or header is None or header.expired(self.now_ms):
            self.versions[key] = 0
        else:
            self.versions[key] = header.version
            self.read_bytes += len(raw)
            stored_value = value_of(raw)
        self._stored[key] = stored_value
        return stored_value

    def entry(self) -> CallRound:
        """The log entry, without the records of calls that have request ids."""
        put = {key: value for key, value in self.written.items() if value is not None}
        return CallRound(
            epoch=self.state.epoch,
            read=self.versions.keys(),
            versions=self.versions.values(),
            ranges=self.ranges,
            put=put.keys(),
            values=put.values(),
            deleted=self.gone,
            name=self.name,
            after=self.before.name if self.before is not None and self.read_after else b"",
            read_after=self.read_after,
        )


class CallTxn:
    """The transaction of one call. Keys and values are bytes. It ends when the function returns."""

    __slots__ = (
        *("_gone", "_is_over", "_keys", "_ranges", "_read_bytes", "_round", "_rows", "_too_much", "_written"),
        "is_early",
        "now_ms",
    )

    def __init__(self, its_round: Round) -> None:
        self.now_ms = its_round.now_ms
        self._round = its_round
        self._keys: set[bytes] = set()  # the keys that were read
        self._ranges: list[tuple[bytes, bytes]] = []
        self._written: dict[bytes, bytes | None] = {}
        self._gone: set[bytes] = set()
        self._rows, self._read_bytes = its_round.rows, its_round.read_bytes  # counts before this call
        self._too_much = ""  # why further reads were refused; the function continues without them
        self._is_over = False
        self.is_early = False  # it has to run again once the round before is done

    def get(self, key: bytes) -> bytes | None:
        live_round = self._live()
        name = _checked("key", key, KEY_BYTES_MAX)
        if name in self._written:
            return self._written[name]
        self._keys.add(name)
        if len(self._keys) > STEPS_MAX:
            self._refuse(f"it reads more than {STEPS_MAX} keys")
        if name in live_round.written:
            return live_round.written[name]
        value = live_round.stored(name)
        self._check_reads()
        return value

    def put(self, key: bytes, value: bytes) -> None:
        """Store a value; it does not expire."""
        self._live()
        self._written[_checked("key", key, KEY_BYTES_MAX)] = _checked("value", value, VALUE_BYTES_MAX, least=0)

    def delete(self, key: bytes) -> bool:
        """True if there was such a key."""
        exists = self.get(key) is not None
        if exists:
            self._written[key] = None
            self._gone.add(key)
        return exists

    def scan(
        self,
        low: bytes = b"",
        high: bytes | None = None,
        *,
        prefix: bytes = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[Row]:
        """Rows with low <= key < high that begin with `prefix`, in the order of their keys. An empty prefix, or a
        bound outside it, raises ValueError."""
        live_round = self._live()
        prefix = checked_prefix(prefix, low, high)
        if live_round.before is not None:
            self.is_early = True
            raise TooEarly
        if limit is not None and limit < 0:
            raise ValueError(f"limit is {limit}; it must be at least 0")
        if len(self._ranges) == RANGES_MAX:
            self._refuse(f"it reads more than {RANGES_MAX} ranges")
        start = max(low, prefix)
        end = min((bound for bound in (high, after_prefix(prefix)) if bound), default=b"")
        if limit == 0 or high == b"" or (end and start >= end):
            return ScannedRows()
        own = {
            key: value
            for key, value in {**live_round.written, **self._written}.items()
            if start <= key and (not end or key < end)
        }
        rows = self._rows_of(start, end, own.keys(), reverse=reverse, most=limit)
        shown: dict[bytes, bytes | None] = {**rows, **own}
        ordered = sorted(((key, value) for key, value in shown.items() if value is not None), reverse=reverse)
        return ScannedRows(ordered if limit is None else ordered[:limit])

    def _rows_of(
        self, start: bytes, end: bytes, changed: Set[bytes], *, reverse: bool, most: int | None
    ) -> dict[bytes, bytes]:
        """The living rows of a range, up to `most` that are not `changed`. The range is recorded, to be compared
        later."""
        live_round = self._round
        rows: dict[bytes, bytes] = {}
        versions: list[tuple[bytes, int]] = []
        passed = left = 0
        for row_key, raw in live_round.view.scan(*keys.data_bounds(start, end), reverse=reverse):
            if most is not None and left == most:
                break
            passed += 1
            live_round.rows += 1
            live_round.read_bytes += len(raw)
            self._check_reads()
            header = header_of(raw)
            if not header.expired(self.now_ms):
                key = row_key[len(keys.DATA_PREFIX) :]
                rows[key] = value_of(raw)
                versions.append((key, header.version))
                left += key not in changed
        if most is not None and left == most:
            if reverse:
                start = versions[-1][0]
            else:
                end = versions[-1][0] + b"\x00"
        self._ranges.append((start, end))
        digest = digest_of_rows(sorted(versions))
        live_round.ranges.append(ReadRange(key=start, range_end=end, digest=digest, rows=passed))
        return rows

    def end(self, size: int = 0) -> str:
        """End the call once its function has returned. `size`: bytes of its answer in the log. Returns why its writes
        cannot be logged; empty: they belong to the round now."""
        self._is_over = True
        written = sum(len(key) + len(value or b"") for key, value in self._written.items())
        wrong = self._fault(written)
        if not wrong:
            self._round.written.update(self._written)
            self._round.gone |= self._gone
            self._round.entry_bytes += written + size
        return wrong

    def fail(self) -> None:
        """End the call without its writes. Its reads still count, since they may be why it failed."""
        self._is_over = True

    def spreads(self) -> bool:
        """Whether the function touched keys of other shards, or read a range in which they may have keys."""
        state = self._round.state
        if state.shard_count == 1:
            return False
        if self._ranges and not (
            has_tags(state.table) and all(is_within_one_tag(low, high) for low, high in self._ranges)
        ):
            return True
        return not all(state.own([*self._keys, *self._written, *(low for low, _ in self._ranges)]))

    def _fault(self, written: int) -> str:
        touched = len(self._keys) + len(self._written)
        longest = self._round.value_bytes_max
        if touched <= STEPS_MAX and written <= min(longest, MESSAGE_BYTES_MAX) and not self._too_much:
            return ""  # nearly always
        if self._too_much:
            return f"continued after the error that {self._too_much}"
        if touched > STEPS_MAX:
            return f"read and wrote {touched} keys; the limit is {STEPS_MAX}"
        if written > MESSAGE_BYTES_MAX:
            return f"wrote {written} bytes; the limit is {MESSAGE_BYTES_MAX}"
        size = max((len(value) for value in self._written.values() if value is not None), default=0)
        return f"wrote a value of {size} bytes; the limit is {longest}" if size > longest else ""

    def _live(self) -> Round:
        if self._is_over:
            raise RuntimeError("a transaction was used after its function had returned")
        return self._round

    def _check_reads(self) -> None:
        live_round = self._round
        if live_round.rows - self._rows > RANGE_ROWS_MAX or live_round.read_bytes - self._read_bytes > READ_BYTES_MAX:
            self._refuse(f"it looks at more than {RANGE_ROWS_MAX} rows of ranges, or {READ_BYTES_MAX >> 20} MiB")

    def _refuse(self, reason: str) -> None:
        self._too_much = reason
        raise ValueError(reason)


def _checked(name: str, given: bytes, most: int, *, least: int = 1) -> bytes:
    if not isinstance(given, bytes):
        raise TypeError(f"{name} must be bytes, not {type(given).__name__}")
    if not least <= len(given) <= most:
        raise ValueError(f"{name} has {len(given)} bytes; it must have {least} to {most}")
    return given
