"""Compares the expected archives with those that admin services report to the leader. Pure.

An archive is identified by its place, because the address of its writer may change at each restart, as a pod's does.
That it has stopped is logged, so a new leader reports it at once. Otherwise a new leader allows the full grace period.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from flotta_cluster.health.cluster_finding import ClusterFinding, finding_of
from flotta_cluster.health.kinds import ARCHIVE_FAILING, ARCHIVE_STOPPED
from flotta_cluster.text_format import name_some
from flotta_cluster.times import format_time
from flotta_proto.flotta.gateways_pb2 import AdminService
from flotta_proto.kvdb.coordinator_pb2 import NodeNotice

from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.commands.archive_commands import ExpectArchive, MarkArchiveStopped
from flotta_coordinator.core.health.known_gateways import HEARD_MS
from flotta_coordinator.core.state import ExpectedArchive

GRACE_MS: Final = 60_000 - HEARD_MS
"""For a restart of the writer. A killed one is still listed for `HEARD_MS`, so it is reported after a minute."""

Archives = Mapping[str, ExpectedArchive]


class ArchiveWriters:
    """When the leader of one term last saw a writer of each archive."""

    def __init__(self, began_ms: int) -> None:
        self._began_ms = began_ms
        self._seen_ms: dict[str, int] = {}
        self._started_ms: dict[str, int] = {}  # of the archives that were new in this term

    def due_changes(self, expected: Archives, admins: Sequence[AdminService], now_ms: int) -> list[ClusterCommand]:
        """The commands that bring the expected archives in line with those that are being written.

        `admins`: those that run. An archive in a new place replaces those without a writer: it has moved.
        """
        writers = _writers(admins)
        unwritten = without_writer(expected, admins)
        self._seen_ms = {place: self._seen_ms.get(place, self._began_ms) for place in unwritten}
        self._seen_ms |= dict.fromkeys(writers, now_ms)
        self._started_ms = {place: ms for place, ms in self._started_ms.items() if place in expected}
        self._started_ms |= dict.fromkeys(writers.keys() - expected.keys(), now_ms)
        changes: list[ClusterCommand] = []
        for place, addresses in writers.items():
            known = expected.get(place)
            replaced = self._replaced_by(place, unwritten)
            if known is None or replaced or known.stopped_ms or known.writer not in addresses:
                changes.append(ExpectArchive(place, min(addresses), replaced))
        overdue = [place for place in unwritten if now_ms - self._seen_ms[place] >= GRACE_MS]
        return [*changes, *(MarkArchiveStopped(place) for place in overdue if not expected[place].stopped_ms)]

    def _replaced_by(self, place: str, unwritten: Sequence[str]) -> tuple[str, ...]:
        """The older archives whose writers may have been gone when this one started. A killed one stays listed."""
        if (started_ms := self._started_ms.get(place)) is None:
            return ()
        older = [old for old in unwritten if self._started_ms.get(old, 0) < started_ms]
        return tuple(old for old in older if self._seen_ms[old] - HEARD_MS < started_ms)


def without_writer(expected: Archives, admins: Sequence[AdminService]) -> tuple[str, ...]:
    """Places of the expected archives that none of these admin services reports."""
    return tuple(sorted(expected.keys() - _writers(admins).keys()))


def stopped_archives(expected: Archives, admins: Sequence[AdminService]) -> Iterator[ClusterFinding]:
    for place in without_writer(expected, admins):
        archive = expected[place]
        if not archive.stopped_ms:
            continue
        since = format_time(archive.stopped_ms // 1000 * 1000)
        text = (
            f"no admin service writes the archive in {place} (detected at {since}; the last was {archive.writer}), "
            "so newer changes cannot be restored: start one with that `archive` setting or, if you turned "
            "archiving off, run `flotta archive --end`"
        )
        yield finding_of(ARCHIVE_STOPPED, place, text)


def with_other_writers(notice: NodeNotice, admin: AdminService, admins: Sequence[AdminService]) -> NodeNotice:
    """Adds to the notice of a failing archiver which others still write that archive."""
    if notice.kind != ARCHIVE_FAILING:
        return notice
    working = [other for other in admins if all(said.kind != ARCHIVE_FAILING for said in other.notices)]
    others = _writers(working).get(admin.archive, set()) - {admin.address}
    if not others:
        return notice
    return NodeNotice(kind=notice.kind, text=f"{notice.text}; it is still written by {name_some(sorted(others))}")


def _writers(admins: Sequence[AdminService]) -> dict[str, set[str]]:
    """Addresses, by place."""
    writers: dict[str, set[str]] = {}
    for admin in admins:
        if admin.archive:
            writers.setdefault(admin.archive, set()).add(admin.address)
    return writers
