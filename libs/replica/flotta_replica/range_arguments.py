"""Checks the ranges that a program gives to the embedded database, and a function to its transaction. Pure.

Invariant: only an omitted argument, or `everything=True`, widens a range. The bounds of a scan are also its cursor, so
they may be `b""` and None before the first page. The checks run before anything is logged, never when a log is applied.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from flotta_replica.keys import prefix_end


class _Omitted:
    def __repr__(self) -> str:
        return "..."


OMITTED: Final[Any] = _Omitted()
"""The default of an argument that widens a call when it is omitted, but not when it is None or empty."""


class ClearedRange(NamedTuple):
    """The keys with low <= key < high that begin with `prefix`."""

    low: bytes
    high: bytes | None
    prefix: bytes


def checked_prefix(prefix: bytes, low: bytes = b"", high: bytes | None = None) -> bytes:
    """The prefix, or `b""` if it is omitted. ValueError if it is empty, or if a bound lies outside it."""
    if prefix is OMITTED:
        return b""
    _check_bound("prefix", prefix)
    if low and not low.startswith(prefix):
        raise _outside_prefix("low", low, prefix)
    if high and not high.startswith(prefix) and high != prefix_end(prefix):
        raise _outside_prefix("high", high, prefix)
    return prefix


def checked_clear(low: bytes, high: bytes, prefix: bytes, *, everything: bool) -> ClearedRange:
    """The range of a deletion. Without a prefix it needs both bounds or neither, unless `everything` is true."""
    if type(everything) is not bool:
        raise TypeError(f"everything must be True or False, not {type(everything).__name__}")
    has_low = low is not OMITTED
    has_high = high is not OMITTED
    if has_low:
        _check_bound("low", low)
    if has_high:
        _check_bound("high", high)
    if has_low != has_high and prefix is OMITTED and not everything:
        side = "from low on" if has_low else "before high"
        raise ValueError(
            f"clear has only one bound, so it would delete every row {side}, whatever its prefix. "
            "Pass a prefix or the other bound too. If you mean all those rows, add everything=True"
        )
    first = low if has_low else b""
    end = high if has_high else None
    return ClearedRange(first, end, checked_prefix(prefix, first, end))


def _check_bound(name: str, bound: object) -> None:
    if not isinstance(bound, bytes):
        raise TypeError(f"{name} must be bytes, not {type(bound).__name__}; omit the argument to set no {name}")
    if not bound:
        raise ValueError(f"{name} is empty. Check the variable; omit the argument to set no {name}")


def _outside_prefix(name: str, bound: bytes, prefix: bytes) -> ValueError:
    return ValueError(
        f"{name} is {bound!r:.80}, which does not begin with the prefix {prefix!r:.80}. A bound is a whole key, "
        f"so repeat the prefix in it: {name}=prefix + ..."
    )
