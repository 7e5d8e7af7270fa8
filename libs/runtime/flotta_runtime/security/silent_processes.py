"""Finds processes that run although the coordinators get no heartbeats from them, and the reason as far as their port
shows it."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from flotta_cluster.findings import CERTIFICATE_ENDS, NODE_CUT_OFF, ClusterFinding
from flotta_proto.kvdb import coordinator_pb2 as pb

from flotta_runtime.security.certificate_problems import outdated_certificate_at
from flotta_runtime.security.port_probe import probe_port
from flotta_runtime.security.tls import Tls
from flotta_runtime.threads import to_thread

ASKED_MAX = 32
"""Limit for the number of silent processes that are probed."""


async def of_silent_processes(
    state: pb.ClusterState | None, others: Iterable[str], tls: Tls | None
) -> list[ClusterFinding]:
    """Silent nodes, and silent processes at the addresses `others`, whose certificate has expired or is not valid yet;
    and DEAD nodes whose port answers. The subject of each finding is a process that runs."""
    nodes = [] if state is None else [state.nodes[name] for name in sorted(state.nodes)]
    dead = {node.node_id for node in nodes if node.status == pb.DEAD}
    away = {node.address: node.node_id for node in nodes if node.status != pb.ALIVE}
    silent = {**{address: address for address in others}, **away}
    uses_tls = tls is not None and tls.dials

    def examine(address: str, name: str) -> ClusterFinding | None:
        if uses_tls and (reason := outdated_certificate_at(address)):
            return ClusterFinding(CERTIFICATE_ENDS, name, f"{name} is silent: {reason}; replace its tls_cert_file")
        if name in dead and (probe := probe_port(tls, address)).answers:
            text = (
                f"{name} is DEAD for the coordinators, but a process at {address} {probe.mismatch or 'answers'}: check "
                "the node's log, and compare its TLS settings and internal token with those of the coordinators"
            )
            return ClusterFinding(NODE_CUT_OFF, name, text)
        return None

    asked = [(address, name) for address, name in silent.items() if uses_tls or name in dead][:ASKED_MAX]
    return list(filter(None, await asyncio.gather(*(to_thread(examine, address, name) for address, name in asked))))
