"""How Flotta prints a point in time, and reads every form that it prints. Pure."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Final

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_EPOCH_MS: Final = re.compile(r"[0-9]{13}")
_NAMED_ZONE: Final = re.compile(r"\s*UTC([+-][0-9:]+)?$")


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
