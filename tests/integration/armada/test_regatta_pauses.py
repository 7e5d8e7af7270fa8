"""Long range reads when the client pauses or a node loses the snapshot."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from unittest import mock

import grpc
import pytest
from flotta_cluster.requests.request_limits import SNAPSHOT_IDLE_MS
from flotta_gateway.scans import snapshots
from flotta_proto.regatta.regatta_pb2 import RangeRequest
from flotta_proto.regatta.regatta_pb2_grpc import KVStub
from flotta_storage.views.view_requests import Views

from tests.harness.armada.armada_client import Armada
from tests.harness.cluster.whole_cluster import running
from tests.harness.waiting import until

ROWS = 40  # far more than a connection has room for
SMALL_WINDOW = [("grpc.http2.bdp_probe", 0), ("grpc.max_receive_message_length", -1)]


class Paused:
    """A stream of which one response was read."""

    def __init__(self, port: int, views: Views) -> None:
        self.views = views
        self.channel = grpc.insecure_channel(f"127.0.0.1:{port}", SMALL_WINDOW)
        request = RangeRequest(table=b"orders", key=b"\0", range_end=b"\0")
        self.responses = KVStub(self.channel).IterateRange(request, timeout=60)
        self.count = next(self.responses).count

    def read_on(self) -> int:
        return self.count + sum(response.count for response in self.responses)


@pytest.fixture
async def paused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Paused]:
    monkeypatch.setattr(snapshots, "READ_EVERY_S", 0.02)
    async with running(tmp_path, nodes=1, backup_dir=None, of_gateway={"regatta_listen": "127.0.0.1:0"}) as cluster:
        await cluster.create(1, 1)
        assert cluster.gateway is not None
        (port,) = cluster.gateway.other_ports
        client = Armada(port)
        rows = {b"%03d" % number: bytes(512 << 10) for number in range(ROWS)}
        await asyncio.to_thread(lambda: client.put(client.table("orders"), rows))
        client.channel.close()
        paused = await asyncio.to_thread(Paused, port, cluster.nodes["node-1"].handler.parts["views"])
        yield paused
        paused.channel.close()


async def test_snapshot_is_kept_while_the_client_pauses(paused: Paused) -> None:
    with mock.patch.object(Views, "_read", autospec=True, side_effect=Views._read) as read:

        async def is_kept() -> bool:
            return read.call_count > ROWS  # more often than any rows are asked for

        await until(is_kept)
    assert await asyncio.to_thread(paused.read_on) == ROWS

    async def is_closed() -> bool:
        return not len(paused.views)

    await until(is_closed)


def test_snapshot_is_refreshed_well_before_its_idle_timeout() -> None:
    assert snapshots.READ_EVERY_S * 1000 <= SNAPSHOT_IDLE_MS / 3


async def test_lost_snapshot_returns_unavailable_so_clients_restart(paused: Paused) -> None:
    for number in list(paused.views._open):
        paused.views._close_view(number)
    with pytest.raises(grpc.RpcError) as lost:
        await asyncio.to_thread(paused.read_on)
    assert lost.value.code() is grpc.StatusCode.UNAVAILABLE
