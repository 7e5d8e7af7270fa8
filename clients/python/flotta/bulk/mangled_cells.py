"""Recognises CSV cells that a spreadsheet or pandas has changed because they looked like numbers, and its totals.

Example: a long number such as a bar code becomes 4.00638E+12, so several keys become one.

In a column with an empty cell, pandas turns 5 into 5.0. `whole_number` reads that as 5. `is_float_key` detects it
only with three or more digits before the point, because shorter keys are often versions.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

TOTAL = re.compile(r"\s*(?:(?:grand |sub-?)?total[set]?|sum(?:me|ma)?|(?:ins)?gesamt)\s*(?:[:(*].*)?", re.IGNORECASE)
_DIGIT = re.compile(r"\d")
_ROUNDED = re.compile(r"[+-]?\d(?:[.,]\d+)?[eE]\+\d{2,3}")
_FAILED = re.compile(r"#{3,}|#N/[AD]|#NV|#¡?[A-Z]+(?:/0)?[!?]")  # from a column that is too narrow, or a formula
_FLOAT = re.compile(r"\d{3,}\.0")  # shorter ones are often versions, such as 1.0
_WHOLE = re.compile(r"\s*(\d{1,19})(?:[.,]0{1,2})?\s*", re.ASCII)  # three zeros would be thousands


def is_mangled(text: str) -> bool:
    """Whether a spreadsheet may have put this text in place of another."""
    return _may_be_mangled(text) and bool(_ROUNDED.fullmatch(text) or _FAILED.fullmatch(text))


def mangled_cells(cells: Sequence[str]) -> list[str]:
    return list(filter(is_mangled, cells)) if _may_be_mangled("".join(cells)) else []


def _may_be_mangled(text: str) -> bool:
    """Decides the usual case without the slow patterns."""
    return "+" in text or "#" in text


def is_total(cells: Sequence[str]) -> bool:
    """Whether the row has a label such as "Total" and a number. A list of words may contain that word."""
    return bool(TOTAL.fullmatch(cells[0])) and any(_DIGIT.search(cell) for cell in cells[1:])


def is_float_key(key: str) -> bool:
    """Whether pandas may have added `.0` to this key."""
    return key.endswith(".0") and bool(_FLOAT.fullmatch(key))


def whole_number(text: str) -> int | None:
    """The number in a cell with up to 19 digits; None for any other text, such as a number with a sign or exponent."""
    match = _WHOLE.fullmatch(text)
    return int(match[1]) if match else None
