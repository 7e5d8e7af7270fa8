"""Heartbeats: a node reports to the coordinators that it is alive, where it is, what is wrong with it, and the state of
the shards that it leads.

Invariants: a report whose `Facts` have changed goes with the next regular heartbeat at the latest, and an unchanged one
every `report_ms`. A new leader, or a committed change of a single member, is reported at once. Only the leader of a
shard reports it, and never during a joint change of its members. A node may lead thousands of shards, so a heartbeat
because of a new leader or a new map looks only at the shards concerned, unless shards split or merge.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from math import isfinite

from flotta_cluster.errors import ServiceError
from flotta_consensus.api import Members, RoleChange
from flotta_consensus.groups import Groups
from flotta_consensus.levels import LEVEL
from flotta_consensus.tasks import wait_for_event
from flotta_proto.flotta import cluster_pb2 as pb
from flotta_proto.flotta.cluster_pb2_grpc import ClusterStub
from flotta_proto.kvdb.coordinator_pb2 import NodeNotice
from flotta_runtime.beats import until_beat_s
from flotta_runtime.logging import get_logger
from flotta_runtime.process.disk_account import DiskAccount
from flotta_runtime.rejection_notices import REASON_CHARS_MAX
from flotta_runtime.release import release

from flotta_storage.cluster.hello import refused_by
from flotta_storage.core.keys import SHARD_KEY
from flotta_storage.core.moves import LearnerProgress
from flotta_storage.core.replica_decisions import MappedShard
from flotta_storage.node_parts import NodeParts
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.upkeep.leader_duties import LeaderDuties


def report_of(
    replica: Replica, roles: Groups, shard: MappedShard | None, duties: LeaderDuties
) -> pb.ShardReport | None:
    """The leader's report of a shard. None: this node does not lead the shard, or a joint change of its members is
    under way."""
    role = roles.role(replica.group)
    if role is None or not role.is_leader:
        return None
    state = replica.state()
    members = replica.machine.members()
    if state is None or members.outgoing:
        return None
    return pb.ShardReport(
        shard_id=replica.shard_id,
        group_id=replica.group,
        epoch=state.epoch,
        term=role.term,
        leader_replica=replica.replica,
        voters=sorted(members.voters),
        learners=sorted(members.learners),
        conf_index=state.conf_index,
        moving=shard is not None and _is_moving(shard, members),
        applied_index=replica.machine.applied_index(),
        progress=_progress_message(duties.progress(replica.group)),
        shard_count=state.shard_count,
        whole=duties.splitting.whole(replica.group),
        caught_up=duties.merging.caught_up(replica),
        sealed=state.sealed,
        revision=replica.applied_revision() if state.sealed else 0,
    )


def _is_moving(shard: MappedShard, members: Members) -> bool:
    """Whether the map wants other voters."""
    return bool(shard.targets) and shard.targets.keys() != set(members.voters)


def _progress_message(progress: LearnerProgress | None) -> pb.MoveProgress | None:
    if progress is None:
        return None
    lags = [
        pb.ReplicaLag(replica_id=replica, entries=lag, copied=progress.copied.get(replica, 0))
        for replica, lag in progress.lags.items()
    ]
    return pb.MoveProgress(
        lags=lags, copying=progress.copying, waits_for=progress.waits_for, installing=progress.installing
    )


_FactInputs = tuple[object, ...]
"""Cheap values from which the facts of a shard follow, unless it splits or merges."""
Facts = tuple[object, ...]
"""Everything in the report of a shard except for how far its log has come. If they change, the report is due."""


class ReportSchedule:
    """Tracks which shards are due: their facts have changed since the last accepted report, or it is `report_ms`
    old."""

    def __init__(self, report_ms: int) -> None:
        self._report_ms = report_ms
        self._sent: dict[int, tuple[Facts, int]] = {}

    def due(self, led: Mapping[int, Facts], now_ms: int) -> dict[int, Facts]:
        """The groups to report, of all that are led here. A group that is no longer led is forgotten, so it is reported
        when it is led again."""
        self._sent = {group: sent for group, sent in self._sent.items() if group in led}
        return self.due_of(led, now_ms)

    def due_of(self, some: Mapping[int, Facts], now_ms: int) -> dict[int, Facts]:
        """The groups to report, of some that are led here."""
        return {group: facts for group, facts in some.items() if self._is_due(group, facts, now_ms)}

    def accepted(self, reported: Mapping[int, Facts], now_ms: int) -> None:
        for group, facts in reported.items():
            self._sent[group] = (facts, now_ms)

    def _is_due(self, group: int, facts: Facts, now_ms: int) -> bool:
        known, sent_ms = self._sent.get(group, ((), 0))
        return known != facts or now_ms - sent_ms >= self._report_ms


class Heartbeats:
    """Sends this node's heartbeats to the coordinators.

    `run()` is its one task. It raises NodeRefused once the coordinators know another start of the data directory. A
    node that was removed from the map keeps running. `on_version` is called with the coordinators' map version.
    """

    def __init__(
        self,
        parts: NodeParts,
        groups: Groups,
        duties: LeaderDuties,
        notices: Callable[[], Sequence[NodeNotice]],
        on_version: Callable[[int], None],
        map_version: Callable[[], int],
        splits: Callable[[], Sequence[pb.SplitReadiness]] = tuple,
        advice: Callable[[], Sequence[NodeNotice]] = tuple,
        indexes: Callable[[], Sequence[pb.IndexReport]] = tuple,
        logged_rules: Callable[[], Sequence[pb.RuleReport]] = tuple,
        on_accepted: Callable[[pb.NodeHeartbeatResponse], None] = lambda answer: None,
    ) -> None:
        self._parts = parts
        self._replicas = parts.replicas
        self._model = parts.model
        self._clock = parts.clock
        self._roles = groups
        self._duties = duties
        self._notices = notices
        self._advice = advice
        self._on_version = on_version
        self._map_version = map_version
        self._splits = splits
        self._indexes = indexes
        self._logged_rules = logged_rules
        self._on_accepted = on_accepted
        self._heartbeat_ms = parts.settings.heartbeat_ms
        self._book = ReportSchedule(parts.settings.report_ms)
        self._seen: dict[int, tuple[_FactInputs, Facts]] = {}  # by group, as it was at the last beat
        self._wake = asyncio.Event()
        self._fresh: set[int] = set()  # groups to look at for the next heartbeat
        self._all_ms: int | None = None  # when all groups were looked at; None: the next heartbeat does it
        self._rules = parts.model.rules
        self._log = get_logger("storage.heartbeat", node=parts.directory.identity.node_id)
        self._logged_failure = ""
        self.on_failure: Callable[[str], None] = lambda reason: None  # gets an empty reason once heartbeats work again
        self.accepted = 0  # number of heartbeats that the coordinators have accepted
        self.removed = ""  # why the node no longer gets requests; empty: it is on the map, as far as is known

    def report_changes(self) -> None:
        """Send a heartbeat at once, because something to report may have changed."""
        self._all_ms = None
        self._wake.set()

    def soon(self) -> None:
        """Send a heartbeat at once, although no shard has changed."""
        self._wake.set()

    def role_changed(self, change: RoleChange) -> None:
        """Report a shard at once if this node leads it now."""
        if change.is_leader:
            self._fresh.add(change.group)
            self._wake.set()

    def map_changed(self) -> None:
        """Send a heartbeat at once if the map has changed what is to be reported of a shard led here, or the rules of a
        table: an operator waits until the table's nodes know these."""
        now_ms = self._clock.monotonic_ms()
        changed = self._facts_of(self._model.changed)
        fresh = changed if self._model.is_reshaping else self._book.due_of(changed, now_ms)
        rules, self._rules = self._rules, self._model.rules
        self._fresh.update(fresh)
        if fresh or rules is not self._rules:
            self._wake.set()

    async def run(self) -> None:
        while True:
            await self._beat()
            if not await wait_for_event(self._wake, until_beat_s(self._heartbeat_ms / 1000)):
                self._all_ms = None
            self._wake.clear()

    def _due(self) -> dict[int, Facts]:
        now_ms, fresh, self._fresh = self._clock.monotonic_ms(), self._fresh, set()
        if self._all_ms is not None and now_ms - self._all_ms < self._heartbeat_ms and not self._model.is_reshaping:
            return self._book.due_of(self._facts_of(fresh), now_ms)
        self._all_ms = now_ms
        return self._book.due(self._facts_of_led(), now_ms)

    async def _beat(self) -> None:
        due = self._due()
        start = self._parts.directory.start.now
        identity = self._parts.directory.identity
        replicas = (replica for group in due if (replica := self._replicas.of_group(group)) is not None)
        reports = (
            report_of(replica, self._roles, self._model.shard(replica.shard_id), self._duties) for replica in replicas
        )
        account = self._parts.disk_account
        request = pb.NodeHeartbeatRequest(
            node_id=identity.node_id,
            store_id=identity.store_id,
            map_version=self._map_version(),
            reports=[report for report in reports if report is not None],
            notices=self._notices(),
            address=self._parts.address,
            zone=self._parts.settings.zone,
            machine=self._parts.settings.machine,
            level=LEVEL,
            used_level=self._parts.stored_levels.used,
            held_level=self._parts.stored_levels.held,
            start_number=start.number,
            start_id=start.start_id,
            release=release(),
            splits=self._splits(),
            indexes=self._indexes(),
            rules=self._logged_rules(),
            advice=self._advice(),
            unreachable=self._parts.unreachable(),
            reached_coordinators=self._parts.reached_coordinators(),
            roster_version=self._parts.roster_version(),
            disk=disk_report(account),
            tls_mode=self._parts.settings.tls_mode,
            planned_restart=self._parts.directory.start.follows_clean_stop and not self.accepted,
        )
        request.connect_failures.extend(self._parts.explain_failures(request.unreachable))
        try:
            answer = await self._parts.link.call(
                ClusterStub, lambda stub: stub.NodeHeartbeat, request, hedge_ms=self._heartbeat_ms
            )
        except ServiceError as error:
            self._log_failure(error.message)
            account.neighbour_bytes = 0  # a stale reservation must not block compactions and catching up
            account.full_nodes = {}  # nor a stale report puts
            return
        self._parts.link.try_leader(answer.leader_address)
        account.neighbour_bytes = answer.neighbour_reserved_bytes
        full_nodes = {node_id for node_id, refuses_puts in answer.refuses_puts.items() if refuses_puts}
        account.set_shortages(dict(answer.disk_shortages), full_nodes)
        self._model.connected_until_ms = self._clock.monotonic_ms() + 2 * self._heartbeat_ms
        if answer.superseded:
            self._parts.directory.start.withdraw()
            raise refused_by(answer, identity.node_id)
        self.removed = answer.message if answer.removed else ""
        if answer.accepted:
            self._parts.stored_levels.follow(used=answer.used_level)
            self._book.accepted(due, self._clock.monotonic_ms())
            self._logged_failure = ""
            self.on_failure("")
            self.accepted += 1
            self._on_accepted(answer)
        else:
            self._log_failure(answer.message)
        self._on_version(answer.map_version)

    def _facts_of_led(self) -> dict[int, Facts]:
        """The facts of every group that is led here. A node may lead a thousand idle groups, so an unchanged one costs
        only a comparison."""
        before, self._seen = self._seen, {}
        is_reshaping = self._model.is_reshaping  # children and targets have news that is not in their own logs
        for group in self._roles.led():
            replica = self._replicas.of_group(group)
            if replica is None:
                continue
            sight = (
                self._roles.role(group),
                replica.replica,
                replica.machine.applied_index(),
                self._model.shard(replica.shard_id),
                self._duties.progress(group),
            )
            known = before.get(group)
            if known is not None and not is_reshaping and known[0] == sight:
                facts = known[1]
            else:
                facts = self._facts(replica)
                if known is not None and known[1] == facts:
                    facts = known[1]
            self._seen[group] = (sight, facts)  # the newest objects: to compare one with itself takes no time
        return {group: facts for group, (_, facts) in self._seen.items()}

    def _facts_of(self, groups: Iterable[int]) -> dict[int, Facts]:
        led = map(self._replicas.of_group, filter(self._roles.is_leader, groups))
        return {replica.group: self._facts(replica) for replica in led if replica is not None}

    def _facts(self, replica: Replica) -> Facts:
        """The facts of a shard, which cost less than its report."""
        machine = replica.machine
        group = replica.group
        members = machine.members()
        shard = self._model.shard(replica.shard_id)
        moving = _is_moving(shard, members) if shard is not None and shard.targets else False
        followed = (
            self._duties.progress(group),
            self._duties.splitting.whole(group),
            self._duties.merging.caught_up(replica),
        )
        return (self._roles.role(group), machine.kept_row(SHARD_KEY), members, moving, *followed)

    def _log_failure(self, reason: str) -> None:
        if reason != self._logged_failure:
            self._logged_failure = reason
            self._log.warning("heartbeat failed", reason=reason)
            self.on_failure(reason[:REASON_CHARS_MAX])


def disk_report(account: DiskAccount) -> pb.DiskReport:
    report = pb.DiskReport(reserved_bytes=sum(account.reserved.copy().values()), shortage=account.shortage())
    if account.disk is not None:
        report.disk_id = account.disk.disk_id
        report.refuses_puts = bool(report.shortage) and account.disk.room.is_reserve
    unreserved_bytes = account.unreserved_bytes()
    if isfinite(unreserved_bytes):
        report.unreserved_bytes = int(unreserved_bytes)
    return report
