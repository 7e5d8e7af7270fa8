"""Compares the types of a range's bounds with those of its rows. Pure.

Keys from `flotta.key` sort by the type of a part before its value, so every date precedes every datetime. A bound of
another type than the rows' thus selects all of them or none. Other bounds are plain bytes, and have no type.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import cached_property
from typing import Final, NamedTuple

from flotta_cluster.requests.range_rules import KeyRange, RangeRules, tag_prefix

_TYPE_NAMES: Final = {b"d": "date", b"i": "int", b"s": "str", b"t": "datetime", b"u": "UUID", b"x": "bytes"}
_PART: Final = re.compile(rb"([distux]):[^#{}]*#")
_KEY: Final = re.compile(rb"(?:\{%b\})?(?:%b)*" % (_PART.pattern, _PART.pattern))
_LABEL: Final = re.compile(rb"s:[^#0-9]*#")  # such as "profile": it names a kind of row, and stands for no other value
_LOWEST_KEY: Final = b"d:"  # of those that `flotta.key` builds
_KEY_ENDINGS: Final = (b"#", b"#}")


class Probe(NamedTuple):
    """A request for the first row of a range, or with `reverse` for the last."""

    keys: KeyRange
    reverse: bool = False


class _Part(NamedTuple):
    """A part of a bound."""

    argument: str
    stem: bytes  # what precedes it in the bound
    letter: bytes  # of its type

    def conflict_in(self, key: bytes) -> re.Match[bytes] | None:
        """The part that `key` has in this place, if it is of another type."""
        other = _PART.match(key, len(self.stem)) if key.startswith(self.stem) else None
        return other if other and other[1] != self.letter else None


class BoundTypes:
    """The types of the parts of a range's bounds. Raises the error of `rules` if the two bounds disagree."""

    def __init__(self, keys: KeyRange, rules: RangeRules, start_head: bytes, end_head: bytes) -> None:
        self._rules = rules
        self._keys = keys
        self._start_head = start_head
        self._end_head = end_head
        if start_head and end_head and start_head != end_head:
            self._check_pair()

    @cached_property  # most scans need only the heads, which cost far less
    def _start(self) -> list[_Part]:
        return _parts_of(self._rules.start, self._keys.start) if self._start_head else []

    @cached_property
    def _end(self) -> list[_Part]:
        return _parts_of(self._rules.end, self._keys.end) if self._end_head else []

    def shape(self) -> tuple[bytes, ...]:
        """What the bounds of one query have in common from call to call: their types and labels."""
        bound = self._keys.start if self._start_head else self._keys.end
        tag_length = len(tag_prefix(bound))
        parts = _PART.finditer(bound)
        return tuple(part[0] if part.start() >= tag_length and _LABEL.match(part[0]) else part[1] for part in parts)

    def probes_inside(self) -> list[Probe]:
        """For the first and the last row of the range. Types sort apart, so one of these shows any other type."""
        low, high = self._keys.bounds()
        keys = self._keys._replace(start=max(low, _LOWEST_KEY))
        return [] if high and keys.start >= high else [Probe(keys), Probe(keys, reverse=True)]

    def probes_outside(self) -> list[Probe]:
        """For the nearest row beyond each bound, among the rows that the bounds choose from."""
        keys = self._keys
        stems = {part.stem for part in self._start} & {part.stem for part in self._end}
        prefix = max((keys.prefix, *stems), key=len)
        before = [Probe(KeyRange(prefix, end=keys.start), reverse=True)] if self._start else []
        after = [Probe(KeyRange(prefix, start=keys.end))] if self._end else []
        return before + after

    def is_confirmed_by(self, keys: Iterable[bytes]) -> bool:
        """Whether a row has the type of a bound's last part."""
        heads = tuple(head for head in (self._start_head, self._end_head) if head)
        return any(key.startswith(heads) for key in keys)

    def check_inside(self, keys: Iterable[bytes]) -> None:
        """Refuse a range that includes a row because of its type."""
        for key in keys:
            if key.startswith(self._start_head) and key.startswith(self._end_head):  # nearly always
                continue
            for part in (*self._start, *self._end):
                if other := part.conflict_in(key):
                    raise self._rules.error(_mismatch(part, other))

    def check_outside(self, keys: list[bytes]) -> None:
        """Refuse a range that is empty because of its type, given the rows next to it."""
        if self.is_confirmed_by(keys):
            return
        for key in keys:
            for part in (*self._start, *self._end):
                if (other := part.conflict_in(key)) and not _LABEL.match(other[0]):
                    raise self._rules.error(_mismatch(part, other))

    def _check_pair(self) -> None:
        rules = self._rules
        if self._keys.start.startswith(b"{") != self._keys.end.startswith(b"{"):
            raise rules.error(f"only one of {rules.start} and {rules.end} has a tag. Build both with the same tag")
        for part in self._start:
            if other := part.conflict_in(self._keys.end):
                raise rules.error(
                    f"{rules.start} has a part of type {_TYPE_NAMES[part.letter]} where {rules.end} has one of type "
                    f"{_TYPE_NAMES[other[1]]}. Build both with the types of the rows' keys"
                )


def bound_types_of(keys: KeyRange, rules: RangeRules) -> BoundTypes | None:
    """None if `flotta.key` built neither bound."""
    start_head = _head_of(keys.start)
    end_head = _head_of(keys.end)
    return BoundTypes(keys, rules, start_head, end_head) if start_head or end_head else None


def _head_of(bound: bytes) -> bytes:
    """The bound without the value of its last part. Empty if `flotta.key` has not built it."""
    if not bound.endswith(_KEY_ENDINGS) or not _KEY.fullmatch(bound):
        return b""
    last_part_at = bound.rfind(b"#", 0, -2) + 1
    return bound[: bound.index(b":", last_part_at) + 1]


def _parts_of(argument: str, bound: bytes) -> list[_Part]:
    return [_Part(argument, bound[: part.start()], part[1]) for part in _PART.finditer(bound)]


def _mismatch(part: _Part, other: re.Match[bytes]) -> str:
    given = _TYPE_NAMES[part.letter]
    stored = _TYPE_NAMES[other[1]]
    typed_prefix = part.stem + part.letter + b":"
    return (
        f"{part.argument} has a part of type {given} where a row's key has one of type {stored}, and keys sort by type "
        f"first. Convert the part to {stored}. To select only keys of type {given}, pass prefix={typed_prefix!r:.80}"
    )
