"""The values that a read may find under each key, from the writes that were sent and their answers.

A writer knows the outcome of its last write to a key before it writes the key again. A write with an unknown outcome
may still be carried out later, so its value is allowed from then on.
"""

from __future__ import annotations

from dataclasses import dataclass, field

CLOCK_S = 1.0  # the clocks of the nodes and of this process may differ by this much


@dataclass(frozen=True, slots=True)
class Written:
    """The last acknowledged write; `value` None: a delete. Times are in seconds."""

    value: bytes | None
    began: float
    ended: float


@dataclass
class Ledger:
    """`ttl_s`: the TTL of every value; 0: none."""

    ttl_s: float = 0.0
    _last: dict[bytes, Written] = field(default_factory=dict)
    _unknown: dict[bytes, set[bytes | None]] = field(default_factory=dict)

    def acknowledged(self, key: bytes, value: bytes | None, began: float, ended: float) -> None:
        self._last[key] = Written(value, began, ended)

    def unknown(self, key: bytes, value: bytes | None) -> None:
        self._unknown.setdefault(key, set()).add(value)

    def keys(self) -> list[bytes]:
        return [*self._last]

    def objection(self, key: bytes, found: bytes | None, asked: float, answered: float) -> str:
        """Why a read between these times must not find this value; empty if it may."""
        last, possible = self._last.get(key, Written(None, 0, 0)), self._unknown.get(key, set())
        if found in possible or (found is None and possible and self.ttl_s):
            return ""
        if found != last.value and found is not None:
            return "a value that is not the last acknowledged one"
        if last.value is None or not self.ttl_s:
            return "" if found == last.value else "an acknowledged write is lost"
        if found is None:
            return (
                "" if answered > last.began + self.ttl_s - CLOCK_S else "an acknowledged write is lost before its TTL"
            )
        return "a value is shown after its TTL" if asked > last.ended + self.ttl_s + CLOCK_S else ""
