"""The rows of a namespace: reads, writes, transactions and lists."""

from __future__ import annotations

from functools import partial
from typing import Final

from flotta_cluster.requests.node_requests import KeyRequest
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_proto.flotta.storage_pb2 import GET, READ_TXN, TXN, Operation
from flotta_proto.flotta.txn_pb2 import CommitResponse, Compare, Txn
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_runtime.checks.requests import check_txn

from flotta_gateway.core.scans import PagePlan
from flotta_gateway.dispatch.call import UNNAMED_CALLER, Respond
from flotta_gateway.dispatch.kv_call import KvCall
from flotta_gateway.dispatch.node_call import RequestCalls, reply_to, response_to
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.primatomic.namespace_access import check
from flotta_gateway.scans.snapshots import TableSnapshots

PAGE_ROWS: Final = 1 << 16
PAGE_BYTES: Final = 4 << 20
_STRONG: Final = kv.ReadOptions(consistency=kv.STRONG)


class TooManyRows(Exception):
    """There are more rows than were to be listed."""


class NamespaceRows:
    """Reads and writes the rows of namespaces.

    All methods but `respond` raise a ServiceError or `RequestFailed` if a request was not done, or may not have been
    done.
    """

    def __init__(self, gateway: FaceContext) -> None:
        self._gateway = gateway
        self._snapshots = TableSnapshots(gateway.routing, gateway.scanner)

    async def get(self, table: str, key: bytes, deadline_ms: float) -> kv.KeyValue | None:
        """The newest row with this key."""
        request = kv.GetRequest(key=key, options=_STRONG)
        response = kv.GetResponse.FromString(await self.respond(GET, table, request, deadline_ms))
        if response.status.code == kv.Status.NOT_FOUND:
            return None
        check(response.status)
        return response.kv

    async def get_for_write(
        self, table: str, key: bytes, deadline_ms: float, expected: bytes | None = None
    ) -> kv.KeyValue | None:
        """The row that a conditional write needs. None if it is missing, or has another value than `expected`. No write
        follows then, so on a mirror the source must confirm that the row is current."""
        while True:
            routes = self._gateway.routing.maps.current.table(table)
            may_be_stale = routes is None or routes.is_mirror
            row = await self.get(table, key, deadline_ms)
            if row is not None and expected in (None, row.value):
                return row
            if not may_be_stale:
                return None
            txn = Txn(compares=[Compare(key=key, target=Compare.VERSION, version=0 if row is None else row.version)])
            read = Operation(kind=READ_TXN, key=key, value=txn.SerializeToString())
            reply = await reply_to(self._gateway.dispatcher, table, read, deadline_ms)
            if CommitResponse.FromString(reply.value).succeeded:
                return None

    async def respond(self, kind: int, table: str, request: KeyRequest, deadline_ms: float) -> bytes:
        """The serialised response to a request about one key. A failure is not raised: it is in the status of the
        response."""

        def make(done: Respond) -> RequestCalls:
            call = (KvCall(kind, request, deadline_ms, done),)
            return call, call

        dispatcher = self._gateway.dispatcher
        return await response_to(dispatcher, make, partial(dispatcher.submit, table=table))

    async def commit(
        self, table: str, key: bytes, txn: Txn, deadline_ms: float, request_id: str = ""
    ) -> CommitResponse:
        """The result of a transaction. `key` is any of its keys. For ten minutes, retries with its `request_id` get the
        first result."""
        checked = check_txn(txn, RequestLimits(value_bytes_max=self._gateway.settings.value_bytes_max))
        write = Operation(kind=TXN, key=key, value=checked.serialised, request_id=request_id)
        return CommitResponse.FromString((await reply_to(self._gateway.dispatcher, table, write, deadline_ms)).value)

    async def list(
        self,
        table: str,
        bounds: tuple[bytes, bytes],
        deadline_ms: float,
        *,
        limit: int = 0,
        most: int = 0,
        most_bytes: int = 0,
        keys_only: bool = False,
    ) -> list[tuple[bytes, bytes]]:
        """The keys in `bounds`, each with its serialised `KeyValue`. Most lists fit into one page, which shows one
        moment; longer ones are read from a snapshot. Raises `TooManyRows` if a longer list has more than `most` rows or
        `most_bytes` of keys; `most` 0: there is neither limit."""
        start, end = bounds
        rows = min(limit, PAGE_ROWS) if limit else PAGE_ROWS
        plan = PagePlan.of_keys(start, end, keys_only=keys_only, rows=rows, page_bytes=PAGE_BYTES)
        scan = Operation(consistency=kv.STRONG)
        scanner = self._gateway.scanner
        async with scanner.page(plan, scan, UNNAMED_CALLER, deadline_ms, table) as page:
            collected = list(page.rows)
            if not page.rest or (limit and len(collected) >= limit):
                return collected
        snapshot = await self._snapshots.open(table, deadline_ms)
        async with self._snapshots.keep_open(snapshot) as source:
            collected = list[tuple[bytes, bytes]]()
            size = 0
            while True:
                async with scanner.page(plan, scan, UNNAMED_CALLER, deadline_ms, table, source) as page:
                    collected += page.rows
                    size += sum(len(key) + 4 for key, _ in page.rows)
                if limit and len(collected) >= limit:
                    return collected[:limit]
                if most and (len(collected) > most or size > most_bytes):
                    raise TooManyRows
                if not page.rest:
                    return collected
                plan = plan.rest(page.rest)
