"""The compares and steps of `kv.txn`, and the rows that they see."""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Iterator
from typing import Any, Final

from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_cluster.values import NUMBER_MAX
from flotta_proto.flotta.txn_pb2 import (
    AddStep,
    BoundedAddStep,
    Compare,
    DeleteStep,
    GetStep,
    PutStep,
    PutUnlessStep,
    PutUntilStep,
    RestoreStep,
    StepResult,
    TouchStep,
    TouchUntilStep,
)
from flotta_proto.kvdb.gateway_pb2 import KeyValue
from flotta_replica.api import Command
from flotta_replica.overlay import Layer
from flotta_storage.core import keys
from flotta_storage.core.rows import HEADER_BYTES, RowHeader, encode_row, header_of, value_of
from flotta_storage.core.txn_limits import (
    GET_BYTES,
    PASSED_MAX,
    RANGE_ROWS_MAX,
    READ_BYTES_MAX,
    REWRITTEN_BYTES_MAX,
    StepFailure,
)

_NUMBER = re.compile(rb"-?[0-9]{1,19}")


class StepRefused(Exception):
    """A step of a transaction cannot be done on the present rows."""

    def __init__(self, why: StepFailure, key: bytes = b"") -> None:
        super().__init__(why.name)
        self.encoded = bytes((why,)) + key


class TxnRows:
    """The shard's rows as one transaction sees and changes them."""

    __slots__ = (
        *("_answer_bytes", "_command", "_layer", "_passed", "_read_bytes", "_rewritten_bytes", "_rows", "_seen"),
        "changed",
    )

    def __init__(self, layer: Layer, command: Command, answer_bytes_max: int) -> None:
        self._layer = layer
        self._command = command
        self._rows = RANGE_ROWS_MAX
        self._passed = PASSED_MAX
        self._read_bytes = READ_BYTES_MAX
        self._rewritten_bytes = REWRITTEN_BYTES_MAX
        self._answer_bytes = answer_bytes_max
        self._seen: set[bytes] = set()  # single rows that are counted already
        self.changed: dict[bytes, None] = {}  # keys of the rows, in the order of their first change

    def row(self, key: bytes) -> tuple[RowHeader, bytes] | None:
        """The header and the bytes of a row that has not expired."""
        raw = self._stored(key)
        if raw is None:
            return None
        header = header_of(raw)
        return None if header.expired(self._command.now_ms) else (header, raw)

    def range(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, RowHeader, bytes]]:
        """The rows of a range that have not expired, each with its key."""
        self._passed -= len(self.changed)
        if self._passed < 0:
            raise StepRefused(StepFailure.TOO_MUCH_READ)
        for row_key_, raw in self._layer.scan(*keys.data_bounds(start, end), reverse=reverse):
            self._rows -= 1
            if self._rows < 0:
                raise StepRefused(StepFailure.TOO_MUCH_READ)
            self._count(raw)
            header = header_of(raw)
            if not header.expired(self._command.now_ms):
                yield row_key_[len(keys.DATA_PREFIX) :], header, raw

    def _stored(self, key: bytes) -> bytes | None:
        raw = self._layer.get(keys.data_key(key))
        if raw is not None and key not in self._seen:
            self._seen.add(key)
            self._count(raw)
        return raw

    def _count(self, raw: bytes) -> None:
        self._read_bytes -= len(raw)
        if self._read_bytes < 0:
            raise StepRefused(StepFailure.TOO_MUCH_READ)

    def ttl_until(self, key: bytes, expire_at_ms: int) -> int:
        if expire_at_ms <= self._command.now_ms:
            raise StepRefused(StepFailure.EXPIRY_PASSED, key)
        return expire_at_ms - self._command.now_ms

    def rewrite(self, key: bytes, value: bytes, ttl_ms: int) -> None:
        """Write the stored value again, with a new time to live."""
        self._rewritten_bytes -= len(value)
        if self._rewritten_bytes < 0:
            raise StepRefused(StepFailure.TOO_MUCH_READ)
        self.put(key, value, ttl_ms)

    def put(self, key: bytes, value: bytes, ttl_ms: int, *, restored_create_ms: int = 0) -> None:
        now_ms = self._command.now_ms
        self.write(key, value, now_ms + ttl_ms if ttl_ms else 0, restored_create_ms=restored_create_ms)

    def write(self, key: bytes, value: bytes, expire_ms: int, *, restored_create_ms: int = 0) -> None:
        """Replace the row, and its entry in the expiry index."""
        layer = self._layer
        command = self._command
        create_ms = command.now_ms
        raw = self._stored(key)
        if raw is not None:
            before = header_of(raw)
            if before.expire_ms:
                layer.delete(keys.expiry_key(before.expire_ms, key))
            if not before.expired(command.now_ms):
                create_ms = before.create_ms
        if restored_create_ms:
            create_ms = min(restored_create_ms, command.now_ms)
        if expire_ms:
            layer.put(keys.expiry_key(expire_ms, key), b"")
        layer.put(keys.data_key(key), encode_row(command.revision, create_ms, command.now_ms, expire_ms, value))
        self.changed[keys.data_key(key)] = None

    def delete(self, key: bytes, header: RowHeader) -> None:
        """Delete a row that has not expired."""
        if header.expire_ms:
            self._layer.delete(keys.expiry_key(header.expire_ms, key))
        self._layer.delete(keys.data_key(key))
        self.changed[keys.data_key(key)] = None

    def reply_row(self, key: bytes, header: RowHeader, value: bytes) -> KeyValue:
        """The row as the answer shows it."""
        self._answer_bytes -= len(key) + len(value)
        if self._answer_bytes < 0:
            raise StepRefused(StepFailure.ANSWER_TOO_LARGE)
        return KeyValue(
            key=key,
            value=value,
            version=header.version,
            create_time_ms=header.create_ms,
            update_time_ms=header.update_ms,
            expire_time_ms=header.expire_ms,
        )


