"""Identifies the caller on whose behalf a process acts, so that the coordinators can log it.

The admin service and the gateways know their callers. Each request that they send to another process of the cluster
names the caller, in metadata alongside the internal token. Releases without this ignore it.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextvars import ContextVar
from typing import Final

HEADER: Final = "x-flotta-by"
CHARS_MAX: Final = 160  # fits "credential " and the longest name

REQUESTED_BY: Final[ContextVar[str]] = ContextVar("ordered_by", default="")
"""The caller whose order the current task carries out, as in "credential ann"; empty: none, or an unknown one. Tasks
that it starts inherit it."""


def author_metadata() -> tuple[tuple[str, str], ...]:
    """The metadata that names the caller; empty if there is none."""
    by = REQUESTED_BY.get()
    return ((HEADER, by),) if by else ()


def author_of(metadata: Iterable[tuple[str, str | bytes]] | None) -> str:
    """The caller that the metadata of a request names. The text is short and printable ASCII, whatever was sent: a
    follower passes it on to the leader, and gRPC sends no other metadata."""
    for name, value in metadata or ():
        if name == HEADER:
            text = value.decode("ascii", "ignore") if isinstance(value, bytes) else value
            return "".join(char for char in text[:CHARS_MAX] if " " <= char <= "~")
    return ""
