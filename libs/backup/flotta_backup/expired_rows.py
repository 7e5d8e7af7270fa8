"""Extends the TTLs of the rows that a restore loads, and counts those that have expired. Pure.

An extension depends only on the backup and the request, never on the clock, so a resumed restore loads the same rows.
It spares queues and locks, whose TTLs are not the application's, and rows that had expired when the backup began,
which an archive may still contain.
"""

from __future__ import annotations

from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_cluster.tables.namespaces import is_of_namespace
from flotta_cluster.text_format import count
from flotta_runtime.saved_rows import RowBlock, SavedRow

from flotta_backup.format.manifest import Manifest
from flotta_backup.restore_plan import Target


class ExpiredRows:
    """The expired rows of one restore.

    `total`: the rows that the tables lack because they have expired. `recoverable`: those among them that a larger
    `extension_ms` would bring back.
    """

    def __init__(self, manifest: Manifest, extension_ms: int = 0) -> None:
        self._begun_ms = manifest.begun_ms
        self._extension_ms = extension_ms
        self.total = 0
        self.recoverable = 0

    def extend(self, target: Target, rows: RowBlock, now_ms: int) -> RowBlock:
        """Returns the rows to load, and counts those that have expired all the same."""
        first_expiry_ms = min(filter(None, rows.column("expire_ms")), default=None)
        if first_expiry_ms is None or (first_expiry_ms > now_ms and not self._extension_ms):
            return rows
        return RowBlock.of(self._extend_row(target, row, now_ms) if row.expire_ms else row for row in rows)

    def _extend_row(self, target: Target, row: SavedRow, now_ms: int) -> SavedRow:
        is_internal = is_of_namespace(target.name) or (target.has_tags and row.key.startswith(QUEUE_PREFIX))
        may_extend = row.expire_ms > self._begun_ms and not is_internal
        if may_extend and self._extension_ms:
            row = row._replace(expire_ms=row.expire_ms + self._extension_ms)
        if row.expire_ms <= now_ms:
            self.total += 1
            self.recoverable += may_extend
        return row

    def describe(self) -> str:
        """The end of the restore's outcome."""
        if not self.recoverable:
            return ""
        flag = "a longer --extend-ttls" if self._extension_ms else "--extend-ttls"
        return (
            f"; {count(self.recoverable, 'other key')} expired in the meantime: a restore with {flag} brings them back"
        )
