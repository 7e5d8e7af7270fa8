"""A snapshot whose task is cancelled leaves no view on the storage node, wherever the cancellation meets it."""

import asyncio

import flotta
import pytest
from flotta._async.connection import AsyncConnection

from tests.harness.cluster.whole_cluster import running
from tests.harness.waiting import until


@pytest.mark.parametrize(
    ("method", "stage"), [("OpenTables", "sent"), ("OpenTables", "answered"), ("Scan", "sent"), ("Close", "unsent")]
)
async def test_cancelled_snapshot_is_closed(tmp_path, monkeypatch, method, stage):
    call = AsyncConnection.call

    async def call_and_cancel(connection, rpc):
        if rpc.path.endswith(f"Snapshots/{method}") and not task.cancelling():
            if stage != "unsent":
                connection.post(connection.core.submit, rpc)
                connection.work()
                assert rpc.stream is not None
            if stage == "answered":
                await until(rpc.is_done)
            task.cancel()
            await asyncio.sleep(0)
        await call(connection, rpc)
        if rpc.path.endswith("Snapshots/Close"):
            closed.set()

    async def read():
        async with client.table("default").snapshot() as view:
            await view.get("row")

    closed = asyncio.Event()
    async with running(tmp_path, nodes=1, backup_dir=None) as cluster:
        await cluster.create(2, 1)
        views = cluster.nodes["node-1"].handler.parts["views"]
        async with flotta.AsyncClient(f"127.0.0.1:{cluster.gateway.port}", timeout_ms=20_000) as client:
            await read()  # the connection learns that its pipeline takes these methods
            await until(lambda: len(views) == 0)
            monkeypatch.setattr("flotta._async.connection.LINGER_S", 20)
            monkeypatch.setattr("flotta._async.snapshot_opening.LATE_CLOSE_MS", 20_000)
            monkeypatch.setattr(AsyncConnection, "call", call_and_cancel)
            task = asyncio.create_task(read())
            await asyncio.wait([task])
            assert task.cancelled()
            await until(closed.is_set)
            await until(lambda: len(views) == 0)
