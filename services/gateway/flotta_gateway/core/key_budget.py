"""The token bucket from which the watches of a credential take their keys."""

from __future__ import annotations


class KeyBudget:
    """Refills by `per_second` keys each second, and holds one second's worth. It can go into debt. The debt is kept in
    keys, so a raised limit repays it sooner."""

    __slots__ = ("_at_ms", "_used", "per_second")

    def __init__(self, per_second: int) -> None:
        self.per_second = per_second
        self._used = 0.0
        self._at_ms = 0.0

    def available(self, now_ms: float) -> float:
        """The keys that may be sent now; negative while in debt."""
        self._used = max(self._used - (now_ms - self._at_ms) * self.per_second / 1000, 0.0)
        self._at_ms = now_ms
        return self.per_second - self._used

    def charge(self, keys: int, now_ms: float) -> None:
        self.available(now_ms)
        self._used += keys
