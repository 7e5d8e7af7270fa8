"""An archiver's record of the cluster's history, with which it detects a rollback. Pure.

Each of these shows that the cluster has forgotten something that the archive has:
- A shard does not show its *witness*, the newest point of its history that was read, or it is at an earlier revision.
- The coordinators confirm an earlier version of the map or of the permissions.
- They confirm a table that was dropped.

A false alarm costs a short gap and a full backup, and loses nothing.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from typing import Final

from flotta_backup.format.summary import key_of
from flotta_backup.pitr.coverage import Coverage
from flotta_backup.pitr.timeline import NEVER
from flotta_proto.flotta.access_pb2 import StateDate
from flotta_proto.flotta.storage_pb2 import TermPoint

_NO_WITNESS: Final = TermPoint()


class RolledBack(Exception):
    """The archive must continue in a new history. The message says what has shown that."""


@dataclass(slots=True)
class Lineage:
    """What the archiver has seen of the cluster's history, to detect a rollback.

    `divergence`: what has shown a rollback; empty: nothing has. `dropped`: ids of tables.
    """

    divergence: str = ""
    dropped: set[str] = field(default_factory=set)
    _witnesses: dict[str, TermPoint] = field(default_factory=dict)  # by shard id
    _map_version: int = 0
    _access_version: int = 0

    @classmethod
    def resumed(cls, coverage: Coverage) -> Lineage:
        timeline = coverage.timeline
        lineage = cls(_access_version=timeline.last_access_version)
        lineage.note_map(max([timeline.last_version, *(full.map_version for full in coverage.full_backups.values())]))
        lineage.dropped = {table_id for table_id in timeline.lives if coverage.ended_ms(table_id) < NEVER}
        for table_id in timeline.lives:
            spans = sorted(coverage.last_spans(table_id), key=lambda span: span.checked)
            for shard_id, span in {key_of(span).shard_id: span for span in spans}.items():
                if not span.sealed:
                    lineage.note_point(shard_id, span.term_id, span.term_revision)
        return lineage

    def diverge(self, why: str) -> None:
        self.divergence = self.divergence or why

    def witness(self, shard_id: str) -> TermPoint:
        return self._witnesses.get(shard_id, _NO_WITNESS)

    def note_point(self, shard_id: str, term_id: int, revision: int) -> None:
        """A shard that has shown its witness was read up to this revision. The id 0 names no point."""
        if term_id and revision > self.witness(shard_id).revision:
            self._witnesses[shard_id] = TermPoint(term_id=term_id, revision=revision)

    def forget(self, shard_id: str) -> None:
        """The id belongs to another shard from now on."""
        self._witnesses.pop(shard_id, None)

    def keep_only(self, shard_ids: Collection[str]) -> None:
        self._witnesses = {shard_id: point for shard_id, point in self._witnesses.items() if shard_id in shard_ids}

    def note_map(self, version: int) -> None:
        """Not while a date is being asked for, since that may be older than this map."""
        self._map_version = max(self._map_version, version)

    def check_date(self, date: StateDate) -> None:
        """A date covers every acknowledged change. Coordinators of early releases give none."""
        if not date.time_ms:
            return
        if date.map_version < self._map_version:
            self.diverge(f"the shard map has version {date.map_version}, but it had {self._map_version}")
        if date.access_version < self._access_version:
            self.diverge(f"the permissions have version {date.access_version}, but they had {self._access_version}")
        self.note_map(date.map_version)
        self._access_version = date.access_version

    def check_tables(self, table_ids: Iterable[str], dropped: Collection[str]) -> None:
        """The coordinators have confirmed these tables. `dropped`: as it was before they were asked."""
        if returned := sorted(table_id for table_id in table_ids if table_id in dropped):
            self.diverge(f"the dropped table {returned[0]} exists again")
