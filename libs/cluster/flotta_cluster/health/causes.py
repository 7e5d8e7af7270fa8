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
    """The findings, without the guesses that a known cause explains.

    `nodes` show which processes are on which machine.
    """
    causes: dict[str, list[ClusterFinding]] = {}
    for finding in findings:
        for effect in KINDS[finding.kind].explains if finding.kind in KINDS else ():
            causes.setdefault(effect, []).append(finding)
    hosts = {machine_name_of(node.node_id): _host_of(node.address) for node in nodes}

    def is_on(process: str, machine: str) -> bool:
        name = machine_name_of(process)
        return name == machine or hosts.get(name, _host_of(process)) == hosts.get(machine, machine)

    def applies(cause: ClusterFinding, subject: str, is_machine: bool) -> bool:
        if subject in cause.subjects:
            return True
        if subject_of(cause.kind) is Subject.MACHINE:
            return is_on(subject, cause.subject)
        return is_machine and is_on(cause.subject, subject)

    def is_explained(finding: ClusterFinding) -> bool:
        """Whether each of its subjects has a cause."""
        candidates = causes.get(finding.kind, ())
        is_machine = subject_of(finding.kind) is Subject.MACHINE
        explained = (any(applies(cause, subject, is_machine) for cause in candidates) for subject in finding.subjects)
        return bool(finding.subjects) and all(explained)

    def remaining() -> Iterator[ClusterFinding]:
        for finding in findings:
            if not is_explained(finding):
                yield finding
            elif finding.is_problem:
                yield finding.without_default_advice()

    return tuple(remaining())


def _host_of(address: str) -> str:
    return address.rpartition(":")[0].strip("[]")
