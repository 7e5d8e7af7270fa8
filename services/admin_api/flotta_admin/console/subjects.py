"""Finds the page of the console about the subject of a finding or a decision. Pure."""

from __future__ import annotations

from collections.abc import Container, Sequence
from typing import NamedTuple
from urllib.parse import quote

from flotta_cluster.hashing import table_of
from flotta_cluster.health.findings import (
    ARCHIVE_STOPPED,
    BACKUP_FAILED,
    BACKUP_INCOMPLETE,
    GROWTH_BLOCKED,
    GROWTH_WAITS,
    INDEX_INVALID_ROWS,
    LINK_BROKEN,
    MIRROR_LEFT_OUT,
    MIRROR_STOPPED,
    QUORUM_LOST,
    REPLICAS_MISSING,
    RESTORE_KINDS,
    TABLE_LARGE,
    ClusterFinding,
)
from flotta_proto.flotta.cluster_pb2 import Decision
from flotta_runtime.notice_kinds import ARCHIVE_FAILING, MIRROR_OPEN

from flotta_admin.cluster.counted_map import CountedMap


class Place(NamedTuple):
    link: str
    text: str


ABOUT_TABLES = (
    QUORUM_LOST,
    REPLICAS_MISSING,
    GROWTH_BLOCKED,
    GROWTH_WAITS,
    TABLE_LARGE,
    "quorum-in-doubt",
    "leader-zone-unmet",
    "many-shards",
)
ABOUT_INDEXES = (INDEX_INVALID_ROWS, "index-duplicates", "index-stalled")  # the subject is their table
ABOUT_MIRRORS = (MIRROR_STOPPED, MIRROR_LEFT_OUT, MIRROR_OPEN)  # the subject is a table only if one is affected
ABOUT_OPERATIONS = ("operation-waits",)

_BACKUPS = Place("backups", "Backups")
_NODES = Place("nodes", "Nodes")
_TABLES = Place("tables", "Tables")
_WAITING_QUEUES = Place("queues?having=ready", "Queues with ready jobs")
_PROCESSES = Place("#processes", "Processes")
PLACES_BY_KIND = {
    **dict.fromkeys((*RESTORE_KINDS, ARCHIVE_FAILING, ARCHIVE_STOPPED, BACKUP_FAILED, BACKUP_INCOMPLETE), _BACKUPS),
    **dict.fromkeys((LINK_BROKEN, "majority-on-one-machine", "nodes-unheard"), _NODES),
    "limit-near": _TABLES,
    "queue-stalled": _WAITING_QUEUES,
    "queue-behind": _WAITING_QUEUES,
    "queue-dead-jobs": Place("queues?having=dead", "Queues with dead jobs"),
    "queue-paused": Place("queues", "Queues"),
    "schedules-stopped": Place("queues", "Queues"),
    "no-coordinator-leads": _PROCESSES,
}
"""Kinds whose subject is empty, has no page, or is only the process that reports them."""


def place_of_finding(view: CountedMap, finding: ClusterFinding, addresses: Container[str]) -> Place | None:
    """For the Cluster page, which lists the processes with these addresses."""
    place = place_of(view, finding.subject, finding.kind)
    if place is None and finding.subject in addresses:
        return _PROCESSES
    return place


def place_of(view: CountedMap, subject: str, kind: str = "") -> Place | None:
    """None if no page is about the subject, or if it no longer exists. Only the kind distinguishes a node from a table
    with the same name."""
    if kind in PLACES_BY_KIND:
        return PLACES_BY_KIND[kind]
    if kind in ABOUT_OPERATIONS and subject.isdecimal():
        return Place(f"operation?number={subject}", f"Operation {subject}")
    if kind in ABOUT_INDEXES and subject in view.tables_by_name:
        return Place(f"indexes?table={quote(subject, '')}", f"Indexes of {subject}")
    if kind in ABOUT_MIRRORS and subject not in view.tables_by_name:
        return _TABLES
    shard = subject in view.state.shards
    table = view.tables_by_name.get(subject) or view.tables_by_id.get(table_of(subject) if shard else subject)
    if subject in view.state.nodes and not (table and kind in ABOUT_TABLES):
        return Place(f"node?id={quote(subject, '')}", f"Node {subject}")
    if table is None:
        return None
    why = f"&why={quote(subject, '')}" if shard else ""
    return Place(f"table?name={quote(table.name, '')}{why}", f"Shard {subject}" if shard else f"Table {table.name}")


def with_places(view: CountedMap, decisions: Sequence[Decision]) -> list[tuple[Decision, Place | None]]:
    """Decisions, each with the page about its subject."""
    return [(one, place_of(view, one.subject, one.kind)) for one in decisions]
