"""The notice about replaced files that a running process cannot use. Pure."""

from __future__ import annotations

from typing import Final

REASON_CHARS_MAX: Final = 500  # leaves room for the advice within a notice's limit


def rejection_notices(kind: str, what: str, reason: str) -> dict[str, str]:
    """By kind of notice. Empty without a reason."""
    text = f"rejected its new {what}: {reason[:REASON_CHARS_MAX]}; the process cannot restart until you correct this"
    return {kind: text} if reason else {}
