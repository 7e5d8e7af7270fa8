"""Pings of storage nodes, and requests about their replicas.

Pings carry the id of the cluster but no token, since anybody could have registered the address. The other requests
carry the internal token, so callers send them only to nodes that have `joined` the cluster. The numbers of open calls
and of connections are bounded.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

import grpc.aio
from flotta_proto.flotta import storage_pb2, storage_pb2_grpc
from flotta_proto.kvdb import kvstore_pb2, kvstore_pb2_grpc
from flotta_proto.kvdb.coordinator_pb2 import ClusterState
from flotta_runtime.rpc.server import Channel, Channels, Dial
from flotta_runtime.security.port_probe import probe_port
from flotta_runtime.tls.process_tls import Tls

CHANNELS_MAX = 64  # connections of one `NodeCalls`
PROBES_MAX = 32  # open calls of one `NodeCalls`
CAUGHT_UP_TIMEOUT_S = 5.0  # the node waits for the leaders of its replicas
DIGEST_TIMEOUT_S = 300.0  # all rows of a replica are read


class NodeCalls:
    """Connections to storage nodes by address. Call `close()` at the end."""

    def __init__(self, dial: Dial, timeout_ms: int) -> None:
        self._connections = Channels(dial, CHANNELS_MAX)
        self._slots = asyncio.Semaphore(PROBES_MAX)
        self.timeout_s = timeout_ms / 1000

    async def close(self) -> None:
        await self._connections.close()

    @asynccontextmanager
    async def connection(self, address: str) -> AsyncIterator[Channel]:
        """A connection for one call, once fewer than `PROBES_MAX` calls are open."""
        async with self._slots, self._connections.to(address) as channel:
            yield channel


class NodeProbe(NodeCalls):
    """Pings storage nodes."""

    async def ping(self, address: str, node_id: str) -> tuple[bool, str]:
        """Whether this node answered, and its answer or the reason. Nodes of early releases do not say their id."""
        async with self.connection(address) as connection:
            stub = kvstore_pb2_grpc.KVServiceStub(connection.grpc)
            try:
                answer = await stub.Ping(
                    kvstore_pb2.PingRequest(), timeout=self.timeout_s, metadata=connection.metadata
                )
            except grpc.aio.AioRpcError as error:
                return False, f"{address} did not respond: {error.details() or error.code().name}"
            if answer.node_id not in ("", node_id):
                return False, f"{answer.node_id} answers at {address}, not {node_id}"
            return True, answer.message


class NodeCommands(NodeCalls):
    """Sends storage nodes the requests that only their cluster may send. `tls`: the one of `dial`."""

    def __init__(self, dial: Dial, timeout_ms: int, tls: Tls | None = None) -> None:
        super().__init__(dial, timeout_ms)
        self._tls = tls

    async def survey(self, address: str, shard_id: str) -> storage_pb2.SurveyResponse | None:
        """The state of the node's replica of a shard, with `replica_id` 0 if it has none; None if the request fails."""
        answer = await self._ask(address, "Survey", storage_pb2.SurveyRequest(shard_id=shard_id))
        return None if isinstance(answer, grpc.aio.AioRpcError) else answer

    async def survey_or_mismatch(self, address: str, shard_id: str) -> storage_pb2.SurveyResponse | str:
        """Like `survey`. If the request fails: how the settings of the process there differ from ours, or an empty
        string if no such process answers."""
        answer = await self._ask(address, "Survey", storage_pb2.SurveyRequest(shard_id=shard_id))
        if isinstance(answer, storage_pb2.SurveyResponse):
            return answer
        if answer.code() is grpc.StatusCode.UNAUTHENTICATED:
            return "refuses our internal token"
        return (await asyncio.to_thread(probe_port, self._tls, address)).mismatch

    async def caught_up(self, address: str, shard_ids: Sequence[str]) -> storage_pb2.CaughtUpResponse | str:
        """Which replicas of these shards lack entries, or why there is no answer."""
        request = storage_pb2.CaughtUpRequest(shard_ids=shard_ids)
        answer = await self._ask(address, "CaughtUp", request, CAUGHT_UP_TIMEOUT_S)
        return _or_reason(answer)

    async def digest(self, address: str, shard_id: str) -> storage_pb2.ReplicaDigest | str:
        """A digest of the node's replica of a shard, or why there is none."""
        answer = await self._ask(address, "Digest", storage_pb2.DigestRequest(shard_id=shard_id), DIGEST_TIMEOUT_S)
        return _or_reason(answer) if isinstance(answer, grpc.aio.AioRpcError) else answer.replicas[0]

    async def compact(
        self,
        address: str,
        shard_ids: Sequence[str],
        what: storage_pb2.CompactRequest.What.ValueType = storage_pb2.CompactRequest.ORDER,
    ) -> storage_pb2.CompactResponse | str:
        """The node's answer, or why there is none."""
        return _or_reason(
            await self._ask(address, "Compact", storage_pb2.CompactRequest(shard_ids=shard_ids, what=what))
        )

    async def _ask(self, address: str, method: str, request: Any, timeout_s: float | None = None) -> Any:
        """The answer, or the AioRpcError."""
        async with self.connection(address) as connection:
            call = getattr(storage_pb2_grpc.ShardsStub(connection.grpc), method)
            try:
                return await call(request, timeout=timeout_s or self.timeout_s, metadata=connection.metadata)
            except grpc.aio.AioRpcError as error:
                return error


def joined(state: ClusterState) -> set[str]:
    """The nodes that have joined the cluster, and so have reported their own addresses. Nodes that were only registered
    are left out, because the caller of the admin API chose their addresses."""
    return {node_id for node_id, node in state.nodes.items() if node.detail.node_num}


def _or_reason(answer: Any) -> Any | str:
    return answer.details() or answer.code().name if isinstance(answer, grpc.aio.AioRpcError) else answer
