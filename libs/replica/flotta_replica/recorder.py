"""The recorder of a machine, which is notified of everything that its entries change, and its follower, which gets the
rows that it writes.

The recorder is notified in the same step, right after the engine's write. So a change that it knows can be read, and no
change is missing that can be read. Invariant: the machine works the same with and without a recorder.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from flotta_replica.view import Row


class WriteFollower(Protocol):
    def wrote(self, puts: Sequence[Row], deletes: Sequence[bytes], cleared: Sequence[tuple[bytes, bytes]]) -> None:
        """The engine has taken this write (`Engine.write`)."""


class Recorder(Protocol):
    def applied(self, notes: Sequence[Any]) -> None:
        """Entries were applied by the handlers of their commands. `notes`: what these gave to `Overlay.note`, in the
        order of the entries."""

    def applied_in_bulk(self, revision: int, now_ms: int, payloads: Sequence[bytes], results: Sequence[Any]) -> None:
        """Entries were applied by a bulk handler, with these results. `revision`: that of the first one. `now_ms`: the
        group time before it."""

    def replaced(self) -> None:
        """A snapshot has replaced all rows."""
