"""The limits of transactions, and the keys that one uses. `native/src/fast_path/txn_checks.rs` checks them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from flotta_proto.flotta.txn_pb2 import Compare, DeleteStep, GetStep, PutStep, PutUntilStep, Step, Txn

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
PUT_KINDS: Final = frozenset(("put", "rewrite", "put_unless", "restore", "put_until"))
_NO_VERSION: Final = (1 << 64) - 1  # no row has it


def always_true_compare(key: bytes) -> Compare:
    """As the first compare of a transaction across shards, it makes the key's shard decide."""
    return Compare(key=key, target=Compare.VERSION, relation=Compare.NOT_EQUAL, version=_NO_VERSION)


def describe_bound(key: bytes, value: int, total: int, bound: int) -> str:
    """The message for an add that would take a counter from `value` to `total`, beyond `bound`."""
    side = "below the minimum" if total < bound else "above the maximum"
    return f"the value of key {key[:64]!r} is {value}, and would become {total}, which is {side} of {bound}"


def step_key(step: Step) -> bytes:
    key: bytes = getattr(step, step.WhichOneof("step") or "get").key
    return key


def put_of(step: Step) -> PutStep | PutUntilStep | None:
    """The put of a step that always writes its value, whichever expiry it has."""
    kind = step.WhichOneof("step")
    return getattr(step, kind) if kind in ("put", "rewrite", "put_until") else None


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