_RELATIONS: Final[dict[int, Callable[[Any, Any], bool]]] = {
    Compare.EQUAL: operator.eq,
    Compare.NOT_EQUAL: operator.ne,
    Compare.GREATER: operator.gt,
    Compare.LESS: operator.lt,
}


def holds(rows: TxnRows, compare: Compare) -> bool:
    """Whether a compare holds, as `txn.proto` defines it: for a key without a row, no VALUE holds, NOT_EQUAL
    included."""
    relation = _RELATIONS[compare.relation]
    target = compare.target
    compared: list[tuple[bytes, RowHeader, bytes]] | Iterator[tuple[bytes, RowHeader, bytes]]
    is_range = compare.HasField("range_end")
    if is_range:
        compared = rows.range(compare.key, compare.range_end)
    else:
        row = rows.row(compare.key)
        compared = [] if row is None else [(compare.key, *row)]
    if target == Compare.ROWS:
        return relation(digest_of_rows((key, header.version) for key, header, _ in compared), compare.value)
    if target == Compare.EXISTS:
        return relation(any(True for _ in compared), True)
    there = False
    for _, header, raw in compared:
        there = True
        if target == Compare.VERSION:
            if not relation(header.version, compare.version):
                return False
        elif not relation(raw[HEADER_BYTES : HEADER_BYTES + len(compare.value) + 1], compare.value):
            return False  # one byte more than the given value decides it
    return there or (target == Compare.VERSION and not is_range and relation(0, compare.version))


def _get(rows: TxnRows, step: Any) -> StepResult:
    get: GetStep = step.get
    result = StepResult()
    if not get.HasField("range_end"):
        row = rows.row(get.key)
        if row is not None:
            result.count = 1
            if not get.count_only:
                header, raw = row
                result.rows.append(rows.reply_row(get.key, header, b"" if get.keys_only else value_of(raw)))
        return result
    size = 0
    for key, header, raw in rows.range(get.key, get.range_end, reverse=get.reverse):
        value = b"" if get.keys_only else value_of(raw)
        size += len(key) + len(value)
        over = not get.count_only and result.count and size > (get.bytes_max or GET_BYTES)
        if over or (get.limit and result.count == get.limit):
            result.more = True
            break
        result.count += 1
        if not get.count_only:
            result.rows.append(rows.reply_row(key, header, value))
    return result


def _put(rows: TxnRows, step: Any) -> StepResult:
    put: PutStep = step.put
    result = StepResult()
    if put.previous and (row := rows.row(put.key)) is not None:
        header, raw = row
        result.rows.append(rows.reply_row(put.key, header, value_of(raw)))
    rows.put(put.key, put.value, put.ttl_ms)
    return result


def _put_until(rows: TxnRows, step: Any) -> StepResult:
    put: PutUntilStep = step.put_until
    result = StepResult()
    if (row := rows.row(put.key)) is not None and put.previous:
        header, raw = row
        result.rows.append(rows.reply_row(put.key, header, value_of(raw)))
    rows.put(put.key, put.value, rows.ttl_until(put.key, put.expire_at_ms))
    return result


