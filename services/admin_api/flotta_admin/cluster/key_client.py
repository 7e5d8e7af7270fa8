"""Reads and writes keys through gateways, with the caller's token. So the gateways enforce permissions.

Invariants:
- Without a token the gateway gets a request of `anonymous`. The internal token never goes to a gateway.
- A gateway that does not answer is followed by the next one. A write has a request id, so it is done once.
- Each request names this cluster, so that the gateway of another one refuses it. The SDK's connections do not.
- A write with an error other than Timeout was certainly not done.
- At most `VALUES_MAX` whole values are on their way, because each may have 16 MiB.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final, NamedTuple
from uuid import uuid4

import grpc.aio
from flotta._core.messages import ERRORS as SDK_ERRORS
from flotta.errors import FlottaError, UnavailableError
from flotta.transport.methods import Method, service
from flotta_cluster import errors
from flotta_cluster.error_info import Effect, ErrorInfo, ErrorReason
from flotta_cluster.errors import ServiceError, Timeout, Unavailable, VersionMismatch
from flotta_cluster.grpc_errors import from_rpc_error
from flotta_cluster.hashing import has_tags
from flotta_cluster.indexes.definitions import statuses_in
from flotta_cluster.tables.table_lists import has_hidden_tables
from flotta_cluster.tables.table_names import table_name_fault
from flotta_proto.flotta import indexes_pb2, kv_pb2, kv_tables_pb2, queue_stats_pb2, tables_pb2, txn_pb2
from flotta_proto.flotta.queue_stats_pb2 import ListQueuesRequest, ListQueuesResponse
from flotta_proto.kvdb import gateway_pb2 as pb
from flotta_runtime.rpc.server import Channels, Dial
from flotta_runtime.security.credentials import HEADER

from flotta_admin.cluster.coordinator import CoordinatorClient

CHANNELS_MAX: Final = 16
VALUES_MAX: Final = 4
REQUEST_S: Final = 20.0  # for all attempts
ATTEMPT_S: Final = 8.0
BYTES_PER_S: Final = 1 << 20  # large requests get so much more time
KNOWN_S: Final = 5.0  # how long a list of gateways is used
LIST_S: Final = 1.0  # longest wait for a new list, if there is an old one

_KV: Final = service(kv_tables_pb2, "Kv")
_TABLES: Final = service(tables_pb2, "Tables")
_TRANSACTIONS: Final = service(txn_pb2, "Transactions")
_INDEXES: Final = service(indexes_pb2, "Indexes")
_QUERIES: Final = service(indexes_pb2, "IndexQueries")
_QUEUES: Final = service(queue_stats_pb2, "QueueStatistics")
_ERRORS: Final[dict[int, type[ServiceError]]] = {
    pb.Status.INVALID_ARGUMENT: errors.InvalidArgument,
    pb.Status.ALREADY_EXISTS: VersionMismatch,  # a create expects the key not to exist
    pb.Status.NOT_FOUND: VersionMismatch,  # a write was meant for a version that is gone
    pb.Status.VERSION_MISMATCH: VersionMismatch,
    pb.Status.PRECONDITION_FAILED: errors.PreconditionFailed,
    pb.Status.PAYLOAD_TOO_LARGE: errors.PayloadTooLarge,
    pb.Status.TIMEOUT: Timeout,
    pb.Status.INTERNAL: Timeout,
    pb.Status.NO_TABLE: errors.NotFound,
    pb.Status.PERMISSION_DENIED: errors.PermissionDenied,
}
_UNKNOWN: Final = "Timed out: the change may or may not have been applied. Check the key before you retry. Cause: "


class ReadableTables(NamedTuple):
    """The names of the tables that a caller may read."""

    names: list[str]
    for_queues: list[str]  # those that can hold queues
    are_others_hidden: bool


class KeyClient:
    """The admin service's client of the gateways, for keys, indexes and queues.

    `dial` makes a connection without the internal token.
    """

    def __init__(self, coordinators: CoordinatorClient, dial: Dial) -> None:
        self._coordinators = coordinators
        self._channels = Channels(dial, CHANNELS_MAX)
        self._values = asyncio.Semaphore(VALUES_MAX)
        self._known: list[tuple[str, bool]] = []  # addresses of gateways, and whether each passes on writes to mirrors
        self._known_until_s = 0.0
        self._silent = ""  # the gateway that did not answer last; it is asked last

    async def close(self) -> None:
        await self._channels.close()

    async def tables(self, token: str) -> ReadableTables:
        """The tables that the holder of the token may read, without those of namespaces."""
        request = tables_pb2.ListTablesRequest()
        listed: tables_pb2.ListTablesResponse = await self.send(token, _TABLES["List"], request)
        tables = [table for table in listed.tables if not table_name_fault(table.name)]
        with_tags = [table.name for table in tables if has_tags(table.table_id)]
        return ReadableTables([table.name for table in tables], with_tags, has_hidden_tables(listed))

    async def page(
        self, token: str, table: str, prefix: bytes, rows: int, page_token: bytes, *, keys_only: bool = True
    ) -> tuple[list[pb.KeyValue], bytes]:
        """Up to `rows` rows, and the token of the next page; empty: there is none."""
        entries: list[pb.KeyValue] = []
        loop = asyncio.get_running_loop()
        until_s = loop.time() + LIST_S
        while True:
            scan = kv_pb2.ScanRequest(
                prefix=prefix, keys_only=keys_only, limit=rows - len(entries), page_token=page_token
            )
            request = kv_tables_pb2.ScanRequest(table=table, scan=scan)
            answer: kv_pb2.ScanResponse = await self.send(token, _KV["Scan"], request)
            _raise_unless_ok(answer.status)
            entries += answer.entries
            page_token = answer.next_page_token
            if not page_token or len(entries) >= rows or loop.time() >= until_s:
                return entries, page_token

    async def rows_between(
        self, token: str, table: str, start: bytes, end: bytes, rows: int
    ) -> tuple[list[pb.KeyValue], bool]:
        """Up to `rows` rows of a range within one tag, and whether more follow."""
        step = txn_pb2.GetStep(key=start, range_end=end, limit=rows)
        request = txn_pb2.CommitRequest(table=table, txn=txn_pb2.Txn(success=[txn_pb2.Step(get=step)]))
        answer: txn_pb2.CommitResponse = await self.send(token, _TRANSACTIONS["Commit"], request)
        _raise_unless_ok(answer.status)
        return list(answer.results[0].rows), answer.results[0].more

    async def indexes(self, token: str, table: str) -> list[indexes_pb2.IndexStatus]:
        """In the order of their names."""
        listed = await self.send(token, _INDEXES["List"], indexes_pb2.ListIndexesRequest(table=table))
        return statuses_in(listed)

    async def query(self, token: str, query: indexes_pb2.QueryRequest) -> kv_pb2.ScanResponse:
        """One page of an index."""
        answer: kv_pb2.ScanResponse = await self.send(token, _QUERIES["Query"], query)
        _raise_unless_ok(answer.status)
        return answer

    async def queues(
        self, token: str, table: str, name: str = "", page_token: bytes = b"", count_max: int = 0
    ) -> ListQueuesResponse:
        request = ListQueuesRequest(table=table, queue=name, page_token=page_token, count_max=count_max)
        answer: ListQueuesResponse = await self.send(token, _QUEUES["List"], request)
        _raise_unless_ok(answer.status)
        return answer

    async def get(self, token: str, table: str, key: bytes) -> pb.KeyValue | None:
        request = kv_tables_pb2.GetRequest(table=table, get=pb.GetRequest(key=key))
        async with self._value_slot():
            answer: pb.GetResponse = await self.send(token, _KV["Get"], request)
        if answer.status.code == pb.Status.NOT_FOUND:
            return None
        _raise_unless_ok(answer.status)
        return answer.kv

    async def put(self, token: str, table: str, key: bytes, value: bytes, ttl_ms: int, version: int) -> None:
        """Replace this version; 0: there is no such key yet. Raises VersionMismatch if there is another one."""
        options = pb.WriteOptions(
            ttl_ms=ttl_ms, if_version_equals=version or None, if_not_exists=not version, require_idempotency=True
        )
        put = pb.PutRequest(ctx=new_request_id(), key=key, value=value, options=options)
        async with self._value_slot():
            await self._write(token, _KV["Put"], kv_tables_pb2.PutRequest(table=table, put=put))

    async def rewrite(self, token: str, table: str, key: bytes, value: bytes | None, version: int) -> None:
        """Like `put`, but keep the expiry time. Without a value, nothing changes."""
        same = txn_pb2.Compare(key=key, target=txn_pb2.Compare.VERSION, version=version)
        if value is None:
            if not await self.commit(token, table, txn_pb2.Txn(compares=[same])):
                raise VersionMismatch("the key has another version")
            return
        rewrite = txn_pb2.Step(rewrite=txn_pb2.PutStep(key=key, value=value))
        async with self._value_slot():
            is_same = await self.commit(token, table, txn_pb2.Txn(compares=[same], success=[rewrite]))
        if not is_same:
            raise VersionMismatch("the key has another version")

    async def touch(self, token: str, table: str, key: bytes, ttl_ms: int, version: int) -> None:
        """Change only the TTL of this version. Raises VersionMismatch if there is another one."""
        same = txn_pb2.Compare(key=key, target=txn_pb2.Compare.VERSION, version=version)
        touch = txn_pb2.Step(touch=txn_pb2.TouchStep(key=key, ttl_ms=ttl_ms))
        if not await self.commit(token, table, txn_pb2.Txn(compares=[same], success=[touch])):
            raise VersionMismatch("the key has another version")

    async def commit(self, token: str, table: str, txn: txn_pb2.Txn) -> bool:
        """Whether the compares held."""
        request = txn_pb2.CommitRequest(table=table, ctx=new_request_id(), txn=txn)
        return bool((await self._write(token, _TRANSACTIONS["Commit"], request)).succeeded)

    async def delete(self, token: str, table: str, key: bytes, version: int) -> None:
        """Raises VersionMismatch if there is another version, or none."""
        options = pb.WriteOptions(if_version_equals=version, require_idempotency=True)
        delete = pb.DeleteRequest(ctx=new_request_id(), key=key, options=options)
        await self._write(token, _KV["Delete"], kv_tables_pb2.DeleteRequest(table=table, delete=delete))

    async def _write(self, token: str, method: Method, request: Any) -> Any:
        answer = await self.send(token, method, request, is_write=True)
        _raise_unless_ok(answer.status, is_write=True)
        return answer

    async def send(self, token: str, method: Method, request: Any, *, is_write: bool = False) -> Any:
        """The answer of the first gateway that gives one."""
        loop = asyncio.get_running_loop()
        data = request if isinstance(request, bytes) else request.SerializeToString()
        more_s = len(data) / BYTES_PER_S
        deadline_s = loop.time() + REQUEST_S + more_s
        shown = ((HEADER, f"Bearer {token}"),) if token else ()
        reason = ""
        in_doubt = False
        for address in await self._gateways(is_write=is_write):
            left_s = min(ATTEMPT_S + more_s, deadline_s - loop.time())
            if left_s <= 0:
                break
            try:
                async with self._channels.to(address) as channel:
                    await channel.reach(left_s)
                    call: Any = channel.grpc.unary_unary(method.path, response_deserializer=method.parse)
                    answer = await call(data, timeout=left_s, metadata=(*channel.metadata, *shown))
            except grpc.aio.AioRpcError as failure:
                error = from_rpc_error(failure)
                if not isinstance(error, Unavailable | Timeout):
                    raise _in_doubt(error.message) if in_doubt else error from failure
                in_doubt = in_doubt or (is_write and isinstance(error, Timeout))
                reason = f"{address}: {error.message}"
            except Unavailable as error:
                reason = error.message
            else:
                if in_doubt and answer.status.code not in _DECIDED:
                    raise _in_doubt(answer.status.message)
                return answer
            self._silent = address
        if in_doubt:
            raise _in_doubt(reason)
        raise Unavailable(
            f"No gateway is responding, so keys cannot be shown. The last one tried was {reason}",
            ErrorInfo(ErrorReason.NODE_UNREACHABLE),
        )

    async def _gateways(self, *, is_write: bool) -> Sequence[str]:
        """The addresses of gateways, the best first."""
        loop = asyncio.get_running_loop()
        if loop.time() >= self._known_until_s or not self._known:
            try:
                async with asyncio.timeout(LIST_S if self._known else None):
                    answer = await self._coordinators.gateways()
                self._known = [(gateway.address, bool(gateway.mirror_source)) for gateway in answer.gateways]
            except (ServiceError, TimeoutError):
                if not self._known:
                    raise
            self._known_until_s = loop.time() + KNOWN_S
        if not self._known:
            raise Unavailable(
                "No gateway is running, so keys cannot be shown. Start one and reload the page.",
                ErrorInfo(ErrorReason.TOO_FEW_NODES),
            )

        def order(gateway: tuple[str, bool]) -> tuple[bool, bool]:
            address, passes_on = gateway
            return address == self._silent, is_write and not passes_on

        return [address for address, _ in sorted(self._known, key=order)]

    @asynccontextmanager
    async def _value_slot(self) -> AsyncIterator[None]:
        """Wait until there is room for a value."""
        try:
            async with asyncio.timeout(REQUEST_S):
                await self._values.acquire()
        except TimeoutError:
            text = "Earlier key requests are still pending. Try again in a few seconds."
            raise Unavailable(text) from None
        try:
            yield
        finally:
            self._values.release()


_DECIDED: Final = frozenset({pb.Status.OK, pb.Status.VERSION_MISMATCH, pb.Status.ALREADY_EXISTS, pb.Status.NOT_FOUND})
"""What a gateway answers to a repeated write only if that is true of all its attempts."""


def new_request_id() -> pb.RequestContext:
    return pb.RequestContext(request_id=uuid4().hex)


def as_service_error(error: FlottaError) -> ServiceError:
    """The error for a status that the SDK has raised as `error`."""
    if error.effect is Effect.UNKNOWN and not isinstance(error, UnavailableError):
        return _in_doubt(str(error))
    kinds = [kind for code, kind in _ERRORS.items() if isinstance(error, SDK_ERRORS.get(code, ()))]
    return (kinds[-1] if kinds else Unavailable)(str(error), ErrorInfo(error.reason))


def _in_doubt(reason: str) -> Timeout:
    return Timeout(_UNKNOWN + reason)


def _raise_unless_ok(status: pb.Status, *, is_write: bool = False) -> None:
    if status.code == pb.Status.OK:
        return
    kind = _ERRORS.get(status.code, Unavailable)
    if is_write and kind is Timeout:
        raise _in_doubt(status.message)
    raise kind(status.message, ErrorInfo.of_message(status.info))
