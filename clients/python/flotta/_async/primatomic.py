"""Primatomic's client: the same calls and arguments, for a Flotta cluster.

Invariant: a call that may have reached the cluster is retried only if it is idempotent. So retried changes carry a
request id, by which the cluster deduplicates them.
"""

from __future__ import annotations

import math
import os
import secrets
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Self

from flotta_cluster.requests.omitted import OMITTED
from flotta_cluster.tables.namespaces import table_of_namespace
from flotta_proto.kvdb.gateway_pb2 import PutRequest, RequestContext, WriteOptions
from flotta_proto.primatomic import kv_pb2 as pb
from flotta_proto.primatomic import memory_pb2
from flotta_runtime.config.texts import trimmed
from flotta_runtime.tls.process_tls import TlsFiles
from google.protobuf.message import Message

from flotta._async.calls import AsyncCalls
from flotta._async.connections import AsyncConnections
from flotta._async.locks import FIRST_WAIT_MS, AsyncLocks
from flotta._async.outside_checks import check_call
from flotta._core import arguments, plaintext
from flotta._core.addresses import GATEWAY_PORT, AddressError, parse
from flotta._core.arguments import Token, tls_of, token_of
from flotta._core.gateway_access import GatewayAccess
from flotta._core.primatomic_arguments import checked
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.deadlines import Deadline
from flotta._core.requests.retries import RetryPolicy
from flotta.errors import FlottaError
from flotta.local_cluster import Named, named_in
from flotta.models import Data, Duration
from flotta.primatomic_errors import InvalidArgument, primatomic_error
from flotta.transport.calls import Metadata
from flotta.transport.methods import Method, service

if TYPE_CHECKING:
    from flotta._async.watches.live import AsyncLive

_KEYS = service(pb, "KeyValueService", "namespaces")
_REGIONS = service(memory_pb2, "MemoryService", "regions of memory")
_OF_HELD_LOCKS = ("KeepAlive", "ReleaseLock", "ReleaseRWLock")


