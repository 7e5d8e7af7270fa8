"""`flotta.cluster.v1.Cluster`: hellos, heartbeats and reports of storage nodes; decisions, notes and explanations for
operators."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from flotta_cluster.errors import NotFound
from flotta_cluster.features import FLOOR, below_floor_message
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.health.findings import note_of
from flotta_cluster.health.kinds import Topic, topic_of, travels_as_advice
from flotta_cluster.text_format import name_some
from flotta_proto.flotta import cluster_pb2 as pb
from flotta_proto.flotta import cluster_pb2_grpc

from flotta_coordinator import wire
from flotta_coordinator.api import split_switch
from flotta_coordinator.core import checks
from flotta_coordinator.core.commands import node_commands, shard_commands
from flotta_coordinator.core.health.broken_links import LinkEnd
from flotta_coordinator.core.machines.node_refusals import machine_refusal
from flotta_coordinator.core.operations import waiting
from flotta_coordinator.core.results import Applied, CommandRefused
from flotta_coordinator.core.shard_transitions import shard_after_report
from flotta_coordinator.core.state import ClusterState, Node, Shard
from flotta_coordinator.core.upgrades.upgrade_rules import LevelReport
from flotta_coordinator.leader_findings import leader_findings
from flotta_coordinator.member import Context, CoordinatorMember, at_leader, refuse_bad_argument, require_text
from flotta_coordinator.node_starts import NodeStarts
from flotta_coordinator.probes.address_probe import AddressProbe

DECISIONS_DEFAULT = 100
ID_CHARS_SHOWN = 128
DECISIONS_MAX = 1_000
RELEASE_CHARS_MAX = 100
COORDINATORS_MAX = 16  # addresses that are taken from a heartbeat
BROKEN_LINKS_MAX = 1_000


def _check_heartbeat(request: pb.NodeHeartbeatRequest) -> None:
    require_text("node_id", request.node_id)
    require_text("store_id", request.store_id)
    if not request.address:
        return  # the node keeps its recorded address
    try:
        checks.check_address("address", request.address)
        checks.check_zone("zone", request.zone)
        checks.check_machine(request.machine)
    except CommandRefused as refused:
        refuse_bad_argument(refused.rejection)


class ClusterService(cluster_pb2_grpc.ClusterServicer):
    """The gRPC service for storage nodes' hellos and heartbeats, and for operators' queries about decisions."""

    def __init__(self, member: CoordinatorMember, address_probe: AddressProbe, starts: NodeStarts) -> None:
        self._member = member
        self._address_probe = address_probe
        self._starts = starts

    @at_leader()
    async def NodeHello(self, request: pb.NodeHelloRequest, context: Context) -> pb.NodeHelloResponse:
        await self._member.ready_session()  # the cluster has its id once this returns
        other = await self._address_probe.taken_by(request.node_id, request.address)
        version = self._member.store.state().map_version
        if other:
            return pb.NodeHelloResponse(accepted=False, message=_taken(request, other), map_version=version)
        if refusal := await self._starts.refusal(request):
            return pb.NodeHelloResponse(accepted=False, message=refusal, map_version=version, superseded=True)
        if request.is_starting:
            return pb.NodeHelloResponse(accepted=True, map_version=version)
        command = wire.record_of(node_commands.HelloNode, request)
        result = refuse_bad_argument(await self._member.pipeline.submit(command))
        state = self._member.store.state()
        if not isinstance(result, Applied):
            gone = state.gone.get(request.node_id)
            advice = (
                machine_refusal(state, request.node_id, request.store_id) if self._member.leadership.auto_grow else ""
            )
            return pb.NodeHelloResponse(
                accepted=False,
                message=advice or result.message,
                map_version=state.map_version,
                removed=gone is not None and gone.store_id == request.store_id,
            )
        await self._starts.welcomed(request)
        return pb.NodeHelloResponse(
            accepted=True,
            message=result.reply.message,
            cluster_id=state.cluster_id,
            node_num=result.reply.node_num,
            map_version=result.reply.map_version,
            used_level=self._member.stored_levels.used,
        )

    @at_leader(check=_check_heartbeat)
    async def NodeHeartbeat(self, request: pb.NodeHeartbeatRequest, context: Context) -> pb.NodeHeartbeatResponse:
        await self._member.ready_session()
        state = self._member.store.state()
        node = state.nodes.get(request.node_id)
        refusal = _refusal(request, state)
        if node is None or refusal:
            return pb.NodeHeartbeatResponse(
                accepted=False,
                message=refusal,
                map_version=state.map_version,
                removed=node is None and request.node_id in state.gone,
            )
        if refusal := await self._starts.heard(request):
            version = state.map_version
            return pb.NodeHeartbeatResponse(accepted=False, message=refusal, map_version=version, superseded=True)
        if request.map_version > state.map_version:
            state = await self._member.fresh(context)  # the node may have it from a coordinator that applied it earlier
            if request.map_version > state.map_version:
                self._member.leadership.saw_newer_map(request.node_id, request.map_version)
        session = self._member.leadership.require()
        session.level_reports[node.node_id] = LevelReport(request.level, request.used_level, request.held_level)
        session.releases[node.node_id] = request.release[:RELEASE_CHARS_MAX]
        session.tls_modes[node.node_id] = request.tls_mode[:RELEASE_CHARS_MAX]
        session.map_versions[node.node_id] = request.map_version
        session.roster_versions[node.node_id] = request.roster_version
        session.advice[node.node_id] = wire.notices(request.advice)
        session.indexes.take(node.node_id, request.indexes)
        session.rule_waits.take(request.rules)
        self._take_links(LinkEnd(node.node_id, node.address), request)
        place = wire.place(request)
        planned = request.planned_restart
        if await self._member.leadership.heard(node.node_id, wire.notices(request.notices), place, planned=planned):
            self._address_probe.new_address()
        await self._take_reports(node, request.reports)
        await split_switch.take_readiness(self._member, node.node_id, request.splits)
        if request.indexes:
            for finished in session.indexes.finished_builds(self._member.store.state()):
                await self._member.pipeline.submit(finished)
        session.took_heartbeat()
        state = self._member.store.state()
        answer = session.exchange_disks(state, node.node_id, request.disk)
        answer.accepted = True
        answer.awaited_rules.update(session.rule_waits.versions())
        answer.used_level = self._member.stored_levels.used
        answer.map_version = state.map_version
        answer.leader_address = self._member.role.leader_address or ""
        return answer

    async def ListDecisions(self, request: pb.ListDecisionsRequest, context: Context) -> pb.ListDecisionsResponse:
        state = await self._member.fresh(context)
        limit = min(request.limit or DECISIONS_DEFAULT, DECISIONS_MAX)
        chosen = [
            decision
            for decision in state.decisions
            if decision.number > request.after_number and request.subject in ("", decision.subject)
        ]
        page = chosen[:limit] if request.after_number else chosen[-limit:]  # a reader resumes after the last one
        return pb.ListDecisionsResponse(decisions=[wire.decision_message(decision) for decision in page])

    @at_leader(reads=True, check=lambda request: require_text("shard_id", request.shard_id))
    async def ExplainShard(self, request: pb.ExplainShardRequest, context: Context) -> pb.ExplainShardResponse:
        await self._member.ready_session()
        state = await self._member.fresh(context)
        if request.shard_id not in state.shards:
            raise NotFound(f"Shard not found: {request.shard_id[:ID_CHARS_SHOWN]}")
        explanation = self._member.planner_loop.explain(state, request.shard_id)
        explanation = split_switch.with_preparation(self._member, state, explanation)
        return wire.message_of(pb.ExplainShardResponse, explanation)

    @at_leader(reads=True)
    async def ListNotes(self, request: pb.ListNotesRequest, context: Context) -> pb.ListNotesResponse:
        state = await self._member.fresh(context)
        notes = [
            wire.message_of(pb.Note, note, related=waiting.related_to(state, note))
            for note in split_switch.notes(self._member, state)
        ]
        session = self._member.leadership.require()
        notices = session.notices_of_others(self._member.clock.monotonic_ms())
        notes += [pb.Note(kind=notice.kind, subject=address, text=notice.text) for address, notice in notices]
        advice = [note for note in notes if travels_as_advice(note.kind)]
        for finding in leader_findings(self._member, session, state):
            section = notes if finding.is_problem else advice
            section.append(note_of(finding))
        capacity = self._member.planner_loop.advise(state)
        advice += map(note_of, capacity)
        for notice, node_ids in session.nodes_by_advice(state).items():
            # A node only happens to notice the state of queues.
            nodes = "" if topic_of(notice.kind) is Topic.QUEUES else f"{name_some(node_ids)}: "
            advice.append(pb.Note(kind=notice.kind, subject=node_ids[0], text=nodes + notice.text, related=node_ids))
        listed = pb.ListNotesResponse(notes=[note for note in notes if not travels_as_advice(note.kind)], advice=advice)
        for source, target in session.links.broken(self._member.clock.monotonic_ms())[:BROKEN_LINKS_MAX]:
            listed.broken_links.add(source=source.address, target=target.address)
        self._add_checks(listed)
        return listed

    def _add_checks(self, listed: pb.ListNotesResponse) -> None:
        checker = self._member.checker
        if checker is None or (summary := checker.summary()) is None:
            return
        listed.checks.oldest_age_ms = summary.oldest_age_ms
        listed.checks.unchecked_shards = summary.unchecked_shards
        for finding in checker.findings():
            listed.notes.add(kind=finding.kind, subject=finding.subject, text=finding.text)

    async def CoordinatorStatus(
        self, request: pb.CoordinatorStatusRequest, context: Context
    ) -> pb.CoordinatorStatusResponse:
        member = self._member
        state = member.store.state()
        table = state.default_table
        return pb.CoordinatorStatusResponse(
            node_id=member.coordinators.node_id,
            cluster_id=state.cluster_id,
            leader_id=member.role.leader_id,
            leader_address=member.role.leader_address or "",
            term=member.role.term,
            applied_index=member.group.applied_index(),
            map_version=state.map_version,
            partitioning=None if table is None else wire.table_config(table),
        )

    def _take_links(self, node: LinkEnd, request: pb.NodeHeartbeatRequest) -> None:
        links = self._member.leadership.require().links
        now_ms = self._member.clock.monotonic_ms()
        names = {address: name for name, address in self._member.coordinators.members}
        reached = request.reached_coordinators[:COORDINATORS_MAX]
        links.saw_running(
            [node, *(LinkEnd(names.get(address, "a coordinator"), address) for address in reached)], now_ms
        )
        links.report(node, request.unreachable, now_ms, request.connect_failures)

    async def _take_reports(self, node: Node, reports: Sequence[pb.ShardReport]) -> None:
        """Log the reports that have something new; most have not. The progress of moves is kept only in memory."""
        state = self._member.store.state()
        changed = (report for report in reports if not _is_at_rest(state.shards.get(report.shard_id), report))
        news = news_in(state, node, wire.shard_reports(changed))
        if news:
            await self._member.pipeline.submit(shard_commands.ReportShards(node.node_id, news))
        state = self._member.store.state()
        memory = self._member.leadership.require().memory
        for said in reports:
            shard = state.shards.get(said.shard_id)
            if shard is not None and (shard.leader, shard.leader_term) == (node.node_id, said.term):
                memory.reported(said.shard_id, wire.progress(said))


def _is_at_rest(shard: Shard | None, report: pb.ShardReport) -> bool:
    """A quick test for reports without news. Every shard of the cluster reports every few seconds."""
    if shard is None or shard.targets or shard.heir or shard.parent or shard.order or report.sealed:
        return False
    known = (shard.epoch, shard.leader_term, shard.conf_index, shard.shard_count)
    return (report.epoch, report.term, report.conf_index, report.shard_count) == known


def news_in(
    state: ClusterState, node: Node, reports: Iterable[shard_commands.ShardReport]
) -> tuple[shard_commands.ShardReport, ...]:
    """The reports to log.

    A sealed shard reports its revision, also the source of a merge in `default`. Reports of `default` are logged
    without it, and those of other tables keep it.
    """
    news = []
    for report in reports:
        shard = state.shards.get(report.shard_id)
        if shard is not None and shard_after_report(state, shard, node, report) is not None:
            news.append(replace(report, revision=0) if shard.table == DEFAULT_TABLE else report)
    return tuple(news)


def _taken(request: pb.NodeHelloRequest, other: str) -> str:
    return (
        f"address: {request.address} belongs to {other}, which responds there; start {request.node_id} with an address "
        "of its own (--advertise HOST:PORT)"
    )


def _refusal(request: pb.NodeHeartbeatRequest, state: ClusterState) -> str:
    """Why the heartbeat does not count; empty if it does."""
    node = state.nodes.get(request.node_id)
    if node is None and request.node_id in state.gone:
        return f"{request.node_id} was removed from this cluster: once it has no replicas, it can be stopped"
    if node is None or not node.store_id:
        return f"{request.node_id} has not sent its hello yet"
    if node.store_id != request.store_id:
        return f"{request.node_id} is registered with data directory {node.store_id}, not {request.store_id}"
    if request.level < FLOOR:
        return below_floor_message(request.node_id)
    return ""
