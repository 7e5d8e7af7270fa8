"""The rules for the bounds of a range, which the SDK, the embedded database and server-side functions share. Pure.

Invariant: only an omitted argument, or `everything=True`, widens a range.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from flotta_cluster.hashing import tag_of
from flotta_cluster.ranges import after_prefix, bounds_of
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX

FIRST_KEY: Final = b"\0"


class KeyRange(NamedTuple):
    """The keys that start with `prefix` and lie in [start, end). An empty field sets no bound."""

    prefix: bytes = b""
    start: bytes = b""
    end: bytes = b""

    def bounds(self) -> tuple[bytes, bytes]:
        """The same keys as [low, high). An empty `high` means that the range has no end."""
        return bounds_of(self.prefix, self.start, self.end)


@dataclass(frozen=True, slots=True)
class RangeRules:
    """The rules for one interface, with its names for the two bounds, and its class of error."""

    start: str
    end: str
    error: type[Exception]

    def blank_error(self, name: str, given: object) -> Exception:
        state = "None" if given is None else "empty"
        return self.error(f"{name} is {state}. Check the variable; omit the argument to set no {name}")

    def check_bounds(self, keys: KeyRange, *, everything: bool) -> None:
        """With `everything`, a range that is open on one side may reach other tags."""
        prefix, start, end = keys
        if start and not start.startswith(prefix):
            raise self._outside_prefix(self.start, start, prefix)
        if end and not end.startswith(prefix) and end != after_prefix(prefix):
            raise self._outside_prefix(self.end, end, prefix)
        if not everything and not (start and end):
            self._check_within_tag(keys)

    def check_deletion(self, keys: KeyRange) -> None:
        """For a deletion without `everything`. One bound needs a prefix."""
        if keys.prefix or bool(keys.start) == bool(keys.end):
            return
        side = f"from {self.start} on" if keys.start else f"before {self.end}"
        raise self.error(
            f"the deletion has only one bound, so it would reach every row {side}, whatever its prefix. "
            "Pass a prefix or the other bound too. If you mean all those rows, add everything=True"
        )

    def _outside_prefix(self, name: str, bound: bytes, prefix: bytes) -> Exception:
        return self.error(
            f"{name} is {bound!r:.80}, which does not begin with the prefix {prefix!r:.80}. A bound is a whole key, "
            f"so repeat the prefix in it: {name}=prefix + ..."
        )

    def _check_within_tag(self, keys: KeyRange) -> None:
        """For a range with one bound. Its open side ends only where the prefix does."""
        tagged = tag_prefix(keys.start or keys.end)
        if len(tagged) <= len(keys.prefix):
            return
        if keys.start:
            name = self.start
            other_bound = f"{self.end}=" + repr(keys.prefix + b"\xff")
        else:
            name = self.end
            other_bound = f"{self.start}=" + repr(keys.prefix or FIRST_KEY)
        raise self.error(
            f"{name} has a tag and is the only bound, so the range would reach the rows of other tags. Pass the tag as "
            f"the prefix too, as in key(tag=...): prefix={tagged!r:.80}. If you mean all tags, add {other_bound:.80}"
        )


def is_resumed(start: object) -> bool:
    """Whether a start is the successor of a key. It continues an earlier call, whatever its tag."""
    return isinstance(start, bytes) and (start.endswith(b"\0") or len(start) == KEY_BYTES_MAX)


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
