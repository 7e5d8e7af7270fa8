"""Asks the gateways of the source's cluster, one after the other until one answers.

Invariants:
- A request that may have been done is not sent to a second gateway. Only the caller knows whether it may be retried.
- The internal token of this cluster never leaves it.
- Each request to a shard names the cluster that it is for. A gateway of another cluster, which has got the address
  meanwhile, refuses it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final, cast

import grpc
import grpc.aio
from flotta_cluster.cluster_ids import cluster_metadata
from flotta_cluster.errors import ServiceError, Timeout, Unavailable, UnexpectedError
from flotta_cluster.grpc_errors import from_rpc_error
from flotta_cluster.tables.table_options import encode_options
from flotta_proto.flotta.mirror_pb2 import AskRequest, AskResponse, DescribeRequest, DescribeResponse
from flotta_proto.flotta.mirror_pb2_grpc import SourcesStub
from flotta_proto.flotta.sizes_pb2 import ReadSizesRequest
from flotta_proto.flotta.sizes_pb2_grpc import TableSizesStub
from flotta_proto.flotta.storage_pb2 import Operation, Reply
from flotta_proto.flotta.tables_pb2 import AlterTableRequest, SetTableOptionsResponse
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime import library_errors
from flotta_runtime.clock import Clock
from flotta_runtime.logging import get_logger
from flotta_runtime.rpc.server import Channels, Dial
from flotta_runtime.security.credentials import HEADER

from flotta_gateway.core.mirror_failures import SourceLost
from flotta_gateway.core.scans import Residue
from flotta_gateway.mirrors.replication.source_shard import SourceShard
from flotta_gateway.mirrors.replication.table_sources import SourceId

CALLS_MAX: Final = 500  # on one connection: a server takes up calls beyond 1,000 later, and many calls wait for changes
REACH_MS: Final = 2_000  # longest wait for a connection to one gateway
OLDER: Final = "runs a release without mirror support, or is not a gateway"
OTHER_NAME: Final = (
    "has a certificate for another name: use a name that it has in mirror_source or mirror_tls_server_name, or add "
    "this one to it (with `flotta server`: --extra-name)"
)


class _Connections:
    """One connection to each gateway, and the number of calls on them."""

    def __init__(self, dial: Dial) -> None:
        self.channels = Channels(dial)
        self.calls = 0


class SourceClient:
    """The client of a source cluster that runs Flotta.

    `dial` makes a connection without the internal token. `token` gives the token to show now; empty: none.
    """

    def __init__(self, addresses: Sequence[str], dial: Dial, token: Callable[[], str], clock: Clock) -> None:
        self.unfit: dict[str, str] = {}  # every table of a cluster of Flotta can be mirrored
        self._addresses = tuple(addresses)
        self._dial = dial
        self._connections = [_Connections(dial)]
        self._token = token
        self._clock = clock
        self._first = 0  # position of the gateway that is asked first

    async def describe(
        self, sources: Iterable[SourceId], deadline_ms: float, known: bytes = b"", own_id: str = ""
    ) -> DescribeResponse:
        """The source's tables. `own_id`: of this cluster. `known`: wait until their `state` is another one, or until
        shortly before the deadline. Raises SourceLost, or the ServiceError that a gateway has answered."""
        request = DescribeRequest(known=known, cluster_id=own_id)
        for source in sources:
            request.table_ids.append(source.table_id)
            if source.uid:
                request.table_uids.append(source.uid)
        return cast("DescribeResponse", await self._call(SourcesStub, "Describe", request, "", deadline_ms))

    async def ask(self, source: SourceId, shard_index: int, request: Operation, deadline_ms: float) -> Reply:
        """The answer to one request to a table of the source. Raises SourceLost."""
        wanted = AskRequest(table_id=source.table_id, table_uid=source.uid, shard_index=shard_index, request=request)
        try:
            answer: AskResponse = await self._call(SourcesStub, "Ask", wanted, source.cluster_id, deadline_ms)
        except ServiceError as error:
            code = cast("Any", int(error.kv_code))
            return Reply(
                code=code, message=error.message, retry_after_ms=error.retry_after_ms, info=error.info.to_message()
            )
        if answer.reply.code == Status.RATE_LIMITED:
            self._first = (self._first + 1) % len(self._addresses)  # the next request goes to another gateway
        return answer.reply

    def shard(self, source: SourceId, _name: str, residue: Residue) -> SourceShard:
        """One shard of a table of the source."""
        return SourceShard(partial(self.ask, source), residue, self._clock)

    async def file_bytes(self, cluster_id: str, table_id: str) -> int:
        """The estimated files of one copy of a table; 0: unknown. A source can be copied even if its coordinators are
        down, or its release reports no sizes."""
        request = ReadSizesRequest(table_id=table_id)
        deadline_ms = self._clock.monotonic_ms() + REACH_MS
        try:
            return int((await self._call(TableSizesStub, "Read", request, cluster_id, deadline_ms)).file_bytes)
        except (SourceLost, ServiceError) as error:
            get_logger("gateway.mirrors").info("the size of a source is unknown", table=table_id, reason=str(error))
            return 0

    async def forbid_writes(
        self, cluster_id: str, table: str, moved_to: str, deadline_ms: float
    ) -> SetTableOptionsResponse:
        """Make a table of the source read-only, because the cluster `moved_to` takes it over.
        Raises SourceLost, or the ServiceError that a gateway has answered."""
        request = AlterTableRequest(name=table, options=encode_options({"read_only": True}), moved_to=moved_to)
        answer: SetTableOptionsResponse = await self._call(TablesStub, "Alter", request, cluster_id, deadline_ms)
        return answer

    async def close(self) -> None:
        for connections in self._connections:
            await connections.channels.close()

    async def _call(
        self, stub: Callable[[Any], Any], method: str, request: Any, cluster_id: str, deadline_ms: float
    ) -> Any:
        connections = next((candidate for candidate in self._connections if candidate.calls < CALLS_MAX), None)
        if connections is None:
            connections = _Connections(self._dial)
            self._connections.append(connections)
        connections.calls += 1
        try:
            return await self._call_on(connections.channels, stub, method, request, cluster_id, deadline_ms)
        finally:
            connections.calls -= 1

    async def _call_on(
        self,
        channels: Channels,
        stub: Callable[[Any], Any],
        method: str,
        request: Any,
        cluster_id: str,
        deadline_ms: float,
    ) -> Any:
        """The answer of the first gateway that takes the request. Raises the error that it has answered."""
        token = self._token()
        metadata = (*cluster_metadata(cluster_id), *(((HEADER, f"Bearer {token}"),) if token else ()))
        refusal = "the deadline passed before a gateway of the source was asked"
        for position in range(self._first, self._first + len(self._addresses)):
            left_ms = deadline_ms - self._clock.monotonic_ms()
            if left_ms <= 0:
                break
            address = self._addresses[position % len(self._addresses)]
            channel = channels[address]
            try:
                await channel.reach(min(left_ms, REACH_MS) / 1000)
                left_ms = max(1, deadline_ms - self._clock.monotonic_ms())
                answer = await getattr(stub(channel.grpc), method)(request, timeout=left_ms / 1000, metadata=metadata)
            except Unavailable as error:
                is_for_other_name = library_errors.is_for_other_name(error.message)
                refusal = f"{address} {OTHER_NAME}" if is_for_other_name else error.message
                continue
            except grpc.aio.AioRpcError as failure:
                self._first = (position + 1) % len(self._addresses)
                if failure.code() is grpc.StatusCode.UNIMPLEMENTED:
                    refusal = f"{address} {OLDER}"
                    continue
                answered = from_rpc_error(failure)
                if isinstance(answered, Unavailable):
                    refusal = f"{address}: {answered.message}"
                    continue
                if isinstance(answered, Timeout | UnexpectedError):
                    raise SourceLost(True, f"{address}, a gateway of the source: {answered.message}") from failure
                self._first = position % len(self._addresses)
                raise answered from failure
            self._first = position % len(self._addresses)
            return answer
        raise SourceLost(False, f"no gateway of the source accepts requests: {refusal}")
