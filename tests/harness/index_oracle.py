"""What an index must contain, in plain Python, and rows to try it with. It shares no code with the storage nodes.

The extractor is exact only for the documents of `draw_document`, and for `BROKEN_VALUES`.
"""

from __future__ import annotations

import json
import re
import struct
from collections.abc import Sequence
from datetime import UTC, date, datetime, timedelta
from functools import lru_cache
from random import Random
from typing import Any, NamedTuple
from uuid import UUID

import flotta
from flotta import IndexField

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
FIELD_BYTES_MAX = 512
NAME = IndexField("name", "str")
RANK = IndexField("rank", "int", 7)
SCORE = IndexField("stats.score", "float")
PAID = IndexField("paid", "bool")
DAY = IndexField("day", "date")
SEEN = IndexField("seen", "datetime")
OWNER = IndexField("owner", "uuid")
SAMPLES: dict[IndexField, Sequence[Any]] = {
    NAME: ("", "a", "a", "ab", "ai", "a#", "a\x00", "a b", "é", "😀"),
    RANK: (-(2**62), -10, -1, 0, 7, 9, 10, 2**62),
    SCORE: (-1e300, -1.5, -0.0, 0, 5e-324, 2, 2.5),
    PAID: (False, True),
    DAY: ("0999-12-31", "1969-12-31", "2024-02-29"),
    SEEN: ("2026-01-01T00:30:00+02:00", "2025-12-31T22:30:00Z", "2025-12-31T20:00:00.5-03:30", "1960-01-01T00:00:00Z"),
    OWNER: (str(UUID(int=10)), str(UUID(int=11 << 124)).upper(), UUID(int=10 << 124).hex),
}
MISFITS: tuple[object, ...] = ([1], {}, "x" * 600, 1.5, "2026-01-01T00:00:00")
BROKEN_VALUES = (b"text %d", b"[%d]", b'{"serial": %d', b'{"name": "\xff", "serial": %d}')
_TYPES: dict[Any, tuple[tuple[type, ...], Any]] = {
    "str": ((str,), str),
    "int": ((int,), int),
    "float": ((int, float), float),
    "bool": ((bool,), bool),
    "date": ((str,), date.fromisoformat),
    "datetime": ((str,), datetime.fromisoformat),
    "uuid": ((str,), UUID),
}


def draw_document(rng: Random) -> dict[str, Any]:
    """Some fields are missing or null, and a few have the wrong type."""
    document: dict[str, Any] = {}
    for field, samples in SAMPLES.items():
        if (choice := rng.random()) < 0.9:
            value = rng.choice(MISFITS) if choice < 0.03 else None if choice < 0.1 else rng.choice(samples)
            name, _, inner = field.path.partition(".")
            document[name] = {inner: value} if inner else value
    return document


def typed(field: IndexField, value: Any) -> Any:
    """The Python value of a JSON value. Raises ValueError if it does not fit."""
    accepted, convert = _TYPES[field.type]
    if type(value) not in accepted or getattr(converted := convert(value), "tzinfo", UTC) is None:
        raise ValueError(f"{value!r} is no {field.type}")
    return converted


def _member(field: IndexField, document: Any) -> Any:
    for name in field.path.split("."):
        if not isinstance(document, dict):
            raise ValueError(f"{document!r} is no object")
        if document.get(name) is None:
            return None if name in document else field.default
        document = document[name]
    return typed(field, document)


@lru_cache(maxsize=8_192)
def extract(
    fields: tuple[IndexField, ...], key: bytes, value: bytes, create_ms: int = 0, update_ms: int = 0
) -> tuple[Any, ...] | None:
    """A row's values of the fields; None if the row is invalid."""
    tag = re.search(r"\{(.+?)\}", key.decode())
    header = {"$tag": tag and tag[1], "$created": moment(create_ms), "$updated": moment(update_ms)}
    try:
        values = tuple(
            header[field.path] if field.path in header else _member(field, json.loads(value)) for field in fields
        )
    except ValueError:
        return None
    return values if len(encode(values)) <= FIELD_BYTES_MAX else None


def moment(unix_ms: int) -> datetime:
    return EPOCH + timedelta(milliseconds=unix_ms)


def encode(values: Sequence[Any]) -> bytes:
    return b"".join(map(_encode_part, values))


def _encode_part(value: Any) -> bytes:
    if value is None:
        return b"-:#"
    if isinstance(value, bool):
        return b"b:%d#" % value
    if isinstance(value, float):
        magnitude = int.from_bytes(struct.pack(">d", abs(value)))
        return b"f:%016x#" % (2**63 - 1 - magnitude if value < 0 else 2**63 + magnitude)
    return flotta.key(value)


class IndexQuery(NamedTuple):
    """The arguments of `Index.scan`; with `invalid`, it stands for `Index.invalid`."""

    values: tuple[Any, ...] = ()
    start: Any = None
    end: Any = None
    reverse: bool = False
    invalid: bool = False

    def position(self, key: bytes, values: tuple[Any, ...] | None) -> tuple[Any, ...] | None:
        """The sort key of a row in the result; None if the row does not match. It does not depend on the encoding."""
        if values is None or self.invalid:
            return (key,) if values is None and self.invalid else None
        if values[: len(self.values)] != self.values:
            return None
        if self.start is not None or self.end is not None:
            bounded = values[len(self.values)]
            if bounded is None or (self.start is not None and bounded < self.start):
                return None
            if self.end is not None and bounded >= self.end:
                return None
        return (*((value is not None, value) for value in values), key)


def draw_query(rng: Random, rows: Sequence[tuple[Any, ...]]) -> IndexQuery:
    """A query whose values come from the extracted fields of some rows."""
    fixed = rng.choice((0, rng.randint(0, len(rows[0]))))
    bounds = sorted(value for row in rng.choices(rows, k=2) for value in row[fixed : fixed + 1] if value is not None)
    start, end = (bounds[at] if bounds and rng.random() < 0.4 else None for at in (0, -1))
    return IndexQuery(rng.choice(rows)[:fixed], start, end, rng.random() < 0.5)
