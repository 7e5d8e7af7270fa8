"""A client's watch over gRPC, which records what it receives."""

from __future__ import annotations

import asyncio
from typing import Any

import grpc
import grpc.aio
import pytest
from flotta_cluster.grpc_errors import from_rpc_error
from flotta_proto.flotta.watch_pb2 import Position, WatchRequest, WatchResponse
from flotta_proto.flotta.watch_pb2_grpc import WatchesStub

SMALL_WINDOW = [("grpc.http2.bdp_probe", 0)]  # what the client does not read stays at the gateway


class Watch:
    """A client's watch, with everything that it received."""

    def __init__(self, gateway: Any, token: str = "", **wanted: Any) -> None:
        self._channel = grpc.aio.insecure_channel(f"127.0.0.1:{gateway.port}", options=SMALL_WINDOW)
        self.call = WatchesStub(self._channel).Watch(
            WatchRequest(**wanted), metadata=(("authorization", f"Bearer {token}"),) if token else ()
        )
        self.position = Position()

    async def begin(self) -> Watch:
        """Returns once the watch has its first message, so that it receives every later change."""
        first = await self.read()
        assert not first.changes
        return self

    async def read(self) -> WatchResponse:
        async with asyncio.timeout(20):
            response = await self.call.read()
        assert isinstance(response, WatchResponse), response
        for ids in ("cluster_id", "table_id"):
            if getattr(response.position, ids):
                setattr(self.position, ids, getattr(response.position, ids))
        moved = {(shard.shard_index, shard.shard_count) for shard in response.position.shards}
        kept = [shard for shard in self.position.shards if (shard.shard_index, shard.shard_count) not in moved]
        del self.position.shards[:]
        self.position.shards.extend((*kept, *response.position.shards))
        return response

    async def rows(self, count: int) -> list[tuple[bytes, bytes | None]]:
        """The next rows that were written: None for a deleted one."""
        found: list[tuple[bytes, bytes | None]] = []
        while len(found) < count:
            for change in (await self.read()).changes:
                found += [(row.key, None if row.deleted else row.value) for row in change.rows]
        assert len(found) == count, found
        return found

    async def error(self) -> Any:
        async with asyncio.timeout(20):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                while True:
                    await self.read()
        return from_rpc_error(caught.value)

    async def close(self) -> None:
        self.call.cancel()
        await self._channel.close()
