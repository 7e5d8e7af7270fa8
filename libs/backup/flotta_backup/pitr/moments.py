"""Moments as people write and read them. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone, tzinfo

from flotta_cluster.errors import InvalidArgument

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_END_MS = (datetime(9000, 1, 1, tzinfo=UTC) - _EPOCH) // timedelta(milliseconds=1)


@dataclass(frozen=True, slots=True)
class Moment:
    """A moment, and the time zone of whoever named it."""

    ms: int
    zone: tzinfo = UTC

    def __str__(self) -> str:
        """Such as `2026-12-24 09:30:00 UTC`."""
        return f"{_text(self.ms, self.zone)} {datetime.fromtimestamp(0, self.zone).tzname()}"

    def beside(self, ms: int, *, up: bool = False) -> str:
        """Another moment in whole seconds, without its date if that is the same. `up`: rounded up."""
        ms = ms + 999 if up else ms
        day, other = _text(self.ms, self.zone)[:10], _text(ms - ms % 1000, self.zone)
        return other[11:] if other.startswith(day) else other

    @property
    def stamp(self) -> str:
        """For names of files, such as `20261224T093000Z`."""
        text = _text(self.ms, UTC)
        return "".join(character for character in text.replace(" ", "T") if character not in "-:.") + "Z"


def parse_moment(text: str) -> Moment:
    """InvalidArgument for a text that is not a time with its zone."""
    try:
        found = datetime.fromisoformat(text)
        if found.tzinfo is None:
            raise InvalidArgument(f"until: {text!r:.100} lacks its time zone: add Z, or an offset such as +01:00")
        ms = (found - _EPOCH) // timedelta(milliseconds=1)
    except (ValueError, OverflowError) as error:
        raise InvalidArgument(f"until: {text!r:.100} is not a time such as 2026-12-24T09:30:00Z") from error
    if not 0 <= ms < _END_MS:
        raise InvalidArgument(f"until: {text!r:.100} is not between the years 1970 and 9000")
    return Moment(ms, timezone(found.utcoffset() or timedelta()))


def _text(ms: int, zone: tzinfo) -> str:
    moment = (_EPOCH + timedelta(milliseconds=ms)).astimezone(zone)
    return f"{moment:%Y-%m-%d %H:%M:%S}" + (f".{ms % 1000:03}" if ms % 1000 else "")
