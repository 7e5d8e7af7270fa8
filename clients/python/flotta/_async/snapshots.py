"""Snapshots: a table without the writes that came after you entered the snapshot, for reads that take long."""

from __future__ import annotations

import os
from functools import partial
from typing import Any, Generic, Self

from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.flotta.kv_pb2 import ScanRequest

from flotta._async.calls import AsyncCalls
from flotta._async.scans import AsyncPager, AsyncScan
from flotta._core import arguments
from flotta._core.attempts import Attempts
from flotta._core.messages import raise_unless_ok, scan_request, sizes
from flotta.errors import FlottaError
from flotta.models import Data, Duration, Entry, V
from flotta.transport.methods import service

_SNAPSHOTS = service(pb, "Snapshots", "snapshots")


class _AsyncSnapshotPager(AsyncPager):
    def __init__(self, calls: AsyncCalls, timeout_ms: Duration | None, snapshot: pb.Snapshot) -> None:
        super().__init__(calls, timeout_ms)
        self._snapshot = snapshot

    async def _send(self, request: ScanRequest, attempts: Attempts) -> Any:
        scan = pb.ScanRequest(snapshot=self._snapshot, scan=request)
        return await self._calls.cluster.exchange(_SNAPSHOTS["Scan"], scan, attempts)


class AsyncSnapshot(Generic[V]):
    """A view of the table as it was when you entered the snapshot. See `snapshot`, which returns it, for when it
    expires.

    Each shard is captured at its own point in time. For example, if a program writes to one shard and then to another
    while you are entering the snapshot, the snapshot may contain the second write but not the first. It never contains
    part of a transaction.

    The `timeout_ms` passed to `snapshot` applies to entering and leaving. Reads default to the client's timeout.
    """

    def __init__(self, calls: AsyncCalls, timeout_ms: Duration | None) -> None:
        self._calls = calls
        self._timeout_ms = timeout_ms
        self._snapshot = pb.Snapshot()
        self._process = os.getpid()

    async def __aenter__(self) -> Self:
        attempts = self._calls.attempts(self._timeout_ms)
        request = pb.OpenRequest(table=self._calls.table)
        send = partial(self._calls.cluster.exchange, _SNAPSHOTS["Open"], request, attempts)
        response: pb.OpenResponse = await self._calls.past_overload(send, attempts)
        raise_unless_ok(response.status)
        self._snapshot, self._process = response.snapshot, os.getpid()
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._process != os.getpid():
            return  # the snapshot belongs to the process from which this one was forked
        attempts = self._calls.attempts(self._timeout_ms)
        try:
            request = pb.CloseRequest(snapshot=self._snapshot)
            await self._calls.cluster.exchange(_SNAPSHOTS["Close"], request, attempts)
        except FlottaError:
            return  # the cluster deletes unused snapshots by itself

    async def get(self, key: Data, *, timeout_ms: Duration | None = None) -> Entry[V] | None:
        """Return the snapshot's entry for `key`, or None."""
        name = arguments.data("key", key)
        async for entry in self.scan(start=name, end=name + b"\x00", limit=1, timeout_ms=timeout_ms):
            return entry
        return None

    def scan(
        self,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data = b"",
        reverse: bool = False,
        limit: int = 0,
        keys_only: bool = False,
        page_size: int = 0,
        timeout_ms: Duration | None = None,
    ) -> AsyncScan[V]:
        """Scan the snapshot. Takes the same arguments as the table's `scan`."""
        limit, page_size = sizes(limit, page_size)
        request = scan_request(prefix, start, end, reverse=reverse)
        request.keys_only = bool(keys_only)
        return AsyncScan(self._pager(timeout_ms), request, limit, page_size)

    async def count(
        self, prefix: Data = b"", *, start: Data = b"", end: Data = b"", timeout_ms: Duration | None = None
    ) -> int:
        """The number of keys that a scan of the range would return."""
        request = scan_request(prefix, start, end)
        request.count_only = True
        return await self._pager(timeout_ms).count(request)

    def _pager(self, timeout_ms: Duration | None) -> _AsyncSnapshotPager:
        return _AsyncSnapshotPager(self._calls, timeout_ms, self._snapshot)
