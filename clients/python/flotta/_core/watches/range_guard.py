"""Keeps a program from following a change's `rows` and missing its deleted ranges. Pure."""

from __future__ import annotations

from dataclasses import replace

from flotta.changes import Change
from flotta.errors import InvalidArgumentError
from flotta.models import V


def guarded(change: Change[V]) -> Change[V]:
    """The change to give to a program. Its `rows` raises until `cleared` has been read."""
    if not change.cleared:
        return change
    copy = replace(change, _withheld=change, _rows_error=_unread_ranges_error)
    object.__delattr__(copy, "cleared")
    object.__delattr__(copy, "rows")
    return copy


def _unread_ranges_error() -> InvalidArgumentError:
    return InvalidArgumentError(
        "this change deleted ranges of keys, which `rows` does not list. Handle `change.cleared` before you read"
        " `change.rows`, or call `change.update(copy)`. For only the rows that were written, read `change.entries`"
    )
