"""What an index must contain, in plain Python, and rows to try it with. It shares no code with the storage nodes.

The extractor is exact only for the documents of `draw_document`, and for `BROKEN_VALUES`.
"""

from __future__ import annotations

import json
import re
import struct
from collections.abc import Sequence
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal, InvalidOperation
from functools import lru_cache
from random import Random
from typing import Any, NamedTuple
from uuid import UUID

import flotta
from flotta import AnyOf, IndexField

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
FIELD_BYTES_MAX = 512
NAME = IndexField("name", "str")
RANK = IndexField("rank", "int", 7)
SCORE = IndexField("stats.score", "float")
PAID = IndexField("paid", "bool")
DAY = IndexField("day", "date")
SEEN = IndexField("seen", "datetime")
OWNER = IndexField("owner", "uuid")
PRICE = IndexField("price", "decimal")
LOCAL = IndexField("local", "naive_datetime")
CITY = IndexField("city", "str", ignore_case=True)
TAGS = IndexField("tags", "str", is_list=True)
SAMPLES: dict[IndexField, Sequence[Any]] = {
    NAME: ("", "a", "a", "ab", "ai", "a#", "a\x00", "a b", "é", "😀"),
    RANK: (-(2**62), -10, -1, 0, 7, 9, 10, 2**62, 9.0, -1e1),
    SCORE: (-1e300, -1.5, -0.0, 0, 5e-324, 2, 2.5),
    PAID: (False, True),
    DAY: ("0999-12-31", "1969-12-31", "2024-02-29"),
    SEEN: (
        "2026-01-01T00:30:00+02:00",
        "2025-12-31T22:30:00Z",
        "2025-12-31T20:00:00.5-03:30",
        "1960-01-01T00:00:00Z",
        "2026-01-01 00:30+0200",
    ),
    OWNER: (str(UUID(int=10)), str(UUID(int=11 << 124)).upper(), UUID(int=10 << 124).hex),
    PRICE: ("-10", "-9.99", "-9.9", "0.00", "0.10", 0.1, "9.9", "9.99", "1E+1", 10, "10.000000000000000000001"),
    LOCAL: ("1969-12-31T23:59:59.999999", "2026-01-01", "2026-01-01 00:00", "2026-01-01T09:30:00"),
    CITY: ("oslo", "OSLO", "Osaka", "Z", "@", "[", "É", "é"),
    TAGS: ([], ["a"], ["b", "a"], ["a", "a", "ab"], ["c", None], ["b", 7]),
}
MISFITS: tuple[object, ...] = ([1], {}, "x" * 600, 1.5, "2026-01-01T00:00:00")
BROKEN_VALUES = (b"text %d", b"[%d]", b'{"serial": %d', b'{"name": "\xff", "serial": %d}')
_RFC_3339 = re.compile(r".{10}[T ]\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)")


class _Misfit:
    def __repr__(self) -> str:
        return "MISFIT"


MISFIT = _Misfit()
"""Stands for a field that does not fit, and for all later fields."""
Entry = tuple[Any, ...] | None
"""The values of the fields; None: the entry that lists a row as invalid."""


class IndexRules(NamedTuple):
    fields: tuple[IndexField, ...]
    is_first_extraction: bool = False


def draw_document(rng: Random) -> dict[str, Any]:
    """Some fields are missing or null, and a few have the wrong type."""
    document: dict[str, Any] = {}
    for field, samples in SAMPLES.items():
        choice = rng.random()
        if choice >= 0.9:
            continue
        value = None
        if choice < 0.03:
            value = rng.choice(MISFITS)
        elif choice >= 0.1:
            value = rng.choice(samples)
        name, _, inner = field.path.partition(".")
        document[name] = {inner: value} if inner else value
    return document


def _typed(field: IndexField, value: Any, is_first_extraction: bool) -> Any:
    """The Python value of a JSON value, or MISFIT."""
    try:
        match field.type, value:
            case _, None:
                return None
            case "bool", bool():
                return value
            case _, bool():
                return MISFIT
            case "str", str():
                return fold(value) if field.ignore_case else value
            case "int", int():
                return value
            case "int", float() if value.is_integer() and not is_first_extraction:
                return int(value)
            case "float", int() | float():
                return float(value)
            case "decimal", str() | int() | float():
                return Decimal(str(value))
            case "uuid", str():
                return UUID(value)
            case "date" | "datetime" | "naive_datetime", str():
                return _typed_time(field, value, is_first_extraction)
    except (ValueError, InvalidOperation):
        return MISFIT
    return MISFIT


