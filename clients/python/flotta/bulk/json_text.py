"""Parses JSON input, and explains common syntax errors."""

from __future__ import annotations

import json
import re
import secrets
from collections import Counter
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final

_TOKEN = re.compile(rb'"[^"\\]*(?:\\.[^"\\]*)*"|[^\s"]+|"')


class NumberText(str):
    """A JSON number, as it is written."""

    __slots__ = ()


def parse_strictly(text: str) -> Any:
    """Like `parsed`, but it rejects NaN and Infinity, and returns numbers as NumberText."""
    return _STRICT_DECODER.decode(text)


def parse_each_strictly(texts: Sequence[bytes]) -> list[Any]:
    """Parse at least one text, as `parse_strictly` does. The error does not say which one is invalid.

    They are parsed as one array, in which objects share the names of their fields. A marker that no text can contain
    stands between them, to prove that each is exactly one item.
    """
    marker = secrets.token_hex(8)
    items: list[Any] = parse_strictly((b"[%b]" % f',"{marker}",'.encode().join(texts)).decode())
    if len(items) != 2 * len(texts) - 1 or items[1::2] != [marker] * (len(texts) - 1):
        raise ValueError("a text is not one JSON value")
    return items[::2]


def parsed(text: str) -> Any:
    """The content of a JSON text. ValueError or RecursionError if it is invalid, or has a field twice. Many programs
    write whole numbers as 5.0; these become int."""
    return _DECODER.decode(text)


def is_same_record(first: bytes, second: bytes) -> bool:
    """Whether two JSON objects differ at most in white space outside strings."""
    return first == second or b"".join(_TOKEN.findall(first)) == b"".join(_TOKEN.findall(second))


def syntax_hint(error: json.JSONDecodeError) -> str:
    """The likely cause of a syntax error, to append to its message. Empty if it is not a common mistake."""
    before = error.doc[: error.pos].rstrip()
    rest = error.doc[error.pos :]
    if not before and not rest:
        return "; the input is empty"
    if rest.startswith("```"):
        return "; remove the Markdown code fence"
    if rest.startswith(("//", "/*", "#")):
        return "; JSON does not allow comments"
    if rest.startswith(("'", "\u2018", "\u2019", "\u201c", "\u201d", "\u201e")):
        return '; JSON strings need straight double quotes (")'
    if (before.endswith(",") and rest.startswith(("}", "]"))) or re.match(r",\s*(?:[}\]]|$)", rest):
        return "; remove the trailing comma"
    if rest.startswith(("True", "False", "None")):
        return "; JSON spells these true, false and null"
    return ""


def unique_members(members: list[tuple[str, Any]]) -> dict[str, Any]:
    """An object from its fields. Without this check, the last of two fields with the same name would count."""
    by_name = dict(members)
    if len(by_name) < len(members):
        twice = Counter(name for name, _ in members).most_common(1)[0][0]
        raise ValueError(f"the field {twice[:40]!r} appears twice")
    return by_name


def _number(text: str) -> int | float:
    """A long whole number is parsed exactly, because a float would round it."""
    near = float(text)
    if not near.is_integer():
        return near
    exact = Decimal(text)
    return int(exact) if exact == int(exact) else near


def _reject_constant(name: str) -> None:
    raise ValueError(f"JSON has no {name}")


# Making a decoder costs as much as parsing a line.
_DECODER: Final = json.JSONDecoder(object_pairs_hook=unique_members, parse_float=_number)
_STRICT_DECODER: Final = json.JSONDecoder(
    object_pairs_hook=unique_members, parse_float=NumberText, parse_int=NumberText, parse_constant=_reject_constant
)
