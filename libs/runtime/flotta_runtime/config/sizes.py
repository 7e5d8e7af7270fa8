"""Sizes as people write them: whole bytes, or a whole number with a unit such as `512MiB`.

Invariant: `parse_size(size_text(n)) == n`.
"""

from __future__ import annotations

from flotta_runtime.config.addresses import shown

_UNITS = {"TiB": 1 << 40, "GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10}
_DIGITS_MAX = 15


def parse_size(value: object) -> object:
    """Converts a text with a unit to bytes. Other values are returned unchanged, for pydantic to check."""
    if not isinstance(value, str) or not value.strip()[-1:].isalpha():
        return value
    text = value.strip()
    number = text[:-3].rstrip()
    unit = text[-3:]
    if unit not in _UNITS or not (number.isascii() and number.isdecimal() and len(number) <= _DIGITS_MAX):
        raise ValueError(
            f"{shown(text)} is not a size; write a number of bytes, or a whole number with KiB, MiB, GiB or TiB"
        )
    return int(number) * _UNITS[unit]


def size_text(size_bytes: int) -> str:
    """The shortest exact text."""
    for unit, factor in _UNITS.items():
        if size_bytes and size_bytes % factor == 0:
            return f"{size_bytes // factor}{unit}"
    return str(size_bytes)
