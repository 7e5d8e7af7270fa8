"""The limits of transactions, and the keys that one uses. `native/src/fast_path/txn_checks.rs` checks them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from flotta_proto.flotta.txn_pb2 import Compare, DeleteStep, GetStep, Step, Txn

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
_EXTENDED_PUTS: Final = frozenset(("rewrite", "put_unless"))
PUT_KINDS: Final = _EXTENDED_PUTS | {"put", "restore"}


def has_extended_puts(txn: Txn) -> bool:
    """Whether the transaction has the step `rewrite` or `put_unless`, which need later versions of its command."""
    return any(step.WhichOneof("step") in _EXTENDED_PUTS for step in (*txn.success, *txn.failure))


def step_key(step: Step) -> bytes:
    key: bytes = getattr(step, step.WhichOneof("step") or "get").key
    return key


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