def _typed_time(field: IndexField, text: str, is_first_extraction: bool) -> Any:
    parsed = datetime.fromisoformat(text)
    if field.type == "date":
        fits = len(text) == len("2026-01-01") if is_first_extraction else parsed.time() == time()
        return parsed.date() if fits else MISFIT
    if is_first_extraction and not _RFC_3339.fullmatch(text):
        return MISFIT
    return parsed if (parsed.tzinfo is None) == (field.type == "naive_datetime") else MISFIT


def fold(text: str) -> str:
    return text.encode().lower().decode()


def _member_values(field: IndexField, document: Any, is_first_extraction: bool) -> list[Any]:
    """One value, or one for each item of a list."""
    for name in field.path.split("."):
        if not isinstance(document, dict):
            return [MISFIT]
        if document.get(name) is None:
            return [None if name in document else field.default]
        document = document[name]
    if not field.is_list:
        return [_typed(field, document, is_first_extraction)]
    if not isinstance(document, list):
        return [MISFIT]
    return [_typed(field, item, is_first_extraction) for item in document] or [None]


@lru_cache(maxsize=8_192)
def extract(rules: IndexRules, key: bytes, value: bytes, create_ms: int = 0, update_ms: int = 0) -> tuple[Entry, ...]:
    """A row's distinct entries."""
    tag = re.search(r"\{(.+?)\}", key.decode())
    header = {"$tag": tag and tag[1], "$created": moment(create_ms), "$updated": moment(update_ms)}
    document = {} if all(field.path in header for field in rules.fields) else _json_object(value)
    if document is None:
        return (None,)
    combinations: list[tuple[Any, ...]] = [()]
    for field in rules.fields:
        if field.path in header:
            choices = [header[field.path]]
        else:
            choices = _member_values(field, document, rules.is_first_extraction)
        combinations = [_extended(values, choice) for values in combinations for choice in choices]
    entries: list[Entry] = [None] if any(MISFIT in values for values in combinations) else []
    if not (entries and rules.is_first_extraction):
        entries += [values for values in combinations if values[0] is not MISFIT]
    return tuple(dict.fromkeys(entries))


def _json_object(value: bytes) -> dict[str, Any] | None:
    try:
        document = json.loads(value)
    except ValueError:
        return None
    return document if isinstance(document, dict) else None


def _extended(values: tuple[Any, ...], value: Any) -> tuple[Any, ...]:
    fits = MISFIT not in values and len(encode((*values, value))) <= FIELD_BYTES_MAX
    return (*values, value if fits else MISFIT)


def complete(entries: Sequence[Entry]) -> list[tuple[Any, ...]]:
    """The entries in which every field fits."""
    return [values for values in entries if values is not None and MISFIT not in values]


def moment(unix_ms: int) -> datetime:
    return EPOCH + timedelta(milliseconds=unix_ms)


def encode(values: Sequence[Any]) -> bytes:
    return b"".join(map(_encode_part, values))


def _encode_part(value: Any) -> bytes:
    if value is MISFIT:
        return b"!:#"
    if value is None:
        return b"-:#"
    if isinstance(value, bool):
        return b"b:%d#" % value
    if isinstance(value, float):
        magnitude = int.from_bytes(struct.pack(">d", abs(value)))
        return b"f:%016x#" % (2**63 - 1 - magnitude if value < 0 else 2**63 + magnitude)
    if isinstance(value, Decimal):
        return b"n:%b#" % _decimal_body(value)
    if isinstance(value, datetime) and value.tzinfo is None:
        return b"l" + flotta.key(value.replace(tzinfo=UTC))[1:].replace(b"Z", b"")
    return flotta.key(value)