class AsyncClient(AsyncLocks):
    """A client that connects to a cluster's gateways. Use it as `async with AsyncClient("host:7000") as client`.

    Without `endpoint`, the client tries PRIMATOMIC_ENDPOINT, FLOTTA_GATEWAY, and the cluster in the directory
    FLOTTA_DATA, in that order; it raises InvalidArgument if no cluster is running in that directory. If none is set, it
    uses localhost:7000. `jwt_token` is a credential's token, and defaults to PRIMATOMIC_TOKEN, FLOTTA_TOKEN, or the
    contents of the file named by FLOTTA_TOKEN_FILE. `tls` enables TLS.
    """

    def __init__(
        self,
        endpoint: str | None = None,
        jwt_token: Token | None = None,
        *,
        timeout_ms: Duration = 5_000,
        tls: TlsFiles | None = None,
    ) -> None:
        given = endpoint or os.environ.get("PRIMATOMIC_ENDPOINT")
        try:
            named = Named() if given else named_in(os.environ, "gateway")
            gateways = parse(given or named.addresses or "localhost", GATEWAY_PORT)
            files = tls_of(named.tls if tls is None else tls)
            token = trimmed(os.environ.get("PRIMATOMIC_TOKEN", "")) or None if jwt_token is None else jwt_token
            shown = token_of(token)
            if shown and files is None:
                plaintext.require_loopback("the token", plaintext.hosts_of(gateways), plaintext.ARGUMENT_REMEDIES)
            self._timeout_ms = arguments.timeout_ms(timeout_ms)
        except AddressError as error:
            raise InvalidArgument(str(error)) from error
        except FlottaError as error:
            raise primatomic_error(error) from error
        self._connections = AsyncConnections.to_gateways(GatewayAccess(gateways, files, shown), not endpoint)
        super().__init__()

    async def __aenter__(self) -> Self:
        self._connections.reopen()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Release the locks of this event loop or process, and close its connections, all within the client's
        timeout."""
        with Deadline(self._timeout_ms):
            await self._release_all()
            await self._connections.close()

    async def create_namespace(self, namespace: str) -> None:
        """Create a namespace owned by this client's credential. Does nothing if the credential already owns it."""
        await self._call("CreateNamespace", pb.CreateNamespaceRequest, changes=True, namespace=namespace)

    async def get_key(self, namespace: str, key: str) -> bytes:
        """Return a key's value. Raises NotFound if the key does not exist."""
        response: pb.GetKeyResponse = await self._call("GetKey", pb.GetKeyRequest, namespace=namespace, key=key)
        return response.value

    async def put_key(self, namespace: str, key: str, value_bytes: Data, ttl_ms: Duration | None = None) -> None:
        """Set a value. The key expires after `ttl_ms`; None or 0 means never."""
        fields: dict[str, Any] = {"namespace": namespace, "key": key, "value": value_bytes, "ttl_ms": ttl_ms}
        await self._call("PutKey", pb.PutKeyRequest, changes=True, **fields)

    async def delete_key(self, namespace: str, key: str) -> None:
        """Delete a key, if it exists."""
        await self._call("DeleteKey", pb.DeleteKeyRequest, changes=True, namespace=namespace, key=key)

    async def list_keys(self, namespace: str, prefix: str = OMITTED, limit: int | None = None) -> list[str]:
        """List the keys that start with `prefix`, in order, as of a single point in time. Omit `prefix` for all
        keys. A `limit` of None means no limit."""
        fields: dict[str, Any] = {"namespace": namespace, "prefix": prefix, "limit": limit}
        response: pb.ListKeysResponse = await self._call("ListKeys", pb.ListKeysRequest, **fields)
        return list(response.keys)

    async def live(
        self, namespace: str, prefix: str = OMITTED, *, timeout_ms: Duration | None = None
    ) -> AsyncLive[str]:
        """Return a read-only dict of the keys that start with `prefix`, kept in sync with the namespace.

        Reads are served from local memory and usually lag other clients' writes by a few milliseconds. The call waits
        until all keys are loaded, and raises Unavailable if that takes longer than `timeout_ms` (default: 30 seconds).
        """
        from flotta._async.watches import live  # most programs have none

        given = checked(namespace=namespace, prefix=prefix)
        table = table_of_namespace(given["namespace"])
        try:
            calls = AsyncCalls(self._connections, self._timeout_ms, None, table=table)
            return await live.AsyncLive[str](calls, given["prefix"].encode(), live.AS_TEXT)._start(timeout_ms)
        except FlottaError as error:
            raise primatomic_error(error) from error

    async def compare_and_swap(self, namespace: str, key: str, expected_value: Data, new_value: Data) -> bool:
        """Set a value only if the current value is the expected one. Returns whether it was set. A missing key never
        matches. The key's expiry time is unchanged."""
        fields: dict[str, Any] = {"namespace": namespace, "key": key, "expected": expected_value, "newValue": new_value}
        response: pb.CompareAndSwapResponse = await self._call(
            "CompareAndSwap", pb.CompareAndSwapRequest, changes=True, safe=False, **fields
        )
        return response.swapped

    async def allocate_memory(self, namespace: str, key: str, size_bytes: int) -> None:
        """Create a zero-filled region of `size_bytes` bytes. Raises AlreadyExists if the name is taken."""
        await self._region("AllocateMemory", memory_pb2.AllocateMemoryRequest, namespace, key, size_bytes=size_bytes)

    async def describe_memory(self, namespace: str, key: str) -> int:
        """The size of a region in bytes."""
        response = await self._region("DescribeMemory", memory_pb2.DescribeMemoryRequest, namespace, key)
        return int(response.size_bytes)

    async def resize_memory(self, namespace: str, key: str, size_bytes: int) -> None:
        """Change the size of a region."""
        await self._region("ResizeMemory", memory_pb2.ResizeMemoryRequest, namespace, key, size_bytes=size_bytes)

    async def free_memory(self, namespace: str, key: str) -> None:
        """Delete a region."""
        await self._region("FreeMemory", memory_pb2.FreeMemoryRequest, namespace, key)

    async def write_memory(self, namespace: str, key: str, offset: int, data: Data) -> int:
        """Atomically write bytes at `offset`, growing the region if necessary. Returns the number of bytes written."""
        fields: dict[str, Any] = {"offset": offset, "data": data}
        response = await self._region("WriteMemory", memory_pb2.WriteMemoryRequest, namespace, key, **fields)
        return int(response.written_bytes)

    async def read_memory(self, namespace: str, key: str, offset: int | None = 0, length: int | None = None) -> bytes:
        """Read `length` bytes at `offset`, or by default up to the end of the region. Raises OutOfRange if the range
        extends past the end, and InvalidArgument if it exceeds 16 MiB."""
        fields: dict[str, Any] = {"offset": 0 if offset is None else offset, "length": length}
        response = await self._region("ReadMemory", memory_pb2.ReadMemoryRequest, namespace, key, **fields)
        return bytes(response.data)

    async def _region(self, method: str, kind: type[Message], namespace: str, key: str, **fields: Any) -> Any:
        fields |= {"namespace": namespace, "key": key}
        changes = method not in ("DescribeMemory", "ReadMemory")
        # A retry of AllocateMemory or FreeMemory would be refused. One of the others could undo a later change.
        return await self._call(method, kind, methods=_REGIONS, changes=changes, safe=not changes, **fields)

    async def _call(
        self,
        method: str,
        kind: type[Message],
        *,
        methods: dict[str, Method] = _KEYS,
        metadata: Metadata = (),
        wait_ms: float = 0,
        most_ms: float = math.inf,
        changes: bool = False,
        safe: bool = True,
        on_doubt: Callable[[], object] | None = None,
        **fields: Any,
    ) -> Any:
        """Send a request until it is answered.

        `wait_ms`: time that the cluster may need besides the timeout. `most_ms`: limit for the whole call. `changes`:
        the request changes something, so a lost answer leaves its outcome in doubt. `safe`: it may be sent twice.
        `on_doubt` is called if an answer was lost.
        """
        given = checked(**fields)
        try:
            request = kind(**given)
        except (TypeError, ValueError) as error:
            raise InvalidArgument(f"{method}: {error}") from error
        attempts = Attempts(min(self._timeout_ms + wait_ms, most_ms))
        attempts.has_begun = method in _OF_HELD_LOCKS
        writes: tuple[PutRequest, ...] = ()
        if changes and safe:
            request_id = secrets.token_hex(16)
            metadata = (*metadata, ("primatomic-request", request_id))
            # `exchange` sends the request again only as long as the cluster remembers this id.
            once = WriteOptions(require_idempotency=True)
            writes = (PutRequest(ctx=RequestContext(request_id=request_id), options=once),)
        try:
            if (methods is _KEYS or methods is _REGIONS) and method != "CreateNamespace":
                await check_call(method, AsyncCalls(self._connections, self._timeout_ms, None))
            retry = RetryPolicy(writes, changes, is_idempotent=safe, outlasts_overload=True)
            cluster = self._connections.here()
            return await cluster.exchange(
                methods[method], request, attempts, retry=retry, metadata=metadata, waits=wait_ms > FIRST_WAIT_MS
            )
        except FlottaError as error:
            raise primatomic_error(error) from error
        finally:
            if attempts.in_doubt and on_doubt is not None:
                on_doubt()
