"""One shard in memory, in place of the SDK's connections: gets, scans in short pages, and commits.

A test decides what happens while a request or its reply is on its way, without sockets or clocks.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable
from typing import Any, cast

from flotta._async.calls import AsyncCalls
from flotta._async.tables import AsyncTable
from flotta._core.expiry import TABLE_DEFAULT
from flotta._core.paging.pages import ScanReply
from flotta._sync.calls import Calls
from flotta._sync.scheduling.client_state import ClientState
from flotta._sync.tables import Table
from flotta.errors import InvalidArgumentError
from flotta_cluster.ranges import bounds_of
from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_proto.flotta.kv_pb2 import ScanRequest, ScanResponse
from flotta_proto.flotta.txn_pb2 import CommitRequest, CommitResponse, Compare, CrossShardRequest, OpenTablesRequest
from flotta_proto.kvdb.gateway_pb2 import GetRequest, GetResponse, KeyValue, Status

PAGE_ROWS = 2
TIMEOUT_MS = 600_000
_OK = Status(code=Status.OK)


class FakeShard:
    def __init__(self, **rows: str) -> None:
        self.lock = threading.RLock()
        self._rows: dict[bytes, KeyValue] = {}
        self._revision = 0
        for key, value in rows.items():
            self.write(key.encode(), value.encode())

    def values(self) -> dict[bytes, bytes]:
        with self.lock:
            return {key: row.value for key, row in self._rows.items()}

    def write(self, key: bytes, value: bytes | None) -> None:
        with self.lock:
            self._revision += 1
            if value is None:
                self._rows.pop(key, None)
            else:
                self._rows[key] = KeyValue(key=key, value=value, version=self._revision)

    def answer(self, request: GetRequest | ScanRequest | CommitRequest) -> Any:
        with self.lock:
            if isinstance(request, GetRequest):
                row = self._rows.get(request.key)
                return GetResponse(status=Status(code=Status.NOT_FOUND) if row is None else _OK, kv=row)
            return self._page(request) if isinstance(request, ScanRequest) else self._commit(request)

    def _range(self, low: bytes, high: bytes) -> list[KeyValue]:
        return [row for key, row in sorted(self._rows.items()) if low <= key and (not high or key < high)]

    def _page(self, request: ScanRequest) -> ScanReply:
        low, high = bounds_of(request.prefix, request.start, request.end)
        if request.page_token:
            low, high = (low, request.page_token) if request.reverse else (request.page_token + b"\0", high)
        rows = self._range(low, high)[:: -1 if request.reverse else 1]
        page = rows[: min(request.limit or PAGE_ROWS, PAGE_ROWS)]
        token = page[-1].key if len(page) < len(rows) else b""
        return ScanReply(ScanResponse(status=_OK, entries=page, next_page_token=token).SerializeToString())

    def _holds(self, compare: Compare) -> bool:
        if compare.target == Compare.ROWS:
            rows = self._range(compare.key, compare.range_end)
            return digest_of_rows((row.key, row.version) for row in rows) == compare.value
        return self._rows.get(compare.key, KeyValue()).version == compare.version

    def _commit(self, request: CommitRequest) -> CommitResponse:
        succeeded = all(map(self._holds, request.txn.compares))
        response = CommitResponse(status=_OK, succeeded=succeeded)
        for step in request.txn.success if succeeded else ():
            result = response.results.add()
            if step.HasField("get"):
                result.rows.extend(self._range(step.get.key, step.get.key + b"\0"))
            elif step.HasField("put"):
                self.write(step.put.key, step.put.value)
            else:
                self.write(step.delete.key, None)
        return response


class _Connection(ClientState):
    """Hands each request to `send`, which blocks or is awaited, as the client's calls are."""

    omitted_expiry = TABLE_DEFAULT

    def __init__(self, send: Callable[[Any], Any], backoff: Callable[[Any], Any]) -> None:
        self._send = send
        self.backoff = backoff
        super().__init__()

    def here(self) -> _Connection:
        return self

    def call(self, _table: str, request: Any, _attempts: Any) -> Any:
        return self._send(request)

    scan = call

    def exchange(self, _method: Any, request: Any, _attempts: Any, **_: Any) -> Any:
        if isinstance(request, OpenTablesRequest | CrossShardRequest):
            raise InvalidArgumentError("like an older gateway, this one has no strict snapshots or reservations")
        return self._send(request)


def blocking_table(send: Callable[[Any], Any]) -> Table:
    return Table(Calls(cast("Any", _Connection(send, lambda _: True)), TIMEOUT_MS, None))


def async_table(send: Callable[[Any], Awaitable[Any]]) -> AsyncTable:
    async def backoff(_attempts: Any) -> bool:
        return True

    return AsyncTable(AsyncCalls(cast("Any", _Connection(send, backoff)), TIMEOUT_MS, None))
