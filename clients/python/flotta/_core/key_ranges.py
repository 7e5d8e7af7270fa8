"""Checks the arguments that select a range of keys: `prefix`, `start`, `end` and `limit`. Pure.

Invariant: only an omitted argument, or `everything=True`, widens a range. Past these checks, an empty bound and a limit
of 0 mean that there is none, as they do on the wire.
"""

from __future__ import annotations

from typing import Final

from flotta_cluster.requests.omitted import OMITTED
from flotta_cluster.requests.range_rules import KeyRange, RangeRules, is_resumed

from flotta._core import arguments
from flotta.errors import InvalidArgumentError
from flotta.models import Data

RANGE_RULES: Final = RangeRules("start", "end", InvalidArgumentError)


def checked_range(
    prefix: Data = OMITTED, start: Data = OMITTED, end: Data = OMITTED, *, everything: bool = False
) -> KeyRange:
    """The range of a read. With `everything`, a range that is open on one side may reach other tags."""
    keys = KeyRange(
        b"" if prefix is OMITTED else _bound("prefix", prefix),
        b"" if start is OMITTED else _bound("start", start),
        b"" if end is OMITTED else _bound("end", end),
    )
    if everything is not False:
        arguments.flag("everything", everything)
    if keys.start or keys.end:
        RANGE_RULES.check_bounds(keys, everything=everything)
        if keys.end and keys.start > keys.end:
            raise InvalidArgumentError("start comes after end; a range has its smaller key first, in reverse too")
    return keys


def checked_deletion(
    prefix: Data = OMITTED, start: Data = OMITTED, end: Data = OMITTED, *, everything: bool = False
) -> KeyRange:
    """The range of a deletion, which needs a prefix, both bounds or `everything`."""
    keys = checked_range(prefix, start, end, everything=everything)
    if everything:
        return keys
    if not any(keys):
        raise InvalidArgumentError("the deletion has no prefix or bounds. To delete all rows, pass everything=True")
    RANGE_RULES.check_deletion(keys)
    return keys


def checked_rewrite(prefix: Data, start: Data, end: Data) -> KeyRange:
    """The range of a rewrite. A `start` that `key_after` has made resumes an earlier call, whatever its tag."""
    return checked_range(prefix, start, end, everything=is_resumed(start))


def checked_prefix(prefix: Data = OMITTED) -> bytes:
    """The prefix of a call that has no other bounds."""
    return b"" if prefix is OMITTED else _bound("prefix", prefix)


def checked_limit(limit: int | None) -> int:
    """The greatest number of rows to return, or 0 if `limit` is None."""
    if limit is None:
        return 0
    if type(limit) is int and 0 < limit <= arguments.UINT64_MAX:  # nearly always
        return limit
    return arguments.row_limit(limit)


def _bound(name: str, given: object) -> bytes:
    if given is not None and (bound := given if type(given) is bytes else arguments.data(name, given)):
        return bound
    raise RANGE_RULES.blank_error(name, given)
