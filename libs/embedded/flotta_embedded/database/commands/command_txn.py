"""The transaction with which a command reads and writes at the leader.

Invariants: a transaction reads its own writes. They count only if the command returns. Afterwards the object refuses
all calls, so a command cannot use the transaction of another one. A command that wrote too much fails, even if it
caught the error.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from flotta_cluster.requests.omitted import OMITTED
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX, VALUE_BYTES_MAX
from flotta_replica.api import Row
from flotta_replica.keys import DATA, prefix_end
from flotta_replica.overlay import Layer
from flotta_replica.range_arguments import (
    check_bound_types,
    check_scanned_types,
    checked_clear,
    checked_scan,
)
from flotta_replica.scanned_rows import ScannedRows

from flotta_embedded.database.layout import prefix_of
from flotta_embedded.database.request_ids import text_of

WRITTEN_BYTES_MAX: Final = 20 << 20  # most that one command may write
WRITTEN_ROWS_MAX: Final = 1_000_000  # most that one command may write; a row counts each time that it is written
_DATA_END: Final = prefix_end(DATA)
_LAST: Final = b"\xff" * (KEY_BYTES_MAX + 1)  # greater than every key


class TxnTable:
    """The rows of one table, as a command reads and writes them."""

    __slots__ = ("_end", "_prefix", "_txn")

    def __init__(self, txn: CommandTxn, prefix: bytes, end: bytes | None) -> None:
        self._txn = txn
        self._prefix = prefix
        self._end = end

    def get(self, key: bytes) -> bytes | None:
        """Return a key's value, or None if the key does not exist."""
        return self._txn._live().get(self._prefix + checked_key(key))

    def multi_get(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The value of each key."""
        return self._txn._live().multi_get([self._prefix + checked_key(key) for key in keys])

    def put(self, key: bytes, value: bytes) -> None:
        """Store a value."""
        if type(value) is not bytes or type(key) is not bytes or not 0 < len(key) <= KEY_BYTES_MAX:
            checked_value(value)
            checked_key(key)
        txn = self._txn
        row_key = self._prefix + key
        puts = txn._puts
        layer = txn._live() if puts is None else None
        txn._written = written = txn._written + len(row_key) + len(value)
        txn._rows = rows = txn._rows + 1
        if written > VALUE_BYTES_MAX or rows > WRITTEN_ROWS_MAX:  # a cheap test that hardly ever succeeds
            txn._check(len(value))
        if layer is not None:
            layer.put(row_key, value)
        elif puts is not None:
            puts[row_key] = value

    def delete(self, key: bytes) -> bool:
        """Delete a row. Returns whether it existed."""
        row_key = self._prefix + checked_key(key)
        layer = self._txn._live()
        if layer.get(row_key) is None:
            return False
        self._txn._count(len(row_key), 0)
        layer.delete(row_key)
        return True

    def clear(
        self, low: bytes = OMITTED, high: bytes = OMITTED, *, prefix: bytes = OMITTED, everything: bool = False
    ) -> None:
        """Delete all rows with low <= key < high that start with `prefix`; without arguments, all rows of the table.
        The cost does not depend on the number of rows, except for those that the command has already accessed.

        An empty argument, or a bound outside the prefix, raises ValueError. So does a single bound without a prefix,
        unless `everything` is true."""
        cleared = checked_clear(low, high, prefix, everything=everything)
        check_bound_types(self._scan, *cleared)
        first, last = bounds(self._prefix, self._end, *cleared)
        if last is None or first < last:
            self._txn._count(len(first) + len(last or b""), 0)
            self._txn._live().clear(first, last or _LAST)

    def scan(
        self,
        low: bytes = OMITTED,
        high: bytes = OMITTED,
        *,
        prefix: bytes = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[Row]:
        """Rows with low <= key < high that begin with `prefix`, as they are when the scan begins. An empty
        prefix or bound, or a bound outside the prefix, raises ValueError."""
        keys = checked_scan(low, high, prefix, reverse=reverse, limit=limit)
        if keys.low or keys.high:
            check_scanned_types(self._scan, *keys, reverse=reverse)
        return self._scan(*keys, reverse, limit)

    def _scan(self, low: bytes, high: bytes | None, prefix: bytes, reverse: bool, limit: int | None) -> Iterator[Row]:
        first, last = bounds(self._prefix, self._end, low, high, prefix)
        return stripped(self._txn._live().scan(first, last, reverse=reverse, limit=limit), len(self._prefix))


class CommandTxn(TxnTable):
    """A command's transaction. Its methods use the default table; call `table` for the others.

    `now_ms` is the leader's time in Unix milliseconds. It never decreases: if a clock was ahead, time continues from
    that value. `revision` is the revision that will contain these changes. Commands that run together share both
    values.
    """

    __slots__ = ("_below", "_layer", "_puts", "_request_id", "_rows", "_too_much", "_written", "now_ms", "revision")

    def __init__(self, below: Layer | None, now_ms: int, request_id: bytes, revision: int) -> None:
        self._txn = self
        self._prefix = DATA
        self._end = _DATA_END
        self._below = below
        self._layer: Layer | None = None  # made when the command first reads or deletes
        self._puts: dict[bytes, bytes | None] | None = {}  # the writes before that
        self._written = self._rows = 0
        self._too_much = ""
        self._request_id = request_id
        self.now_ms = now_ms
        self.revision = revision

    @property
    def request_id(self) -> str:
        """The request id, which is used to deduplicate retries of this call."""
        return text_of(self._request_id)

    def table(self, name: str) -> TxnTable:
        """Access another table. A table exists as long as it has rows."""
        if self._below is None:
            self._live()
        prefix = prefix_of(checked_table(name))
        return TxnTable(self, prefix, prefix_end(prefix))

    def own(self) -> OwnTable:
        """The database's own rows, for built-in commands."""
        return OwnTable(self, b"", None)

    def end(self, *, is_done: bool) -> tuple[int, str]:
        """End the transaction, and keep its writes if the command `is_done`. Returns the bytes written, and which limit
        was exceeded, if any."""
        below = self._below
        layer = self._layer
        puts = self._puts
        self._below = self._layer = self._puts = None
        self._txn = _ENDED  # ends the cycle, so that the object is freed without the garbage collector
        if is_done and not self._too_much and below is not None:
            if layer is not None:
                layer.merge_into(below)
            elif puts:
                below.write(puts)
        return self._written, self._too_much

    def _live(self) -> Layer:
        if self._layer is None:
            if self._below is None:
                raise RuntimeError("a transaction was used after its command had ended")
            self._layer, self._puts = Layer(self._below, writes=self._puts), None
        return self._layer

    def _count(self, size: int, value_bytes: int) -> None:
        self._live()
        self._written += size
        self._rows += 1
        self._check(value_bytes)

    def _check(self, value_bytes: int) -> None:
        if value_bytes > VALUE_BYTES_MAX:
            self._refuse(f"wrote a value of {value_bytes} bytes; the limit is {VALUE_BYTES_MAX}")
        if self._written > WRITTEN_BYTES_MAX or self._rows > WRITTEN_ROWS_MAX:
            self._refuse(f"wrote more than {WRITTEN_BYTES_MAX >> 20} MiB, or {WRITTEN_ROWS_MAX} rows")

    def _refuse(self, what: str) -> None:
        self._too_much = what
        raise ValueError(what)


_ENDED: Final = CommandTxn(None, 0, b"", 0)
_ENDED._puts = None


class OwnTable(TxnTable):
    """The database's own rows, by their full keys."""

    __slots__ = ()

    def delete(self, key: bytes) -> bool:
        """Writes the deletion even if there is no such row, so that the command is logged. Always returns True."""
        self._txn._count(len(key), 0)
        self._txn._live().delete(key)
        return True


def checked_key(key: bytes) -> bytes:
    """TypeError or ValueError if the key is invalid."""
    if type(key) is not bytes:
        raise TypeError(f"a key must be bytes, not {type(key).__name__}")
    if not 0 < len(key) <= KEY_BYTES_MAX:
        raise ValueError(f"a key has {len(key)} bytes; it must have 1 to {KEY_BYTES_MAX}")
    return key


def checked_table(name: str) -> str:
    """The name, or "" for the default table if it is omitted."""
    if name is OMITTED:
        return ""
    if not isinstance(name, str):
        raise TypeError(f"a table name must be a str, not {type(name).__name__}")
    if not name:
        raise ValueError("the table's name is empty. Check the variable; name no table to use the default one")
    return name


def checked_value(value: bytes) -> bytes:
    """TypeError if the value is no bytes."""
    if type(value) is not bytes:
        raise TypeError(f"a value must be bytes, not {type(value).__name__}")
    return value


def bounds(
    table: bytes, table_end: bytes | None, low: bytes, high: bytes | None, prefix: bytes
) -> tuple[bytes, bytes | None]:
    """The first key, and the end, of the rows with low <= key < high that begin with `prefix`."""
    ends = [table_end, prefix_end(table + prefix) if prefix else None, table + high if high is not None else None]
    return table + max(low, prefix), min((end for end in ends if end is not None), default=None)


def stripped(rows: Iterator[Row], length: int) -> Iterator[Row]:
    """The rows without the first `length` bytes of their keys."""
    return ScannedRows((key[length:], value) for key, value in rows)
