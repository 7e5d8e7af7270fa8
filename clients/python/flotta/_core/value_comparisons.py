"""Decides the conditions on values that a shard would get wrong, because it compares bytes. Pure.

One JSON value has many encodings: a set has no order, and an old row lacks new fields. And numbers do not sort like
their digits: "9" comes after "10".
"""

from __future__ import annotations

import re
from decimal import Decimal

from flotta_proto.flotta.txn_pb2 import Compare, Txn

from flotta._core.values import Values

_NUMBER = re.compile(rb"-?[0-9]+(\.[0-9]+)?")  # without an exponent, which hexadecimal ids can resemble
_ORDERINGS = (Compare.GREATER, Compare.LESS)


def needs_client(compare: Compare, txn: Txn, values: Values | None) -> bool:
    """Whether the client has to decide this condition of `txn`. `values` is the table's type, if it has one."""
    if compare.target != Compare.VALUE:
        return False
    if compare.relation not in _ORDERINGS:
        return values is not None and values.json is not None
    if not _NUMBER.fullmatch(compare.value):
        return False
    if values is None or values.kind is int:
        return True
    # The type has an order of its own, which does not apply to a counter.
    return any(compare.key in (step.add.key, step.bounded_add.key) for step in (*txn.success, *txn.failure))


def holds(compare: Compare, stored: bytes | None, values: Values | None) -> bool:
    """The result of a condition that `needs_client`. `stored` is None for a missing key."""
    if stored is None:
        return False
    if compare.relation == Compare.GREATER:
        return _is_less(compare.value, stored)
    if compare.relation == Compare.LESS:
        return _is_less(stored, compare.value)
    is_equal = stored == compare.value
    if not is_equal and values is not None:
        is_equal = values.matches(values.decode(compare.key, compare.value), stored)
    return is_equal == (compare.relation == Compare.EQUAL)


def _is_less(left: bytes, right: bytes) -> bool:
    if _NUMBER.fullmatch(left) and _NUMBER.fullmatch(right):
        return Decimal(left.decode()) < Decimal(right.decode())
    return left < right
