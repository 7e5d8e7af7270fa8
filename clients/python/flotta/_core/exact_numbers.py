"""Keeps the digits of the stored JSON numbers that an update does not touch. Pure.

Decoding reads a number through a float, so 647083212.57442331 would be written back as 647083212.5744233. Wherever the
updated value still has that rounded form, the stored text takes its place.

A number's *field* is its path without list indexes, so a number keeps its digits when items are added or reordered. It
also keeps them when the update moves it to another field. A copy in another field is a new number.
"""

from __future__ import annotations

import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from decimal import Decimal, InvalidOperation
from typing import Any, NamedTuple

from flotta._core.unknown_fields import format_tree

_Path = tuple[str | int, ...]
_Field = tuple[str | None, ...]
_Number = bytes | str  # the text of a JSON number, or a string that holds one, as for a Decimal
_LONG_NUMBER = re.compile(rb'(?:^|[:,\[])\s*"?(-?(?:[0-9.]{16,}(?:[eE][+-]?[0-9]+)?|[0-9.]+[eE][+-]?[0-9]{3,}))')
"""A float holds any other number."""
_SHAPES = bytes.maketrans(b"123456789.E+", b"0000000000e-")
_NUMBER = re.compile(r"-?(?:[0-9]+(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?|Infinity)")
_parse = json.JSONDecoder(parse_float=str.encode, parse_int=str.encode, parse_constant=str.encode).decode


class Restored(NamedTuple):
    data: bytes
    is_complete: bool
    """False if a number stays rounded, because it is unclear which stored number it is."""


def may_round(data: bytes) -> bool:
    """False if a float keeps every number of this JSON text."""
    shape = data.translate(_SHAPES)  # far quicker than the pattern, which few rows need
    if b"0" * 16 not in shape and b"0e000" not in shape and b"0e-000" not in shape:
        return False
    numbers = filter(_NUMBER.fullmatch, map(bytes.decode, _LONG_NUMBER.findall(data)))
    return any(_exact(number) != Decimal(repr(float(number))) for number in numbers)


class ExactNumbers:
    """`unchanged` is what an update that changes nothing would write for `stored`."""

    def __init__(self, stored: bytes, unchanged: bytes) -> None:
        self._stored = dict(_numbers_in(_parse(stored.decode())))
        self._unchanged = _parse(unchanged.decode())
        written = dict(_numbers_in(self._unchanged))
        self._counts = _count_by_field(written)
        self._sources = _find_sources(self._stored, written)

    def restore(self, data: bytes) -> Restored:
        """`data`, the encoding of the updated value, with the stored digits."""
        if not self._sources:
            return Restored(data, is_complete=True)
        tree = _parse(data.decode())
        numbers = {path: number for path, number in _numbers_in(tree) if number in self._sources}
        counts = _count_by_field(numbers)
        candidates = {(number, field): self._candidates(number, field, counts) for number, field in counts}
        same_lists: dict[_Path, bool] = {}
        texts: dict[_Path, _Number] = {}
        is_complete = True
        for path, number in numbers.items():
            sources = candidates[number, _field_of(path)]
            if len(sources) == 1:
                texts[path] = sources[0]
            elif sources and self._has_stayed(path, number, tree, same_lists):
                texts[path] = self._stored[path]
            elif len(set(map(_exact, sources))) == 1:  # spellings of one number
                texts[path] = sources[0]
            elif sources:
                is_complete = False
        return Restored(format_tree(_with_texts(tree, texts)).encode(), is_complete)

    def _candidates(self, number: _Number, field: _Field, counts: Counter[tuple[_Number, _Field]]) -> list[_Number]:
        """The distinct stored texts that a number in this field may be."""
        by_field = self._sources[number]
        sources = list(by_field.get(field, ()))
        if counts[number, field] > self._counts[number, field]:
            for origin, moved in by_field.items():
                if counts[number, origin] < self._counts[number, origin]:
                    sources += moved
        return list(dict.fromkeys(sources))

    def _has_stayed(self, path: _Path, number: _Number, tree: Any, same_lists: dict[_Path, bool]) -> bool:
        """Whether the number is where it was stored. An index proves that only in a list whose items are unchanged."""
        if path not in self._stored or float(self._stored[path]) != float(number):
            return False
        field = _field_of(path)
        if None not in field:
            return True
        outermost = path[: field.index(None)]
        if outermost not in same_lists:
            same_lists[outermost] = _member_at(tree, outermost) == _member_at(self._unchanged, outermost)
        return same_lists[outermost]


def _find_sources(
    stored: dict[_Path, _Number], written: dict[_Path, _Number]
) -> dict[_Number, dict[_Field, list[_Number]]]:
    """For each written number that some stored one is rounded to: its stored numbers, by the field that it is in."""
    written_numbers = _count_by_field(written)
    written_fields = {field for _, field in written_numbers}
    in_field: dict[tuple[float, _Field], list[_Number]] = defaultdict(list)
    renamed: dict[float, list[_Number]] = defaultdict(list)  # read through an alias
    for number, field in _count_by_field(stored):
        in_field[float(number), field].append(number)
        if field not in written_fields:
            renamed[float(number)].append(number)
    sources: dict[_Number, dict[_Field, list[_Number]]] = defaultdict(dict)
    rounded = set()
    for number, field in written_numbers:
        alike = in_field[float(number), field] or renamed[float(number)]
        # Long integers may share a float, and still each be written as they are.
        origins = [origin for origin in alike if origin == number or (origin, field) not in written_numbers]
        sources[number][field] = origins
        if any(_exact(origin) != _exact(number) for origin in origins):
            rounded.add(number)
    return {number: sources[number] for number in rounded}


def _numbers_in(tree: Any, path: _Path = ()) -> Iterator[tuple[_Path, _Number]]:
    if isinstance(tree, dict | list):
        members = tree.items() if isinstance(tree, dict) else enumerate(tree)
        for name, member in members:
            yield from _numbers_in(member, (*path, name))
    elif isinstance(tree, bytes | str) and _NUMBER.fullmatch(_text_of(tree)):
        yield path, tree


def _with_texts(tree: Any, texts: dict[_Path, _Number], path: _Path = ()) -> Any:
    if isinstance(tree, dict):
        return {name: _with_texts(member, texts, (*path, name)) for name, member in tree.items()}
    if isinstance(tree, list):
        return [_with_texts(item, texts, (*path, index)) for index, item in enumerate(tree)]
    return texts.get(path, tree)


def _member_at(tree: Any, path: _Path) -> Any:
    for name in path:
        tree = tree.get(name) if isinstance(tree, dict) else None
    return tree


def _count_by_field(numbers: dict[_Path, _Number]) -> Counter[tuple[_Number, _Field]]:
    return Counter((number, _field_of(path)) for path, number in numbers.items())


def _field_of(path: _Path) -> _Field:
    return tuple(name if isinstance(name, str) else None for name in path)


def _text_of(number: _Number) -> str:
    return number.decode() if isinstance(number, bytes) else number


def _exact(number: _Number) -> Decimal | str:
    """Equal only for equal numbers."""
    try:
        return Decimal(_text_of(number))
    except InvalidOperation:  # the exponent has more than 18 digits
        return _text_of(number)
