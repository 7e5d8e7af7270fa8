"""Reads and writes keys with the SDK, and with the caller's token. So the gateways enforce permissions.

The SDK builds the requests and reads the responses. This module chooses the gateway, among those that the coordinators
list, and tries each only once, so that a page reports a failure at once.

Invariants:
- Without a token the gateway gets a request of `anonymous`. The internal token never goes to a gateway.
- A gateway that does not answer is followed by the next one. A write has a request id, so it is done once.
- Each request names this cluster, so that the gateway of another one refuses it. The SDK's connections do not.
- A write with an error other than Timeout was certainly not done.
- At most `VALUES_MAX` whole values are on their way, because each may have 16 MiB.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import Any, Final, NamedTuple

import grpc.aio
from flotta import errors as sdk_errors
from flotta._async import table_admin
from flotta._async.calls import AsyncCalls
from flotta._async.commits.transactions import commit
from flotta._async.connections import AsyncConnections
from flotta._async.gateways import AsyncGateways
from flotta._async.indexes.index_calls import list_statuses, send_query, send_sum
from flotta._async.queues.queue_stats import read_queue_page
from flotta._async.scans import AsyncPager
from flotta._core.expiry import Expiry
from flotta._core.messages import get_request, put_request, raise_unless_read, version_of
from flotta._core.request_ids import WriteIds
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import READ, RetryPolicy
from flotta.models import Delete, Entry
from flotta.transport.methods import Method
from flotta_cluster import errors
from flotta_cluster.error_info import Effect, ErrorInfo, ErrorReason
from flotta_cluster.errors import ServiceError, Timeout, Unavailable, VersionMismatch
from flotta_cluster.grpc_errors import from_rpc_error
from flotta_cluster.hashing import DEFAULT_TABLE, has_tags
from flotta_cluster.tables.table_lists import has_hidden_tables
from flotta_cluster.tables.table_names import table_name_fault
from flotta_proto.flotta import indexes_pb2, kv_pb2, txn_pb2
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
STEP_MS: Final = 3 * REQUEST_S * 1000  # a call of the SDK may have several requests

_ERRORS: Final[dict[type[Exception], type[ServiceError]]] = {  # the first match counts
    sdk_errors.PayloadTooLargeError: errors.PayloadTooLarge,
    sdk_errors.InvalidArgumentError: errors.InvalidArgument,
    sdk_errors.AlreadyExistsError: VersionMismatch,  # a create expects the key not to exist
    sdk_errors.VersionMismatchError: VersionMismatch,
    sdk_errors.PreconditionFailedError: errors.PreconditionFailed,
    sdk_errors.OutcomeUnknownError: Timeout,
    sdk_errors.InternalError: Timeout,
    sdk_errors.NoTableError: errors.NotFound,
    sdk_errors.NoIndexError: errors.NotFound,
    sdk_errors.PermissionDeniedError: errors.PermissionDenied,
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
        self._ids = WriteIds()
        self._values = asyncio.Semaphore(VALUES_MAX)
        self._known: list[tuple[str, bool]] = []  # addresses of gateways, and whether each passes on writes to mirrors
        self._known_until_s = 0.0
        self._silent = ""  # the gateway that did not answer last; it is asked last

    async def close(self) -> None:
        await self._channels.close()

    @contextmanager
    def sdk_calls(self, token: str, table: str = DEFAULT_TABLE) -> Iterator[AsyncCalls]:
        """Yield calls that share no rows with other callers. The SDK's errors leave the block as ServiceErrors."""
        gateways = _Gateways(self, token)
        try:
            yield AsyncCalls(AsyncConnections(lambda: gateways), STEP_MS, self._ids, table=table)
        except sdk_errors.FlottaError as error:
            kind = next((kind for raised, kind in _ERRORS.items() if isinstance(error, raised)), Unavailable)
            if gateways.has_sent_write and error.effect is Effect.UNKNOWN:
                raise _in_doubt(str(error)) from error
            raise kind(gateways.invalid_message or str(error), ErrorInfo(error.reason)) from error

    async def tables(self, token: str) -> ReadableTables:
        """The tables that the holder of the token may read, without those of namespaces."""
        with self.sdk_calls(token) as calls:
            listed = await table_admin.listing(calls, None)
        tables = [table for table in listed.tables if not table_name_fault(table.name)]
        with_tags = [table.name for table in tables if has_tags(table.table_id)]
        return ReadableTables([table.name for table in tables], with_tags, has_hidden_tables(listed))

    async def page(
        self, token: str, table: str, prefix: bytes, rows: int, page_token: bytes
    ) -> tuple[list[pb.KeyValue], bytes]:
        """Up to `rows` rows without their values, and the token of the next page; empty: there is none."""
        entries: list[pb.KeyValue] = []
        loop = asyncio.get_running_loop()
        until_s = loop.time() + LIST_S
        with self.sdk_calls(token, table) as calls:
            while True:
                left = rows - len(entries)
                scan = kv_pb2.ScanRequest(prefix=prefix, keys_only=True, limit=left, page_token=page_token)
                reply = await AsyncPager(calls).ask(scan)
                raise_unless_read(reply.status)
                entries += reply.response.entries
                page_token = reply.response.next_page_token
                if not page_token or len(entries) >= rows or loop.time() >= until_s:
                    return entries, page_token

    async def rows_between(
        self, token: str, table: str, start: bytes, end: bytes, rows: int
    ) -> tuple[list[pb.KeyValue], bool]:
        """Up to `rows` rows of a range within one tag, and whether more follow."""
        step = txn_pb2.Step(get=txn_pb2.GetStep(key=start, range_end=end, limit=rows))
        with self.sdk_calls(token, table) as calls:
            answer = await commit(calls, txn_pb2.Txn(success=[step]), calls.attempts(None))
        return list(answer.results[0].rows), answer.results[0].more

    async def indexes(self, token: str, table: str) -> list[indexes_pb2.IndexStatus]:
        """In the order of their names."""
        with self.sdk_calls(token, table) as calls:
            statuses = await list_statuses(calls, calls.attempts(None))
        return list(statuses.values())

    async def query(self, token: str, query: indexes_pb2.QueryRequest) -> kv_pb2.ScanResponse:
        """One page of an index."""
        with self.sdk_calls(token, query.table) as calls:
            reply = await send_query(calls, query, calls.attempts(None))
            raise_unless_read(reply.status)
        return reply.response

    async def sum(self, token: str, request: indexes_pb2.SumRequest) -> indexes_pb2.SumResponse:
        with self.sdk_calls(token, request.query.table) as calls:
            return await send_sum(calls, request, calls.attempts(None))

    async def queues(
        self, token: str, table: str, name: str = "", page_token: bytes = b"", count_max: int = 0
    ) -> ListQueuesResponse:
        request = ListQueuesRequest(table=table, queue=name, page_token=page_token, count_max=count_max)
        with self.sdk_calls(token, table) as calls:
            return await read_queue_page(calls, request, calls.attempts(None))

    async def get(self, token: str, table: str, key: bytes) -> Entry | None:
        async with self._value_slot():
            with self.sdk_calls(token, table) as calls:
                return await calls.get(get_request(key), None)

    async def put(self, token: str, table: str, key: bytes, value: bytes, ttl_ms: int, version: int) -> None:
        """Replace this version; 0: there is no such key yet. Raises VersionMismatch if there is another one."""
        async with self._value_slot():
            with self.sdk_calls(token, table) as calls:
                request = put_request(key, value, Expiry(ttl_ms), version, if_absent=False, own_id="", ids=calls.ids)
                version_of(await calls.send(request, "", None))

    async def rewrite(self, token: str, table: str, key: bytes, value: bytes | None, version: int) -> None:
        """Like `put`, but keep the expiry time. Without a value, nothing changes."""
        steps = [] if value is None else [txn_pb2.Step(rewrite=txn_pb2.PutStep(key=key, value=value))]
        async with self._value_slot():
            await self._commit_at_version(token, table, key, version, steps)

    async def touch(self, token: str, table: str, key: bytes, ttl_ms: int, version: int) -> None:
        """Change only the TTL of this version. Raises VersionMismatch if there is another one."""
        step = txn_pb2.Step(touch=txn_pb2.TouchStep(key=key, ttl_ms=ttl_ms))
        await self._commit_at_version(token, table, key, version, [step])

    async def delete(self, token: str, table: str, key: bytes, version: int) -> None:
        """Raises VersionMismatch if there is another version, or none."""
        with self.sdk_calls(token, table) as calls:
            if await calls.delete(Delete(key, if_version=version), None) is None:
                raise VersionMismatch("the key does not exist")

    async def _commit_at_version(
        self, token: str, table: str, key: bytes, version: int, steps: Sequence[txn_pb2.Step]
    ) -> None:
        same = txn_pb2.Compare(key=key, target=txn_pb2.Compare.VERSION, version=version)
        with self.sdk_calls(token, table) as calls:
            answer = await commit(calls, txn_pb2.Txn(compares=[same], success=steps), calls.attempts(None))
        if not answer.succeeded:
            raise VersionMismatch("the key has another version")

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


class _Gateways(AsyncGateways):
    """Replaces the SDK's connections, and opens none."""

    def __init__(self, client: KeyClient, token: str) -> None:
        super().__init__([""], None)
        self._client = client
        self._caller_token = token
        self.backoff = _never_retry
        self.has_sent_write = False
        self.invalid_message = ""  # as the last response words it; the SDK would call a `page_token` a `token`

    async def exchange(self, method: Method, message: Any, *_: Any, retry: RetryPolicy = READ, **__: Any) -> Any:
        is_write = retry.changes or bool(retry.writes)
        self.has_sent_write |= is_write
        answer = await self._client.send(self._caller_token, method, message, is_write=is_write)
        status = getattr(answer, "status", pb.Status())
        self.invalid_message = status.message if status.code == pb.Status.INVALID_ARGUMENT else ""
        return answer


async def _never_retry(attempts: Attempts) -> bool:
    """A page reports an overload at once."""
    return False


def _in_doubt(reason: str) -> Timeout:
    return Timeout(_UNKNOWN + reason)
