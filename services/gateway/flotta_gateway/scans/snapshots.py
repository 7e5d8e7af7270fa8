"""Snapshots of tables: when one is opened, the leader of each shard makes a frozen view and keeps it. Pages are made
from these views.

Clients keep the snapshot and send it with each request. It names nodes by their ids, so that a forged one cannot send
the gateway to other addresses. Nodes close idle views, and old ones. `keep_open` reads the views of one long request
while its client pauses.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, KvCode, PreconditionFailed, ServiceError, Unavailable
from flotta_cluster.requests.request_limits import SNAPSHOT_IDLE_MS
from flotta_cluster.retry import Failure, failure_of_error
from flotta_cluster.shard_map import Route
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.txn_pb2 import Snapshot
from flotta_runtime.security.credentials import ALL_ALLOWED

from flotta_gateway.core.scans import Residue, is_partition, missing_residues
from flotta_gateway.dispatch.admission import Flow
from flotta_gateway.dispatch.call import GatewayCall
from flotta_gateway.dispatch.dispatcher import Dispatcher
from flotta_gateway.dispatch.node_call import RequestFailed, Submit, answers_to
from flotta_gateway.dispatch.shard_calls import NO_ROWS
from flotta_gateway.routing import Routing
from flotta_gateway.scans.scanner import Scanner
from flotta_gateway.scans.view_calls import ConfirmCall, OpenedView, ViewCall, ViewOpening, close_leases, route_of

READ_EVERY_S: Final = SNAPSHOT_IDLE_MS / 4_000


class TableViews(NamedTuple):
    """The views that were opened on a table's shards, and the failures of the other shards."""

    views: list[OpenedView]
    failures: list[Failure]

    def snapshot(self) -> Snapshot:
        return Snapshot(parts=[view.part for view in self.views])


class TableSnapshots:
    """Opens, renews and closes the snapshots of tables."""

    def __init__(self, routing: Routing, scanner: Scanner) -> None:
        self._clock = routing.clock
        self._dispatcher = routing.dispatcher
        self._routing = routing
        self._scanner = scanner

    async def open(self, table: str, deadline_ms: float) -> Snapshot:
        """Open a view of each shard. If one fails, the nodes are asked to close the others, and a ServiceError or
        RequestFailed is raised."""
        return (await self.open_at(table, deadline_ms))[0]

    async def _confirm(self, parts: Sequence[Snapshot.Part], deadline_ms: float) -> list[bytes | None]:
        """The confirmation of each view, or None."""
        make = {
            part.view: partial(ConfirmCall, route, part.view, deadline_ms)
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
        with ViewOpening(self._routing) as opening:
            (opened,) = await self._open_tables(opening, [table], pb.Operation(kind=pb.OPEN_VIEW), deadline_ms)
        revisions = {(reply.shard_index, reply.shard_count): reply.revision for _, reply in opened.views}
        return opened.snapshot(), revisions

    async def _open_tables(
        self, opening: ViewOpening, tables: Sequence[str], request: pb.Operation, deadline_ms: float
    ) -> list[TableViews]:
        """Open all views, with a permit. If one is missing, close the others and raise the reason."""
        permit = self._scanner.permit(deadline_ms)
        if request.view_owners:  # each of them was counted against the limits of its credential
            permit.counted_submits = len(tables)

        async def open_all() -> list[TableViews]:
            await permit.acquire(Flow("", tuple(tables)))
            opened = await asyncio.gather(
                *(self._open_views(opening, name, request, deadline_ms, permit.submit) for name in tables)
            )
            failures = [failure for table in opened for failure in table.failures]
            if not failures and all(_is_whole(table.snapshot()) for table in opened):
                return opened
            opening.discard()
            if failures:
                raise RequestFailed(failures[0])
            raise Unavailable("the number of shards is being changed: try again", ErrorInfo(ErrorReason.RESHARDING))

        try:
            return await permit.run(open_all)
        finally:
            permit.release()

    async def _open_views(
        self, opening: ViewOpening, table: str, request: pb.Operation, deadline_ms: float, submit: Submit
    ) -> TableViews:
        """While a table splits, the map's number of shards leaves out the children, so they are found by the keys that
        their parents no longer have."""
        try:
            wanted = list(range(await self._routing.shards(table, deadline_ms)))
        except ServiceError as error:  # the caller has to close the views of its other tables
            return TableViews([], [failure_of_error(error)])
        asked = set[int]()
        opened = TableViews([], [])
        while wanted and asked.isdisjoint(wanted):
            for answer in await opening.open(table, wanted, request, deadline_ms, submit):
                if isinstance(answer, Failure):
                    opened.failures.append(answer)
                else:
                    opened.views.append(answer)
            if opened.failures:
                break
            asked.update(wanted)
            wanted = [index for index, _ in missing_residues(_parts_of(opened.snapshot())) or ()]
        return opened

    def _discard(self, parts: Iterable[Snapshot.Part]) -> None:
        close_leases(self._routing, ((part, [part.view]) for part in parts))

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
            self._discard(snapshot.parts)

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
        self._submit(snapshot, pb.Operation(kind=pb.CLOSE_VIEW), deadline_ms)

    def shards_of(self, snapshot: Snapshot) -> SnapshotShards:
        """The views, for `Scanner.page`. Raises InvalidArgument for a snapshot that `open` cannot have made."""
        if not _is_whole(snapshot):
            raise InvalidArgument("snapshot is corrupt: send it exactly as Open returned it")
        return SnapshotShards(_parts_of(snapshot), self._dispatcher, self._route)

    def _submit(self, snapshot: Snapshot, request: pb.Operation, deadline_ms: float) -> None:
        """Send a request to each view, and ignore the answers. A throttled client must still be able to close."""
        calls: list[GatewayCall] = []
        for part in snapshot.parts:
            route = self._route(part)
            if route is not None:
                node_request = pb.Operation(view=part.view)
                node_request.MergeFrom(request)
                call = ViewCall(route, node_request, deadline_ms, lambda _: None)
                call.is_counted = False
                calls.append(call)
        if calls:
            self._dispatcher.submit_to_shards(calls)

    def _route(self, part: Snapshot.Part) -> Route | None:
        return route_of(self._routing.maps.current, part)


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
            make.append(partial(ViewCall, route, request, deadline_ms))
        try:
            return [pb.ScanPart.FromString(answer) for answer in await answers_to(self.dispatcher, make, submit)]
        except RequestFailed as failed:
            if self.is_own and failed.failure.code is KvCode.PRECONDITION_FAILED:
                raise Unavailable(failed.failure.message, failed.failure.info) from failed
            raise
