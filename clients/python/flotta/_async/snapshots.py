"""Snapshots for long reads: a view of a table that excludes writes made after the snapshot was opened."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Generic, Literal, Self, TypeVar, overload

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.requests.omitted import OMITTED
from flotta_cluster.requests.request_limits import SNAPSHOT_KEYS_MAX
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.flotta.kv_pb2 import ScanRequest

from flotta._async.calls import AsyncCalls
from flotta._async.handles import AsyncTableHandle, TableOrName, calls_of_view, name_of_index
from flotta._async.observed_methods import many_rows, observed, one_row
from flotta._async.ranges.bound_checks import checking_bounds
from flotta._async.ranges.range_counts import count_range
from flotta._async.ranges.typed_scans import filtered
from flotta._async.scans import AsyncPager, AsyncScan
from flotta._async.snapshot_opening import close_all, open_snapshots
from flotta._core import arguments
from flotta._core.key_ranges import checked_limit, checked_range
from flotta._core.messages import scan_request, sizes
from flotta._core.paging.pages import ScanReply
from flotta._core.paging.queue_filter import queue_filter_for
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.flow_window import FlowKey
from flotta._observers.running_calls import note_keys
from flotta.errors import DecodeError, InvalidArgumentError
from flotta.models import Codec, Data, Duration, Entry, IndexInfo, TableInfo, V
from flotta.transport.methods import service

if TYPE_CHECKING:
    from typing_extensions import TypeForm

    from flotta._async.indexes.indexes import AsyncIndex

_SNAPSHOTS = service(pb, "Snapshots", "snapshots")
T = TypeVar("T")


class AsyncSnapshotPager(AsyncPager):
    """Fetches the pages of a scan from a snapshot.

    `template` names the snapshot. `strict`: it is a strict one, and all pages share these attempts.
    """

    def __init__(
        self, calls: AsyncCalls, timeout_ms: Duration | None, template: pb.ScanRequest, strict: Attempts | None = None
    ) -> None:
        super().__init__(calls, timeout_ms, strict)
        self._template = template
        self._method = _SNAPSHOTS["Scan" if strict is None and not template.keys else "Read"]._replace(parse=ScanReply)

    async def _send(self, request: ScanRequest, attempts: Attempts) -> Any:
        scan = pb.ScanRequest(scan=request)
        scan.MergeFrom(self._template)
        return await self._calls.cluster.exchange(self._method, scan, attempts)


class AsyncSnapshot(Generic[V]):
    """A view of the table as it was when you entered the snapshot. It contains part of a transaction only for a mirror,
    a kept table or a table that is being restored. See `snapshot`, which returns it, for when it expires.

    The `timeout_ms` passed to `snapshot` applies to entering and leaving. Reads default to the client's timeout.
    """

    def __init__(
        self, calls: AsyncCalls, timeout_ms: Duration | None, tables: Sequence[str] = (), *, strict: bool = True
    ) -> None:
        self._opening_calls = calls
        self._calls = calls
        self._flow: FlowKey | None = None
        self._timeout_ms = timeout_ms
        self._snapshots = {name or DEFAULT_TABLE: pb.Snapshot() for name in (calls.table, *tables)}
        self._process = os.getpid()
        self._wants_strict = arguments.flag("strict", strict)
        self._is_strict = False

    @property
    def is_strict(self) -> bool:
        """Whether all shards of the open snapshot show the same instant. With `strict=False`, and for mirrors, kept
        tables and tables that are being restored, that holds only for a single shard."""
        return self._is_strict

    @observed("snapshot.open")
    async def __aenter__(self) -> Self:
        attempts = self._opening_calls.attempts(self._timeout_ms)
        opened = await open_snapshots(self._opening_calls, list(self._snapshots), attempts, strict=self._wants_strict)
        self._snapshots.update(opened.snapshots)
        self._is_strict = opened.is_strict
        self._flow = attempts.flow
        self._calls = self._opening_calls.continued(self._flow)
        self._process = os.getpid()
        return self

    @observed("snapshot.close")
    async def __aexit__(self, *_: object) -> None:
        if self._process == os.getpid():  # otherwise it belongs to the process from which this one was forked
            await close_all(self._calls, self._snapshots.values(), self._calls.attempts(self._timeout_ms))

    @overload
    def table(self, name: AsyncTableHandle[T]) -> AsyncSnapshot[T]: ...

    @overload
    def table(self, name: str | TableInfo) -> AsyncSnapshot[bytes]: ...

    @overload
    def table(
        self, name: str | TableInfo, values: type[T] | Codec[T], *, by_alias: bool = False
    ) -> AsyncSnapshot[T]: ...

    @overload
    def table(self, name: str | TableInfo, values: TypeForm[T], *, by_alias: bool = False) -> AsyncSnapshot[T]: ...

    @overload
    def table(self, name: str | TableInfo, values: Any, *, by_alias: bool = False) -> AsyncSnapshot[Any]: ...

    def table(self, name: TableOrName, values: Any = bytes, *, by_alias: bool = False) -> AsyncSnapshot[Any]:
        """Return the view of one of the tables passed to `AsyncClient.snapshot`. It is open as long as this snapshot
        is. `values` and `by_alias` are as in `AsyncClient.table`. A table handle can replace them all."""
        calls = calls_of_view(self._calls, name, values, by_alias)
        name = calls.table or DEFAULT_TABLE
        if name not in self._snapshots:
            raise InvalidArgumentError(f"table {name} is not in this snapshot, which has {', '.join(self._snapshots)}")
        view = AsyncSnapshot[Any](calls.continued(self._flow), self._timeout_ms)
        view._flow = self._flow
        view._is_strict = self._is_strict
        view._snapshots = self._snapshots
        return view

    @observed("snapshot.get", rows=one_row)
    async def get(self, key: Data, *, timeout_ms: Duration | None = None) -> Entry[V] | None:
        """Return the snapshot's entry for `key`, or None."""
        name = arguments.data("key", key)
        request = scan_request(b"", name, name + b"\x00")
        return await AsyncScan[V](self._pager(timeout_ms), request, 1, 0).first()

    @observed("snapshot.get_many", rows=many_rows)
    async def get_many(self, keys: Iterable[Data], *, timeout_ms: Duration | None = None) -> list[Entry[V] | None]:
        """Return the snapshot's entry, or None, for each key, in the order given. `timeout_ms` applies to each request,
        which reads up to 1,000 keys."""
        names = arguments.keys(keys)
        note_keys(names)
        stored = await self._read_undecoded(sorted(set(names)), timeout_ms)
        entries = [stored.get(name) for name in names]
        if (values := self._calls.values) is None:
            return entries
        return [entry and replace(entry, value=values.decode(entry.key, entry.value)) for entry in entries]

    async def _read_undecoded(self, ordered: list[bytes], timeout_ms: Duration | None) -> dict[bytes, Entry[Any]]:
        calls = self._calls.of_table(self._calls.table).continued(self._flow)
        snapshot = self._snapshots[calls.table or DEFAULT_TABLE]
        stored = {}
        for start in range(0, len(ordered), SNAPSHOT_KEYS_MAX):
            template = pb.ScanRequest(snapshot=snapshot, keys=ordered[start : start + SNAPSHOT_KEYS_MAX])
            pager = AsyncSnapshotPager(calls, timeout_ms, template)
            async for entry in AsyncScan[bytes](pager, scan_request(b"", b"", b""), 0, 0):
                stored[entry.key] = entry
        return stored

    @overload
    def scan(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
        offset: int | None = 0,
        keys_only: Literal[False] = False,
        page_size: int | None = 0,
        on_decode_error: Callable[[DecodeError], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> AsyncScan[V]: ...

    @overload
    def scan(
        self: AsyncSnapshot[bytes],
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
        offset: int | None = 0,
        keys_only: bool = False,
        page_size: int | None = 0,
        on_decode_error: Callable[[DecodeError], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> AsyncScan[bytes]: ...

    @overload
    def scan(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
        offset: int | None = 0,
        keys_only: bool = False,
        page_size: int | None = 0,
        on_decode_error: Callable[[DecodeError], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> AsyncScan[V | None]: ...

    def scan(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
        offset: int | None = 0,
        keys_only: bool = False,
        page_size: int | None = 0,
        on_decode_error: Callable[[DecodeError], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> AsyncScan[Any]:
        """Scan the snapshot. Takes the same arguments as the table's `scan`."""
        limit, page_size = sizes(limit, page_size)
        keys = checked_range(prefix, start, end)
        request = scan_request(*keys, reverse=reverse)
        request.keys_only = bool(keys_only)
        pager = filtered(checking_bounds(self._pager(timeout_ms), keys), queue_filter_for(request, self._calls.values))
        return AsyncScan(pager.observed_as("snapshot.scan"), request, limit, page_size, on_decode_error, offset)

    @observed("snapshot.count", rows=int)
    async def count(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        limit: int | None = None,
        everything: bool = False,
        timeout_ms: Duration | None = None,
    ) -> int:
        """The number of keys in a range of the snapshot. Takes the same arguments as the table's `count`."""
        request = scan_request(*checked_range(prefix, start, end, everything=everything))
        return await count_range(self._pager(timeout_ms), request, checked_limit(limit), everything=everything)

    def index(self, name: str | IndexInfo | AsyncIndex[Any]) -> AsyncIndex[V]:
        """Return an index whose queries read the snapshot. It must have been ready when you entered the snapshot."""
        from flotta._async.indexes.indexes import AsyncIndex

        name = name_of_index(self._calls, name)
        return AsyncIndex(self._calls, name, self._snapshots[self._calls.table or DEFAULT_TABLE])

    def _pager(self, timeout_ms: Duration | None) -> AsyncSnapshotPager:
        snapshot = self._snapshots[self._calls.table or DEFAULT_TABLE]
        return AsyncSnapshotPager(self._calls, timeout_ms, pb.ScanRequest(snapshot=snapshot))
