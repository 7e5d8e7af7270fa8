"""What the answers of gateways and coordinators say about a cluster, together with its map. Pure.

`flotta status` asks the gateways that it is given, which must work, and all others. For the admin service all gateways
are others.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from flotta_proto.kvdb import coordinator_pb2 as pb

from flotta_cluster.cluster_ids import intended_cluster, mixed_clusters_reason
from flotta_cluster.health.causes import apply_causes
from flotta_cluster.health.cluster_finding import ClusterFinding, finding_of
from flotta_cluster.health.connection_failures import Stage
from flotta_cluster.health.fault_tolerance import Impairments, Placement, placement_of
from flotta_cluster.health.findings import (
    blocked_finding,
    findings_of_notes,
    map_findings,
    no_leader_finding,
    stalled_processes,
)
from flotta_cluster.health.kinds import (
    CERTIFICATE_ENDS,
    CLUSTERS_MIXED,
    CONNECTIONS_BLOCKED,
    COORDINATOR_DOWN,
    COORDINATOR_NOT_REACHED,
    COORDINATOR_NOT_READY,
    GATEWAY_DOWN,
    GATEWAY_NOT_REACHED,
    GATEWAY_REMARK,
    GATEWAY_SILENT,
    NODE_AWAY,
    NODE_NOT_REACHED,
    NODES_UNHEARD,
    OTHER_CLUSTER,
    PROCESS_SILENT,
    PROCESS_STOPPED,
    STALLED_KINDS,
)
from flotta_cluster.health.map_survey import MapSurvey
from flotta_cluster.health.overview import CheckSummary
from flotta_cluster.health.processes import (
    OTHER_SERVICE,
    OTHER_TLS,
    REPORTING,
    TOO_OLD,
    UNKNOWN,
    UNRESOLVED,
    CoordinatorAnswer,
    GatewayAnswer,
    Peer,
)

TLS_ADVICE = "compare the TLS settings on both sides; to change them in a running cluster, use tls_mode"
_NETWORK_STAGES = (Stage.NOT_SENT, Stage.NOT_CONNECTED, Stage.SLOW, Stage.LARGE_PACKETS_LOST)


class AddressAdvice(NamedTuple):
    """Advice about the addresses of the coordinators."""

    correct: str  # if one of them is no coordinator
    add: str  # if there may be others


@dataclass(frozen=True, slots=True)
class CoordinatorAnswers:
    """The answers of all coordinators that were asked. Those of another cluster are only in `every` and `peers`."""

    every: Sequence[CoordinatorAnswer]
    answers: Sequence[CoordinatorAnswer]
    mixed: str
    """Why the addresses do not belong together; empty: they do."""
    gateways: Mapping[str, str]
    """The release of each gateway that reports to the coordinators, by its address."""
    admins: tuple[Peer, ...]
    silent: frozenset[str]
    """Addresses of gateways and admin services that fell silent."""

    @property
    def peers(self) -> tuple[Peer, ...]:
        return tuple(answer.peer for answer in self.every)

    @property
    def has_leader(self) -> bool:
        """Whether a coordinator leads, or reaches the one that does."""
        return any(answer.map is not None for answer in self.answers)


def collect_answers(every: Sequence[CoordinatorAnswer], own_cluster: str = "") -> CoordinatorAnswers:
    ids = {answer.peer.address: answer.cluster_id for answer in every}
    answers = [answer for answer in every if answer.cluster_id in ("", intended_cluster(ids, own_cluster))]
    lists = [answer.gateways for answer in answers if answer.gateways is not None]
    admins = {admin.address: admin.release or UNKNOWN for there in lists for admin in there.admins}
    return CoordinatorAnswers(
        every,
        answers,
        mixed_clusters_reason(ids, own_cluster),
        {gateway.address: gateway.release or UNKNOWN for there in lists for gateway in there.gateways},
        tuple(reported_peer(address, admins) for address in sorted(admins)),
        frozenset(address for there in lists for address in there.silent_addresses),
    )


def findings_of(
    reported: CoordinatorAnswers,
    state: pb.ClusterState | None,
    named: Sequence[GatewayAnswer],
    others: Sequence[GatewayAnswer],
    advice: AddressAdvice,
    *,
    is_served: bool | None,
    probed: Sequence[ClusterFinding] = (),
    shards: MapSurvey | None = None,
) -> tuple[ClusterFinding, ...]:
    """All findings about a cluster. `state`: the map with the nodes' notices; None: no coordinator returned it. With
    `shards`, it need not have the shards. `is_served`: whether some process says that it serves data; None: no process
    could be asked. `probed`: what the ports of silent processes show."""
    blocked = [
        blocked_finding("coordinator", answer.peer.address, answer.blocked_by)
        for answer in reported.answers
        if answer.blocked_by
    ]
    observed = (*blocked, *probed)
    notes = [note for note in _notes(reported.answers, named) if note not in observed]
    running = {finding.subject for finding in probed if finding.kind not in (NODE_NOT_REACHED, OTHER_CLUSTER)}
    running |= stalled_processes(notes)
    answering = {answer.peer.address for answer in reported.answers if answer.peer.up}
    absences = (PROCESS_SILENT, PROCESS_STOPPED)
    notes = [note for note in notes if note.kind not in absences or note.subject not in answering]
    isolated = [answer.peer.address for answer in (*named, *others) if answer.health.is_isolated]
    findings = (
        *([finding_of(CLUSTERS_MIXED, "", reported.mixed)] if reported.mixed else ()),
        *(_gateway_down(answer) for answer in named if not answer.peer.up),
        *_of_coordinators(reported.answers, state, advice, is_served=is_served, isolated=isolated),
        *(notes if state is None else map_findings(state, notes, shards, running)),
        *observed,
        *_remarks(named, others, reported.answers),
    )
    peers = (*reported.peers, *(answer.peer for answer in (*named, *others)))
    nodes = () if state is None else state.nodes.values()
    blocked_ports = _blocked_ports(findings, nodes, peers, reported)
    return apply_causes([*_with_network_advice(findings, nodes, peers), *blocked_ports], nodes)


def _blocked_ports(
    findings: Sequence[ClusterFinding],
    nodes: Iterable[pb.NodeRecord],
    peers: Sequence[Peer],
    reported: CoordinatorAnswers,
) -> Iterator[ClusterFinding]:
    """Processes that seem down from here, on a host whose established connections work."""
    alive_hosts = {node.address.rpartition(":")[0] for node in nodes if node.status == pb.ALIVE}
    disconnected = {address for answer in reported.answers for address in answer.unreachable}
    down = {finding.subject for finding in findings if finding.kind in (COORDINATOR_DOWN, GATEWAY_DOWN)}
    for peer in peers:
        host = peer.address.rpartition(":")[0]
        if peer.failure_stage == Stage.NOT_CONNECTED and host in alive_hosts and peer.address in down - disconnected:
            text = (
                f"{host} is up and sends heartbeats, so a firewall drops new connections to {peer.address}: open that "
                "port (ufw status, nft list ruleset, security groups), and check whether the conntrack table is full"
            )
            yield finding_of(CONNECTIONS_BLOCKED, peer.address, text)


def _with_network_advice(
    findings: Sequence[ClusterFinding], nodes: Iterable[pb.NodeRecord], peers: Sequence[Peer]
) -> list[ClusterFinding]:
    """A restart is no advice for a node whose host cannot be reached."""
    hosts = {peer.address.rpartition(":")[0] for peer in peers if peer.failure_stage in _NETWORK_STAGES}
    unreached = {node.node_id for node in nodes if node.address.rpartition(":")[0] in hosts}

    def advised(finding: ClusterFinding) -> ClusterFinding:
        if finding.kind != NODE_AWAY or finding.subject not in unreached:
            return finding
        fact = finding.without_default_advice().text
        return finding_of(NODE_AWAY, finding.subject, fact, ": check its machine, and the network to it")

    return list(map(advised, findings))


def coordinator_placement(
    answers: Sequence[CoordinatorAnswer], impairments: Impairments | None = None, zones: Mapping[str, str] | None = None
) -> Placement:
    """With `zones`, by host, the hosts of a zone fail together."""
    members = _members(answers)
    working = (answer for answer in members if answer.peer.up and not answer.not_ready and not _is_stalled(answer))
    available = {answer.member or answer.peer.address for answer in working}
    total = len({answer.member or answer.peer.address for answer in members})
    reliable = available if impairments is None else impairments.reliable(available, total)
    hosts = (address.rpartition(":")[0] for address in reliable)
    return placement_of(total, ((zones or {}).get(host, host) for host in hosts))


def _is_stalled(answer: CoordinatorAnswer) -> bool:
    return bool(answer.blocked_by) or any(notice.kind in STALLED_KINDS for notice in answer.notices)


def _members(answers: Sequence[CoordinatorAnswer]) -> list[CoordinatorAnswer]:
    """Without the addresses of no member, if the members are known."""
    members = [answer for answer in answers if answer.member]
    return members if any(answer.members for answer in answers) and members else list(answers)


def reported_peer(address: str, releases: Mapping[str, str], why: str = "") -> Peer:
    return Peer(address, REPORTING, release=releases.get(address, UNKNOWN), why=why)


def newest_map(answers: Sequence[CoordinatorAnswer]) -> pb.ClusterState | None:
    """The newest map, with the notices of its nodes. It is empty if a coordinator says that there is none yet."""
    reported = [answer.map for answer in answers if answer.map is not None]
    if not reported:
        return None
    state = max((answer.state for answer in reported), key=lambda state: state.map_version)
    add_notices(state, answers)
    return state


def add_notices(state: pb.ClusterState, answers: Sequence[CoordinatorAnswer]) -> None:
    """Give the nodes of a map the notices, the release and the last heartbeat that the leading coordinator received."""
    heard = next((answer.nodes for answer in answers if answer.nodes is not None), pb.ListNodesResponse())
    for node in heard.nodes:
        if node.node_id in state.nodes:
            known = state.nodes[node.node_id]
            known.detail.CopyFrom(node.detail)
            known.last_heartbeat_ms = max(known.last_heartbeat_ms, node.last_heartbeat_ms)


def check_summary(answers: Sequence[CoordinatorAnswer]) -> CheckSummary | None:
    for answer in answers:
        if answer.notes is not None and answer.notes.HasField("checks"):
            return CheckSummary(answer.notes.checks.oldest_age_ms, answer.notes.checks.unchecked_shards)
    return None


def _notes(answers: Sequence[CoordinatorAnswer], gateways: Sequence[GatewayAnswer]) -> list[ClusterFinding]:
    """Problems that the coordinators have on record, and problems of gateways that are not on record yet."""
    reported = next((answer.notes for answer in answers if answer.notes is not None), None)
    notes = _peer_exits(answers) if reported is None else findings_of_notes(reported)
    texts = {note.text for note in notes}
    said = ((peer.address, health.problem) for peer, health in gateways if health.problem not in ("", *texts))
    return [*notes, *(finding_of(CERTIFICATE_ENDS, address, text) for address, text in said)]


def _peer_exits(answers: Sequence[CoordinatorAnswer]) -> list[ClusterFinding]:
    """What a coordinator without a leader knows: why others have failed, and what processes and machines report."""
    exits = max((answer.peer_exits for answer in answers), key=len, default=())
    return [finding_of(notice.kind, "", notice.text) for notice in exits]


def _gateway_down(answer: GatewayAnswer) -> ClusterFinding:
    peer = answer.peer
    why = f": {answer.health.not_ready}" if answer.health.not_ready else ""
    text = f"gateway {peer.address}: {peer.state}{why}{_cause(peer)}"
    return finding_of(GATEWAY_DOWN, peer.address, text, _restart_advice(peer))


def _coordinator_down(peer: Peer) -> ClusterFinding:
    text = f"coordinator {peer.address}: {peer.state}{_cause(peer)}"
    return finding_of(COORDINATOR_DOWN, peer.address, text, _restart_advice(peer))


def _of_coordinators(
    answers: Sequence[CoordinatorAnswer],
    state: pb.ClusterState | None,
    advice: AddressAdvice,
    *,
    is_served: bool | None,
    isolated: Sequence[str],
) -> Iterator[ClusterFinding]:
    for answer in answers:
        if answer.peer.state == OTHER_SERVICE:
            text = f"the service at {answer.peer.address} is not a coordinator: {advice.correct}"
            yield finding_of(COORDINATOR_DOWN, answer.peer.address, text)
    answers = [answer for answer in answers if answer.peer.state != OTHER_SERVICE]
    members = _members(answers)
    yield from _of_unreached(answers, members, advice)
    silent = [answer.peer for answer in members if not answer.peer.up and not answer.blocked_by]
    if state is None and answers:
        down = [peer.address for peer in silent if peer.seems_down]
        unknown = [peer.address for peer in silent if not peer.seems_down]
        stalled = [answer.peer.address for answer in members if _is_stalled(answer)]
        leaderless = no_leader_finding(
            down,
            len(members),
            data_is_served=is_served,
            unknown=unknown,
            stalled=stalled,
            unreached=[peer.address for peer in silent if peer.seems_down and peer.failure_stage in _NETWORK_STAGES],
            isolated=isolated,
        )
        are_some = len(silent) not in (0, len(members)) or any(answer.members for answer in answers)
        hint = "" if are_some else f"; if there are others, {advice.add}"
        yield leaderless._replace(text=leaderless.text + hint, default_advice=leaderless.default_advice + hint)
    for peer in silent:
        if state is not None or not peer.seems_down or peer.failure_stage not in ("", Stage.REFUSED):
            yield _coordinator_down(peer)
    for answer in answers:
        address = answer.peer.address
        if answer.not_ready and state is not None and not _is_stalled(answer):
            text = f"coordinator {address} is not participating: {answer.not_ready}; check that the others can reach it"
            yield finding_of(COORDINATOR_NOT_READY, address, text)
        yield from (finding_of(notice.kind, address, notice.text) for notice in answer.notices)
    if state is not None and all(answer.nodes is None for answer in answers):
        yield finding_of(NODES_UNHEARD, "", "no coordinator returned the nodes' warnings")


def _of_unreached(
    answers: Sequence[CoordinatorAnswer], members: Sequence[CoordinatorAnswer], advice: AddressAdvice
) -> Iterator[ClusterFinding]:
    """Addresses that do not answer, although no member is known to be down there."""
    for answer in answers:
        peer = answer.peer
        if peer.state == REPORTING:
            text = f"coordinator {peer.address} cannot be queried from here, but the other coordinators reach it"
            yield finding_of(COORDINATOR_NOT_REACHED, peer.address, text)
        elif not peer.up and not answer.blocked_by and answer not in members:
            known = ", ".join(sorted({member.member for member in members}))
            hint = f"; unless it is another address of one of the members ({known}), {advice.correct}"
            text = f"coordinator {peer.address}: {peer.state}{_cause(peer) if peer.why else hint}"
            yield finding_of(COORDINATOR_DOWN, peer.address, text)


def _remarks(
    named: Sequence[GatewayAnswer], others: Sequence[GatewayAnswer], answers: Sequence[CoordinatorAnswer]
) -> Iterator[ClusterFinding]:
    """Remarks about all gateways, and the problems of those that the command does not name."""
    for peer, health in (*named, *others):
        if health.remark:
            yield finding_of(GATEWAY_REMARK, peer.address, f"gateway {peer.address}: {health.remark}")
    for peer, health in others:
        if health.not_ready:
            yield finding_of(GATEWAY_DOWN, peer.address, f"gateway {peer.address}: {peer.state}: {health.not_ready}")
        elif peer.state == OTHER_TLS:  # its clients may have other settings than the caller
            text = f"gateway {peer.address} cannot be queried from here: it {peer.why}"
            yield finding_of(GATEWAY_NOT_REACHED, peer.address, text)
        elif peer.why or peer.state == TOO_OLD:
            text = f"gateway {peer.address}: {peer.state}{_cause(peer)}"
            yield finding_of(GATEWAY_DOWN, peer.address, text)
        elif not peer.answers:
            cause = f" ({peer.failure})" if peer.failure else ""
            text = (
                f"gateway {peer.address} reports to the coordinators but is unreachable from here{cause}: if clients "
                "cannot reach it either, start it with an address that they can reach (--advertise HOST:PORT)"
            )
            yield finding_of(GATEWAY_NOT_REACHED, peer.address, text)
    listed = (gateway for answer in answers if answer.gateways for gateway in answer.gateways.silent)
    longest_first = sorted(listed, key=lambda gateway: -gateway.silent_ms)
    silent = {gateway.address: gateway.silent_ms for gateway in longest_first}  # the last run at each address
    for address, silent_ms in sorted(silent.items()):
        text = (
            f"gateway {address} has not reported for {silent_ms // 1000} s: if it is still running, it may "
            "accept tokens revoked since then, for up to an hour"
        )
        yield finding_of(GATEWAY_SILENT, address, text)


def _cause(peer: Peer) -> str:
    if peer.state == OTHER_TLS and peer.failure_stage == Stage.OTHER_CLUSTER:
        return f": {peer.failure}"
    if peer.state == OTHER_TLS:
        return f": it {peer.why}; {TLS_ADVICE}"
    if peer.state == TOO_OLD:
        return "; stop it, and start it with the release of the cluster"
    if peer.state == UNRESOLVED:
        return "; correct the address or the DNS record, which on Kubernetes exists only while the pod does"
    if peer.why:
        return f": {peer.why}; replace it (no restart is needed)"
    return f": {peer.failure}" if peer.failure else ""


def _restart_advice(peer: Peer) -> str:
    needs_restart = peer.seems_down and peer.failure_stage in ("", Stage.REFUSED, Stage.STALLED)
    return "; restart it, or check its log" if needs_restart else ""
