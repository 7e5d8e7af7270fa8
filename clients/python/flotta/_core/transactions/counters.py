"""The steps that add to counters, and their sums where a transaction knows the row. Pure."""

from __future__ import annotations

import re

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.requests.txn_checks import describe_bound
from flotta_proto.flotta.txn_pb2 import AddStep, BoundedAddStep, Step

from flotta._core import arguments
from flotta._core.expiry import Expiry
from flotta._core.transactions.txn_fields import describe
from flotta.errors import BoundError, InvalidArgumentError, PreconditionFailedError

_NUMBER = re.compile(rb"-?[0-9]{1,19}")


def add_step(key: bytes, by: int, least: int | None, most: int | None, expiry: Expiry) -> Step:
    """A `bounded_add` with a caller's arguments."""
    step = Step()
    add = step.bounded_add
    add.key = key
    add.number = arguments.number("by", by)
    if expiry.is_default:
        add.default_ttl = True
    else:
        add.ttl_ms = expiry.ttl_ms
        add.expire_at_ms = expiry.at_ms
    if least is not None:
        add.min = arguments.number("min", least)
    if most is not None:
        add.max = arguments.number("max", most)
    if least is not None and most is not None and add.min > add.max:
        raise InvalidArgumentError(f"min is {add.min}; it must not be greater than max, which is {add.max}")
    return step


def has_bounds(add: BoundedAddStep) -> bool:
    return add.HasField("min") or add.HasField("max")


def expiry_of_new_row(add: BoundedAddStep) -> Expiry:
    return Expiry(add.ttl_ms, add.expire_at_ms, is_default=add.default_ttl)


def plain_add(add: BoundedAddStep) -> Step:
    """The step without bounds and an expiry of its own, which also works during an upgrade."""
    return Step(add=AddStep(key=add.key, number=add.number, default_ttl=add.default_ttl))


def add_in(step: Step) -> BoundedAddStep | None:
    """None: the step is no add of either kind."""
    if step.HasField("add"):
        return BoundedAddStep(key=step.add.key, number=step.add.number)
    return step.bounded_add if step.HasField("bounded_add") else None


def sum_of(table: str, add: BoundedAddStep, stored: bytes | None) -> int:
    """The counter after the add. Raises the error with which a shard would refuse it."""
    digits = b"0" if stored is None else stored
    is_integer = _NUMBER.fullmatch(digits) is not None
    if not is_integer or abs(int(digits) + add.number) >= 1 << 63:
        reason = ErrorReason.NUMBER_TOO_LARGE if is_integer else ErrorReason.NOT_A_NUMBER
        raise PreconditionFailedError(
            f"the value and the sum must be 64-bit integers ({describe(table, add.key)})", reason=reason
        )
    value = int(digits)
    total = value + add.number
    is_below = add.HasField("min") and total < add.min
    if is_below or (add.HasField("max") and total > add.max):
        message = describe_bound(add.key, value, total, add.min if is_below else add.max)
        raise BoundError(f"{message} (table {table})", table=table, key=add.key, value=value)
    return total
