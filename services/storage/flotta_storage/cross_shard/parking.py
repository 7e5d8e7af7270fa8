"""Requests that wait for locks.

Invariants: each waiter is called back once, outside of a turn: when it is free, at its deadline, or when its replica is
gone. New prepares that touch the claim of a waiter get a conflict, so it cannot starve.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from flotta_consensus.api import StateDamaged

from flotta_storage.core.key_locks import Footprint, blocker
from flotta_storage.replicas.replica_table import Replica, ReplicaTable

WAITERS_MAX: Final = 1_000  # of one shard
LOOK_EVERY_S: Final = 0.05

Done = Callable[[int], None]
"""Takes the vote of the part that is still in the way. 0: none is. Below 0: the wait has ended for another reason."""


@dataclass(slots=True, eq=False)
class _Waiter:
    vote: int  # `blocker` is asked again when this part is finished
    blocker: Callable[[], int]
    until_ms: int
    done: Done
    claim: Footprint | None


class Parking:
    """The waiting requests of a node. `now_ms` is the clock of their deadlines."""

    def __init__(self, replicas: ReplicaTable, now_ms: Callable[[], int]) -> None:
        self._replicas = replicas
        self._now_ms = now_ms
        self._waiting: dict[Replica, list[_Waiter]] = {}
        self._changed: set[Replica] = set()
        self._timer: asyncio.TimerHandle | None = None
        replicas.ledger_watchers.append(self._look_soon)

    def __len__(self) -> int:
        return sum(map(len, self._waiting.values()))

    def until_unlocked(self, replica: Replica, wanted: Footprint, until_ms: int, done: Done) -> None:
        """Wait until no lock blocks the footprint."""
        replica.holds.close_lane()  # a lane would not look at the claim
        self._add(replica, lambda: blocker(replica.machine.view(), replica.ledger(), wanted), until_ms, done, wanted)

    def until_finished(self, replica: Replica, vote: int, until_ms: int, done: Done) -> None:
        """Wait for one part."""
        self._add(replica, lambda: vote if replica.ledger().part_at(vote) else 0, until_ms, done, None)

    def until_settled(self, replica: Replica, until_ms: int, done: Done) -> None:
        """Wait for the parts that are open now, and not for later ones. Without any, `done` is called at once."""
        revision = replica.applied_revision()
        if replica.ledger().parts:
            self._add(replica, lambda: replica.ledger().oldest_until(revision), until_ms, done, None)
        else:
            done(0)

    def has_claims(self, replica: Replica) -> bool:
        return any(waiter.claim is not None for waiter in self._waiting.get(replica, ()))

    def is_claimed(self, replica: Replica, wanted: Footprint) -> bool:
        return any(one.claim is not None and one.claim.overlaps(wanted) for one in self._waiting.get(replica, ()))

    def close(self) -> None:
        """End all waits now."""
        waiting, self._waiting = self._waiting, {}
        for waiter in [one for some in waiting.values() for one in some]:
            waiter.done(waiter.vote or -1)

    def _add(
        self, replica: Replica, blocked_by: Callable[[], int], until_ms: int, done: Done, claim: Footprint | None
    ) -> None:
        waiting = self._waiting.setdefault(replica, [])
        if len(waiting) >= WAITERS_MAX:
            done(waiting[-1].vote or -1)
            return
        waiting.append(_Waiter(0, blocked_by, until_ms, done, claim))
        self._look_soon(replica)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(LOOK_EVERY_S, self._look_at_all)

    def _look_soon(self, replica: Replica) -> None:
        if replica in self._waiting and replica not in self._changed:
            self._changed.add(replica)
            asyncio.get_running_loop().call_soon(self._look, replica)

    def _look_at_all(self) -> None:
        self._timer = None
        for replica in list(self._waiting):
            self._look(replica)
        if self._waiting and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(LOOK_EVERY_S, self._look_at_all)

    def _look(self, replica: Replica) -> None:
        self._changed.discard(replica)
        is_here, now_ms = self._replicas.of_group(replica.group) is replica, self._now_ms()
        open_votes = {part.vote for part in replica.ledger().parts}
        left, over = list[_Waiter](), list[_Waiter]()
        for waiter in self._waiting.pop(replica, ()):
            if not is_here:
                waiter.vote = waiter.vote or -1
            elif waiter.vote not in open_votes:
                waiter.vote = _vote_for(waiter)
            (left if waiter.vote > 0 and is_here and now_ms < waiter.until_ms else over).append(waiter)
        if left:
            self._waiting[replica] = left
        for waiter in over:
            waiter.done(waiter.vote)


def _vote_for(waiter: _Waiter) -> int:
    try:
        return waiter.blocker()
    except StateDamaged:
        return -1  # the request is refused, and its sender tries another replica
