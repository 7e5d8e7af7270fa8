"""Checks the arguments that select a range of keys: `prefix`, `start`, `end` and `limit`. Pure.

Invariant: only an omitted argument, or `everything=True`, widens a range. Past these checks, an empty bound and a limit
of 0 mean that there is none, as they do on the wire.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from flotta_cluster.hashing import tag_of
from flotta_cluster.ranges import after_prefix, bounds_of
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX

from flotta._core import arguments
from flotta._core.omitted import OMITTED
from flotta.errors import InvalidArgumentError
from flotta.models import Data

FIRST_KEY: Final = b"\0"


class KeyRange(NamedTuple):
    """The keys that start with `prefix` and lie in [start, end). An empty field sets no bound."""

    prefix: bytes = b""
    start: bytes = b""
    end: bytes = b""

    def bounds(self) -> tuple[bytes, bytes]:
        """The same keys as [low, high). An empty `high` means that the range has no end."""
        return bounds_of(self.prefix, self.start, self.end)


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
    if keys.prefix and (keys.start or keys.end):
        _check_within_prefix(keys)
    if keys.start and keys.end:
        if keys.start > keys.end:
            raise InvalidArgumentError("start comes after end; a range has its smaller key first, in reverse too")
    elif (keys.start or keys.end) and not everything:
        _check_within_tag(keys)
    return keys


def checked_deletion(
    prefix: Data = OMITTED, start: Data = OMITTED, end: Data = OMITTED, *, everything: bool = False
) -> KeyRange:
    """The range of a deletion, which needs a prefix, both bounds or `everything`."""
    keys = checked_range(prefix, start, end, everything=everything)
    if keys.prefix or (keys.start and keys.end) or everything:
        return keys
    if not keys.start and not keys.end:
        raise InvalidArgumentError("the deletion has no prefix or bounds. To delete all rows, pass everything=True")
    side = "from start on" if keys.start else "before end"
    raise InvalidArgumentError(
        f"the deletion has only one bound, so it would reach every row {side}, whatever its prefix. "
        "Pass a prefix or the other bound too. If you mean all those rows, add everything=True"
    )


def checked_rewrite(prefix: Data, start: Data, end: Data) -> KeyRange:
    """The range of a rewrite. A `start` that `key_after` has made resumes an earlier call, whatever its tag."""
    is_resumed = isinstance(start, bytes) and (start.endswith(b"\0") or len(start) == KEY_BYTES_MAX)
    return checked_range(prefix, start, end, everything=is_resumed)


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


def tag_prefix(key: bytes) -> bytes:
    """The key up to the end of its tag, or nothing if it has none. Braces among binary data, as in a digest, are taken
    for chance."""
    if b"{" not in key or tag_of(key) == key:
        return b""
    prefix = key[: key.index(b"}", key.index(b"{")) + 1]
    try:
        prefix.decode()
    except UnicodeDecodeError:
        return b""
    return b"" if min(prefix) < ord(" ") else prefix


def _bound(name: str, given: object) -> bytes:
    if given is not None and (bound := given if type(given) is bytes else arguments.data(name, given)):
        return bound
    state = "None" if given is None else "empty"
    raise InvalidArgumentError(f"{name} is {state}. Check the variable; omit the argument to set no {name}")


def _check_within_prefix(keys: KeyRange) -> None:
    if keys.start and not keys.start.startswith(keys.prefix):
        raise _outside_prefix("start", keys.start, keys.prefix)
    if keys.end and not keys.end.startswith(keys.prefix) and keys.end != after_prefix(keys.prefix):
        raise _outside_prefix("end", keys.end, keys.prefix)


def _outside_prefix(name: str, bound: bytes, prefix: bytes) -> InvalidArgumentError:
    return InvalidArgumentError(
        f"{name} is {bound!r:.80}, which does not begin with the prefix {prefix!r:.80}. A bound is a whole key, "
        f"so repeat the prefix in it: {name}=prefix + ..."
    )


def _check_within_tag(keys: KeyRange) -> None:
    """For a range with one bound. Its open side ends only where the prefix does."""
    if b"}" in keys.prefix.partition(b"{")[2]:  # the prefix has the whole tag
        return
    if not (tagged := tag_prefix(keys.start or keys.end)):
        return
    if keys.start:
        name = "start"
        other_bound = "end=" + repr(keys.prefix + b"\xff")
    else:
        name = "end"
        other_bound = "start=" + repr(keys.prefix or FIRST_KEY)
    raise InvalidArgumentError(
        f"{name} has a tag and is the only bound, so the range would reach the rows of other tags. Pass the tag as the "
        f"prefix too, as in key(tag=...): prefix={tagged!r:.80}. If you mean all tags, add {other_bound:.80}"
    )
