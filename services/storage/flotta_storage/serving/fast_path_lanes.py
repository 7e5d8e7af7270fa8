"""Lanes, through which most puts, deletes and simple transactions of gateways go into the log of a shard without
Python. The Raft host answers puts, and transactions of a few puts, whose result is certain. The other writes are
*undecided*: Python answers them once it has applied them.

The host also does the read barriers of most plain gets and scans, which are then answered directly
(`serving/fast_path_reads.py`). Python opens a lane when such a request comes to it on the shard's leader. The lane
closes after a second at the latest, unless Python renews it because it is in use. The shard's write gate decides
whether it opens, and what it takes (`core/write_gate.py`).

Invariant: the host answers no write whose request id the shard may have seen. It knows the newest ids in its log.
Python gives it the time up to which there may be others, from merges or from the time when the table was a mirror.
For ids without a time, it also gives it the latest index at which the shard had no record of one.
"""

from __future__ import annotations

from typing import Final

from flotta_cluster.hashing import has_tags
from flotta_consensus.api import StateCorrupt
from flotta_native import FastPathLanes
from flotta_replica.dedup import EXPIRY, EXPIRY_END, has_rows, recorded_ms
from flotta_replica.machine import Machine

from flotta_storage.core.dedup import SKEW_MS
from flotta_storage.core.index_catalog import encoder_of
from flotta_storage.core.shard_state import ShardState
from flotta_storage.core.write_gate import LaneRule, WriteGate
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.replicas.stamps import FrameStamps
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


class UntimedIds:
    """When shards last had no record of a request id without a time. All such records are indexed ones."""

    def __init__(self) -> None:
        self._none_at: dict[int, int] = {}  # by group

    def none_at(self, group: int, machine: Machine) -> int | None:
        """The latest applied index at which a call has found no indexed record."""
        if not has_rows(machine.view()):
            self._none_at[group] = machine.applied_index()
        return self._none_at.get(group)


class FastPathControl:
    """Opens and closes the lanes, through which requests reach a shard without Python."""

    def __init__(self, lanes: FastPathLanes, shards: ShardAccess) -> None:
        self._shards = shards
        self._lanes = lanes
        self._merged_ids = MergedIds()
        self._untimed_ids = UntimedIds()
        self.in_work = lanes.in_work
        self._opened: dict[str, int] = {}  # by shard, since the last renewal: the applied index at that time
        self._renewal_ms = 0
        self._open: dict[Replica, LaneRule] = {}  # includes lanes that have expired
        shards.replicas.gate_watchers.append(self._gate_changed)

    def close(self) -> None:
        """Close all lanes. The next requests may open them again."""
        self._opened.clear()
        self._open.clear()
        self._lanes.close_lanes()

    def take_renewals(self) -> list[str]:
        """Once in `RENEWAL_MS`: the shards that have applied entries since their lanes were opened."""
        now_ms = self._shards.groups.now_ms()
        replicas = self._shards.replicas
        if now_ms < self._renewal_ms:
            return []
        opened = self._opened
        self._opened = {}
        self._renewal_ms = now_ms + RENEWAL_MS
        return [
            shard_id
            for shard_id, index in opened.items()
            if (replica := replicas.of_shard(shard_id)) is not None and replica.machine.applied_index() > index
        ]

    def open_for_writes(self, replica: Replica, state: ShardState, gate: WriteGate, stamps: FrameStamps) -> None:
        """Call this when a write was admitted in the replica's present state, which has this gate."""
        if gate.lane is None:
            return
        machine = replica.machine
        epoch = state.epoch
        try:
            ids_until_ms = self._merged_ids.until_ms(replica.group, epoch, machine)
            no_untimed_ids_at = self._untimed_ids.none_at(replica.group, machine)
        except StateCorrupt:
            return  # writes keep coming to Python
        self._opened[replica.shard_id] = machine.applied_index()
        self._open[replica] = gate.lane
        stamp_ms = stamps.ms(replica)
        promoted_ms = replica.promoted_ms()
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
            txn_version_max=gate.lane.txn_version_max,
            takes_parts=gate.lane.takes_parts,
            has_unique_index=gate.lane.has_unique_index,
            time_ms=stamps.now_ms,
            stamp_ms=stamp_ms,
            strict_indexes=[encoder_of(spec) for spec in gate.lane.strict_indexes],
            value_bytes_max=gate.limits.value_bytes_max,
            default_ttl_ms=gate.rule.default_ttl_ms,
            shard_index=state.shard_index,
            shard_count=state.shard_count,
            has_tags=has_tags(state.table),
            reserved_keys=gate.lane.reserved_keys,
            no_untimed_ids_at=no_untimed_ids_at,
        )

    def _gate_changed(self, replica: Replica | None) -> None:
        """Narrow an open lane to what its gate allows now. Only a write or a renewal widens it again."""
        if replica is None:
            self.close()
            return
        opened = self._open.get(replica)
        if opened is None:
            return
        state = replica.state()
        allowed = None if state is None else self._shards.gate(replica, state).lane
        if allowed is not None and allowed.reserved_keys <= opened.reserved_keys:
            allowed = allowed._replace(reserved_keys=opened.reserved_keys)
        if allowed is None or allowed._replace(takes_parts=opened.takes_parts) != opened:
            del self._open[replica]
            self._opened.pop(replica.shard_id, None)
            self._lanes.close_lane(replica.shard_id)
        elif opened.takes_parts and not allowed.takes_parts:
            self._open[replica] = allowed
            self._lanes.close_to_parts(replica.shard_id)

    def open_for_gets(self, replica: Replica) -> None:
        self._lanes.open_gets(replica.shard_id, replica.group)
