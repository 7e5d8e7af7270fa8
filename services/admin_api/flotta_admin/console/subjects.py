"""Finds the page of the console about the subject of a finding or a decision. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple
from urllib.parse import quote

from flotta_cluster.hashing import table_of
from flotta_cluster.health.findings import QUORUM_LOST, REPLICAS_MISSING, RESTORE_KINDS
from flotta_proto.flotta.cluster_pb2 import Decision
from flotta_runtime.notice_kinds import ARCHIVE_FAILING

from flotta_admin.cluster.counted_map import CountedMap

ABOUT_TABLES = (QUORUM_LOST, REPLICAS_MISSING, "quorum-in-doubt")
ABOUT_OPERATIONS = ("operation-waits",)


class Place(NamedTuple):
    link: str
    text: str


def place_of(view: CountedMap, subject: str, kind: str = "") -> Place | None:
    """None if no page is about the subject, or if it no longer exists. Only the kind distinguishes a node from a table
    with the same name."""
    if kind in ABOUT_OPERATIONS and subject.isdecimal():
        return Place(f"operation?number={subject}", f"Operation {subject}")
    if kind in (*RESTORE_KINDS, ARCHIVE_FAILING):
        return Place("backups", "Backups")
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
