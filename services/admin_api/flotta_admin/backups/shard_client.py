"""Copies rows out of shards and into them, through the nodes that hold the shards.

Calls go to the shard's leader, and are retried after transient errors. A retried dump also tries the other replicas.
Loading the same rows twice succeeds, but the second load brings back rows that clients have deleted in between. A copy
fails with the last reason once nothing has arrived for `IDLE_TIMEOUT_S`, and at once after any other error.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import closing
from typing import Any, Final, TypeVar

import grpc.aio
from flotta_backup.format.files import RowFile, RowTarget
from flotta_backup.format.from_cluster import saved_shard
from flotta_backup.format.manifest import ShardFile
from flotta_cluster.backoff import backoff
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import (
    NotFound,
    NotLeader,
    PreconditionFailed,
    RateLimited,
    ShardMoved,
    Timeout,
    Unavailable,
)
from flotta_cluster.grpc_errors import from_rpc_error
from flotta_cluster.tables.table_records import is_dropping
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.storage_pb2_grpc import BackupsStub, ShardsStub
from flotta_proto.kvdb import coordinator_pb2
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.resource_scope import ResourceScope
from flotta_runtime.rpc.server import Channels, Dial
from flotta_runtime.security.method_access import CHECKS_CREDENTIALS

from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.operations.operation import run_to_completion

T = TypeVar("T")
IDLE_TIMEOUT_S: Final = 60.0
CHUNK_TIMEOUT_S: Final = 20.0
LOAD_TIMEOUT_S: Final = 15.0
PAUSE_S: Final = 0.05
PAUSE_S_MAX: Final = 1.0

_AGAIN = (NotLeader, ShardMoved, NotFound, Unavailable, Timeout, RateLimited)


class ShardGone(PreconditionFailed):
    """The shard does not exist any more: its table was dropped, or it was merged into another shard."""


class _IdleTimer:
    """Measures how long nothing has arrived."""

    def __init__(self, seconds: float | None = None) -> None:
        self.seconds = IDLE_TIMEOUT_S if seconds is None else seconds
        self._now = asyncio.get_running_loop().time
        self._last = self._now()

    def renew(self) -> None:
        self._last = self._now()

    @property
    def over(self) -> bool:
        return self._now() - self._last >= self.seconds


class ShardClient:
    """Copies rows out of shards and into them, for one backup or restore. Call `close()` at the end."""

    def __init__(self, coordinators: CoordinatorClient, dial: Dial) -> None:
        self._coordinators = coordinators
        self._channels = Channels(dial)
        self._map: coordinator_pb2.ClusterState | None = None

    async def close(self) -> None:
        await self._channels.close()

    async def dump(
        self,
        shard_id: str,
        begin: Callable[[], Awaitable[None]],
        piece: Callable[[bytes], Awaitable[None]],
        head: Callable[[pb.DumpHead], None] = lambda _: None,
        witness: Callable[[str], pb.TermPoint | None] = lambda _: None,
    ) -> tuple[pb.DumpHead, pb.DumpEnd]:
        """Read all rows of a shard, from any replica. `begin` and `head` are called before the first piece, and again
        whenever the dump starts from the beginning. Its revision never goes back then. `witness` gets the shard's id,
        and returns the witness for each attempt."""

        idle_timer = _IdleTimer()

        async def taken(rows: bytes) -> None:
            await piece(rows)
            idle_timer.renew()

        async def once(address: str) -> tuple[pb.DumpHead, pb.DumpEnd]:
            await begin()
            link = self._channels[address]
            request = pb.DumpRequest(shard_id=shard_id, witness=witness(shard_id))
            call = BackupsStub(link.grpc).Dump(request, metadata=link.metadata)
            try:
                return await _read(call, taken, head)
            finally:
                call.cancel()

        return await self._with_retries(shard_id, once, idle_timer, replicas=True)

    async def load(self, shard_id: str, rows: bytes, group_time_ms: int, *, group_id: int) -> int:
        """Write rows into a shard; returns how many it did not have before the last attempt. Only the shard of this
        Raft group accepts them, and only while its table accepts no writes of clients."""
        request = pb.LoadRequest(shard_id=shard_id, rows=rows, group_time_ms=group_time_ms, group_id=group_id)

        async def once(address: str) -> int:
            link = self._channels[address]
            stub = BackupsStub(link.grpc)
            return (await stub.LoadUnfinished(request, metadata=link.metadata, timeout=LOAD_TIMEOUT_S)).rows

        return await self._with_retries(shard_id, once, _IdleTimer(), replicas=False)

    async def written(self, shard_id: str, *, to_the_end: bool, timeout_s: float) -> bool:
        """Whether anybody has ever written to the shard. `to_the_end`: also count log entries that may not be
        committed."""
        request = pb.WrittenRequest(shard_id=shard_id, to_the_end=to_the_end)

        async def once(address: str) -> bool:
            link = self._channels[address]
            call = BackupsStub(link.grpc).Written(request, metadata=link.metadata, timeout=timeout_s)
            return (await call).written

        return await self._with_retries(shard_id, once, _IdleTimer(timeout_s), replicas=False)

    async def changes(self, shard_id: str, wanted: pb.ChangesWanted) -> pb.ShardChanges:
        """The leader's answer to one request for changes."""
        deadline_ms = int(LOAD_TIMEOUT_S * 1000)
        request = pb.Operation(call=1, kind=pb.CHANGES, shard_id=shard_id, deadline_ms=deadline_ms, changes=wanted)

        async def once(address: str) -> pb.ShardChanges:
            link = self._channels[address]
            frames = iter([pb.OperationFrame(operations=[request])])
            metadata = (*link.metadata, CHECKS_CREDENTIALS)
            call = ShardsStub(link.grpc).Execute(frames, metadata=metadata, timeout=CHUNK_TIMEOUT_S)
            try:
                async for frame in call:
                    for reply in frame.replies:
                        if reply.code != Status.OK:
                            raise Unavailable(reply.message)
                        return pb.ShardChanges.FromString(reply.value)
            finally:
                call.cancel()
            raise Unavailable("the node closed the stream")

        return await self._with_retries(shard_id, once, _IdleTimer(), replicas=False)

    async def _with_retries(
        self, shard_id: str, once: Callable[[str], Awaitable[T]], idle_timer: _IdleTimer, *, replicas: bool
    ) -> T:
        """Call until there is an answer. `replicas`: any replica can answer, the leader is tried first."""
        attempts = 0
        hint = ""
        while True:
            try:
                address = hint or await self._address(shard_id, attempts if replicas else 0)
                return await _translated(once(address))
            except _AGAIN as error:
                if idle_timer.over:
                    text = f"{shard_id}: no response for {idle_timer.seconds:.0f} s: {error.message}"
                    raise Unavailable(text, error.info, shard_id=shard_id) from error
                hint = (error.leader_hint or "") if isinstance(error, NotLeader) else ""
                self._map = None
                await asyncio.sleep(backoff(attempts, PAUSE_S, PAUSE_S_MAX))
                attempts += 1

    async def _address(self, shard_id: str, attempt: int) -> str:
        if self._map is None or shard_id not in self._map.shards:
            self._map = await self._coordinators.state(all_tables=True)
        shard = self._map.shards.get(shard_id)
        if shard is None or is_dropping(self._map, shard_id):
            raise ShardGone(f"{shard_id} no longer exists", shard_id=shard_id)
        others = [node_id for node_id in shard.replicas if node_id != shard.leader]
        names = [name for name in (shard.leader, *others) if name in self._map.nodes]
        if not names:
            raise Unavailable(f"{shard_id} has no leader yet", ErrorInfo(ErrorReason.NO_QUORUM), shard_id=shard_id)
        return self._map.nodes[names[attempt % len(names)]].address


