"""Applies the column `explains` of the table of kinds, so that a known cause replaces guesses. Pure.

A cause explains a finding about the same subject. A machine and its processes count as the same subject. An explained
note is left out. An explained problem stays, because programs and alerts look for it, but loses its default advice.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from flotta_proto.kvdb import coordinator_pb2 as pb

from flotta_cluster.health.cluster_finding import ClusterFinding
from flotta_cluster.health.kinds import KINDS, Subject, subject_of
from flotta_cluster.server_names import machine_name_of


def apply_causes(findings: Sequence[ClusterFinding], nodes: Iterable[pb.NodeRecord]) -> tuple[ClusterFinding, ...]:
    """`nodes` show which processes are on which machine."""
    causes: dict[str, list[ClusterFinding]] = {}
    for finding in findings:
        for effect in KINDS[finding.kind].explains if finding.kind in KINDS else ():
            causes.setdefault(effect, []).append(finding)
    hosts = {machine_name_of(node.node_id): _host_of(node.address) for node in nodes}

    def is_on(process: ClusterFinding, machine: ClusterFinding) -> bool:
        if subject_of(machine.kind) is not Subject.MACHINE:
            return False
        host = hosts.get(machine.subject, machine.subject)
        return machine_name_of(process.subject) == machine.subject or _host_of(process.subject) == host

    def is_explained(finding: ClusterFinding) -> bool:
        return any(
            cause.subject == finding.subject or is_on(cause, finding) or is_on(finding, cause)
            for cause in causes.get(finding.kind, ())
            if cause.subject
        )

    def remaining() -> Iterator[ClusterFinding]:
        for finding in findings:
            if not is_explained(finding):
                yield finding
            elif finding.is_problem:
                yield finding.without_default_advice()

    return tuple(remaining())


def _host_of(address: str) -> str:
    return address.rpartition(":")[0].strip("[]")
