"""W3C trace context: the headers that connect the work of several processes to one trace. Pure."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

_FORM: Final = re.compile(r"([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-.*)?")
_SAMPLED: Final = 1
STATE_CHARS_MAX: Final = 512  # the standard asks that at least this much is passed on
_STATE_MEMBER_CHARS: Final = 128


@dataclass(frozen=True, slots=True)
class TraceContext:
    """A span and its trace, by their ids in hexadecimal."""

    trace_id: str
    span_id: str
    sampled: bool


def parse(text: str) -> TraceContext | None:
    """None for a malformed trace context; the standard then lets the request proceed without one."""
    match = _FORM.fullmatch(text)
    if match is None:
        return None
    version, trace_id, span_id, flags, more = match.groups()
    if version == "ff" or (version == "00" and more) or not trace_id.strip("0") or not span_id.strip("0"):
        return None
    return TraceContext(trace_id, span_id, bool(int(flags, 16) & _SAMPLED))


def bounded_state(text: str) -> str:
    """Shorten a `tracestate` to `STATE_CHARS_MAX`.

    A longer one loses all its large members, and then its last ones until it fits.
    """
    if len(text) <= STATE_CHARS_MAX:
        return text
    members = [member for member in text.split(",") if len(member) <= _STATE_MEMBER_CHARS]
    while len(",".join(members)) > STATE_CHARS_MAX:
        members.pop()
    return ",".join(members)
