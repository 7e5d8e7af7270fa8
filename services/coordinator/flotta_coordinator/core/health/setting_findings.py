"""Findings about the settings that running processes report: differences, and safeguards that are off. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from flotta_cluster.health.cluster_finding import ClusterFinding, finding_of
from flotta_cluster.health.kinds import SETTING_RISKY, SETTINGS_DIFFER
from flotta_cluster.text_format import name_some
from flotta_proto.flotta.gateways_pb2 import ProcessReport

FINDINGS_MAX: Final = 20  # of each kind
GROUPS_SHOWN: Final = 3


def setting_findings(reports: Sequence[ProcessReport]) -> list[ClusterFinding]:
    return [*islice(_risks(reports), FINDINGS_MAX), *islice(_differences(reports), FINDINGS_MAX)]


def _risks(reports: Sequence[ProcessReport]) -> Iterator[ClusterFinding]:
    processes: dict[tuple[str, str], list[str]] = {}
    for report in reports:
        for risk in report.setting_risks:
            processes.setdefault((report.role, risk), []).append(report.name)
    for (role, risk), names in sorted(processes.items()):
        yield finding_of(SETTING_RISKY, "", f"on {role} {name_some(names)}, {risk}")


def _differences(reports: Sequence[ProcessReport]) -> Iterator[ClusterFinding]:
    """A process that does not report a setting, such as one that 0.10.0 lacks, is not compared."""
    by_setting: dict[tuple[str, str], dict[str, list[str]]] = {}
    for report in reports:
        for setting, digest in report.setting_digests.items():
            by_setting.setdefault((report.role, setting), {}).setdefault(digest, []).append(report.name)
    for (role, setting), by_digest in sorted(by_setting.items()):
        if len(by_digest) > 1:
            first, *others = map(name_some, sorted(by_digest.values(), key=len)[:GROUPS_SHOWN])
            text = (
                f"the {role}s differ in the setting `{setting}`, which has one value on {first}, and another on "
                f"{', and another on '.join(others)}: give all the same value, and restart those that you change"
            )
            yield finding_of(SETTINGS_DIFFER, "", text)
