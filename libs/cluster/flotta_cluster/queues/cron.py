"""When a cron expression fires in a time zone. Pure.

cronsim evaluates the expression, and treats daylight saving time as Debian's cron does. It and the zone data are
imported on first use, because most programs have no schedule.

Invariant: zone rules come only from the tzdata package. A system's files may be outdated, and its "UTC" may be a mount
of the host's local zone.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from datetime import datetime, timedelta, timezone, tzinfo
from functools import cache
from typing import Final

CRON_CHARS_MAX: Final = 200
_DAY_S: Final = 86_400
_SEARCH_S: Final = 50 * 366 * _DAY_S
_FIELDS: Final = "minute, hour, day of month, month and day of week"
_FIELD_SIZES: Final = {"second": 60, "minute": 60, "hour": 24, "day of month": 31, "month": 12, "day of week": 7}
_NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


class ScheduleError(ValueError):
    """A schedule is invalid. The message starts with the name of the field."""


class CronRule:
    """A cron expression in a time zone. Times are in milliseconds since 1970. Ticks fall on whole seconds."""

    def __init__(self, cron: str, zone: str) -> None:
        _check_fields(cron)
        self._cron = cron
        self._zone = load_zone(zone)

    def first_after(self, time_ms: int) -> int:
        """ScheduleError if a field is invalid, or if there is no tick within 50 years."""
        if _is_fixed_time(self._cron.split()):
            return self._first_match_s(time_ms // 1000, self._zone) * 1000
        return self._first_interval_s(time_ms // 1000) * 1000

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

    def _first_interval_s(self, after_s: int) -> int:
        """Evaluates each UTC offset on its own. Given the zone, cronsim misses ticks after a change of half an hour,
        and adds one if midnight is skipped."""
        end_s = after_s + _SEARCH_S
        while after_s < end_s:
            offset = self._offset_at(after_s + 1)
            match_s = self._first_match_s(after_s, offset)
            checked_s = min(match_s, after_s + _DAY_S)
            if self._offset_at(checked_s) != offset:
                after_s = self._last_second_with(offset, after_s + 1, checked_s)
            elif checked_s == match_s:
                return match_s
            else:  # no other offset can bring a match into the days between
                after_s = max(checked_s, match_s - _DAY_S)
        raise self._never_fires()

    def _first_match_s(self, after_s: int, zone: tzinfo) -> int:
        from cronsim import CronSim, CronSimError

        try:
            matches = CronSim(self._cron, datetime.fromtimestamp(after_s, zone))
        except CronSimError as error:
            raise ScheduleError(f"cron is {self._cron!r}: {str(error).lower()}") from None
        for match in matches:
            # In the second pass of a repeated hour, cronsim returns the fixed times of the first pass.
            if match.timestamp() > after_s:
                return int(match.timestamp())
        raise self._never_fires()

    def _offset_at(self, time_s: int) -> timezone:
        return timezone(datetime.fromtimestamp(time_s, self._zone).utcoffset() or timedelta())

    def _last_second_with(self, offset: timezone, start_s: int, end_s: int) -> int:
        seconds = range(start_s, end_s)
        return start_s + bisect_left(seconds, True, key=lambda time_s: self._offset_at(time_s) != offset) - 1

    def _never_fires(self) -> ScheduleError:
        return ScheduleError(f"cron is {self._cron!r}, which never fires")


def normalize_cron(cron: str) -> str:
    """The stored form, which leaders of every release can read."""
    cron = " ".join(cron.split())
    return _NICKNAMES.get(cron.lower(), cron)


def check_steps(cron: str) -> None:
    """ScheduleError if a step of a valid expression exceeds its field, such as `*/90` minutes.

    Only declarations are checked. `CronRule` accepts such a step, so that a stored schedule keeps ticking."""
    for field, (name, size) in zip(reversed(cron.split()), reversed(_FIELD_SIZES.items()), strict=False):
        for step in map(int, re.findall(r"/(\d+)", field)):
            if step > size:
                raise ScheduleError(
                    f"cron is {cron!r}: the {name} has only {size} values, so the step {step} is not an interval. Use "
                    "a larger field, or several schedules: '0 */3 * * *' and '30 1-23/3 * * *' tick every 90 minutes"
                )


def _is_fixed_time(fields: list[str]) -> bool:
    """Debian's rule for the expressions that tick once when the clocks skip or repeat their time."""
    return not any(field.startswith("*") for field in fields[-5:-3])


def _check_fields(cron: str) -> None:
    if len(cron) > CRON_CHARS_MAX:
        raise ScheduleError(f"cron has {len(cron)} characters; the limit is {CRON_CHARS_MAX}")
    fields = cron.split()
    if len(fields) not in (5, 6) or not (cron.isascii() and cron.isprintable()):
        raise ScheduleError(f"cron is {cron!r}; it must have five fields, separated by spaces: {_FIELDS}")
    # With seconds, cronsim would skip or repeat a fixed time when the clocks change.
    if len(fields) == 6 and _is_fixed_time(fields):
        raise ScheduleError(f"cron is {cron!r}; with seconds as a first field, the minute or hour must start with *")


@cache
def load_zone(name: str) -> tzinfo:
    from importlib.resources import files
    from zoneinfo import ZoneInfo

    if name not in _zone_names():
        raise ScheduleError(f"zone is {name!r:.80}; it must be an IANA name that tzdata knows, such as Europe/Oslo")
    with files("tzdata").joinpath("zoneinfo", *name.split("/")).open("rb") as file:
        return ZoneInfo.from_file(file, key=name)


@cache
def _zone_names() -> frozenset[str]:
    from importlib.resources import files

    return frozenset(files("tzdata").joinpath("zones").read_text(encoding="ascii").split())
