"""Numbers as people type them. Pure."""

from __future__ import annotations

import re
from typing import Final

DIGITS_MAX: Final = 18
_BETWEEN_THOUSANDS: Final = re.compile(r"(?<=\d)[,\s](?=\d{3}(?!\d))")


def whole_number(typed: str, least: int, most: int) -> tuple[int, str]:
    """The number, and what is wrong with it, as a sentence; empty if it is valid. A space or a comma may
    stand before each three digits, and nowhere else: `1,5` is not 15."""
    text = _BETWEEN_THOUSANDS.sub("", typed.strip())
    if text.isascii() and text.isdecimal() and len(text) <= DIGITS_MAX and least <= int(text) <= most:
        return int(text), ""
    return least, f"Enter a whole number from {least} to {most}" + (f", not {typed[:32]!r}." if text else ".")