def _touch_until(rows: TxnRows, step: Any) -> StepResult:
    touch: TouchUntilStep = step.touch_until
    row = rows.row(touch.key)
    if row is None:
        return StepResult()
    rows.rewrite(touch.key, value_of(row[1]), rows.ttl_until(touch.key, touch.expire_at_ms))
    return StepResult(count=1)


def _rewrite(rows: TxnRows, step: Any) -> StepResult:
    put: PutStep = step.rewrite
    result = StepResult()
    existing = rows.row(put.key)
    if existing is None:
        rows.put(put.key, put.value, put.ttl_ms)
        return result
    header, raw = existing
    if put.previous:
        result.rows.append(rows.reply_row(put.key, header, value_of(raw)))
    rows.write(put.key, put.value, header.expire_ms)
    return result


def _put_unless(rows: TxnRows, step: Any) -> StepResult:
    put: PutUnlessStep = step.put_unless
    if rows.row(put.unless_key) is not None:
        return StepResult()
    rows.put(put.key, put.value, put.ttl_ms)
    return StepResult(count=1)


def _restore(rows: TxnRows, step: Any) -> StepResult:
    restore: RestoreStep = step.restore
    rows.put(restore.key, restore.value, restore.ttl_ms, restored_create_ms=restore.create_time_ms)
    return StepResult()


def _delete(rows: TxnRows, step: Any) -> StepResult:
    delete: DeleteStep = step.delete
    result = StepResult()
    if delete.HasField("range_end"):
        deleted = [
            (key, header, value_of(raw) if delete.previous else b"")
            for key, header, raw in rows.range(delete.key, delete.range_end)
        ]
    elif (row := rows.row(delete.key)) is not None:
        header, raw = row
        deleted = [(delete.key, header, value_of(raw))]
    else:
        deleted = []
    for key, header, value in deleted:
        if delete.previous:
            result.rows.append(rows.reply_row(key, header, value))
        rows.delete(key, header)
    result.count = len(deleted)
    return result


def _add(rows: TxnRows, step: Any) -> StepResult:
    add: AddStep = step.add
    return _add_within(rows, BoundedAddStep(key=add.key, number=add.number))


def _bounded_add(rows: TxnRows, step: Any) -> StepResult:
    return _add_within(rows, step.bounded_add)


def _add_within(rows: TxnRows, add: BoundedAddStep) -> StepResult:
    text = b"0"
    if (row := rows.row(add.key)) is not None:
        text = value_of(row[1])
    if _NUMBER.fullmatch(text) is None:
        raise StepRefused(StepFailure.NO_NUMBER, add.key)
    number = int(text) + add.number
    if not -NUMBER_MAX <= number <= NUMBER_MAX:
        raise StepRefused(StepFailure.TOO_GREAT, add.key)
    is_below = add.HasField("min") and number < add.min
    if is_below or (add.HasField("max") and number > add.max):
        numbers = b"%d %d %d " % (int(text), number, add.min if is_below else add.max)
        raise StepRefused(StepFailure.OUT_OF_BOUNDS, numbers + add.key)
    if row is None and add.expire_at_ms:
        rows.put(add.key, b"%d" % number, rows.ttl_until(add.key, add.expire_at_ms))
    elif row is None:
        rows.put(add.key, b"%d" % number, add.ttl_ms)
    else:
        rows.write(add.key, b"%d" % number, row[0].expire_ms)
    return StepResult(number=number)


def _touch(rows: TxnRows, step: Any) -> StepResult:
    touch: TouchStep = step.touch
    row = rows.row(touch.key)
    if row is None:
        return StepResult()
    _, raw = row
    rows.rewrite(touch.key, value_of(raw), touch.ttl_ms)
    return StepResult(count=1)


STEPS: Final[dict[str | None, Callable[[TxnRows, Any], StepResult]]] = {
    "get": _get,
    "put": _put,
    "delete": _delete,
    "add": _add,
    "touch": _touch,
    # Leaders log these only in `kv.txn@2`, `kv.prepare@4` and `kv.decide@4`.
    "rewrite": _rewrite,
    "put_unless": _put_unless,
    "restore": _restore,  # only in `kv.txn@3`
    "bounded_add": _bounded_add,  # only in `kv.txn@3`, `kv.prepare@5` and `kv.decide@5`
    "put_until": _put_until,  # likewise
    "touch_until": _touch_until,  # only in `kv.txn@3`
}
