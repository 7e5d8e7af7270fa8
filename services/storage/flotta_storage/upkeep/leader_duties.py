"""The duties of a shard's leader besides requests: it changes the members, hands leadership over, sweeps expired rows,
splits and merges the shard, and names its term for mirrors.

A round looks only at shards that have changed, had something to do in the last round, or have a group time ahead of the
clocks. Every tenth round looks at all, and so does each round while shards split or merge. A shard whose record on the
map changes is served at once, between rounds. `core/moves.py` decides about members.

Invariants: a shard has one membership change at a time, with a deadline. Its outcome is never assumed: the next round
looks at what was committed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from itertools import count

import flotta_native
from flotta_consensus.api import Committed, ReadOutcome, ReadReady, Rejected, RoleChange, StateCorrupt, node_of
from flotta_consensus.core.spill import SPILLED_SILENCE_MS_MAX
from flotta_consensus.groups import Groups
from flotta_consensus.tasks import wait_for_event
from flotta_proto.flotta.storage_pb2 import CaughtUpRequest
from flotta_runtime.beats import until_beat_s
from flotta_runtime.logging import get_logger

from flotta_storage.core.keys import NAMED_TERMS_KEY
from flotta_storage.core.moves import (
    ChangeMembers,
    Intent,
    LeaderView,
    LearnerProgress,
    Settled,
    TransferLeader,
    Wait,
    is_followed,
    next_leader,
    next_step,
    progress_of,
    second_replicas,
)
from flotta_storage.core.replica_decisions import MappedShard
from flotta_storage.core.unsafe_recovery import epoch_payload
from flotta_storage.deletion.expire_command import EXPIRE_ROWS_MAX, expire_payload, held_sweep_payload
from flotta_storage.merge.merge_leader import MergeLeader
from flotta_storage.merge.source_pages import AskPage
from flotta_storage.mirrors.term_requests import due_name_payload
from flotta_storage.node_parts import NodeParts
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.split.split_leader import SplitLeader
from flotta_storage.upkeep.sweep_schedule import SweepSchedule

CHANGE_TIMEOUT_MS = 10_000
EXPIRE_TIMEOUT_MS = 5_000
CAUGHT_UP_TIMEOUT_MS = 3_000  # the shard's other duties wait meanwhile
TIME_LOST_MS = 10_000  # group time that a shard ahead of the clocks may lose with its leader
LOOK_AT_ALL_ROUNDS = 10
TRANSFER_PAUSE_MS = 2_000  # a transfer may fail; it is repeated after this pause
RECENT_MS = 1_000  # a replica is close to the log if it has what the last round saw, unless that is older than this


class LeaderDuties:
    """The background work of the shards that this node leads.

    `run()` is its one task. `on_change` is called when there is something to report, such as a change of members.
    """

    def __init__(
        self,
        parts: NodeParts,
        host: Groups,
        on_change: Callable[[], None],
        page: AskPage,
        has_children: Callable[[int], bool],
    ) -> None:
        self._host = host
        self._replicas = parts.replicas
        self._model = parts.model
        self._nodes = parts.asker.nodes
        self._stamps = parts.stamps
        self._clock = parts.clock
        self._duties_ms = parts.settings.duties_ms
        self._catch_up_entries = parts.settings.catch_up_entries
        self._on_change = on_change
        self._transferred_ms: dict[int, int] = {}
        self._logged_reasons: dict[int, str] = {}
        self._busy: set[int] = set()
        self._changed: set[int] = set()  # led groups that were not served since their records on the map changed
        self._wake = asyncio.Event()
        self._seen: dict[int, tuple[int, MappedShard | None]] = {}  # by group: applied index, and record on the map
        self._last_indexes: dict[int, tuple[int, int]] = {}  # by group: when a move saw which last index
        self._sweeps = SweepSchedule(self._may_switch_ids)
        self._progress: dict[int, LearnerProgress] = {}
        self.splitting = SplitLeader(parts, host, self.leader_view, on_change, has_children)
        self.merging = MergeLeader(parts, host, page, on_change)
        self._log = get_logger("storage.moves")
        self.transfers = 0
        self.swept = 0  # expired rows and records of request ids (`ExpireResult.swept`)

    async def run(self) -> None:
        """Run all rounds. A slow shard, such as one that has lost its quorum, delays no other."""
        now_s = asyncio.get_running_loop().time
        async with asyncio.TaskGroup() as tasks:
            for number in count():
                round_s = now_s() + until_beat_s(self._duties_ms / 1000)
                while await wait_for_event(self._wake, round_s - now_s()):
                    self._wake.clear()
                    self._run_round(self._changed_replicas(), tasks)
                self._run_round(self._due_replicas(number), tasks)

    def map_changed(self) -> None:
        """Serve the changed shards at once, because a caller may wait for them, as when it drops a table."""
        self._changed.update(filter(self._host.is_leader, self._model.changed))
        if self._changed:
            self._wake.set()

    def role_changed(self, change: RoleChange) -> None:
        """A new leader of a mirror's source names its term without waiting for a round, because the mirror takes no
        changes until then. If this fails, a round repeats it."""
        replica = self._replicas.of_group(change.group)
        if not change.is_leader or replica is None or replica.machine.kept_row(NAMED_TERMS_KEY) is None:
            return

        def name_term(outcome: ReadOutcome) -> None:
            if not isinstance(outcome, ReadReady):
                return
            if payload := due_name_payload(replica, self._host):
                self._host.propose_many_with(replica.group, [payload], lambda _: None, EXPIRE_TIMEOUT_MS)

        self._host.read_barrier_with(replica.group, name_term, EXPIRE_TIMEOUT_MS)

    def _run_round(self, replicas: Iterable[Replica], tasks: asyncio.TaskGroup) -> None:
        """One round. It keeps no replica in a variable afterwards, because one may be removed."""
        clocks_ms = self._stamps.now_ms()
        now_ms = self._clock.monotonic_ms()
        for replica in replicas:
            stamp_ms = self._stamps.of(replica, clocks_ms)  # for followers, too: a new leader continues from it
            if replica.group in self._busy:
                continue
            if not self.leads(replica):
                self._sweeps.forget(replica.group)
                self._last_indexes.pop(replica.group, None)
                continue
            intent = self._intent(replica)
            loses = _may_lose_time(replica, stamp_ms, TIME_LOST_MS)
            rows = EXPIRE_ROWS_MAX if loses else self._rows_due(replica, stamp_ms, now_ms)
            if intent is None:
                self._progress.pop(replica.group, None)
                self._last_indexes.pop(replica.group, None)
            splits = self.splitting.is_due(replica)
            merges = self.merging.is_due(replica)
            epoch = self._first_epoch(replica)
            term = due_name_payload(replica, self._host)
            if term is not None:
                self._busy.add(replica.group)
                tasks.create_task(self._name_term(replica, term))
            elif intent is not None or rows or splits or merges or epoch:
                self._busy.add(replica.group)
                work = self._serve(replica, intent, (stamp_ms, rows), epoch, splits=splits, merges=merges)
                tasks.create_task(work)

    def _rows_due(self, replica: Replica, stamp_ms: int, now_ms: int) -> int:
        try:
            return self._sweeps.rows_due(replica, stamp_ms, now_ms)
        except StateCorrupt:
            return 0  # the next leader sweeps

    def _may_switch_ids(self, replica: Replica) -> bool:
        """Whether the shard is ready to store request ids by their time."""
        state = replica.state()
        return state is not None and not state.has_timed_ids and not replica.is_held_by_split()

    def _changed_replicas(self) -> list[Replica]:
        """The replicas to look at between rounds. A busy one stays changed until its work is done."""
        groups = sorted(self._changed - self._busy)
        self._changed.difference_update(groups)
        return [replica for replica in map(self._replicas.of_group, groups) if replica is not None]

    def _due_replicas(self, number: int) -> list[Replica]:
        """The replicas to look at in this round. An idle node with a thousand replicas would spend most of its time on
        looks at all of them."""
        shards = self._model.view.shards
        if number % LOOK_AT_ALL_ROUNDS == 0 or self._model.is_reshaping:
            self._seen = {
                known.group: (known.machine.applied_index(), shards.get(known.group)) for known in self._replicas
            }
            return list(self._replicas)
        seen = self._seen
        due = []
        for replica in self._replicas:
            group = replica.group
            index, shard = seen.get(group, (-1, None))
            now = replica.machine.applied_index()
            # A time that is ahead may be lost with the leader.
            if index != now or shard is not shards.get(group) or replica.time.is_ahead:
                seen[group] = (now, shards.get(group))
                due.append(replica)
        return due

    async def _serve(
        self, replica: Replica, intent: Intent | None, sweep: tuple[int, int], epoch: int, *, splits: bool, merges: bool
    ) -> None:
        stamp_ms, rows = sweep
        try:
            if epoch:
                await self._host.propose(replica.group, epoch_payload(epoch), CHANGE_TIMEOUT_MS)
                self._on_change()
            if rows:
                await self._expire(replica, stamp_ms, rows, EXPIRE_TIMEOUT_MS)
            if splits:
                await self.splitting.work(replica)
            if merges:
                await self.merging.work(replica)
            if intent is not None:
                await self._move(replica, intent)
        except StateCorrupt:
            self._log.info("rows cannot be read; the next leader will continue", shard=replica.shard_id)
        finally:
            self._work_done(replica.group)

    async def _name_term(self, replica: Replica, payload: bytes) -> None:
        try:
            await self._host.propose(replica.group, payload, EXPIRE_TIMEOUT_MS)
        finally:
            self._work_done(replica.group)

    def _work_done(self, group: int) -> None:
        self._busy.discard(group)
        self._seen.pop(group, None)  # look again in the next round
        if group in self._changed:
            self._wake.set()

    def _first_epoch(self, replica: Replica) -> int:
        """The epoch with which a new shard has to begin, because an earlier shard had its name; 0: its epoch is right.
        Until then its reports do not count, so no gateway sends requests here."""
        shard = self._model.view.shards.get(replica.group)
        if shard is None or not shard.creating or shard.epoch <= 1:
            return 0
        state = replica.state()
        return shard.epoch if state is not None and state.epoch < shard.epoch else 0

    def progress(self, group: int) -> LearnerProgress | None:
        """How far the change of members has come in a shard that is led here; None: there is none."""
        return self._progress.get(group)

    def leads(self, replica: Replica) -> bool:
        return self._host.is_leader(replica.group)

    def _intent(self, replica: Replica) -> Intent | None:
        """The wishes of the map for a shard; None: they are fulfilled, which is the usual case, and quick to see."""
        shard = self._model.view.shards.get(replica.group)
        if shard is None:
            return None
        members = replica.machine.members()
        nodes = self._model.view.numbers
        if node_of(replica.replica) not in nodes:
            # The node was removed before the map knew of this voter, and the coordinators ignore its reports.
            others = [voter for voter in members.voters if node_of(voter) in nodes]
            if others:
                return Intent(frozenset(), others[0])
        leader = next((voter for voter in members.voters if shard.members.get(voter) == shard.target_leader), 0)
        settled = not shard.targets or shard.targets.keys() == set(members.voters)
        if settled and not members.learners and not members.outgoing and leader in (0, replica.replica):
            return None
        return Intent(frozenset(shard.targets), leader)

    async def _move(self, replica: Replica, intent: Intent) -> None:
        view = await self.leader_view(replica)
        if view is None:
            return
        now_ms = self._clock.monotonic_ms()
        seen_ms, seen_index = self._last_indexes.get(replica.group, (now_ms, view.last_index))
        self._last_indexes[replica.group] = now_ms, view.last_index
        starved = frozenset(self._host.starved_followers().get(replica.group, ()))
        view = replace(view, starved=starved, recent_index=seen_index if now_ms - seen_ms <= RECENT_MS else None)
        held = self.splitting.holds_members(replica)
        step = next_step(view, replace(intent, targets=frozenset()) if held else intent, self._catch_up_entries)
        if held and not isinstance(step, TransferLeader):
            step = Wait("the shard is splitting, and its voters stay until that is done")
        elif early := second_replicas(view.members, intent.targets):
            step = Wait(f"the map does not know yet that other replicas vote where {early} are to be")
        if isinstance(step, TransferLeader):
            if not await self._has_applied_log(replica, step.to_replica):
                step = Wait(f"replica {step.to_replica} should lead, but has not applied its log yet")
            elif self._intent(replica) != intent:
                return
        progress = progress_of(view, intent, step)
        if progress is None:
            self._progress.pop(replica.group, None)
        else:
            self._progress[replica.group] = progress
        if isinstance(step, TransferLeader):
            await self._record_times([replica], EXPIRE_TIMEOUT_MS)
            self.transfer(replica, step.to_replica)
        elif isinstance(step, ChangeMembers):
            outcome = await self._host.change_membership(replica.group, step.changes, CHANGE_TIMEOUT_MS)
            if isinstance(outcome, Committed):
                self._on_change()
                self._log.info("membership changed", shard=replica.shard_id, changes=step.changes, index=outcome.index)
            else:
                reason = outcome.reason.value if isinstance(outcome, Rejected) else outcome.reason
                self._log.info("membership change not committed", shard=replica.shard_id, reason=reason)
        elif isinstance(step, Settled):
            self._logged_reasons.pop(replica.group, None)
        elif self._logged_reasons.get(replica.group) != step.reason:
            self._logged_reasons[replica.group] = step.reason
            self._log.info("move waits", shard=replica.shard_id, reason=step.reason)

    async def _has_applied_log(self, replica: Replica, voter: int) -> bool:
        """Raft knows only that the voter has stored the log. After a crash it replays it for seconds, and as the leader
        it would serve nothing meanwhile."""
        if node_of(replica.replica) not in self._model.view.numbers:
            return True  # this node was removed, so any other leader is better
        address = self._model.address_of_number(node_of(voter))
        request = CaughtUpRequest(shard_ids=[replica.shard_id])
        answer = await self._nodes.ask(address, lambda stub: stub.CaughtUp, request, CAUGHT_UP_TIMEOUT_MS)
        return answer is not None and not answer.behind

    def transfer(self, replica: Replica, to_replica: int) -> None:
        """Ask for a transfer, unless one was asked for a moment ago, or the replica was removed meanwhile."""
        if self._replicas.of_group(replica.group) is not replica:
            return
        now_ms = self._clock.monotonic_ms()
        if now_ms - self._transferred_ms.get(replica.group, -TRANSFER_PAUSE_MS) < TRANSFER_PAUSE_MS:
            return
        self._transferred_ms[replica.group] = now_ms
        self.transfers += 1
        self._host.transfer_leader(replica.group, to_replica)
        self._log.info("transferring leadership", shard=replica.shard_id, to_replica=to_replica)

    async def leader_view(self, replica: Replica) -> LeaderView | None:
        """The shard as its leader sees it; None: this node does not lead it."""
        status = await self._host.status(replica.group)
        return None if status is None else _view_of(replica, status, self._host.snapshot_steps(replica.group))

    async def hand_over(self, timeout_ms: int) -> int:
        """Hand each led shard to a voter that is close to its log. Returns how many are still led after `timeout_ms`,
        or as soon as no other voter is heard from, since none can come close any more."""
        loop = asyncio.get_running_loop()
        end = loop.time() + timeout_ms / 1000
        await self._record_times([replica for replica in self._replicas if self.leads(replica)], timeout_ms // 4)
        while True:
            led = {replica.group: replica for replica in self._replicas if self.leads(replica)}
            # In one call, because each call waits for a sync of the log.
            statuses = await self._host.statuses(list(led)) if led else []
            views = [view for status in statuses if (view := _view_of(led[status.group], status)) is not None]
            for view in views:
                if voter := next_leader(view, self._catch_up_entries):
                    self.transfer(led[view.group], voter)
            if not any(map(is_followed, views)) or loop.time() >= end:
                return len(views)
            await asyncio.sleep(0.02)

    async def _record_times(self, led: Iterable[Replica], timeout_ms: int) -> None:
        """Log the group time of shards that are about to get another leader. A time that is ahead of the clocks reaches
        a new replica through the log alone."""
        timeout_ms = min(timeout_ms, EXPIRE_TIMEOUT_MS)
        times_ms = [(replica, self._stamps.of(replica)) for replica in led]
        async with asyncio.TaskGroup() as tasks:
            for replica, stamp_ms in times_ms:
                if _may_lose_time(replica, stamp_ms, 1):
                    tasks.create_task(self._expire(replica, stamp_ms, EXPIRE_ROWS_MAX, timeout_ms))

    async def _expire(self, replica: Replica, stamp_ms: int, rows_max: int, timeout_ms: int) -> None:
        """Move group time on, and sweep a bounded number of rows."""
        rows_max = rows_max if replica.holds.pause is None else 0
        if replica.is_held_by_split():
            payload = held_sweep_payload(stamp_ms, rows_max)
        elif self._may_switch_ids(replica):
            payload = expire_payload(stamp_ms, rows_max, timed_ids=True)
        else:
            payload = expire_payload(stamp_ms, rows_max, careful=True)
        began_ms = self._clock.monotonic_ms()
        outcome = await self._host.propose(replica.group, payload, timeout_ms)
        if isinstance(outcome, Committed):
            self.swept += outcome.result.swept
            now_ms = self._clock.monotonic_ms()
            self._sweeps.swept(replica.group, now_ms, more=outcome.result.more, took_ms=now_ms - began_ms)


def _view_of(
    replica: Replica, status: flotta_native.GroupStatus, snapshot_steps: Mapping[int, int] | None = None
) -> LeaderView | None:
    if status.role != flotta_native.ROLE_LEADER:
        return None
    return LeaderView(
        group=replica.group,
        replica=replica.replica,
        members=replica.machine.members(),
        last_index=status.last_index,
        matched=dict(status.matched),
        paused=frozenset(number for number, follower in status.followers.items() if follower.is_paused),
        active=dict(status.recent_active),
        is_new=all(follower.silent_ms is None for follower in status.followers.values()),
        snapshots=frozenset(status.pending_snapshot),
        snapshot_steps=snapshot_steps or {},
        installing=frozenset(
            member
            for member, follower in status.followers.items()
            if follower.installing and (follower.silent_ms or 0) <= SPILLED_SILENCE_MS_MAX
        ),
    )


def _may_lose_time(replica: Replica, stamp_ms: int, lost_ms: int) -> bool:
    """Whether the shard would lose `lost_ms` or more of its group time with this leader. This is possible only while
    group time is ahead of the clocks and the log has no entry with the newest time."""
    return replica.time.is_ahead and stamp_ms - replica.machine.group_time_ms() >= lost_ms
