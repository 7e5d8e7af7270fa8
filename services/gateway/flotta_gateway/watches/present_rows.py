"""The existing rows that a watch with `present` delivers first."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import Unavailable
from flotta_cluster.hashing import table_of
from flotta_cluster.ranges import bounds_of
from flotta_cluster.tables.namespaces import is_of_namespace
from flotta_proto.flotta.storage_pb2 import Operation
from flotta_proto.flotta.watch_pb2 import Change, WatchResponse
from flotta_proto.kvdb.gateway_pb2 import KeyValue

from flotta_gateway.core.scans import PagePlan, Residue
from flotta_gateway.dispatch.call import UNNAMED_CALLER
from flotta_gateway.dispatch.shard_calls import PinnedTable
from flotta_gateway.routing import Routing
from flotta_gateway.scans.scanner import Scanner
from flotta_gateway.scans.snapshots import SnapshotShards, TableSnapshots
from flotta_gateway.watches.hidden_rows import visible_bounds
from flotta_gateway.watches.messages import MESSAGE_BYTES

PAGE_ROWS: Final = 1 << 14
PAGE_MS: Final = 10_000


class PresentRows:
    """Rows of a snapshot, in the order of their keys. `revisions` are those of its shards: the changes of the watch
    follow them. After `open`, the nodes keep the snapshot until the caller calls `close`, but no longer than an hour.
    `next_message` raises Unavailable if the snapshot is lost, such as after that hour, or because a node has started
    again. It raises RequestFailed if a node cannot be reached for `PAGE_MS`."""

    def __init__(self, routing: Routing, scanner: Scanner, table: PinnedTable, prefix: bytes) -> None:
        self._routing = routing
        self._scanner = scanner
        self._snapshots = TableSnapshots(routing, scanner)
        self._table = table
        start, end = bounds_of(prefix, b"", b"")
        if is_of_namespace(table.name):
            start, end = visible_bounds((start, end))
        self._unsent: tuple[bytes, bytes] | None = (start, end)
        self._source: SnapshotShards
        self.close: Callable[[], None] = lambda: None
        self.revisions: dict[Residue, int] = {}

    async def open(self, deadline_ms: float) -> None:
        snapshot, self.revisions = await self._snapshots.open_at(self._table.name, deadline_ms)
        self._source, self.close = self._snapshots.begin_reading(snapshot)
        if any(table_of(part.shard_id) != self._table.table_id for part in snapshot.parts):
            raise Unavailable(f"table {self._table.name!r} was recreated", ErrorInfo(ErrorReason.OUTDATED))

    @property
    def are_sent(self) -> bool:
        return self._unsent is None

    async def next_message(self, rows_max: int, admit: Callable[[int, int], bool]) -> bytes:
        """The next page as a serialised response. It is empty if the page has no rows, or if `admit` refuses its bytes
        and rows. A page that was refused, or has failed, is read again by the next call."""
        if self._unsent is None:
            return b""
        start, end = self._unsent
        plan = PagePlan.of_keys(start, end, rows=rows_max, page_bytes=MESSAGE_BYTES)
        until_ms = self._routing.clock.monotonic_ms() + PAGE_MS
        async with self._scanner.page(
            plan, Operation(), UNNAMED_CALLER, until_ms, self._table.name, self._source, counts_keys=False
        ) as page:
            entries = [entry for _, entry in page.rows]
            if entries and not admit(sum(map(len, entries)), len(entries)):
                return b""
            self._unsent = (page.rest, end) if page.rest else None
            return _message(entries) if entries else b""


def _message(entries: Iterable[bytes]) -> bytes:
    """A change for all shards together, since the rows are in the order of their keys."""
    change = Change(shard_count=1)
    for row in map(KeyValue.FromString, entries):
        change.rows.add(
            key=row.key,
            value=row.value,
            version=row.version,
            create_time_ms=row.create_time_ms,
            update_time_ms=row.update_time_ms,
            expire_time_ms=row.expire_time_ms,
        )
    return WatchResponse(changes=(change,)).SerializeToString()
