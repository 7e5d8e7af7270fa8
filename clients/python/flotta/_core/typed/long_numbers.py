"""JSON numbers with more digits than a float holds. Decoding rounds 647083212.57442331 to 647083212.5744233. Pure."""

from __future__ import annotations

import json
import re
from decimal import Context, Decimal, InvalidOperation
from typing import Any

from flotta._core.typed.json_trees import format_tree

_LONG_NUMBER = re.compile(rb'(?:^|[:,\[])\s*"?(-?(?:[0-9.]{16,}(?:[eE][+-]?[0-9]+)?|[0-9.]+[eE][+-]?[0-9]{3,}))')
"""A float holds any other number."""
_SHAPES = bytes.maketrans(b"123456789.E+", b"0000000000e-")
_DECIMAL = re.compile(r"-?[0-9]+(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?")


def number_in(tree: Any) -> str:
    """The text of a number, or of a string that holds one, as for a Decimal. Otherwise empty."""
    text = format_tree(tree).strip('"')
    return text if _DECIMAL.fullmatch(text) or text in ("Infinity", "-Infinity") else ""


def is_rounded(stored: Any, known: Any) -> bool:
    """Whether two trees are different numbers with the same nearest float."""
    if not (before := number_in(stored)) or not (after := number_in(known)):
        return False
    return float(before) == float(after) and _exact(before) != _exact(after)


def may_round(data: bytes) -> bool:
    """False if a float keeps every number of this JSON text."""
    shape = data.translate(_SHAPES)  # far quicker than the pattern, which few rows need
    if b"0" * 16 not in shape and b"0e000" not in shape and b"0e-000" not in shape:
        return False
    numbers = filter(_DECIMAL.fullmatch, map(bytes.decode, _LONG_NUMBER.findall(data)))
    return any(_exact(number) != Decimal(repr(float(number))) for number in numbers)


def fits_float(number: str) -> bool:
    """Whether the number is a float's. That includes 0.10000000000000001, which is how C prints the float 0.1."""
    exact = _exact(number)
    if isinstance(exact, str):
        return False
    nearest = float(number)
    printed = Context(prec=len(exact.as_tuple().digits)).create_decimal_from_float(nearest)
    return exact in (Decimal(repr(nearest)), printed)


def has_same_digits(old: bytes, new: bytes) -> bool:
    """Whether two JSON texts are equal if their numbers are not rounded."""
    return bool(json.loads(old.decode(), parse_float=_exact) == json.loads(new.decode(), parse_float=_exact))


def _exact(number: str) -> Decimal | str:
    """Equal only for equal numbers."""
    try:
        return Decimal(number)
    except InvalidOperation:  # the exponent has more than 18 digits
        return number
