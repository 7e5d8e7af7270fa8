"""Finds processes that are silent because of the dates of their certificate."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from flotta_cluster.findings import CERTIFICATE_ENDS, ClusterFinding
from flotta_proto.kvdb import coordinator_pb2 as pb

from flotta_runtime.security.certificate_problems import outdated_certificate_at
from flotta_runtime.security.tls import Tls
from flotta_runtime.threads import to_thread

ASKED_MAX = 32
"""Limit for the number of silent processes whose certificate is checked."""


async def of_silent_processes(
    state: pb.ClusterState | None, others: Iterable[str], tls: Tls | None
) -> list[ClusterFinding]:
    """Silent nodes, and silent processes at the addresses `others`, whose certificate has expired or is not valid
    yet."""
    if tls is None or not tls.dials:
        return []
    nodes = [] if state is None else [state.nodes[name] for name in sorted(state.nodes)]
    away = {node.address: node.node_id for node in nodes if node.status != pb.ALIVE}
    silent = list({**{address: address for address in others}, **away}.items())[:ASKED_MAX]
    texts = await asyncio.gather(*(to_thread(outdated_certificate_at, address) for address, _ in silent))
    return [
        ClusterFinding(CERTIFICATE_ENDS, name, f"{name} is silent: {reason}; replace its tls_cert_file")
        for (_, name), reason in zip(silent, texts, strict=True)
        if reason
    ]
