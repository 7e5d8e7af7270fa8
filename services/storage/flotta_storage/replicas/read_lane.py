"""A read lane: a view of a shard that many reads share, until the replica changes. Pure.

The native code reads its fields (`_ReadLane` in `flotta_native.pyi`), and uses it only while `version` is the
machine's.

Invariant: a lane remembers only what follows from its state. It never remembers the time.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from flotta_storage.core.keys import DATA_PREFIX, expiry_bounds, split_expiry_key
from flotta_storage.replicas.read_gate import ShardView
from flotta_storage.replicas.stamps import StampSource

EXPIRY_LOOKAHEAD_MS: Final = 1_000  # a longer search would pass the tombstones of more TTLs that were replaced


class ReadLane(ShardView):
    """A view of a shard that many reads share until the replica changes."""

    __slots__ = ("_first_expiry_ms", "_searched_until_ms", "_weak_lanes", "applied", "version")

    def __init__(self, view: ShardView, clock: StampSource | None) -> None:
        """A lane for the state of a live view. `clock` is that of STRONG reads."""
        super().__init__(view.replica, view.state, clock, view.checks_locks)
        machine = view.replica.machine
        self.version = machine.version
        self.applied = machine.applied_index()
        self._weak_lanes: dict[bool, ReadLane] = {}
        self._first_expiry_ms: int | None = None
        self._searched_until_ms = -1

    def wall_ms(self) -> int:
        return 0 if self._stamp_ms is None else self._stamp_ms(self.replica)

    def for_weak_reads(self, *, passes_locks: bool) -> ReadLane:
        """A lane with this one's state, in which group time alone expires rows."""
        if passes_locks not in self._weak_lanes:
            view = ShardView(self.replica, self.state, None, self.checks_locks and not passes_locks)
            self._weak_lanes[passes_locks] = ReadLane(view, None)
        return self._weak_lanes[passes_locks]

    def blocks_gets(self, stored_keys: Sequence[bytes]) -> bool:
        """Whether one of the keys is locked, or is about to be written under a reservation."""
        keys = [key.removeprefix(DATA_PREFIX) for key in stored_keys]
        holds = self.replica.holds
        if holds.committing and any(map(holds.committers_of, keys)):
            return True
        return self.checks_locks and any(self.writers_of(keys))

    def may_have_expired_rows(self) -> bool:
        """Whether the expiry index lists a row that has expired by group time or by the clock."""
        now_ms = max(self.group_ms, self.wall_ms())
        if self._first_expiry_ms is None and self._searched_until_ms < now_ms:
            until_ms = now_ms + EXPIRY_LOOKAHEAD_MS
            entries = self.replica.machine.view().stream(*expiry_bounds(until_ms), reverse=False)
            self._first_expiry_ms = next((split_expiry_key(key)[0] for key, _ in entries), None)
            self._searched_until_ms = until_ms
        return self._first_expiry_ms is not None and self._first_expiry_ms <= now_ms
