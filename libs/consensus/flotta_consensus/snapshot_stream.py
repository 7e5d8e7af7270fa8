"""The stream that carries a snapshot file to another process: a header, slices, and receipts.

The receiver checks length and SHA-256 and makes the file durable. Only then does its Raft host get the message of the
header, so a log never relies on a missing file. After a failure the sender's Raft host tries again while it leads. By
then the receiver has either no file, or a complete one that the next attempt makes durable.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import uuid
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from pathlib import Path

from flotta_proto.flotta import raft_pb2
from flotta_runtime import path_checks
from flotta_runtime.process.disk_account import DiskAccount
from flotta_runtime.resource_scope import ResourceScope
from flotta_runtime.system import sync_directory, sync_file
from flotta_runtime.threads import ThreadPool, to_thread

from flotta_consensus.api import Failpoints
from flotta_consensus.core.effects import SendSnapshot
from flotta_consensus.core.manifest import SnapshotManifest, incoming_name
from flotta_consensus.snapshot_files import append
from flotta_consensus.snapshot_space import measure

SLICE_BYTES = 3 << 20  # each takes several turns of the event loop, and a busy leader has long turns
_SLICES_AHEAD = 2
_SLICE_BYTES_MAX = 4 << 20


class SnapshotRefused(Exception):
    """The receiver does not take the snapshot. The sender gets the text."""


class _NoSpace(SnapshotRefused):
    """The receiver's disk is too full."""


def header_of(offer: SendSnapshot, rows_bytes: int) -> raft_pb2.SnapshotChunk:
    manifest = SnapshotManifest.decode(offer.manifest)
    return raft_pb2.SnapshotChunk(
        header=raft_pb2.SnapshotChunk.Header(
            group_id=offer.group,
            to_replica=offer.to_replica,
            from_replica=offer.from_replica,
            index=offer.index,
            term=offer.term,
            total_bytes=manifest.size_bytes,
            sha256=manifest.sha256,
            message=offer.message,
            rows_bytes=rows_bytes,
        )
    )


async def slices(path: Path, size_bytes: int) -> AsyncGenerator[raft_pb2.SnapshotChunk, None]:
    """The content of a snapshot file. OSError if the file is missing or too short. The next slices are read while the
    caller sends one, so that a slice takes as few turns of the event loop as possible."""

    def read(descriptor: int, offset: int) -> raft_pb2.SnapshotChunk:
        length = min(SLICE_BYTES, size_bytes - offset)
        data = os.pread(descriptor, length, offset)
        if len(data) < length:
            raise OSError(f"{path} ends at {offset + len(data)} of {size_bytes} bytes")
        return raft_pb2.SnapshotChunk(data=data)

    reads: deque[asyncio.Future[raft_pb2.SnapshotChunk]] = deque()
    with ResourceScope() as scope:
        file = await to_thread(scope.open, lambda: path.open("rb", buffering=0))
        try:
            for offset in range(0, size_bytes, SLICE_BYTES):
                reads.append(to_thread(scope.run, read, file.fileno(), offset))
                if len(reads) > _SLICES_AHEAD:
                    yield await reads.popleft()
            while reads:
                yield await reads.popleft()
        finally:
            await asyncio.gather(*reads, return_exceptions=True)


