"""A read-only transaction on a cluster whose nodes are slow to open a strict snapshot."""

import asyncio

import pytest
from flotta import AsyncClient, outside_transaction
from flotta_storage.views.view_requests import Views

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.worlds.sdk.front import Front, FrontProfile
from tests.simulation.worlds.sdk.process import ClientProcess, simulated_sdk
from tests.simulation.worlds.sdk.tcp import PathProfile

pytestmark = pytest.mark.slow

OPEN_S = 0.4  # too long for the short pause


@pytest.mark.parametrize(("run_s", "expected_pauses_ms"), [(0.1, [502, 1_000]), (1.7, [1_000])])
def test_only_a_quick_reader_tries_the_short_pause_first(monkeypatch, run_s, expected_pauses_ms):
    """The slow reader has no time for a third run."""
    open_view = Views._open_view
    pauses_ms = []

    def open_late(views, request, answer):
        pauses_ms.append(request.pause_ms)
        asyncio.get_running_loop().call_later(OPEN_S, open_view, views, request, answer)

    async def read_beside_a_writer():
        async def read(t):
            entry = await t.get("counter")
            await t.get("other")
            await asyncio.sleep(run_s)
            with outside_transaction():
                await client.increment("counter")
            return int(entry.value)

        async with AsyncClient(front.address) as client:
            await client.increment("counter")
            return await client.transact(read)

    monkeypatch.setattr(Views, "_open_view", open_late)
    with small_cluster() as cluster:
        front = Front(cluster.world.gateways[0], FrontProfile())
        process = ClientProcess(cluster.world, 0, [front], PathProfile())
        with simulated_sdk(cluster.world, [process]):
            reading = process.loop.create_task(read_beside_a_writer())
            cluster.until(reading.done)
    assert reading.result() == 1 + len(expected_pauses_ms)
    assert pauses_ms == expected_pauses_ms
