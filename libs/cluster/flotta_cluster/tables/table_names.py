"""Which names a table may have: printable text that fits into a URL, without spaces around it."""

from __future__ import annotations

from typing import Final

TABLE_NAME_CHARS_MAX: Final = 200
_SHOWN_MAX: Final = 64


def table_name_fault(name: str) -> str:
    """Why this is no valid name for a table, as the end of a sentence; empty if it is valid."""
    if not name:
        return "must not be empty"
    if len(name) > TABLE_NAME_CHARS_MAX:
        return f"must be at most {TABLE_NAME_CHARS_MAX} characters, not {len(name)}"
    if not name.isprintable() or "/" in name or name != name.strip() or name in (".", ".."):
        return f"must be printable text without '/' and without spaces around it, not {name[:_SHOWN_MAX]!r}"
    return ""
