"""Snapshots between two processes over gRPC: they arrive complete or not at all, and only from recorded peers."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import grpc
import pytest
from flotta_consensus.api import NoFailpoints
from flotta_consensus.core.effects import SendSnapshot
from flotta_consensus.core.manifest import SnapshotManifest, incoming_name
from flotta_consensus.identity import DataDirectory
from flotta_consensus.peer_identity import PeerGuard, identify_over
from flotta_consensus.raft_service import RaftTransportService
from flotta_consensus.snapshot_sender import SnapshotSender, insecure_channel
from flotta_consensus.snapshot_stream import SnapshotReceiver
from flotta_consensus.start_guard import StartGuard
from flotta_proto.flotta.raft_pb2_grpc import add_RaftTransportServicer_to_server

from scripts.free_ports import free_address


class Inbox:
    def __init__(self) -> None:
        self.frames: list[bytes] = []

    def receive(self, frame: bytes) -> None:
        self.frames.append(frame)

    def unreachable(self, node_num: int) -> None:
        raise AssertionError("snapshots are answered, not given up")


class Peer:
    """One end: a directory, what it sends with, and a server."""

    def __init__(self, root: Path, number: int, addresses: dict[int, str], token: str) -> None:
        self.number = number
        self.addresses = addresses
        self.directory = DataDirectory.open(root / f"n{number}", f"node-{number}")
        self.inbox = Inbox()
        self.reports: list[str] = []
        self.incoming = root / f"n{number}" / "incoming"
        self.incoming.mkdir(exist_ok=True)
        received = SnapshotReceiver(NoFailpoints(), streams_max=2)
        starts = StartGuard(self.directory, addresses.get, identify_over(insecure_channel, token))
        self.service = RaftTransportService(self.directory, PeerGuard(self.directory, (token,), starts.admit), received)
        self.sender = SnapshotSender(
            self.directory, addresses.get, token, insecure_channel, self.reports.append, streams_max=2
        )

    async def start(self, *, cluster: str, attach: bool) -> None:
        self.directory.adopt(cluster, self.number)
        self.server = grpc.aio.server()
        add_RaftTransportServicer_to_server(self.service, self.server)
        self.addresses[self.number] = free_address()
        self.server.add_insecure_port(self.addresses[self.number])
        await self.server.start()
        if attach:
            self.service.attach(self.inbox, self.incoming)

    async def stop(self) -> None:
        await self.server.stop(None)
        self.directory.close()


MakePeer = Callable[..., Awaitable[Peer]]


@pytest.fixture
async def make(tmp_path: Path) -> AsyncIterator[MakePeer]:
    addresses: dict[int, str] = {}
    peers: list[Peer] = []

    async def build(number: int, *, cluster: str = "c", attach: bool = True, token: str = "t") -> Peer:
        peer = Peer(tmp_path, number, addresses, token)
        peers.append(peer)
        await peer.start(cluster=cluster, attach=attach)
        return peer

    yield build
    for peer in peers:
        await peer.stop()


async def test_invalid_peers_are_refused(make: MakePeer, tmp_path: Path) -> None:
    path = tmp_path / "s"
    first, second = await make(1), await make(2, attach=False)
    assert not await sending(first, offer_of(path, b"x"), path)
    assert "UNAVAILABLE this process is not ready" in first.reports[-1]
    second.service.attach(second.inbox, second.incoming)
    second.directory.peers.record(6, "node-6", "another store")
    wiped = await make(6)
    assert not await sending(wiped, offer_of(path, b"x"), path)
    assert "FAILED_PRECONDITION" in wiped.reports[-1] and "lost its data directory" in wiped.reports[-1]
    for number, wrong, words in (
        (3, {"token": "guess"}, "UNAUTHENTICATED"),
        (4, {"cluster": "other"}, "cluster 'other'"),
    ):
        impostor = await make(number, **wrong)
        assert not await sending(impostor, offer_of(path, b"x"), path)
        assert words in impostor.reports[-1]
    first.addresses[5] = first.addresses[2]
    assert not await sending(first, offer_of(path, b"x", to_node=5, address=5), path)
    assert "was meant for '5'" in first.reports[-1]
    del first.addresses[5]
    assert not await sending(first, offer_of(path, b"x", to_node=5, address=5), path)
    assert "address of this node is not known" in first.reports[-1]
    assert second.inbox.frames == [] and list(second.incoming.iterdir()) == []


async def sending(peer: Peer, offer: SendSnapshot, path: Path) -> bool:
    progress: list[bool] = []
    ok = await peer.sender.send(offer, path, lambda: progress.append(True))
    assert progress
    return ok


def offer_of(path: Path, data: bytes, *, group: int = 7, to_node: int = 2, address: int = 2) -> SendSnapshot:
    path.write_bytes(data)
    manifest = SnapshotManifest(group, 9, len(data), hashlib.sha256(data).digest(), path.name)
    return SendSnapshot(address, group, to_node << 32 | 1, 1 << 32 | 1, 9, 3, manifest.encode(), b"raft message")


@pytest.mark.usefixtures("behind_a_web_proxy")
async def test_peers_connect_despite_slow_handshakes_and_http_proxy_settings(make: MakePeer, tmp_path: Path) -> None:
    first, second = await make(1), await make(2)
    host, port = second.addresses[2].split(":")
    sockets: list[asyncio.StreamWriter] = []

    async def pump(source: asyncio.StreamReader, sink: asyncio.StreamWriter, pause_s: float) -> None:
        await asyncio.sleep(pause_s)
        while data := await source.read(65_536):
            sink.write(data)

    async def slow(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        upstream, back = await asyncio.open_connection(host, int(port))
        sockets.extend((writer, back))
        await asyncio.gather(pump(reader, back, 0), pump(upstream, writer, 0.3), return_exceptions=True)

    middle = await asyncio.start_server(slow, "127.0.0.1", 0)
    first.addresses[2] = f"127.0.0.1:{middle.sockets[0].getsockname()[1]}"
    assert await sending(first, offer_of(tmp_path / "s", b"rows"), tmp_path / "s")
    assert b"raft message" in second.inbox.frames
    middle.close()
    for writer in sockets:
        writer.close()


async def test_a_snapshot_is_durable_before_its_message_is_stepped(make: MakePeer, tmp_path: Path) -> None:
    first, second = await make(1), await make(2)
    data = bytes(range(256)) * 8_000
    offer = offer_of(tmp_path / "s", data)
    files_at_step: list[list[str]] = []
    deliver = second.inbox.receive
    second.inbox.receive = lambda frame: (  # type: ignore[method-assign]
        files_at_step.append([path.name for path in second.incoming.iterdir()]),
        deliver(frame),
    )[1]
    assert await sending(first, offer, tmp_path / "s")
    name = incoming_name(7, 9, hashlib.sha256(data).digest())
    assert files_at_step == [[name]] and second.inbox.frames == [b"raft message"]
    assert (second.incoming / name).read_bytes() == data
    assert await sending(first, offer, tmp_path / "s")  # again: it has it already
    assert second.inbox.frames == [b"raft message"] * 2
    empty = offer_of(tmp_path / "empty", b"", group=8)
    assert await sending(first, empty, tmp_path / "empty")


async def test_corrupt_missing_and_misdirected_snapshots_are_refused(make: MakePeer, tmp_path: Path) -> None:
    first, second = await make(1), await make(2)
    path = tmp_path / "s"
    offer = offer_of(path, b"good" * 100_000)
    path.write_bytes(b"evil" * 100_000)
    assert not await sending(first, offer, path)
    assert "checksum" in first.reports[-1]
    path.write_bytes(b"good" * 50_000)
    assert not await sending(first, offer, path)
    assert "ends at" in first.reports[-1]
    path.unlink()
    assert not await sending(first, offer, path)
    assert not await sending(first, offer_of(path, b"x", to_node=5), path)
    assert "not on node number 2" in first.reports[-1]
    second.incoming.rmdir()
    assert not await sending(first, offer_of(path, b"x"), path)
    assert "cannot be stored" in first.reports[-1]
    second.incoming.mkdir()
    await second.server.stop(None)
    assert not await sending(first, offer_of(path, b"x"), path)
    assert second.inbox.frames == [] and list(second.incoming.iterdir()) == []


async def test_one_snapshot_of_a_group_at_a_time(make: MakePeer, tmp_path: Path) -> None:
    first, second = await make(1), await make(2)
    offer = offer_of(tmp_path / "s", b"z" * 3_000_000)
    results = await asyncio.gather(*(sending(first, offer, tmp_path / "s") for _ in range(2)))
    assert True in results
    assert len(second.inbox.frames) == results.count(True)
    assert len(list(second.incoming.iterdir())) == 1
