"""The leader's part in a split: it splits the shard when the map asks for that, and prunes the rows of the children
when every child is complete.

The keys of a child wait from the split entry until the child has a leader. So a shard splits only while the
coordinators respond, and the rows of its children are complete here and on a quorum. Until then it serves all its keys,
however long that takes.

A node splits the shards that it leads one after the other. The next one splits when all children of the last one have
leaders, or after `PERMIT_MS`. So keys that move to a child hardly wait for the work of other shards.

Invariants: from when a split may be in the log until the shard is released, it keeps its voters (`holds_members`). So
the nodes that make the children are those that have the rows. Pruning begins only when the map says that every voter of
every child has reported, or that the child is permanently gone.

A voter that returns after pruning gets its children as snapshots, and cannot vote until then. So it could not restore
their quorum if a second node failed meanwhile. Only an operator accepts that risk, by draining the DEAD node.

The early copy takes up to a quarter of the event loop's time. Pruning takes about a tenth of a busy node's time, or
more if writes outrun it or it has lasted 30 minutes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from flotta_consensus.api import Committed, node_of
from flotta_consensus.groups import Groups
from flotta_runtime.logging import get_logger

from flotta_storage.core.moves import LeaderView
from flotta_storage.core.resharding.open_splits import Child, OpenSplit
from flotta_storage.node_parts import NodeParts
from flotta_storage.replicas.holds import RESHAPING
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.replicas.stamps import NO_STAMP, upkeep_stamp_ms
from flotta_storage.split.ready_voters import has_ready_quorum
from flotta_storage.split.split_commands import PRUNE_ROWS_MAX, Split, SplitKind, prune_payload, split_payload

SPLIT_TIMEOUT_MS: Final = 10_000
DRAIN_POLL_MS: Final = 20
PRUNE_TIMEOUT_MS: Final = 10_000
PRUNE_PAUSE_MS: Final = 5
PRUNE_REST_FACTOR: Final = 9  # so pruning takes a tenth of a busy node's time
PRUNE_REST_MS_MAX: Final = 1_000
PRUNE_REST_WRITES_MAX: Final = PRUNE_ROWS_MAX // 4  # a write adds up to two rows, which pruning must outrun
PRUNE_LATE_MS: Final = 1_800_000  # transactions and large values can outrun it anyway, so from then on it rests less
PRUNE_LATE_REST_MS_MAX: Final = 100
PRUNE_POLL_MS: Final = 20
PRUNE_ROUND_MS: Final = 1_000
PRUNE_ENTRIES_MAX: Final = 20  # in one round; sweeps and moves of the shard take their steps between rounds
PERMIT_MS: Final = 10_000  # how long the next shard waits for the children of the last one


class SplitLeader:
    """The leader's part in splitting a shard.

    Takes part in the rounds of `LeaderDuties`: `is_due` is cheap, and `work` takes the next steps. `on_change` is
    called when there is something to report.
    """

    def __init__(
        self,
        parts: NodeParts,
        groups: Groups,
        leader_view: Callable[[Replica], Awaitable[LeaderView | None]],
        on_change: Callable[[], None],
        has_children: Callable[[int], bool],
    ) -> None:
        self._parts = parts
        self._groups = groups
        self._replicas = parts.replicas
        self._model = parts.model
        self._clock = parts.clock
        self._stamp_ms = parts.stamps.of
        self._leader_view = leader_view
        self._on_change = on_change
        self._has_children = has_children  # whether the early copy of a group is complete here
        self._permit_holder = 0  # the group that may split now
        self._permit_since_ms = 0
        self._unready: set[int] = set()  # groups whose quorum was not ready when it was last asked
        self._pruning_since_ms: dict[int, tuple[int, int]] = {}  # by group: the split's revision, and the time
        self._whole: set[int] = set()
        self._misfits: set[int] = set()  # groups whose misfit was logged
        self._log = get_logger("storage.splits")

    def is_due(self, replica: Replica) -> bool:
        shard = self._model.shard(replica.shard_id)
        is_child = shard is not None and bool(shard.parent) and replica.group not in self._whole
        return is_child or replica.open_split() is not None or self._wanted_count(replica) > 0

    def whole(self, group: int) -> bool:
        """Whether every voter of a child that is led here has been heard from, except on abandoned nodes."""
        return group in self._whole

    def holds_members(self, replica: Replica) -> bool:
        """Whether the shard must keep its voters for now."""
        if not replica.has_applied_term(self._groups):
            return True  # an entry of an earlier term may still split the shard
        return replica.is_held_by_split() or self._wanted_count(replica) > 0

    async def work(self, replica: Replica) -> None:
        if not replica.has_applied_term(self._groups):
            return  # a prune that is meant for an earlier split would delete the rows of a later one's children
        open_split = replica.open_split()
        if open_split is not None:
            await self._finish_split(replica, open_split)
        elif self._is_ready(replica):
            await self._split_with_quorum(replica)
        shard = self._model.shard(replica.shard_id)
        if shard is not None and shard.parent:
            await self._check_whole(replica)

    def _wanted_count(self, replica: Replica) -> int:
        """The number of shards that the table is to have after the split of this one; 0: it does not split."""
        children = self._model.children(replica.shard_id)
        if not children:
            return 0  # nearly always, and many times a second, so before the record is decoded
        state = replica.state()
        if state is None:
            return 0
        return max(
            (child.shard_count for child in children if child.awaited and child.shard_count > state.shard_count),
            default=0,
        )

    def _is_ready(self, replica: Replica) -> bool:
        """Whether the shard is to split, and nothing on this node keeps its children from serving at once. They need
        their rows, and the coordinators to publish their leaders."""
        if not self._wanted_count(replica) or not self._has_children(replica.group):
            return False
        if replica.machine.members().outgoing:
            return False
        if replica.lacks_term_name():
            return False  # the children must inherit a name for every change that a mirror may copy
        return self._clock.monotonic_ms() <= self._model.connected_until_ms

    async def _split_with_quorum(self, replica: Replica) -> None:
        """A shard that waits for its voters has neither the permit nor a hold, so it delays nothing else."""
        if replica.group not in self._unready and not self._takes_permit(replica):
            return
        if not await has_ready_quorum(self._parts, replica):
            self._unready.add(replica.group)
            return
        self._unready.discard(replica.group)
        if not self._takes_permit(replica):
            return
        try:
            if await self._drain(replica):
                await self._split(replica)
        finally:
            replica.holds.end(RESHAPING)

    async def _drain(self, replica: Replica) -> bool:
        """Hold the shard until no transaction across shards has a part in it. False if it cannot split after all."""
        for _ in range(SPLIT_TIMEOUT_MS // DRAIN_POLL_MS):
            if not self._groups.is_leader(replica.group) or not self._is_ready(replica):
                return False
            self._replicas.hold(replica, RESHAPING, self._clock.monotonic_ms())
            if not replica.ledger().parts:
                return True
            if replica.holds.is_stuck:
                return False
            await asyncio.sleep(DRAIN_POLL_MS / 1000)
        return False

    def _takes_permit(self, replica: Replica) -> bool:
        """Whether the shard may split now: shards that are led here do so one after the other."""
        now_ms = self._clock.monotonic_ms()
        other = self._replicas.of_group(self._permit_holder)
        if other is replica:
            return True
        if other is not None and self._groups.is_leader(other.group) and now_ms - self._permit_since_ms < PERMIT_MS:
            open_split = other.open_split()
            has_leaders = open_split is None or all(map(self._is_led, open_split.children))
            is_splitting = self._is_ready(other) and other.group not in self._unready
            if is_splitting or not has_leaders:
                return False
        self._permit_holder = replica.group
        self._permit_since_ms = now_ms
        return True

    def _is_led(self, child: Child) -> bool:
        """Whether the child has a leader, as far as its replica here or the map knows."""
        role = self._groups.role(child.group)
        shard = self._model.shard(child.shard_id)
        return (role is not None and role.leader != 0) or (shard is not None and not shard.awaited)

    async def _split(self, replica: Replica) -> None:
        members = replica.machine.members()
        state = replica.state()
        if state is None:
            return
        count = self._wanted_count(replica)
        wanted = [
            child for child in self._model.children(replica.shard_id) if child.awaited and child.shard_count == count
        ]
        children = tuple(
            Child(child.shard_id, child.group, child.shard_index, child.sequence)
            for child in sorted(wanted, key=lambda child: child.shard_index)
        )
        split = Split(count, state.conf_index, tuple(sorted(members.voters)), children)
        payload = split_payload(upkeep_stamp_ms(self._stamp_ms, replica), split)
        outcome = await self._groups.propose(replica.group, payload, SPLIT_TIMEOUT_MS)
        if not isinstance(outcome, Committed):
            self._log.info("split not committed", shard=replica.shard_id)
        elif outcome.result is SplitKind.MISFIT:
            if replica.group not in self._misfits:
                self._misfits.add(replica.group)
                text = "the children on the map do not fit the shard"
                self._log.error(text, shard=replica.shard_id, shard_count=count)
        elif outcome.result is SplitKind.SPLIT:
            self._log.info("shard split", shard=replica.shard_id, shard_count=count, index=outcome.index)
            self._on_change()

    async def _finish_split(self, replica: Replica, open_split: OpenSplit) -> None:
        self._unready.discard(replica.group)  # if another leader has split it
        if open_split.cursor or self._all_whole(open_split):
            await self._prune(replica, open_split)

    def _all_whole(self, open_split: OpenSplit) -> bool:
        """Whether every child is whole. A child that the map lacks is not on it yet, unless it is permanently gone."""
        view = self._model.view
        mapped = {child.group: view.shards.get(child.group) for child in open_split.children}
        missing = {group for group, shard in mapped.items() if shard is None}
        if missing and not missing <= view.permanently_gone(missing):
            return False
        return all(shard is None or not (shard.awaited or shard.parent) for shard in mapped.values())

    async def _prune(self, replica: Replica, open_split: OpenSplit) -> None:
        round_ms = self._clock.monotonic_ms()
        payload = prune_payload(NO_STAMP, PRUNE_ROWS_MAX, release=True)
        if self._pruning_since_ms.get(replica.group, (0, 0))[0] != open_split.revision:
            self._pruning_since_ms[replica.group] = open_split.revision, round_ms
        is_late = round_ms - self._pruning_since_ms[replica.group][1] >= PRUNE_LATE_MS
        rest_ms_max = PRUNE_LATE_REST_MS_MAX if is_late else PRUNE_REST_MS_MAX
        for _ in range(PRUNE_ENTRIES_MAX):
            began_ms = self._clock.monotonic_ms()
            requests = self._requests(replica)
            if self._is_sealing(replica) or began_ms - round_ms >= PRUNE_ROUND_MS:
                return
            outcome = await self._groups.propose(replica.group, payload, PRUNE_TIMEOUT_MS)
            if not isinstance(outcome, Committed):
                return  # the next round continues, here or at another leader
            if outcome.result.done:
                del self._pruning_since_ms[replica.group]
                self._log.info("rows of children pruned", shard=replica.shard_id)
                return
            if self._requests(replica) > requests + 1:
                shards = sum(map(_is_pruning, self._replicas))  # they share the node's time
                rest_ms = PRUNE_REST_FACTOR * shards * (self._clock.monotonic_ms() - began_ms)
                await self._rest(replica, min(rest_ms_max, rest_ms))
            await asyncio.sleep(PRUNE_PAUSE_MS / 1000)

    def _requests(self, parent: Replica) -> int:
        """A counter of the node's reads and log entries, without the entries of other shards that are being pruned."""
        entries = (
            other.machine.applied_index() for other in self._replicas if other is parent or not _is_pruning(other)
        )
        return sum(entries) + sum(replica.reads for replica in self._replicas)

    async def _rest(self, replica: Replica, rest_ms: int) -> None:
        until_index = replica.machine.applied_index() + PRUNE_REST_WRITES_MAX
        for left_ms in range(rest_ms, 0, -PRUNE_POLL_MS):
            if replica.machine.applied_index() >= until_index or self._is_sealing(replica):
                return
            await asyncio.sleep(min(PRUNE_POLL_MS, left_ms) / 1000)

    def _is_sealing(self, replica: Replica) -> bool:
        """Whether the shard's table is being dropped or replaced."""
        shard = self._model.shard(replica.shard_id)
        return shard is not None and shard.sealing and not shard.into

    async def _check_whole(self, replica: Replica) -> None:
        view = await self._leader_view(replica)
        if view is None or view.members.outgoing or replica.group in self._whole:
            return
        unheard = (voter for voter in view.members.voters if voter != view.replica and not view.matched.get(voter))
        if all(self._model.is_abandoned(node_of(voter)) for voter in unheard):
            self._whole.add(replica.group)
            self._on_change()


def _is_pruning(replica: Replica) -> bool:
    open_split = replica.open_split()
    return open_split is not None and bool(open_split.cursor)
