"""Checks the sizes in requests that only Python serves. An error names the field and the limit. Gets, writes, scans and
transactions have native checks (`flotta_runtime/checks`). Pure."""

from __future__ import annotations

from dataclasses import dataclass

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, PayloadTooLarge
from flotta_cluster.requests.request_limits import TTL_MS_MAX, VALUE_BYTES_MAX

NAME_BYTES_MAX = 256  # for names of tenants and principals


@dataclass(frozen=True, slots=True)
class RequestLimits:
    """Size limits that a deployment may configure; the fixed ones are in `request_limits.py`."""

    value_bytes_max: int = VALUE_BYTES_MAX


def check_size(field: str, size: int, limit: int, subject: str = "") -> None:
    """Raise InvalidArgument if `field` has too many bytes. `subject` replaces its name in the message."""
    if size > limit:
        info = ErrorInfo(ErrorReason.TOO_LONG, field, size, limit)
        raise InvalidArgument(f"{subject or field} is {size} bytes long; the limit is {limit}", info)


def check_value_size(field: str, size: int, limit: int) -> None:
    """Raise PayloadTooLarge if the value in `field` has too many bytes."""
    if size > limit:
        info = ErrorInfo(ErrorReason.VALUE_TOO_LARGE, field, size, limit)
        raise PayloadTooLarge(f"{field} is {size} bytes long; the limit is {limit}", info)


def check_batch(field: str, count: int, size: int, count_max: int, size_max: int) -> None:
    """Raise InvalidArgument if `field` has too many entries, or PayloadTooLarge if it has too many bytes."""
    if count > count_max:
        info = ErrorInfo(ErrorReason.TOO_MANY_ITEMS, field, count, count_max)
        raise InvalidArgument(f"{field} has {count} entries; the limit is {count_max}", info)
    if size > size_max:
        info = ErrorInfo(ErrorReason.REQUEST_TOO_LARGE, field, size, size_max)
        raise PayloadTooLarge(f"{field} has {size} bytes; the limit is {size_max}", info)


def check_ttl(field: str, ttl_ms: int) -> None:
    if ttl_ms > TTL_MS_MAX:
        info = ErrorInfo(ErrorReason.NUMBER_TOO_LARGE, field, ttl_ms, TTL_MS_MAX)
        raise InvalidArgument(f"{field} is {ttl_ms}; the limit is {TTL_MS_MAX}", info)
