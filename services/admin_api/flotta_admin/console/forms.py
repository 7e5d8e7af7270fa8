"""Parses what users enter in forms, and finds the field that an error is about. Pure."""

from __future__ import annotations

import re
import unicodedata
from typing import Final

from flotta_cluster.errors import InvalidArgument, ServiceError
from flotta_cluster.requests.request_limits import TTL_MS_MAX

KEEP: Final = "keep"
AFTER: Final = "after"
NEVER: Final = "never"
UNITS: Final = {"seconds": 1_000, "minutes": 60_000, "hours": 3_600_000, "days": 86_400_000}


def ttl_of(choice: str, number: str, unit: str, expires_ms: int, now_ms: int) -> int:
    """The `ttl_ms` of a write; 0: the key does not expire. `choice`, `number` and `unit` come from the form.
    `expires_ms`: the current expiry time. Raises InvalidArgument."""
    typed = number.strip()
    if typed and choice != AFTER:
        raise InvalidArgument(f"TTL: you entered {typed!r:.32}. Choose “expire after” to use it, or clear the field.")
    if choice == NEVER or (choice == KEEP and not expires_ms):
        return 0
    if choice == KEEP:
        if expires_ms <= now_ms:  # the new value would be gone at once
            raise InvalidArgument("TTL: this key's expiry time has already passed. Choose no expiry or set a new TTL.")
        return expires_ms - now_ms
    if choice != AFTER or unit not in UNITS:
        raise InvalidArgument("Choose whether the key expires.")
    if not (typed.isascii() and typed.isdigit()) or not int(typed[:20]):
        raise InvalidArgument(f"TTL: {typed!r} is not a positive whole number.")
    ttl_ms = int(typed[:20]) * UNITS[unit]
    if ttl_ms > TTL_MS_MAX:
        raise InvalidArgument(f"TTL: the maximum is {TTL_MS_MAX // UNITS[unit]} {unit}.")
    return ttl_ms


DIGITS_MAX: Final = 18
_BETWEEN_THOUSANDS: Final = re.compile(r"(?<=\d)[,\s](?=\d{3}(?!\d))")


def whole_number(typed: str, least: int, most: int) -> tuple[int, str]:
    """The number, and what is wrong with it, as a sentence; empty if it is valid. A space or a comma may
    stand before each three digits, and nowhere else: `1,5` is not 15."""
    text = _BETWEEN_THOUSANDS.sub("", typed.strip())
    if text.isascii() and text.isdecimal() and len(text) <= DIGITS_MAX and least <= int(text) <= most:
        return int(text), ""
    return least, f"Enter a whole number from {least} to {most}" + (f", not {typed[:32]!r}." if text else ".")


FIELDS: Final = frozenset({"name", "table", "num_shards", "replication_factor", "read_only", "value_bytes_max"})


def field_and_reason(error: ServiceError) -> tuple[str, str]:
    """The field, or an empty text, and the reason, for pages that show it beside the field.

    `num_shards: shard-3 is moving` has the reason `shard-3 is moving`.
    """
    field = error.info.field
    if field not in FIELDS:
        return "", error.message
    return field, error.info.without_field(error.message)


def same_text(typed: str, wanted: str) -> bool:
    """Whether both read the same. A keyboard may write `é` as one character where the name has two."""
    return unicodedata.normalize("NFC", typed.strip()) == unicodedata.normalize("NFC", wanted)
