"""How long a key lives after somebody has edited it. Pure."""

from __future__ import annotations

from typing import Final

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.requests.request_limits import TTL_MS_MAX

KEEP: Final = "keep"
AFTER: Final = "after"
NEVER: Final = "never"
UNITS: Final = {"seconds": 1_000, "minutes": 60_000, "hours": 3_600_000, "days": 86_400_000}


def ttl_of(choice: str, number: str, unit: str, expires_ms: int, now_ms: int) -> int:
    """The `ttl_ms` of a write; 0: the key does not expire. `choice`, `number` and `unit` are as somebody has chosen and
    typed them. `expires_ms`: when the key expires until now. Raises InvalidArgument."""
    if choice == NEVER or (choice == KEEP and not expires_ms):
        return 0
    if choice == KEEP:
        if expires_ms <= now_ms:  # the new value would be gone at once
            raise InvalidArgument("Expires: the moment when this key was to expire has passed. Choose never, or after.")
        return expires_ms - now_ms
    if choice != AFTER or unit not in UNITS:
        raise InvalidArgument("Choose whether the key expires.")
    typed = number.strip()
    if not (typed.isascii() and typed.isdigit()) or not int(typed[:20]):
        raise InvalidArgument(f"Expires after: {typed!r} is no whole number above 0.")
    ttl_ms = int(typed[:20]) * UNITS[unit]
    if ttl_ms > TTL_MS_MAX:
        raise InvalidArgument(f"Expires after: at most {TTL_MS_MAX // UNITS[unit]} {unit} are possible.")
    return ttl_ms
