"""Refuses transactions with invalid fields. Storage nodes check each transaction before it is logged, and gateways
those of most clients."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from flotta_proto.flotta.storage_pb2 import READ_TXN
from flotta_proto.flotta.txn_pb2 import Compare, DeleteStep, GetStep, Step, Txn

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, PayloadTooLarge
from flotta_cluster.requests.request_checks import RequestLimits, check_size, check_ttl, check_value_size
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_cluster.requests.row_digest import DIGEST_BYTES

Part = TypeVar("Part", Compare, Step)

STEPS_MAX: Final = 10_000
"""Most compares and steps in one transaction."""
RANGES_MAX: Final = 1_000
"""Most ranges in the compares and steps of one transaction."""
SCANNED_ROWS_MAX: Final = 10_000  # in the scans of a transaction, if one of them covers several shards
HOLD_MS_MIN: Final = 200  # the first reservation of a transaction lasts this much longer than it is expected to need
HOLD_MS_MAX: Final = 1_000
RESERVE_MARGIN_MS: Final = 250  # a wait for one ends this long before the deadline, so that the client learns why
KEYED_ANSWER_BYTES_MAX: Final = 64 << 10
NUMBER_BYTES_MAX: Final = 20  # of the decimal number that an `add` stores
_TARGETS: Final = frozenset(Compare.Target.values())
_RELATIONS: Final = frozenset(Compare.Relation.values())
_EXACT: Final = frozenset((Compare.EQUAL, Compare.NOT_EQUAL))
_EXTENDED_PUTS: Final = frozenset(("rewrite", "put_unless"))
_PUTS_ACROSS_SHARDS: Final = _EXTENDED_PUTS | {"put"}
PUT_KINDS: Final = _PUTS_ACROSS_SHARDS | {"restore"}
_ROW_MAKERS: Final = PUT_KINDS | {"add", "touch"}
_WRITES: Final = _ROW_MAKERS | {"delete"}


@dataclass(frozen=True, slots=True)
class TxnEffects:
    """What a checked transaction may do."""

    writes: bool
    makes_rows: bool  # or rewrites existing ones
    has_extended_puts: bool = False  # the steps `rewrite` and `put_unless`
    restores: bool = False  # see `Feature.CREATION_TIMES`


def check_txn(txn: Txn, limits: RequestLimits) -> TxnEffects:
    """Raises InvalidArgument or PayloadTooLarge, which name the field."""
    count = len(txn.compares) + len(txn.success) + len(txn.failure)
    if not count:
        raise InvalidArgument("txn has neither compares nor steps")
    if count > STEPS_MAX:
        info = ErrorInfo(ErrorReason.TOO_MANY_ITEMS, "txn", count, STEPS_MAX)
        raise InvalidArgument(f"txn has {count} compares and steps; the limit is {STEPS_MAX}", info)
    range_count = 0
    kinds = set[str]()
    for field, compare in _named("compares", txn.compares):
        _check_compare(field, compare)
        _check_keys(field, compare)
        range_count += compare.HasField("range_end")
    for name in ("success", "failure"):
        for field, step in _named(name, getattr(txn, name)):
            kind = step.WhichOneof("step")
            if kind is None:
                raise InvalidArgument(f"{field} is empty, or of a kind that this release does not support")
            action = getattr(step, kind)
            ranged = kind in ("get", "delete") and action.HasField("range_end")
            _check_keys(field, action, ranged=ranged)
            _check_sizes(field, step, kind, limits)
            range_count += ranged
            kinds.add(kind)
        if "put_unless" in kinds:
            _check_unless_keys(name, getattr(txn, name))
    if range_count > RANGES_MAX:
        info = ErrorInfo(ErrorReason.TOO_MANY_ITEMS, "txn", range_count, RANGES_MAX)
        raise InvalidArgument(f"txn has {range_count} ranges; the limit is {RANGES_MAX}", info)
    return TxnEffects(
        bool(kinds & _WRITES), bool(kinds & _ROW_MAKERS), bool(kinds & _EXTENDED_PUTS), "restore" in kinds
    )


def check_part(txn: Txn, limits: RequestLimits, *, has_queries: bool = False) -> TxnEffects:
    """Like `check_txn`, for one table's or one shard's part of a transaction across shards."""
    if has_queries and not txn.ByteSize():
        return TxnEffects(writes=False, makes_rows=False)
    effects = check_txn(txn, limits)
    if txn.failure or txn.answer:
        raise InvalidArgument("txn.failure and txn.answer must be empty in a transaction across shards")
    for field, compare in _named("compares", txn.compares):
        if compare.HasField("range_end") and compare.target != Compare.ROWS:
            raise InvalidArgument(f"{field}.target must be ROWS for a range in a transaction across shards")
    for field, step in _named("success", txn.success):
        is_plain_delete = step.HasField("delete") and not step.delete.HasField("range_end")
        returns_row = step.put.previous or step.rewrite.previous or step.delete.previous
        if not (step.WhichOneof("step") in _PUTS_ACROSS_SHARDS or is_plain_delete) or returns_row:
            text = "must be a put or a delete of one key, without `previous`, in a transaction across shards"
            raise InvalidArgument(f"{field} {text}")
    return effects


def check_label(kind: int, effects: TxnEffects) -> None:
    """Raise InvalidArgument for a transaction that writes under the kind READ_TXN, which needs only the permission to
    read."""
    if kind == READ_TXN and effects.writes:
        raise InvalidArgument("txn has steps that write, so its kind must be TXN, not READ_TXN")


def writes_rows(txn: Txn) -> bool:
    """Whether the transaction may write: it has more than reads."""
    return any(step.WhichOneof("step") != "get" for step in (*txn.success, *txn.failure))


def has_extended_puts(txn: Txn) -> bool:
    """Whether the transaction has the step `rewrite` or `put_unless`, which need later versions of its command."""
    return any(step.WhichOneof("step") in _EXTENDED_PUTS for step in (*txn.success, *txn.failure))


def step_key(step: Step) -> bytes:
    key: bytes = getattr(step, step.WhichOneof("step") or "get").key
    return key


def first_key(txn: Txn) -> bytes:
    """The key by which the shard of a transaction is found. An empty transaction has none, and is refused later."""
    if txn.compares:
        return txn.compares[0].key
    for step in (*txn.success, *txn.failure):
        kind = step.WhichOneof("step")
        if kind is not None:
            key: bytes = getattr(step, kind).key
            return key
    return b""


def point_keys(txn: Txn) -> Iterator[bytes]:
    """The keys of the single rows that the transaction may read or write."""
    for compare in txn.compares:
        if not compare.HasField("range_end"):
            yield compare.key
    for step in (*txn.success, *txn.failure):
        kind = step.WhichOneof("step")
        if kind is not None:
            action = getattr(step, kind)
            if kind not in ("get", "delete") or not action.HasField("range_end"):
                yield action.key


def key_ranges(txn: Txn) -> Iterator[tuple[bytes, bytes]]:
    """The bounds of the ranges that the transaction may read or delete."""
    for part in (
        *txn.compares,
        *(getattr(step, step.WhichOneof("step") or "get") for step in (*txn.success, *txn.failure)),
    ):
        if isinstance(part, Compare | GetStep | DeleteStep) and part.HasField("range_end"):
            yield part.key, part.range_end


def _named(name: str, parts: Sequence[Part]) -> Iterator[tuple[str, Part]]:
    """Each part with its name for error messages, such as `txn.compares[0]`."""
    return ((f"txn.{name}[{position}]", part) for position, part in enumerate(parts))


def _check_compare(field: str, compare: Compare) -> None:
    if compare.target not in _TARGETS:
        raise InvalidArgument(f"{field}.target has the unknown value {compare.target}")
    if compare.relation not in _RELATIONS:
        raise InvalidArgument(f"{field}.relation has the unknown value {compare.relation}")
    if compare.target in (Compare.EXISTS, Compare.ROWS) and compare.relation not in _EXACT:
        target = Compare.Target.Name(compare.target)
        raise InvalidArgument(f"{field}.relation must be EQUAL or NOT_EQUAL for {target}, which has no order")
    if compare.target == Compare.ROWS and len(compare.value) != DIGEST_BYTES:
        raise InvalidArgument(f"{field}.value has {len(compare.value)} bytes; a digest of rows has {DIGEST_BYTES}")


def _check_keys(field: str, part: Any, *, ranged: bool | None = None) -> None:
    """Only a range may begin with the empty key, which stands for the first row."""
    is_range = part.HasField("range_end") if ranged is None else ranged
    if not part.key and not is_range:
        raise InvalidArgument(f"{field}.key must not be empty")
    key_fields = ("key", "range_end") if is_range else ("key",)
    for name in key_fields:
        # A range may begin just after the longest key, which takes one byte more.
        check_size(f"{field}.{name}", len(getattr(part, name)), KEY_BYTES_MAX + is_range)
    if is_range and part.range_end and part.key > part.range_end:
        raise InvalidArgument(f"{field}.key comes after its range_end; the smaller key must come first")


def _check_unless_keys(name: str, steps: Sequence[Step]) -> None:
    """A key that is also written needs no check of its own for locks, ownership or permissions."""
    written = {step.put_unless.key for step in steps if step.HasField("put_unless")}
    for field, step in _named(name, steps):
        if step.HasField("put_unless") and step.put_unless.unless_key not in written:
            raise InvalidArgument(f"{field}.unless_key must be the key of a put_unless in the same list and shard")


def _check_sizes(field: str, step: Step, kind: str, limits: RequestLimits) -> None:
    if kind in PUT_KINDS:
        check_value_size(f"{field}.value", len(getattr(step, kind).value), limits.value_bytes_max)
    if kind == "restore" and not step.restore.create_time_ms:
        raise InvalidArgument(f"{field}.create_time_ms must be at least 1")
    if kind == "add" and limits.value_bytes_max < NUMBER_BYTES_MAX:
        text = f"{field}.value may need {NUMBER_BYTES_MAX} bytes, and the limit is {limits.value_bytes_max}"
        raise PayloadTooLarge(text, ErrorInfo(ErrorReason.VALUE_TOO_LARGE, f"{field}.value"))
    if kind in PUT_KINDS or kind == "touch":
        check_ttl(f"{field}.ttl_ms", getattr(step, kind).ttl_ms)
