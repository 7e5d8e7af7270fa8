"""Finds processes that run although the coordinators get no heartbeats from them, and the reason as far as their port
shows it. While TLS is being turned on, also finds nodes that others cannot reach, now or in the next round."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence

from flotta_cluster.health.cluster_finding import ClusterFinding, finding_of
from flotta_cluster.health.connection_failures import ConnectionFailure, Stage
from flotta_cluster.health.findings import blocked_finding
from flotta_cluster.health.kinds import (
    CERTIFICATE_ENDS,
    NODE_CUT_OFF,
    NODE_NOT_REACHED,
    NODE_TLS_MISMATCH,
    OTHER_CLUSTER,
)
from flotta_cluster.health.processes import NO_ANSWER, GatewayAnswer, Health
from flotta_proto.kvdb import coordinator_pb2 as pb

from flotta_runtime.security.connection_probe import probe_connection
from flotta_runtime.security.port_probe import probe_port
from flotta_runtime.threads import to_thread
from flotta_runtime.tls.certificate_problems import LOOK_S, outdated_certificate_at
from flotta_runtime.tls.process_tls import Tls

PROBLEM_CHARS_MAX = 500
ASKED_MAX = 32
"""Limit for the number of silent processes that are probed, and for that of nodes in a TLS rollout."""
CheckHealth = Callable[[str], Awaitable[GatewayAnswer]]
"""Sends a health check to an address. The caller supplies the transport, so that the command line needs no grpcio."""


async def of_silent_processes(
    state: pb.ClusterState | None, others: Iterable[str], tls: Tls | None, check_health: CheckHealth
) -> list[ClusterFinding]:
    """Silent nodes, and silent processes at the addresses `others`, whose certificate has expired or is not valid yet;
    what the ports of DEAD nodes show; and nodes whose TLS settings do not fit a rollout. Except for
    NODE_NOT_REACHED and OTHER_CLUSTER, the subject of each finding is a process that runs."""
    nodes = [] if state is None else [state.nodes[name] for name in sorted(state.nodes)]
    dead = {node.node_id for node in nodes if node.status == pb.DEAD}
    taken = {node.address for node in nodes if node.status == pb.ALIVE}  # what answers there is another node
    away = {node.address: node.node_id for node in nodes if node.address not in taken}
    silent = {**{address: address for address in others}, **away}
    uses_tls = tls is not None and tls.dials

    async def examine(address: str, name: str) -> ClusterFinding | None:
        failure = await to_thread(probe_connection, tls, address, LOOK_S) if name in dead else None
        if failure is not None and (not failure.has_connected or failure.stage in (Stage.STALLED, Stage.SLOW)):
            return _not_reached(name, address, failure)
        if failure is not None and failure.stage is Stage.OTHER_CLUSTER:
            return finding_of(OTHER_CLUSTER, name, f"{name} at {address}: {failure.describe(address)}")
        if uses_tls and (reason := await to_thread(outdated_certificate_at, address)):
            return finding_of(CERTIFICATE_ENDS, name, f"{name} is silent: {reason}; replace its tls_cert_file")
        if name not in dead:
            return None
        if not (probe := await to_thread(probe_port, tls, address)).answers:
            return None if failure is None else _not_reached(name, address, failure)
        health = Health("") if probe.mismatch else (await check_health(address)).health
        if health.blocked_by:
            return blocked_finding("node", name, health.blocked_by)
        cause = _describe_cut_off(health, probe.mismatch)
        return finding_of(
            NODE_CUT_OFF, name, f"{name} is DEAD for the coordinators, but a process at {address} {cause}"
        )

    asked = [(address, name) for address, name in silent.items() if uses_tls or name in dead][:ASKED_MAX]
    checks = list(_rollout_checks([node for node in nodes if node.status == pb.ALIVE], tls if uses_tls else None))
    findings = await asyncio.gather(
        *(examine(address, name) for address, name in asked),
        *(to_thread(_tls_mismatch, *check) for check in checks[:ASKED_MAX]),
    )
    return list(filter(None, findings))


def _not_reached(name: str, address: str, failure: ConnectionFailure) -> ClusterFinding:
    return finding_of(NODE_NOT_REACHED, name, f"{name} at {address}, from here: {failure.describe(address)}")


def _describe_cut_off(health: Health, mismatch: str) -> str:
    if health.state == NO_ANSWER:  # it does not even report a blocked event loop
        return "accepts connections and serves no request: check its disk, which may hang or be frozen, and its log"
    if health.problem:
        return f"answers: its heartbeats fail with: {health.problem[:PROBLEM_CHARS_MAX]}"
    return (
        f"{mismatch or 'answers'}: check the node's log and the network between it and the coordinators, and compare "
        "their TLS settings and internal tokens"
    )


def _rollout_checks(nodes: Sequence[pb.NodeRecord], tls: Tls | None) -> Iterator[tuple[pb.NodeRecord, Tls | None, str]]:
    """The nodes to probe, with which TLS, and the advice if that fails. Heartbeats do not show such a failure, because
    the node opens their connection. A node without a mode either has no TLS or requires it."""
    modes = {node.node_id: _optional_mode(node) for node in nodes}
    for node in nodes:
        if modes[node.node_id]:
            if tls is not None:
                yield node, tls, ": correct that before services connect to it with TLS"
        elif "allow" in modes.values():
            yield node, None, ", but other nodes have tls_mode allow: it has skipped a round, so set tls_mode prefer"
        elif "prefer" in modes.values() and tls is not None:
            yield node, tls, ", but other nodes have tls_mode prefer, and connect to it with TLS"


def _optional_mode(node: pb.NodeRecord) -> str:
    """The node's TLS mode, `allow` or `prefer`, if it accepts plaintext beside TLS; otherwise empty."""
    return node.detail.tls_mode if node.detail.tls_mode in ("allow", "prefer") else ""


def _tls_mismatch(node: pb.NodeRecord, tls: Tls | None, advice: str) -> ClusterFinding | None:
    if mismatch := probe_port(tls, node.address).mismatch:
        return finding_of(NODE_TLS_MISMATCH, node.node_id, f"{node.node_id} at {node.address} {mismatch}{advice}")
    return None
