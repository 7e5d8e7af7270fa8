"""The expiry times of records: a column's time plus a TTL. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime, timedelta, tzinfo
from typing import Final

from flotta_cluster.requests.request_limits import EXPIRE_AT_MS_MAX
from flotta_cluster.times import EPOCH, format_time

from flotta.bulk.fields import BadInput
from flotta.bulk.records.options import RecordOptions

# Neither range has a date that is written as a number, such as 20261224 or 20261224093000.
_SECONDS: Final = (10**8, EXPIRE_AT_MS_MAX // 1000)
_MILLISECONDS: Final = (10**11, EXPIRE_AT_MS_MAX)
# Longer than a date. `fromisoformat` takes any character as the separator, so it would read 1801011012345 as in 1801.
_NUMBER: Final = re.compile(r"[0-9]{9,}(\.[0-9]+)?")


def expiry_fields(values: Sequence[str], places: Sequence[int], unit: str, options: RecordOptions) -> list[list[int]]:
    """The fields of `Row` after its value, for records with these JSON objects."""
    if not options.expire_from:
        return [[options.ttl_ms] * len(values)] if options.ttl_ms else []
    times = []
    for value, place in zip(values, places, strict=True):
        cell = json.loads(value, parse_int=float).get(options.expire_from)  # an int may have too many digits
        try:
            times.append(_expiry_ms(cell, options))
        except ValueError as error:
            raise BadInput(f"{unit} {place}: {options.expire_from!r:.60} of --expire-from {error}") from None
    return [[0] * len(values), times]


def _expiry_ms(cell: object, options: RecordOptions) -> int:
    """ValueError has the end of a sentence about the cell."""
    if cell is None:
        raise ValueError("is missing or null; every record needs a time there")
    expiry_ms = _time_ms(cell, options.zone) + options.ttl_ms
    if expiry_ms > EXPIRE_AT_MS_MAX:
        raise ValueError(f"gives an expiry time after {format_time(EXPIRE_AT_MS_MAX)}, the limit")
    return max(1, expiry_ms)  # 0 would mean never


def _time_ms(cell: object, zone: tzinfo | None) -> int:
    if isinstance(cell, str) and _NUMBER.fullmatch(cell):
        cell = float(cell)
    if isinstance(cell, float):
        if _SECONDS[0] <= cell <= _SECONDS[1]:
            return round(cell * 1000)
        if _MILLISECONDS[0] <= cell <= _MILLISECONDS[1]:
            return round(cell)
        raise ValueError(f"is {cell:.0f}, which is not seconds or milliseconds since 1970; --type sets a time format")
    moment = None
    if isinstance(cell, str):
        with suppress(ValueError):
            moment = datetime.fromisoformat(cell)
    if moment is None:
        raise ValueError(f"is {cell!r:.40}, which is not a time; write ISO 8601, or set a time format with --type")
    if moment.tzinfo is None and zone is None:
        raise ValueError(f"is {cell!r}, which has no time zone; name one with --zone")
    return (moment.replace(tzinfo=moment.tzinfo or zone) - EPOCH) // timedelta(milliseconds=1)
