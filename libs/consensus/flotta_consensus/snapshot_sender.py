"""Sends snapshots over gRPC, a few at a time. Each has a connection of its own, so that Raft frames do not queue behind
it."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

import grpc
from flotta_proto.flotta import raft_pb2, raft_pb2_grpc
from flotta_runtime.threads import to_thread

from flotta_consensus.core.effects import SendSnapshot
from flotta_consensus.core.manifest import SnapshotManifest
from flotta_consensus.identity import DataDirectory
from flotta_consensus.peer_identity import stream_metadata
from flotta_consensus.snapshot_space import stored_bytes
from flotta_consensus.snapshot_stream import header_of, slices
from flotta_consensus.transport import AddressBook

ChannelFactory = Callable[[str, tuple[tuple[str, int], ...]], grpc.aio.Channel]
"""(address, channel options) -> channel, with TLS if the cluster has it."""

_CHANNEL_OPTIONS: tuple[tuple[str, int], ...] = (
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.max_receive_message_length", 16 << 20),
    ("grpc.max_send_message_length", 16 << 20),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 2_000),  # the time for one attempt
    ("grpc.max_reconnect_backoff_ms", 1_000),
    ("grpc.enable_http_proxy", 0),
)
_SECONDS_MIN = 60
_BYTES_PER_SECOND_MIN = 1 << 20
_SLOT_PROGRESS_SECONDS = 1.0
_ROOM_AGAIN_SECONDS = 5.0
_REFUSAL_SECONDS = 10.0  # a refusal counts until the next attempt, but at most this long


def insecure_channel(address: str, options: tuple[tuple[str, int], ...]) -> grpc.aio.Channel:
    return grpc.aio.insecure_channel(address, options=options)


class SnapshotSender:
    """Sends Raft snapshots to other nodes. `report` gets a line for each snapshot that could not be sent."""

    def __init__(
        self,
        directory: DataDirectory,
        addresses: AddressBook,
        token: str,
        channels: ChannelFactory,
        report: Callable[[str], None],
        *,
        streams_max: int,
    ) -> None:
        self._directory = directory
        self._addresses = addresses
        self._token = token
        self._channels = channels
        self._report = report
        self._slots = asyncio.Semaphore(streams_max)
        self._refused_until_s: dict[tuple[int, int], float] = {}  # by group and replica

    def refused_for_space(self) -> set[tuple[int, int]]:
        """The group and replica of each receiver that has no disk space for its snapshot."""
        now_s = time.monotonic()
        self._refused_until_s = {key: until_s for key, until_s in self._refused_until_s.items() if until_s > now_s}
        return set(self._refused_until_s)

    async def send(self, offer: SendSnapshot, path: Path, progress: Callable[[], None]) -> bool:
        """Send a snapshot once. Returns whether the peer has confirmed it. Otherwise the host tries again."""
        async with self._slot(progress):
            try:
                receipt = await self._stream(offer, path, progress)
            except grpc.aio.AioRpcError as error:
                receipt = raft_pb2.SnapshotReceipt(reason=f"{error.code().name} {error.details()}")
            except (OSError, asyncio.InvalidStateError) as error:
                receipt = raft_pb2.SnapshotReceipt(reason=str(error).encode(errors="replace").decode())
        if not receipt.accepted:
            problem = receipt.reason or "the node refused it without a reason"
            self._report(f"snapshot of group {offer.group} to node number {offer.node_num}: {problem}")
        if receipt.lacks_space:
            self._refused_until_s[offer.group, offer.to_replica] = time.monotonic() + _REFUSAL_SECONDS
            await asyncio.sleep(_ROOM_AGAIN_SECONDS)  # the host would try again at once
        return receipt.accepted

    @asynccontextmanager
    async def _slot(self, progress: Callable[[], None]) -> AsyncIterator[None]:
        """Wait until fewer than `streams_max` snapshots are under way. `progress` keeps the host from giving up this
        one."""
        acquiring = asyncio.ensure_future(self._slots.acquire())
        try:
            while not acquiring.done():
                await asyncio.wait({acquiring}, timeout=_SLOT_PROGRESS_SECONDS)
                progress()
            yield
        finally:
            if not acquiring.cancel() and not acquiring.cancelled():
                self._slots.release()

    async def _stream(self, offer: SendSnapshot, path: Path, progress: Callable[[], None]) -> raft_pb2.SnapshotReceipt:
        """Send the file, unless the peer already has it. Returns its receipt, or one that says why it sent none."""
        address = self._addresses(offer.node_num)
        if address is None:
            return raft_pb2.SnapshotReceipt(reason="the address of this node is not known")
        size_bytes = SnapshotManifest.decode(offer.manifest).size_bytes
        rows_bytes = await to_thread(stored_bytes, path, size_bytes)
        async with self._channels(address, _CHANNEL_OPTIONS) as channel:
            call = raft_pb2_grpc.RaftTransportStub(channel).SendSnapshot(
                metadata=stream_metadata(
                    self._directory.identity, offer.node_num, self._token, self._directory.start.now
                ),
                timeout=_SECONDS_MIN + size_bytes / _BYTES_PER_SECOND_MIN,
            )
            try:
                await call.write(header_of(offer, rows_bytes))
                receipt = await call.read()
                if isinstance(receipt, raft_pb2.SnapshotReceipt) and receipt.send_data:
                    self._refused_until_s.pop((offer.group, offer.to_replica), None)
                    async with aclosing(slices(path, size_bytes)) as chunks:
                        async for chunk in chunks:
                            await call.write(chunk)
                            progress()
                    await call.done_writing()
                    receipt = await call.read()
            finally:
                call.cancel()
        if not isinstance(receipt, raft_pb2.SnapshotReceipt):
            return raft_pb2.SnapshotReceipt(reason="the node closed the stream without an acknowledgement")
        return receipt
