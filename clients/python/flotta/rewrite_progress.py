"""The progress and the result of `Table.rewrite`."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class RewriteProgress:
    """What one call of `Table.rewrite` has done so far."""

    scanned: int = 0
    """The number of rows read, without those of queues."""
    changed: int = 0
    """The number of rows written, or that a dry run would write."""
    failed: int = 0
    """The number of rows left as they were because of an error."""
    next_key: bytes = b"\0"
    """Every row before this key is done or has failed. Pass it as `start` to resume."""
