"""Finds rows that are valid but probably not what their author meant. A warning never changes a row."""

from __future__ import annotations

import unicodedata
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

from flotta.bulk.mangled_cells import is_float_key

TTL_MS_LOW: Final = 1_000
"""A shorter TTL ends before most loads do. It also covers up to three decimals after an unquoted comma."""
_INVISIBLE: Final = "\ufeff\u200b\0"  # not white space to `str.isspace`
_COMMA_ADVICE: Final = "; if these are the decimals of the value, put the value in quotes"

RowWarning = tuple[str, str]
"""The kind of problem, and its description for one row."""


def key_warnings(key: str) -> Iterator[RowWarning]:
    if key and any(end.isspace() or end in _INVISIBLE for end in (key[0], key[-1])):
        yield "key-space", f"key {_excerpt(key)} starts or ends with white space, which becomes part of the key"
    if not key.isascii() and not unicodedata.is_normalized("NFC", key):
        text = "is not in Unicode form NFC, so the same text typed on a keyboard may not match it"
        yield "key-form", f"key {_excerpt(key)} {text}"


def expiry_warnings(ttl_ms: int, *, is_csv: bool) -> Iterator[RowWarning]:
    advice = _COMMA_ADVICE if is_csv else ""
    if 0 < ttl_ms < TTL_MS_LOW:
        yield "short-ttl", f"ttl_ms is {ttl_ms}, so the row expires in less than a second{advice}"


def cell_warnings(key: str, value: str, expiry: str) -> Iterator[RowWarning]:
    """Problems that only CSV has. `expiry` is the cell of ttl_ms or expire_time_ms."""
    if is_float_key(key):
        yield "float-key", f"key is {key!r}; if it was {key[:-2]!r}, read the file as text with pandas"
    if value.startswith((" ", "\t")):
        if value.lstrip().startswith('"'):
            text = "keeps its quotes and the space before them; remove the space after the separator"
            yield "spaced-quote", f"value {_excerpt(value)} {text}"
        else:
            yield "value-space", f"value {_excerpt(value)} starts with white space, which becomes part of the value"
    if expiry in ("00", "000"):
        yield "zero-decimals", f"the expiry is {expiry!r}{_COMMA_ADVICE}"


class WarningSummary:
    """One line for each kind of warning, however many rows have it."""

    def __init__(self, unit: str = "line") -> None:
        self._unit = unit
        self._first: dict[str, str] = {}
        self._counts = Counter[str]()
        self._summarised: list[str] = []

    def add(self, line: int, warning: RowWarning) -> None:
        kind, text = warning
        self._first.setdefault(kind, f"{self._unit} {line}: {text}")
        self._counts[kind] += 1

    def extend(self, lines: Iterable[str]) -> None:
        """Add the lines of another summary."""
        self._summarised += lines

    def lines(self) -> list[str]:
        more = {kind: f" (and {number - 1} more like it)" for kind, number in self._counts.items() if number > 1}
        return self._summarised + [f"{text}{more.get(kind, '')}" for kind, text in self._first.items()]


def _excerpt(text: str) -> str:
    return repr(text if len(text) <= 40 else f"{text[:20]}...{text[-17:]}")
