"""How Flotta prints points in time and durations, and reads every form that it prints. Pure."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Final

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_EPOCH_MS: Final = re.compile(r"[0-9]{13}")
_NAMED_ZONE: Final = re.compile(r"\s*UTC([+-][0-9:]+)?$")
_UNITS_MS: Final = {"d": 86_400_000, "h": 3_600_000, "m": 60_000, "s": 1_000, "ms": 1}
_DURATION: Final = re.compile(r"([0-9]{1,19}) *(ms|s|m|h|d)?")


def format_time(time_ms: int, zone: tzinfo | None = UTC) -> str:
    """Such as `2026-12-24 09:30:00 UTC` or `2026-12-24 10:30:00.250 UTC+01:00`. `zone` None: this machine's."""
    local = (EPOCH + timedelta(milliseconds=time_ms)).astimezone(zone)
    fraction = f".{time_ms % 1000:03}" if time_ms % 1000 else ""
    return f"{local:%Y-%m-%d %H:%M:%S}{fraction} {timezone(local.utcoffset() or timedelta())}"


def parse_time(text: str) -> datetime:
    """Reads the output of `format_time`, ISO 8601, and milliseconds since 1970 as in JSON. The result is naive if the
    text has no zone. ValueError for any other text."""
    text = text.strip()
    if _EPOCH_MS.fullmatch(text):
        return EPOCH + timedelta(milliseconds=int(text))
    if zone := _NAMED_ZONE.search(text):
        local = datetime.fromisoformat(text[: zone.start()])
        return datetime.fromisoformat(local.isoformat() + (zone[1] or "Z"))
    return datetime.fromisoformat(text)


def format_duration(duration_ms: int) -> str:
    """The exact text with the largest unit, such as `90s` or `7d`. 0 has no unit."""
    for unit, unit_ms in _UNITS_MS.items():
        if duration_ms and duration_ms % unit_ms == 0:
            return f"{duration_ms // unit_ms}{unit}"
    return "0"


def parse_duration(text: str) -> int:
    """The milliseconds of a whole number with a unit. Only 0 needs none. ValueError for any other text."""
    match = _DURATION.fullmatch(text.strip())
    if match is None:
        raise ValueError(f"{text!r:.60} is not a duration; write a whole number with ms, s, m, h or d")
    number = int(match[1])
    if number and not match[2]:
        raise ValueError(f"{text!r:.60} needs a unit: ms, s, m, h or d")
    return number * _UNITS_MS[match[2] or "ms"]
