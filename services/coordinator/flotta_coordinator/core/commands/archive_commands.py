"""Commands about the archives that the cluster expects admin services to write."""

from __future__ import annotations

from dataclasses import dataclass

from flotta_coordinator.core.commands import ClusterCommand


@dataclass(frozen=True, slots=True)
class ExpectArchive(ClusterCommand):
    """Record that an admin service writes an archive."""

    place: str
    writer: str
    replaces: tuple[str, ...] = ()  # places of archives that are no longer expected


@dataclass(frozen=True, slots=True)
class MarkArchiveStopped(ClusterCommand):
    """Record that no admin service writes an expected archive."""

    place: str


@dataclass(frozen=True, slots=True)
class EndArchives(ClusterCommand):
    """An operator no longer expects these archives. Their files stay."""

    places: tuple[str, ...]
