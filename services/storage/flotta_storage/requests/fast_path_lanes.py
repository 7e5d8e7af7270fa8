"""Lanes, through which most puts, deletes and simple transactions of gateways go into the log of a shard without
Python. The Raft host answers puts whose result is certain. The other writes are *undecided*: Python answers them once
it has applied them. The host also does the read barriers of most plain gets, whose rows Python then reads
(`reads/fast_path_gets.py`). Python opens a lane when such a request comes to it on the shard's leader. The lane closes
after a second at the latest, unless Python renews it because it is in use. It also takes the steps of two-phase
commits, unless the shard is held or a waiting request has claimed keys.

Invariant: the host answers no put whose request id the shard may have seen. The host knows the newest ids in its log.
Python gives it the time up to which there may be others, from merges or from the time when the table was a mirror.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from flotta_cluster.features import Feature
from flotta_consensus.api import StateCorrupt
from flotta_native import FastPathLanes
from flotta_replica.dedup import EXPIRY, EXPIRY_END, recorded_ms
from flotta_replica.machine import Machine

from flotta_storage.cluster.stamps import FrameStamps
from flotta_storage.core.dedup import SKEW_MS
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests.shard_access import ShardAccess

RENEWAL_MS: Final = 700  # well before the lanes close


class MergedIds:
    """The latest time that request ids from merges may name.

    The host takes an id for new if it names a later time than the shard allowed when the host's memory of ids began. A
    merge breaks that rule: it brings ids that were recorded at times which this shard has yet to reach
    (`merge/expiry_times.py`). A merge changes the epoch, so one look at the rows for each epoch is enough. That look
    also covers the ids that a promotion has imported, because a shard takes no put before its promotion."""

    def __init__(self) -> None:
        self._known: dict[int, tuple[int, int]] = {}  # by group: the epoch, and the time

    def until_ms(self, group: int, epoch: int, machine: Machine) -> int:
        known = self._known.get(group)
        if known is None or known[0] != epoch:
            newest = next(machine.view().scan(EXPIRY, EXPIRY_END, reverse=True, limit=1), None)
            # An id names a time that is at most the skew ahead of the time at which it was recorded.
            known = self._known[group] = (epoch, 0 if newest is None else recorded_ms(newest[0]) + SKEW_MS)
        return known[1]


class FastPathControl:
    def __init__(self, lanes: FastPathLanes, shards: ShardAccess) -> None:
        self._shards = shards
        self._lanes = lanes
        self._merged_ids = MergedIds()
        self.in_work = lanes.in_work
        self._opened: dict[str, int] = {}  # by shard, since the last renewal: the applied index at that time
        self._renewal_ms = 0

    def close(self) -> None:
        """Close all lanes. The next requests may open them again."""
        self._opened.clear()
        self._lanes.close_lanes()

    def take_renewals(self) -> list[str]:
        """Once in `RENEWAL_MS`: the shards that have applied entries since their lanes were opened."""
        now_ms, replicas = self._shards.groups.now_ms(), self._shards.replicas
        if now_ms < self._renewal_ms:
            return []
        opened, self._opened, self._renewal_ms = self._opened, {}, now_ms + RENEWAL_MS
        return [
            shard_id
            for shard_id, index in opened.items()
            if (replica := replicas.of_shard(shard_id)) is not None and replica.machine.applied_index() > index
        ]

    def open_for_writes(self, replica: Replica, epoch: int, stamps: FrameStamps, value_bytes_max: int) -> None:
        """Call this when a write was admitted in the replica's present state, which has this epoch."""
        if self._shards.parking.has_reservations(replica) or replica.holds.pause is not None:
            return
        machine = replica.machine
        try:
            ids_until_ms = self._merged_ids.until_ms(replica.group, epoch, machine)
        except StateCorrupt:
            return  # writes keep coming to Python
        self._opened[replica.shard_id] = machine.applied_index()
        stamp_ms, promoted_ms = stamps.ms(replica), replica.promoted_ms()
        level = replica.level(self._shards.levels)
        takes_parts = level >= Feature.WAITING_PARTS.level and self._takes_any_part(replica)
        if takes_parts:
            replica.holds.close_lane = partial(self._lanes.close_to_parts, replica.shard_id)
        self._lanes.open_lane(
            replica.shard_id,
            replica.group,
            epoch=epoch,
            applied=machine.applied_index(),
            unlocked=replica.unlocked_index(),
            revision_base=machine.revision_base,
            group_ms=machine.group_time_ms(),
            ids_until_ms=max(ids_until_ms, promoted_ms),
            promoted_ms=promoted_ms,
            takes_txns=level >= Feature.TRANSACTIONS.level,
            takes_parts=takes_parts,
            index_checks_writes=bool(replica.indexes().checking),
            time_ms=stamps.now_ms,
            stamp_ms=stamp_ms,
            value_bytes_max=value_bytes_max,
        )

    def _takes_any_part(self, replica: Replica) -> bool:
        """Whether `PartRequests` would log every valid part. Without a group time, a finish must have no stamp."""
        is_in_use = replica.ledger().last_revision > 0 and replica.machine.group_time_ms() > 0
        if self._shards.groups.now_ms() < replica.holds.no_lane_until_ms:
            return False
        return is_in_use and not self._shards.is_held(replica) and not self._shards.parking.has_claims(replica)

    def close_to_writes(self, replica: Replica) -> None:
        self._opened.pop(replica.shard_id, None)
        self._lanes.close_lane(replica.shard_id)

    def open_for_gets(self, replica: Replica) -> None:
        self._lanes.open_gets(replica.shard_id, replica.group)