def _decimal_body(number: Decimal) -> bytes:
    if not number:
        return b"o"
    mantissa, exponent = f"{number.copy_abs():e}".split("e")
    digits = f"{int(exponent) + 5_001:04}{mantissa.replace('.', '').rstrip('0')}"
    if number > 0:
        return b"p" + digits.encode()
    return b"m" + bytes(ord("9") - int(digit) for digit in digits) + b"z"


class IndexQuery(NamedTuple):
    """The arguments of `Index.scan`, as the index stores them; with `invalid`, it stands for `Index.invalid`."""

    values: tuple[Any, ...] = ()
    start: Any = None
    end: Any = None
    reverse: bool = False
    invalid: bool = False
    prefix: str | None = None

    def positions(self, key: bytes, entries: Sequence[Entry]) -> frozenset[tuple[Any, ...]]:
        """The sort keys of a row in the result. They do not depend on the encoding."""
        if self.invalid:
            return frozenset([(key,)] if None in entries else [])
        matching = (values for values in entries if values is not None and self._matches(values))
        return frozenset((*map(_sort_key, values[len(self.values) :]), key) for values in matching)

    def arguments(self, fields: Sequence[IndexField]) -> tuple[list[Any], dict[str, Any]]:
        """Those of `count`, in upper case where the index ignores case."""
        values = [_as_typed(field, value) for field, value in zip(fields, self.values, strict=False)]
        bounds = {"start": self.start, "end": self.end, "prefix": self.prefix}
        if self.prefix == "":
            bounds = {"start": ""}  # the same rows, but the SDK refuses an empty prefix
        elif self.prefix and fields[len(values)].path == "$tag":  # which takes no prefix
            bounds = {"start": self.prefix, "end": self.prefix + "\x7f"}
        given = {name: value for name, value in bounds.items() if value is not None}
        return values, {name: _as_typed(fields[len(values)], value) for name, value in given.items()}

    def _matches(self, values: tuple[Any, ...]) -> bool:
        if any(value not in choices_of(wanted) for value, wanted in zip(values, self.values, strict=False)):
            return False
        if self.start is None and self.end is None and self.prefix is None:
            return True
        bounded = values[len(self.values)]
        if bounded is None or bounded is MISFIT:
            return False
        if self.prefix is not None:
            return bool(bounded.startswith(self.prefix))
        return (self.start is None or bounded >= self.start) and (self.end is None or bounded < self.end)


def choices_of(value: Any) -> tuple[Any, ...]:
    return value.values if isinstance(value, AnyOf) else (value,)


def _sort_key(value: Any) -> tuple[Any, ...]:
    if value is MISFIT:
        return (0,)
    return (1,) if value is None else (2, value)


def _as_typed(field: IndexField, value: Any) -> Any:
    if isinstance(value, AnyOf):
        return AnyOf(_as_typed(field, choice) for choice in value.values)
    if field.path == "$tag" and value is not None:
        return f"{{{value}}}"
    return value.encode().upper().decode() if field.ignore_case and value is not None else value


def draw_any_of(rng: Random, values: Sequence[Any], rows: Sequence[Sequence[Any]]) -> tuple[Any, ...]:
    """Replaces some of a query's values by an AnyOf, which also has values of other rows."""
    widened = list(values)
    for at, value in enumerate(values):
        if rng.random() < 0.5:
            others = [row[at] for row in rng.choices(rows, k=rng.randint(0, 4))]
            widened[at] = AnyOf([value, *others] if rng.random() < 0.95 else [])
    return tuple(widened)


def draw_query(rng: Random, rows: Sequence[tuple[Any, ...]]) -> IndexQuery:
    """A query whose values come from complete entries."""
    fixed = rng.choice((0, rng.randint(0, len(rows[0]))))
    query = IndexQuery(rng.choice(rows)[:fixed], reverse=rng.random() < 0.5)
    bounds = sorted(value for row in rng.choices(rows, k=2) for value in row[fixed : fixed + 1] if value is not None)
    if bounds and isinstance(bounds[0], str) and rng.random() < 0.3:
        return query._replace(prefix=bounds[0][: rng.randint(1, 2)])
    start, end = (bounds[at] if bounds and rng.random() < 0.4 else None for at in (0, -1))
    return query._replace(start=start, end=end)
