"""Long durations as people write them in settings: whole milliseconds, or a whole number with a unit such as `7d`.

Invariant: `parse_duration(duration_text(n)) == n`, if the text has a unit.
"""

from __future__ import annotations

from flotta_runtime.config.addresses import shown

_UNITS = {"d": 86_400_000, "h": 3_600_000, "m": 60_000, "s": 1_000, "ms": 1}
_DIGITS_MAX = 19


def parse_duration(value: object) -> object:
    """Converts a text with a unit to milliseconds; ValueError for an invalid one. Other values are returned unchanged,
    for pydantic to check."""
    if not isinstance(value, str) or not value.strip()[-1:].isalpha():
        return value
    text = value.strip()
    unit = "ms" if text.endswith("ms") else text[-1]
    number = text.removesuffix(unit).rstrip()
    if unit not in _UNITS or not (number.isascii() and number.isdecimal() and len(number) <= _DIGITS_MAX):
        raise ValueError(f"{shown(text)} is not a duration; write a whole number with ms, s, m, h or d, such as 7d")
    return int(number) * _UNITS[unit]


def duration_text(duration_ms: int) -> str:
    """The exact text with the greatest unit; 0 has none."""
    for unit, factor in _UNITS.items():
        if duration_ms and duration_ms % factor == 0:
            return f"{duration_ms // factor}{unit}"
    return str(duration_ms)
