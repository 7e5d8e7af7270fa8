"""Snapshots of tables: when one is opened, the leader of each shard makes a frozen view and keeps it. Pages are made
from these views.

Clients keep the snapshot and send it with each request. It names nodes by their ids, so that a forged one cannot send
the gateway to other addresses. Nodes close idle views, and each view after an hour. `keep_open` reads the
views of one long request while its client pauses.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from copy import copy
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Any, Final, NamedTuple

from flotta_cluster.errors import InvalidArgument, KvCode, PreconditionFailed, ServiceError, Unavailable
from flotta_cluster.requests.request_limits import SNAPSHOT_IDLE_MS
from flotta_cluster.retry import Failure, failure_of_error
from flotta_cluster.shard_map import Route, ShardMap
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.txn_pb2 import Snapshot
from flotta_runtime.security.credentials import ALL_ALLOWED

from flotta_gateway.core.scans import Residue, is_partition, missing_residues
from flotta_gateway.dispatch.admission import Flow
from flotta_gateway.dispatch.call import GatewayCall
from flotta_gateway.dispatch.dispatcher import Dispatcher
from flotta_gateway.dispatch.node_call import RequestFailed, Submit, answers_to
from flotta_gateway.dispatch.shard_calls import NO_ROWS, ShardCall
from flotta_gateway.routing import Routing
from flotta_gateway.scans.scanner import Scanner

READ_EVERY_S: Final = SNAPSHOT_IDLE_MS / 4_000
CLOSE_MS: Final = 1_000
_NO_CUT: Final = "the shards of this table kept changing while the snapshot was opened: try again"


class _OpenView(ShardCall):
    """Opens the view of one shard. The answer is the address of the node that keeps the view, and its reply."""

    def __init__(
        self, table: str, index: int, request: pb.Operation, deadline_ms: float, done: Callable[[Any], None]
    ) -> None:
        super().__init__(table, index, copy(request), deadline_ms, done, self.with_address)
        self._is_strict = request.pause_ms > 0

    def accepts_backoff(self, failure: Failure) -> bool:
        """The writers of other shards do not wait for one that is down. Following a leader hint takes one backoff."""
        return self.history.pauses == 1 if self._is_strict else super().accepts_backoff(failure)


class _ViewCall(ShardCall):
    """A request to the one node that keeps a view. The node refuses to read a view of another shard than the request
    names, so checking the permissions on the named shard is enough."""

    def __init__(
        self, route: Route, node_request: pb.Operation, deadline_ms: float, done: Callable[[Any], None]
    ) -> None:
        super().__init__("", 0, node_request, deadline_ms, done)
        self._route = route

    def route_in(self, current: ShardMap) -> Route | None:
        return self._route


class _TableViews(NamedTuple):
    snapshot: Snapshot
    views: list[pb.ViewOpened]
    failures: list[Failure]


class TableSnapshots:
    def __init__(self, routing: Routing, scanner: Scanner) -> None:
        self._clock = routing.clock
        self._dispatcher = routing.dispatcher
        self._routing = routing
        self._scanner = scanner

    async def open(self, table: str, deadline_ms: float) -> Snapshot:
        """Open a view of each shard. If one fails, the nodes are asked to close the others, and a ServiceError or
        RequestFailed is raised."""
        return (await self.open_at(table, deadline_ms))[0]

    async def open_cut(self, tables: Sequence[str], deadline_ms: float, client: str) -> list[Snapshot]:
        """Like `open` for each table, but the views have each transaction across shards whole or not at all. Those
        pause until all views are open, and each shard then confirms that it has had none since its view."""
        request = pb.Operation(kind=pb.OPEN_VIEW, cut=True, cut_spans_tables=len(tables) > 1)
        for pauses in count():
            opened = await self._open_tables(tables, request, deadline_ms, client)
            snapshots = [table.snapshot for table in opened]
            # An older node does not hold a table with one shard, but it can confirm the view.
            held = {view.view for table in opened for view in table.views if view.is_held or len(tables) > 1}
            parts = [part for snapshot in snapshots for part in snapshot.parts if part.view in held]
            if None not in await self._confirm(parts, deadline_ms):
                break
            self._discard(snapshots)
            await self._routing.pause(pauses, deadline_ms, _NO_CUT)
        return snapshots

    async def _confirm(self, parts: Sequence[Snapshot.Part], deadline_ms: float) -> list[bytes | None]:
        """The confirmation of each view, or None."""
        make = {
            part.view: partial(_ViewCall, route, pb.Operation(kind=pb.CONFIRM_VIEW, view=part.view), deadline_ms)
            for part in parts
            if (route := self._route(part)) is not None
        }
        answers = await answers_to(self._dispatcher, list(make.values()), self._submit_unchecked, failures=True)
        confirmed = {view: answer for view, answer in zip(make, answers, strict=True) if isinstance(answer, bytes)}
        return [confirmed.get(part.view) for part in parts]

    def _submit_unchecked(self, calls: Sequence[GatewayCall]) -> None:
        for call in calls:
            call.presented = ALL_ALLOWED  # opening the views was checked, and counted as one request
        self._dispatcher.submit_to_shards(calls)

    async def open_at(self, table: str, deadline_ms: float) -> tuple[Snapshot, dict[Residue, int]]:
        """Like `open`, with the revision of each view."""
        (opened,) = await self._open_tables([table], pb.Operation(kind=pb.OPEN_VIEW), deadline_ms)
        revisions = {(view.shard_index, view.shard_count): view.revision for view in opened.views}
        return opened.snapshot, revisions

    async def _open_tables(
        self, tables: Sequence[str], request: pb.Operation, deadline_ms: float, client: str = ""
    ) -> list[_TableViews]:
        """Open all views. A request that times out halfway leaves its views to expire, so it waits for a permit."""
        permit = self._scanner.permit(deadline_ms)

        async def open_all() -> list[_TableViews]:
            await permit.acquire(Flow(client, tuple(tables)))
            opened = await asyncio.gather(
                *(self._open_views(name, request, deadline_ms, permit.submit) for name in tables)
            )
            self._check_whole(opened)
            return opened

        try:
            return await permit.run(open_all)
        finally:
            permit.release()

    async def _open_views(
        self, table: str, request: pb.Operation, deadline_ms: float, submit: Submit | None = None
    ) -> _TableViews:
        """While a table splits, the map's number of shards leaves out the children, so they are found by the keys that
        their parents no longer have."""
        try:
            wanted = list(range(await self._routing.shards(table, deadline_ms)))
            asked = set[int]()
        except ServiceError as error:  # the caller has to close the views of its other tables
            return _TableViews(Snapshot(), [], [failure_of_error(error)])
        snapshot, views, failures = opened = _TableViews(Snapshot(), [], [])
        while wanted and asked.isdisjoint(wanted):
            make = [partial(_OpenView, table, index, request, deadline_ms) for index in wanted]
            names = {node.address: name for name, node in self._routing.maps.current.nodes.items()}
            for answer in await answers_to(self._dispatcher, make, submit, failures=True):
                if isinstance(answer, Failure):
                    failures.append(answer)
                    continue
                address, reply = answer
                views.append(view := pb.ViewOpened.FromString(reply.value))
                snapshot.parts.add(
                    node_id=names.get(address, ""),
                    shard_id=reply.shard_id,
                    view=view.view,
                    shard_index=view.shard_index,
                    shard_count=view.shard_count,
                )
            asked.update(wanted)
            wanted = [] if failures else [index for index, _ in missing_residues(_parts_of(snapshot)) or ()]
        return opened

    def _check_whole(self, opened: Sequence[_TableViews]) -> None:
        """If a view is missing, close the others and raise the reason."""
        snapshots = [table.snapshot for table in opened]
        failures = [f for table in opened for f in table.failures]
        if not failures and all(map(_is_whole, snapshots)):
            return
        self._discard(snapshots)
        if failures:
            raise RequestFailed(failures[0])
        raise Unavailable("the number of shards is being changed: try again")

    def _discard(self, snapshots: Sequence[Snapshot]) -> None:
        for snapshot in snapshots:
            self._close(snapshot, self._clock.monotonic_ms() + CLOSE_MS)

    @asynccontextmanager
    async def keep_open(self, snapshot: Snapshot) -> AsyncIterator[SnapshotShards]:
        """The views, kept open until the context ends. Reading a lost one raises Unavailable or
        RequestFailed: the caller may open another snapshot."""
        source, close = self.begin_reading(snapshot)
        try:
            yield source
        finally:
            close()

    def begin_reading(self, snapshot: Snapshot) -> tuple[SnapshotShards, Callable[[], None]]:
        """Like `keep_open`, until the returned function is called."""
        reading = asyncio.create_task(self._keep_reading(snapshot), name="snapshot")

        def close() -> None:
            reading.cancel()
            self._close(snapshot, self._clock.monotonic_ms() + CLOSE_MS)

        return SnapshotShards(_parts_of(snapshot), self._dispatcher, self._route, is_own=True), close

    async def _keep_reading(self, snapshot: Snapshot) -> None:
        while True:
            await asyncio.sleep(READ_EVERY_S)
            until_ms = self._clock.monotonic_ms() + READ_EVERY_S * 1000
            self._submit(snapshot, pb.Operation(kind=pb.SCAN_VIEW, scan=NO_ROWS), until_ms)

    def close(self, snapshot: Snapshot, deadline_ms: float) -> None:
        """Ask the nodes to close the views, without waiting for that: nodes close unread views by themselves. Raises
        InvalidArgument for a snapshot that `open` cannot have made."""
        self.shards_of(snapshot)
        self._close(snapshot, deadline_ms)

    def shards_of(self, snapshot: Snapshot) -> SnapshotShards:
        """The views, for `Scanner.page`. Raises InvalidArgument for a snapshot that `open` cannot have made."""
        if not _is_whole(snapshot):
            raise InvalidArgument("snapshot is corrupt: send it exactly as Open returned it")
        return SnapshotShards(_parts_of(snapshot), self._dispatcher, self._route)

    def _close(self, snapshot: Snapshot, deadline_ms: float) -> None:
        self._submit(snapshot, pb.Operation(kind=pb.CLOSE_VIEW), deadline_ms)

    def _submit(self, snapshot: Snapshot, request: pb.Operation, deadline_ms: float) -> None:
        """Send a request to each view, and ignore the answers."""
        calls: list[GatewayCall] = []
        for part in snapshot.parts:
            route = self._route(part)
            if route is not None:
                node_request = pb.Operation(view=part.view)
                node_request.MergeFrom(request)
                calls.append(_ViewCall(route, node_request, deadline_ms, lambda _: None))
        if calls:
            self._dispatcher.submit_to_shards(calls)

    def _route(self, part: Snapshot.Part) -> Route | None:
        node = self._routing.maps.current.nodes.get(part.node_id)
        # The client names the node. The address of one that was only registered must not get the internal token.
        if node is None or not node.detail.node_num:
            return None
        return Route(part.shard_id[:128], 0, node.address, (node.address,), part.shard_count)


def _is_whole(snapshot: Snapshot) -> bool:
    """Whether the parts have each key once. The snapshot may come from any client."""
    return is_partition([(part.shard_index, part.shard_count) for part in snapshot.parts])


def _view_kind(scan: pb.Operation) -> pb.OperationKind.ValueType:
    if scan.kind == pb.SCAN_EXTENDED:
        return pb.SCAN_EXTENDED_VIEW
    return pb.SCAN_INDEX_VIEW if scan.scan.index_id else pb.SCAN_VIEW


def _parts_of(snapshot: Snapshot) -> Mapping[Residue, Snapshot.Part]:
    return {(part.shard_index, part.shard_count): part for part in snapshot.parts}


@dataclass(frozen=True, slots=True)
class SnapshotShards:
    """The views of a snapshot. Implements `scanner.ScanSource`. `is_own` says that no client holds the snapshot, so
    that a lost view is no mistake of the client."""

    parts: Mapping[Residue, Snapshot.Part]
    dispatcher: Dispatcher
    route: Callable[[Snapshot.Part], Route | None]
    is_own: bool = False

    async def residues(self, deadline_ms: float) -> list[Residue]:
        return list(self.parts)

    async def ask(
        self, residues: Sequence[Residue], requests: Sequence[pb.Operation], deadline_ms: float, submit: Submit
    ) -> list[pb.ScanPart]:
        make: list[Callable[[Callable[[Any], None]], GatewayCall]] = []
        for residue, request in zip(residues, requests, strict=True):
            part = self.parts[residue]
            route = self.route(part)
            if route is None:
                text = f"{part.node_id[:64]!r}, which kept a part of the snapshot, has left the cluster"
                raise Unavailable(text) if self.is_own else PreconditionFailed(text)
            request.kind = _view_kind(request)
            request.view = part.view
            make.append(partial(_ViewCall, route, request, deadline_ms))
        try:
            return [pb.ScanPart.FromString(answer) for answer in await answers_to(self.dispatcher, make, submit)]
        except RequestFailed as failed:
            if self.is_own and failed.failure.code is KvCode.PRECONDITION_FAILED:
                raise Unavailable(failed.failure.message) from failed
            raise
