"""The blocking client's counterpart of `flotta._async.scheduling.admission`. Both are written by hand.

It admits every call at once: a thread makes one call at a time, so the program's threads already bound the open calls.
"""

from __future__ import annotations

from typing import Any

from flotta._core.requests.attempts import Attempts
from flotta._core.requests.flow_window import FlowKey


class Admission:
    waiting = 0

    def admit(self, key: FlowKey, attempts: Attempts, line: str = "") -> None:
        """Return at once."""

    def take_place(self, key: FlowKey, *, has_begun: bool) -> object:
        return None

    def leave(self, place: object, reply: Any) -> None:
        """No request has a place."""

    def vacate(self, place: object) -> None:
        """No request has a place."""