async def _translated(work: Awaitable[T]) -> T:
    try:
        return await work
    except grpc.aio.AioRpcError as failure:
        raise from_rpc_error(failure) from failure


async def save_shard(
    client: ShardClient,
    shard: coordinator_pb2.ShardRecord,
    target: RowTarget,
    on_head: Callable[[pb.DumpHead], None] = lambda _: None,
    witness: Callable[[str], pb.TermPoint | None] = lambda _: None,
) -> tuple[ShardFile, pb.DumpHead]:
    """Dump a shard into a file of a backup or an archive."""
    with ResourceScope() as scope:
        file = await asyncio.to_thread(scope.open, lambda: closing(RowFile(target)))
        head, end = await client.dump(
            shard.shard_id,
            lambda: asyncio.to_thread(scope.run, file.begin_again),
            lambda piece: asyncio.to_thread(scope.run, file.write, piece),
            on_head,
            witness,
        )
        sha256 = await run_to_completion(asyncio.to_thread(scope.run, file.finish))
    return saved_shard(shard, head, end, file.file_bytes, sha256), head


async def _read(
    call: Any, piece: Callable[[bytes], Awaitable[None]], on_head: Callable[[pb.DumpHead], None]
) -> tuple[pb.DumpHead, pb.DumpEnd]:
    head = pb.DumpHead()
    end = None
    taken = 0
    while True:
        try:
            async with asyncio.timeout(CHUNK_TIMEOUT_S):  # `wait_for` of Python 3.11 can swallow a cancellation
                part = await call.read()
        except TimeoutError as error:
            raise Timeout(f"the node sent nothing for {CHUNK_TIMEOUT_S:.0f} s") from error
        if part is grpc.aio.EOF:
            break
        kind = part.WhichOneof("part")
        if kind == "rows":
            await piece(part.rows)
            taken += len(part.rows)
        elif kind == "head":
            head = part.head
            on_head(head)
        else:
            end = part.end
    if end is None or end.row_bytes != taken:
        raise Unavailable("the node stopped sending rows too early")
    return head, end
