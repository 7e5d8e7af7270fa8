"""Reasons in words."""

from __future__ import annotations

from flotta_cluster.errors import ServiceError


def reason(error: BaseException) -> str:
    """Of a group: the first."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    if isinstance(error, ServiceError):
        return error.message
    if isinstance(error, OSError) and error.strerror:
        return f"{error.strerror}: {error.filename}" if error.filename else error.strerror
    return str(error) or type(error).__name__
