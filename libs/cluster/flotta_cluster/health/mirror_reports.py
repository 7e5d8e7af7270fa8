"""The state of mirrors for operators, from the shard map and from the gateways that copy them. Pure.

Example: `orders` follows a table of another cluster and lacks 12 changes. A mirror about which no gateway reports
counts as stalled, except for its first seconds.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from typing import Any, Final

from flotta_proto.flotta.mirror_pb2 import ListMirrorsResponse, MirrorStatus
from flotta_proto.kvdb import coordinator_pb2 as pb

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.health.cluster_finding import ClusterFinding, finding_of
from flotta_cluster.health.kinds import MIRROR_LEFT_OUT, MIRROR_STOPPED
from flotta_cluster.text_format import count, name_some

SILENT_MS: Final = 7_000  # a source that works answers more often
SILENCE: Final = (
    "no gateway has reported on it recently; if this lasts more than a few seconds, start a gateway with the same "
    "`mirror_source` as before"
)


@dataclass(frozen=True, slots=True)
class MirrorReport:
    """One mirror, or a table of the source that is not mirrored. A field is None if it is not reported, or does
    not apply."""

    name: str
    table_id: str | None = None  # None: the table is not mirrored, and `problem` says why
    source: str | None = None  # addresses of the source's gateways
    cluster_id: str | None = None  # of the source
    whole: bool | None = None  # all rows were copied; False: its gateway does not know that yet
    rows: int | None = None  # that this copy has so far
    lag_changes: int | None = None  # at the source, and not here yet
    lag_ms: int | None = None  # for how long changes may have been missing here, as far as its gateway knows
    problem: str | None = None  # why it is stalled
    promotion: str | None = None  # how far its promotion is
    only_unsafe: bool = False  # a planned promotion would wait for ever: the source was dropped, or may lack rows
    silent_ms: int | None = None  # since its gateway last heard from the source, or since the gateway's start
    newest_change_age_ms: int | None = None  # of the newest change that was copied
    rejoin_cluster_id: str | None = None  # of the cluster whose rows an operator may let replace the table's


def report_of(status: MirrorStatus) -> MirrorReport:
    return MirrorReport(
        status.name,
        status.table_id or None,
        status.source or None,
        status.cluster_id or None,
        status.whole,
        status.rows,
        status.lag_changes,
        status.lag_ms,
        status.problem or None,
        status.promotion or None,
        status.only_unsafe,
        status.silent_ms if status.HasField("silent_ms") else None,
        status.newest_change_age_ms or None,
        status.rejoin.cluster_id if status.rejoin.HasField("source") else None,
    )


def report_of_json(reported: Mapping[str, Any]) -> MirrorReport:
    """The report of a mirror in an answer of the admin service. Fields of later releases are left out."""
    known: dict[str, Any] = {
        field.name: reported[field.name] for field in fields(MirrorReport) if field.name in reported
    }
    return MirrorReport(**known)


def reports_of_list(answer: ListMirrorsResponse, state: pb.ClusterState) -> list[MirrorReport]:
    """The coordinators' list of mirrors. `state`: the map with all tables. If that is newer, tables that are no mirrors
    any more are left out."""
    there = {report.table_id: report for report in mirrors_on_map(state)}
    reported = [report_of(status) for status in answer.mirrors if not status.table_id or status.table_id in there]
    known = {report.table_id for report in reported}
    others = [
        replace(report, problem=SILENCE) if report.name in answer.silent else report
        for report in there.values()
        if report.table_id not in known  # a gateway reports about a new mirror some seconds after it has made the table
    ]
    return sorted((*reported, *others), key=lambda report: report.name)


def mirrors_on_map(state: pb.ClusterState) -> Iterator[MirrorReport]:
    """A report of each mirror on the map. While the first copy is under way, a new table has another name than its
    clients will use."""
    options = state.partitioning.options
    if options.HasField("mirror"):
        yield MirrorReport(DEFAULT_TABLE, DEFAULT_TABLE, cluster_id=options.mirror.cluster_id)
    for table in state.tables:
        if table.options.HasField("mirror") and not table.dropping:
            mirror = table.options.mirror
            whole = False if mirror.name else None
            yield MirrorReport(mirror.name or table.name, table.table_id, cluster_id=mirror.cluster_id, whole=whole)


def with_mirrors(findings: Iterable[ClusterFinding], reports: Sequence[MirrorReport]) -> tuple[ClusterFinding, ...]:
    """The findings about a cluster, with those about its mirrors. Gateways send notices about some of them; these are
    replaced."""
    problems = [report.problem for report in reports if report.problem]

    def is_known(finding: ClusterFinding) -> bool:
        return finding.kind == MIRROR_STOPPED and any(problem in finding.text for problem in problems)

    return (*(finding for finding in findings if not is_known(finding)), *mirror_findings(reports))


def mirror_findings(reports: Iterable[MirrorReport]) -> list[ClusterFinding]:
    """The problems of mirrors, and the reasons why tables are not mirrored. What several have in common is one
    finding."""
    names: dict[tuple[bool, str], list[str]] = {}
    for report in reports:
        if report.problem:
            names.setdefault((report.table_id is not None, report.problem), []).append(report.name)
    return [
        finding_of(
            MIRROR_STOPPED if is_mirror else MIRROR_LEFT_OUT,
            some[0] if len(some) == 1 else "",
            f"{_subject(some, is_mirror=is_mirror)}: {problem}",
        )
        for (is_mirror, problem), some in names.items()
    ]


def _subject(names: Sequence[str], *, is_mirror: bool) -> str:
    some = name_some(names)
    is_one = len(names) == 1
    if is_mirror:
        return f"mirror {some} is stalled" if is_one else f"mirrors {some} are stalled"
    return f"{some} {'is' if is_one else 'are'} not mirrored"


def state_of(report: MirrorReport) -> str:
    if report.table_id is None:
        return "NOT MIRRORED"
    if report.problem:
        return "STOPPED" if report.source else "NO REPORT"
    if report.promotion:
        return "PROMOTING"
    return {True: "FOLLOWING", False: "COPYING", None: "STARTING"}[report.whole]


def behind(report: MirrorReport) -> str:
    """How far a mirror is behind, as the end of a sentence about it."""
    if report.lag_changes is None:
        return "its lag is unknown"
    silent_ms = silence_of(report)
    if report.lag_changes:
        text = f"it is {count(report.lag_changes, 'change')} and {span(report.lag_ms or 0)} behind its source"
    elif report.whole is False:
        text = "its copy is incomplete"
    else:
        text = "it was up to date at its last contact with the source"
        if silent_ms < SILENT_MS:
            return f"{text}, {span(silent_ms)} ago" if silent_ms else text
    if silent_ms >= SILENT_MS:
        what = "it has not followed the source" if report.only_unsafe else "the source has not responded"
        text += f"; {what} for at least {span(silent_ms)}, and any writes since then are missing"
        if report.newest_change_age_ms:
            text += f" (the newest change here is {span(report.newest_change_age_ms)} old)"
    return text


def silence_of(report: MirrorReport) -> int:
    """For how many ms the source has not answered. If that is not reported, as in a rejoin: lag without changes."""
    if report.silent_ms is not None:
        return report.silent_ms
    return 0 if report.lag_changes else report.lag_ms or 0


def summary(reports: Iterable[MirrorReport]) -> str:
    """All mirrors in one line; empty if there are none. Those whose state is not reported are just counted."""
    mirrors = [report for report in reports if report.table_id]
    moving = [report for report in mirrors if not report.problem]
    following = [report for report in moving if report.whole and not report.promotion]
    lag_ms = max((report.lag_ms or 0 for report in following), default=0)
    behind = f", {span(lag_ms)} behind at most" if lag_ms else ""
    counts = {
        f"following{behind}": len(following),
        "being copied": sum(report.whole is False and not report.promotion for report in moving),
        "being promoted": sum(report.promotion is not None for report in moving),
        "stalled": len(mirrors) - len(moving),
    }
    some = {what: number for what, number in counts.items() if number}
    if not mirrors or not some:
        return count(len(mirrors), "mirror") if mirrors else ""
    if list(some.values()) == [len(mirrors)]:
        return f"{count(len(mirrors), 'mirror')} {next(iter(some))}"
    return f"{count(len(mirrors), 'mirror')}: " + "; ".join(f"{number} {what}" for what, number in some.items())


def span(ms: int) -> str:
    """A time span in words, such as `0.4 s`, `12 s`, `5 min` or `3 h`."""
    for unit_ms, unit in ((3_600_000, "h"), (60_000, "min")):
        if ms >= 2 * unit_ms:
            return f"{ms // unit_ms} {unit}"
    return f"{ms // 1000} s" if ms >= 10_000 else f"{ms / 1000:.1f} s"
