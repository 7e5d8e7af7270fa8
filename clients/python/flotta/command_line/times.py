"""Parses and formats timestamps for the command line."""

from __future__ import annotations

import re
from datetime import datetime, timedelta

from flotta_cluster.times import format_time, parse_time

from flotta.command_line.support import Exit, duration_ms, fail

_AGO = re.compile(r"(\S+)\s+ago")
_PAST_HINT = "for example: '2026-12-24 09:30', '2026-12-24T08:30:00Z' or '10m ago'"


def iso_time(text: str, flag: str, now: datetime, syntax_hint: str = _PAST_HINT) -> str:
    """The time with its offset from UTC, as `2026-12-24T09:30:00+01:00`. A time without a zone is that of this
    terminal; one that its clocks skip or repeat is refused. `10m ago` counts back from `now`."""
    if match := _AGO.fullmatch(text.strip()):
        try:
            return _iso(now - timedelta(milliseconds=duration_ms(match[1], flag)))
        except OverflowError:
            fail(f"{flag} {text!r} is too long ago", Exit.USAGE, "for example: '10m ago'")
    try:
        parsed = parse_time(text)
        if parsed.tzinfo is not None:
            return _iso(parsed)
        first = parsed.astimezone()
        second = parsed.replace(fold=1).astimezone()
    except (ValueError, OverflowError, OSError):
        fail(f"{flag} {text!r} is not a time", Exit.USAGE, syntax_hint)
    if first.utcoffset() != second.utcoffset():  # the clocks were changed
        problem = "occurs twice" if first.replace(tzinfo=None) == parsed else "does not exist"
        hint = f"add its offset from UTC: {_iso(first)} or {_iso(second)}"
        fail(f"{flag} {text!r} {problem} in this time zone", Exit.USAGE, hint)
    return _iso(first)


def local_time(time_ms: int) -> str:
    """In whole seconds and in the zone of this terminal, as `--until` accepts it anywhere."""
    return format_time(time_ms // 1000 * 1000, None)


def _iso(parsed: datetime) -> str:
    whole = parsed.microsecond == 0
    return parsed.isoformat(timespec="seconds" if whole else "milliseconds").replace("+00:00", "Z")