class SnapshotReceiver:
    """Receives at most `streams_max` snapshots at a time, and one for each group."""

    def __init__(self, failpoints: Failpoints, *, streams_max: int, account: DiskAccount | None = None) -> None:
        self._account = account or DiskAccount()
        self._failpoints = failpoints
        self._streams_max = streams_max
        self._groups: dict[int, str] = {}  # the groups that are receiving, and their jobs in the account
        self.coming: dict[int, tuple[int, int]] = {}  # by group: bytes received, and bytes of the file

    async def take(
        self,
        chunks: AsyncIterator[raft_pb2.SnapshotChunk],
        directory: Path,
        node_num: int,
        step: Callable[[bytes], None],
    ) -> AsyncGenerator[raft_pb2.SnapshotReceipt, None]:
        """Yields the receipts. If the snapshot is taken and its file is not here yet, the first one asks for the data.
        The last one is `accepted` once the file is durable and `step` has the Raft message; otherwise it has the
        `reason`."""
        group = 0
        try:
            header = await _header(chunks, node_num)
            if header.group_id in self._groups:
                raise SnapshotRefused(f"another snapshot of group {header.group_id} is being received")
            if len(self._groups) >= self._streams_max:
                raise SnapshotRefused(f"{self._streams_max} other snapshots are being received")
            group = header.group_id
            self._groups[group] = f"receiving a snapshot of {self._account.name_of(group)}"
            path = directory / incoming_name(group, header.index, header.sha256)
            if not await to_thread(path_checks.exists, path):
                await self._claim(header, directory, 0)
                self._account.publish()
                part = _PartFile(path)
                try:
                    await part.create()
                    yield raft_pb2.SnapshotReceipt(send_data=True)
                    await self._receive(chunks, header, directory, part)
                    await part.commit()
                finally:
                    await part.close()
            # Even if the file existed: an earlier attempt may have failed at this very step.
            await to_thread(sync_directory, directory)
            self._failpoints.reach("consensus.after_incoming_sync")
            step(header.message)
            yield raft_pb2.SnapshotReceipt(accepted=True)
        except SnapshotRefused as refused:
            yield raft_pb2.SnapshotReceipt(reason=str(refused), lacks_space=isinstance(refused, _NoSpace))
        except OSError as error:
            yield raft_pb2.SnapshotReceipt(reason=f"the snapshot cannot be stored: {error.strerror or error}")
        finally:
            if group:
                self._account.release(self._groups.pop(group))
                self._account.publish()
            self.coming.pop(group, None)

    async def _claim(self, header: raft_pb2.SnapshotChunk.Header, directory: Path, received_bytes: int) -> None:
        space = await to_thread(measure, self._account, directory, header.total_bytes)
        need_bytes = header.total_bytes - received_bytes + header.rows_bytes
        if not self._account.claim(self._groups[header.group_id], need_bytes, *space):
            raise _NoSpace("there is not enough disk space for it")

    async def _receive(
        self,
        chunks: AsyncIterator[raft_pb2.SnapshotChunk],
        header: raft_pb2.SnapshotChunk.Header,
        directory: Path,
        part: _PartFile,
    ) -> None:
        digest = hashlib.sha256()
        size = 0
        async for chunk in chunks:
            size += len(chunk.data)
            if len(chunk.data) > _SLICE_BYTES_MAX or size > header.total_bytes:
                raise SnapshotRefused(f"the snapshot has more than the announced {header.total_bytes} bytes")
            digest.update(chunk.data)
            await part.append(chunk.data, size)
            self.coming[header.group_id] = (size, header.total_bytes)
            await self._claim(header, directory, size)
        if size != header.total_bytes or digest.digest() != header.sha256:
            raise SnapshotRefused(
                f"the snapshot is corrupt: {size} of {header.total_bytes} bytes arrived, or the checksum is wrong"
            )
        self._failpoints.reach("consensus.before_incoming_sync")
        await part.sync()


class _PartFile:
    """A snapshot under a temporary name. One thread does the steps in order, so `close` follows a cancelled step."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._part = path.with_name(f"{path.name}.{uuid.uuid4().hex}.part")
        self._descriptor = -1
        self._thread = ThreadPool(1, "flotta-snapshot")

    async def create(self) -> None:
        def create() -> None:
            self._descriptor = os.open(self._part, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)

        await self._run(create)

    async def append(self, data: bytes, size: int) -> None:
        await self._run(lambda: append(self._descriptor, data, size))

    async def sync(self) -> None:
        await self._run(lambda: sync_file(self._descriptor))

    async def commit(self) -> None:
        await self._run(lambda: os.replace(self._part, self._path))

    async def close(self) -> None:
        """Also deletes the file unless it was committed."""

        def close() -> None:
            if self._descriptor >= 0:
                os.close(self._descriptor)
                self._part.unlink(missing_ok=True)

        await asyncio.shield(self._run(close))

    def _run(self, step: Callable[[], None]) -> asyncio.Future[None]:
        return asyncio.get_running_loop().run_in_executor(self._thread, step)


async def _header(chunks: AsyncIterator[raft_pb2.SnapshotChunk], node_num: int) -> raft_pb2.SnapshotChunk.Header:
    first = await anext(chunks, None)
    if first is None or not first.HasField("header"):
        raise SnapshotRefused("the stream does not begin with a header")
    header = first.header
    if header.to_replica >> 32 != node_num:
        raise SnapshotRefused(f"replica {header.to_replica} is not on node number {node_num}")
    if len(header.sha256) != 32 or not header.message or not header.group_id:
        raise SnapshotRefused("the header lacks the group, the checksum or the Raft message")
    return header
