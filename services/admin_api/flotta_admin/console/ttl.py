"""The TTL of an edited key. Pure."""

from __future__ import annotations

from typing import Final

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.requests.request_limits import TTL_MS_MAX

KEEP: Final = "keep"
AFTER: Final = "after"
NEVER: Final = "never"
UNITS: Final = {"seconds": 1_000, "minutes": 60_000, "hours": 3_600_000, "days": 86_400_000}


def ttl_of(choice: str, number: str, unit: str, expires_ms: int, now_ms: int) -> int:
    """The `ttl_ms` of a write; 0: the key does not expire. `choice`, `number` and `unit` come from the form.
    `expires_ms`: when the key expires until now. Raises InvalidArgument."""
    if choice == NEVER or (choice == KEEP and not expires_ms):
        return 0
    if choice == KEEP:
        if expires_ms <= now_ms:  # the new value would be gone at once
            raise InvalidArgument("TTL: this key's expiry time has already passed. Choose no expiry or set a new TTL.")
        return expires_ms - now_ms
    if choice != AFTER or unit not in UNITS:
        raise InvalidArgument("Choose whether the key expires.")
    typed = number.strip()
    if not (typed.isascii() and typed.isdigit()) or not int(typed[:20]):
        raise InvalidArgument(f"TTL: {typed!r} is not a positive whole number.")
    ttl_ms = int(typed[:20]) * UNITS[unit]
    if ttl_ms > TTL_MS_MAX:
        raise InvalidArgument(f"TTL: the maximum is {TTL_MS_MAX // UNITS[unit]} {unit}.")
    return ttl_ms
