"""The wait queue of each shard: requests that wait for locks, and reservations (`reservations.py`), in arrival order.

A waiter can *claim* its keys. New prepares and decides yield to claims, a reservation waits for all earlier claims, and
a write waits for earlier reservations. So none of them starves.

Invariants:
- Each waiter is called back once, outside of a turn: when it is free, at its deadline, or when its replica is gone.
- A waiter behind a stuck part claims nothing, so that it does not pass the fault on to other keys.
- Reservations delay a write for at most `HOLD_MS_MAX`, and never make it fail.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from flotta_cluster.requests.txn_checks import HOLD_MS_MAX, HOLD_MS_MIN
from flotta_consensus.api import StateCorrupt

from flotta_storage.core.key_locks import Footprint, blocker
from flotta_storage.replicas.replica_table import Replica, ReplicaTable

WAITERS_MAX: Final = 2_000  # of one shard
RESERVATIONS_MAX: Final = 1_000  # of those
LOOK_EVERY_S: Final = 0.05

Done = Callable[[int], None]
"""Takes the vote of the part that is still in the way. 0: none is. Below 0: the wait has ended for another reason."""


@dataclass(slots=True, eq=False)
class Waiter:
    blocker: Callable[[], int]
    until_ms: int
    done: Done | None  # None: it has been called; only a granted reservation stays in the queue then
    claim: Footprint | None = None
    yields_until_ms: int = 0  # to earlier claims
    ticket: int = 0  # of a reservation
    hold_ms: int = 0
    vote: int = 0  # `blocker` is asked again when this part is finished
    ahead: Waiter | None = None  # the claim that it waits for
    follows_reservation: bool = False  # the last claim that it waited for was one

    def blocks(self, wanted: Footprint, stuck_vote: int) -> bool:
        return self.claim is not None and not 0 < self.vote <= stuck_vote and self.claim.conflicts(wanted)


def blocking_vote(replica: Replica, wanted: Footprint) -> int:
    return blocker(replica.machine.view(), replica.ledger(), wanted, replica.machine.group_time_ms())


class Parking:
    """The waiting requests of a node. `now_ms` is the clock of their deadlines."""

    def __init__(self, replicas: ReplicaTable, now_ms: Callable[[], int]) -> None:
        self._replicas = replicas
        self._now_ms = now_ms
        self._waiting: dict[Replica, list[Waiter]] = {}
        self.reservations: dict[Replica, dict[int, Waiter]] = {}  # by ticket; no entry is empty
        self._changed: set[Replica] = set()
        self._timer: asyncio.TimerHandle | None = None
        replicas.ledger_watchers.append(self._schedule_wake)

    def __len__(self) -> int:
        return sum(map(len, self._waiting.values()))

    def until_unlocked(
        self, replica: Replica, wanted: Footprint, until_ms: int, done: Done, after_vote: int = 0
    ) -> None:
        """Wait until no lock blocks the footprint, nor an earlier reservation its writes. `after_vote`: also wait for
        this part, which has locked a unique value."""
        replica.holds.close_lane()  # a lane would not look at the claim
        last_look_ms = until_ms - int(LOOK_EVERY_S * 1000)  # the write needs the time after `until_ms`
        yields_until_ms = min(last_look_ms, self._now_ms() + HOLD_MS_MAX) if wanted.writes or wanted.clears else 0
        find_blocker = partial(blocking_vote, replica, wanted)
        self._add(replica, Waiter(find_blocker, until_ms, done, wanted, yields_until_ms, vote=after_vote))

    def until_finished(self, replica: Replica, vote: int, until_ms: int, done: Done) -> None:
        """Wait for one part."""
        self._add(replica, Waiter(lambda: vote if replica.ledger().part_at(vote) else 0, until_ms, done))

    def until_settled(self, replica: Replica, until_ms: int, done: Done) -> None:
        """Wait for the parts that are open now, and not for later ones. Without any, `done` is called at once."""
        revision = replica.applied_revision()
        if replica.ledger().parts:
            self._add(replica, Waiter(lambda: replica.ledger().oldest_until(revision), until_ms, done))
        else:
            done(0)

    def until_committed(self, replica: Replica, key: bytes, until_ms: int, done: Done) -> None:
        """Wait briefly for the proposed writes that have handed the key over, and not for later ones."""
        committing, tickets = replica.holds.committing, replica.holds.committers_of(key)
        until_ms = min(until_ms - int(LOOK_EVERY_S * 1000), self._now_ms() + HOLD_MS_MIN)
        self._add(replica, Waiter(lambda: -1 if committing.keys() & tickets else 0, until_ms, done))

    def reserve(
        self, replica: Replica, ticket: int, wanted: Footprint, hold_ms: int, until_ms: int, done: Done
    ) -> None:
        """Wait for the keys, and then keep claiming them for `hold_ms`. A known ticket keeps its place and keys."""
        if (known := self.reservation(replica, ticket)) is not None:
            replaced, known.done, known.until_ms = known.done, done, until_ms
            self._schedule_wake(replica)
            if replaced is not None:
                replaced(-1)
        elif self.is_full(replica) or len(self.reservations.get(replica, ())) >= RESERVATIONS_MAX:
            done(-1)
        else:
            waiter = Waiter(partial(blocking_vote, replica, wanted), until_ms, done, wanted, 0, ticket, hold_ms)
            self.reservations.setdefault(replica, {})[ticket] = waiter
            self._add(replica, waiter)

    def reservation(self, replica: Replica, ticket: int) -> Waiter | None:
        return self.reservations.get(replica, {}).get(ticket)

    def hand_over(self, replica: Replica, ticket: int) -> None:
        """Grant the next reservation while this one's write is being replicated. Until `release`, gets of its keys wait
        for that write. Scans do not, so a reservation with a range would read outdated rows."""
        own, queue = self.reservation(replica, ticket), self.reservations.get(replica, {}).values()
        if own is None or own.claim is None or any(other.claim and other.claim.scans for other in queue):
            return
        if any(other.ahead is own for other in queue):
            replica.holds.committing[ticket] = own.claim.writes
            self._unclaim(replica, own)
            self._schedule_wake(replica)

    def release(self, replica: Replica, ticket: int) -> None:
        """End a reservation, granted or not."""
        if replica.holds.committing.pop(ticket, None) is not None:
            self._schedule_wake(replica)
        if (waiter := self.reservation(replica, ticket)) is not None:
            self._unclaim(replica, waiter)
            self._schedule_wake(replica)

    def is_full(self, replica: Replica) -> bool:
        return len(self._waiting.get(replica, ())) >= WAITERS_MAX

    def has_reservations(self, replica: Replica) -> bool:
        return replica in self.reservations

    def has_claims(self, replica: Replica) -> bool:
        return any(waiter.claim is not None for waiter in self._waiting.get(replica, ()))

    def is_reserved(self, replica: Replica, wanted: Footprint) -> bool:
        return any(waiter.blocks(wanted, 0) for waiter in self.reservations.get(replica, {}).values())

    def is_claimed(self, replica: Replica, wanted: Footprint, ticket: int) -> bool:
        """Whether a prepare or decide has to yield to a claim that is earlier than its own reservation."""
        own = self.reservation(replica, ticket)
        for waiter in self._waiting.get(replica, ()):
            if waiter is own:
                break
            if waiter.blocks(wanted, replica.holds.stuck_vote):
                return True
        return False

    def close(self) -> None:
        """End all waits now."""
        waiting, self._waiting, self.reservations = self._waiting, {}, {}
        for waiter in [one for some in waiting.values() for one in some]:
            if waiter.done is not None:
                waiter.done(waiter.vote or -1)

    def _add(self, replica: Replica, waiter: Waiter) -> None:
        if self.is_full(replica) and waiter.done is not None:
            waiter.done(self._waiting[replica][-1].vote or -1)
            return
        self._waiting.setdefault(replica, []).append(waiter)
        self._schedule_wake(replica)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(LOOK_EVERY_S, self._wake_all)

    def _unclaim(self, replica: Replica, waiter: Waiter) -> None:
        if waiter.ticket and waiter.claim is not None:
            del self.reservations[replica][waiter.ticket]
            if not self.reservations[replica]:
                del self.reservations[replica]
        waiter.claim = waiter.ahead = None

    def _schedule_wake(self, replica: Replica) -> None:
        if replica in self._waiting and replica not in self._changed:
            self._changed.add(replica)
            asyncio.get_running_loop().call_soon(self._wake_waiters, replica)

    def _wake_all(self) -> None:
        self._timer = None
        for replica in list(self._waiting):
            self._wake_waiters(replica)
        if self._waiting and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(LOOK_EVERY_S, self._wake_all)

    def _wake_waiters(self, replica: Replica) -> None:
        self._changed.discard(replica)
        is_here, now_ms = self._replicas.of_group(replica.group) is replica, self._now_ms()
        open_votes, stuck_vote = {part.vote for part in replica.ledger().parts}, replica.holds.stuck_vote
        left, reservations, calls = list[Waiter](), list[Waiter](), list[tuple[Done, int]]()
        for waiter in self._waiting.pop(replica, ()):
            stays = is_here and not (waiter.ticket and waiter.claim is None)
            if waiter.done is not None:
                earlier = left if waiter.ticket else reservations if now_ms < waiter.yields_until_ms else ()
                result = _result_of(waiter, earlier, open_votes, stuck_vote, now_ms) if stays else waiter.vote or -1
                if result is not None:
                    calls.append((waiter.done, result))
                    waiter.done, waiter.until_ms = None, 0 if result else now_ms + waiter.hold_ms
            if stays and now_ms < waiter.until_ms:
                left.append(waiter)
                if waiter.ticket:
                    reservations.append(waiter)
            else:
                self._unclaim(replica, waiter)
        if left:
            self._waiting[replica] = left
        for done, vote in calls:
            done(vote)


def _result_of(
    waiter: Waiter, earlier: Sequence[Waiter], open_votes: set[int], stuck_vote: int, now_ms: int
) -> int | None:
    """The argument for `done`; None: it keeps waiting. `earlier`: the waiters to whose claims it yields."""
    ahead, claim = waiter.ahead, waiter.claim
    if claim is not None and (not earlier or ahead is None or ahead.claim is None or 0 < ahead.vote <= stuck_vote):
        waiter.ahead = next((other for other in reversed(earlier) if other.blocks(claim, stuck_vote)), None)
    if waiter.ahead is not None:
        waiter.follows_reservation = bool(waiter.ahead.ticket)
    if waiter.vote not in open_votes and (waiter.ahead is None or (stuck_vote and waiter.ahead is not ahead)):
        try:
            waiter.vote = waiter.blocker()
        except StateCorrupt:
            return -1  # the request is refused, and its sender tries another replica
    if waiter.ahead is None and not waiter.vote:
        return 0
    # The owner of a reservation may hold others, in healthy shards.
    gives_up = now_ms >= waiter.until_ms or (waiter.ticket and 0 < waiter.vote <= stuck_vote)
    return waiter.vote or -1 if gives_up else None
