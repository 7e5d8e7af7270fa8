"""When a cron expression fires in a time zone. Pure.

cronsim evaluates the expression, and treats daylight saving time as Debian's cron does. It and the zone data are
imported on first use, because most programs have no schedule.
"""

from __future__ import annotations

from datetime import datetime, tzinfo
from functools import cache
from typing import Final

CRON_CHARS_MAX: Final = 200
_FIELDS: Final = "minute, hour, day of month, month and day of week"


class ScheduleError(ValueError):
    """A schedule is invalid. The message starts with the name of the field."""


class CronRule:
    """Times are in milliseconds since 1970. Ticks fall on whole seconds."""

    def __init__(self, cron: str, zone: str) -> None:
        _check_fields(cron)
        self._cron = cron
        self._zone = _load_zone(zone)

    def first_after(self, time_ms: int) -> int:
        """ScheduleError if a field is invalid, or if there is no tick within 50 years."""
        from cronsim import CronSim, CronSimError

        try:
            ticks = CronSim(self._cron, datetime.fromtimestamp(time_ms // 1000, self._zone))
        except CronSimError as error:
            raise ScheduleError(f"cron is {self._cron!r}: {str(error).lower()}") from None
        for tick in ticks:
            tick_ms = int(tick.timestamp()) * 1000
            # In the second pass of a repeated hour, cronsim returns the fixed times of the first pass.
            if tick_ms > time_ms:
                return tick_ms
        raise ScheduleError(f"cron is {self._cron!r}, which never fires")

    def last_between(self, tick_ms: int, end_ms: int) -> int:
        """The last tick up to `end_ms`, given an earlier one. It bisects, because there may be millions."""
        while tick_ms < end_ms:
            middle_ms = (tick_ms + end_ms) // 2
            following_ms = self.first_after(middle_ms)
            if following_ms <= end_ms:
                tick_ms = following_ms
            else:
                end_ms = middle_ms
        return tick_ms


def _check_fields(cron: str) -> None:
    if len(cron) > CRON_CHARS_MAX:
        raise ScheduleError(f"cron has {len(cron)} characters; the limit is {CRON_CHARS_MAX}")
    fields = cron.split()
    if len(fields) not in (5, 6) or not (cron.isascii() and cron.isprintable()):
        raise ScheduleError(f"cron is {cron!r}; it must have five fields, separated by spaces: {_FIELDS}")
    # With seconds, cronsim would skip or repeat a fixed time when the clocks change.
    if len(fields) == 6 and not any(field.startswith("*") for field in fields[1:3]):
        raise ScheduleError(f"cron is {cron!r}; with seconds as a first field, the minute or hour must start with *")


def _load_zone(name: str) -> tzinfo:
    from zoneinfo import ZoneInfo

    if name not in _zone_names():
        raise ScheduleError(f"zone is {name!r:.80}; it must be an IANA name, such as UTC or Europe/Oslo")
    return ZoneInfo(name)


@cache
def _zone_names() -> frozenset[str]:
    """`ZoneInfo` also accepts names that depend on the machine, such as `localtime`, or `utc` on macOS."""
    from importlib.resources import files

    return frozenset(files("tzdata").joinpath("zones").read_text(encoding="ascii").split())
