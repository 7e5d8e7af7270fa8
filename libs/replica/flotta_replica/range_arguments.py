"""Checks the ranges that a program gives to the embedded database, and a function to its transaction. Pure.

Invariant: only an omitted argument, or `everything=True`, widens a range. The exception is the scan of a server-side
function, whose bounds may be `b""` and None. The checks run before anything is logged, never when a log is applied.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from flotta_cluster.requests.bound_types import Probe, bound_types_of
from flotta_cluster.requests.omitted import OMITTED
from flotta_cluster.requests.range_rules import KeyRange, RangeRules, is_resumed

from flotta_replica.api import Row

_RULES: Final = RangeRules("low", "high", ValueError)
UncheckedScan = Callable[[bytes, bytes | None, bytes, bool, int], Iterator[Row]]
"""Takes low, high, prefix, reverse and limit."""


class CheckedRange(NamedTuple):
    """The keys with low <= key < high that begin with `prefix`."""

    low: bytes
    high: bytes | None
    prefix: bytes


def checked_prefix(prefix: bytes, low: bytes = b"", high: bytes | None = None) -> bytes:
    """The prefix of a scan, or `b""` if it is omitted. ValueError if it is empty, or the bounds break the rules."""
    prefix = _bound("prefix", prefix)
    if low or high:
        _RULES.check_bounds(KeyRange(prefix, low, high or b""), everything=is_resumed(low))
    return prefix


def checked_scan(low: bytes, high: bytes, prefix: bytes, *, reverse: bool, limit: int | None) -> CheckedRange:
    """The range of a scan of the embedded database."""
    _check_flag("reverse", reverse)
    if limit is not None and limit < 0:
        raise ValueError(f"limit is {limit}; it must be at least 0")
    start = _bound("low", low)
    end = _bound("high", high) or None
    return CheckedRange(start, end, checked_prefix(prefix, start, end))


def checked_clear(low: bytes, high: bytes, prefix: bytes, *, everything: bool) -> CheckedRange:
    """The range of a deletion. Without a prefix it needs both bounds or neither, unless `everything` is true."""
    _check_flag("everything", everything)
    keys = KeyRange(_bound("prefix", prefix), _bound("low", low), _bound("high", high))
    _RULES.check_bounds(keys, everything=everything)
    if not everything:
        _RULES.check_deletion(keys)
    return CheckedRange(keys.start, keys.end or None, keys.prefix)


def check_bound_types(scan: UncheckedScan, low: bytes, high: bytes | None, prefix: bytes) -> None:
    """ValueError if a bound from `flotta.key` has another type than the rows' keys."""
    types = bound_types_of(KeyRange(prefix, low or b"", high or b""), _RULES)
    if types is None:
        return
    if inside := _first_keys(scan, types.probes_inside()):
        types.check_inside(inside)
    else:
        types.check_outside(_first_keys(scan, types.probes_outside()))


def check_scanned_types(scan: UncheckedScan, low: bytes, high: bytes | None, prefix: bytes, *, reverse: bool) -> None:
    """Like `check_bound_types`, but a reverse scan may continue from a row of any type."""
    is_cursor = reverse and high and any(scan(high, high + b"\0", b"", False, 1))
    if not is_cursor:
        check_bound_types(scan, low, high, prefix)


def _first_keys(scan: UncheckedScan, probes: list[Probe]) -> list[bytes]:
    return [key for keys, reverse in probes for key, _ in scan(keys.start, keys.end or None, keys.prefix, reverse, 1)]


def _check_flag(name: str, given: bool) -> None:
    if type(given) is not bool:  # "false" would count as True
        raise TypeError(f"{name} must be True or False, not {type(given).__name__}")


def _bound(name: str, bound: bytes) -> bytes:
    if bound is OMITTED:
        return b""
    if not isinstance(bound, bytes):
        raise TypeError(f"{name} must be bytes, not {type(bound).__name__}; omit the argument to set no {name}")
    if not bound:
        raise _RULES.blank_error(name, bound)
    return bound
