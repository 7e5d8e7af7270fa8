"""The requests with which watches learn of changes. The gateway makes them for all its watchers, with rights of its
own."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from flotta_cluster.errors import HistoryCompacted, NoTable, ServiceError
from flotta_cluster.shard_map import Route, ShardMap, TableRoutes
from flotta_proto.flotta.storage_pb2 import CHANGES, SCAN, ChangesWanted, Operation, Reply, ScanRange
from flotta_proto.kvdb.gateway_pb2 import STRONG
from flotta_runtime.security.credentials import ALL_ALLOWED

from flotta_gateway.core.scans import Residue
from flotta_gateway.scanner import ShardCall

ANSWER_BYTES_MAX: Final = 512 << 10


@dataclass(frozen=True, slots=True)
class WatchedTable:
    """A table is known by its id, since another one may get its name once it is dropped."""

    name: str
    table_id: str

    def routes_in(self, current: ShardMap) -> TableRoutes | None:
        """None if the table was dropped."""
        found = current.table_by_id(self.table_id)
        return found if found is not None and found.table_id == self.table_id else None

    def why_gone(self, current: ShardMap) -> ServiceError | None:
        """The error for watches of this table if it was dropped."""
        if self.routes_in(current) is not None:
            return None
        if current.table(self.name) is not None:
            return HistoryCompacted(f"another table is called {self.name!r} now: read its rows, and watch from there")
        return NoTable(self.name)


class _WatchCall(ShardCall):
    presented = ALL_ALLOWED  # the gateway checks each watcher itself
    is_patient = True  # while thousands of watches begin at once, answers are taken late
    fails_fast = True

    def __init__(
        self,
        table: WatchedTable,
        index: int,
        node_request: Operation,
        deadline_ms: float,
        done: Callable[[Any], None],
    ) -> None:
        super().__init__(table.name, index, node_request, deadline_ms, done, self.answer_of)
        self._table = table

    def answer_of(self, _key: bytes, reply: Reply, _shard_count: int) -> Any:
        return reply.value

    def route_in(self, current: ShardMap) -> Route | None:
        routes = self._table.routes_in(current)
        return current.route_at(routes, self.index) if routes is not None else None


class NewestCall(_WatchCall):
    """Asks for the revision of a shard, which covers all writes that were acknowledged before. The answer is that of a
    scan without rows, since storage nodes of all releases know scans."""

    def __init__(self, table: WatchedTable, residue: Residue, deadline_ms: float, done: Callable[[Any], None]) -> None:
        nothing = ScanRange(end=b"\0", rows_max=1, bytes_max=1, keys_only=True)
        request = Operation(kind=SCAN, consistency=STRONG, scan=nothing)
        super().__init__(table, residue[0], request, deadline_ms, done)


class ChangesCall(_WatchCall):
    """Long polling: asks a shard for the changes after a revision, and waits until there are any or it times out.
    With `at_once` it does not wait. `address` names the replica to ask; empty: the leader. The answer is the address of
    the node that answered, and its serialised `ShardChanges`, which may end with a split."""

    def __init__(
        self,
        table: WatchedTable,
        residue: Residue,
        after: int,
        address: str,
        deadline_ms: float,
        done: Callable[[Any], None],
        *,
        at_once: bool,
    ) -> None:
        index, count = residue
        wanted = ChangesWanted(
            after=after,
            shard_index=index,
            shard_count=count,
            bytes_max=ANSWER_BYTES_MAX,
            at_once=at_once,
            follows_splits=True,
        )
        super().__init__(table, index, Operation(kind=CHANGES, changes=wanted), deadline_ms, done)
        self._address = address

    def answer_of(self, _key: bytes, reply: Reply, _shard_count: int) -> tuple[str, bytes]:
        return (self.link.address if self.link is not None else "", reply.value)

    def route_in(self, current: ShardMap) -> Route | None:
        route = super().route_in(current)
        if route is None or not self._address:
            return route
        return Route(route.shard_id, route.epoch, self._address, (self._address,), route.shard_count)
