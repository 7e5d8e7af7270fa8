"""The SDK's `snapshot` shows one instant and has all rows, or fails when it is entered."""

import asyncio
from contextlib import contextmanager

import pytest
from flotta import AsyncClient, UnavailableError
from flotta_proto.flotta import access_pb2
from flotta_storage.views.view_requests import Views
from flotta_storage.views.write_pauses import WritePauses

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.mirrors.kept_sites import MONDAY, Pair
from tests.simulation.security.credential_users import Users
from tests.simulation.transactions.cross_shard_steps import Node, new_key, puts
from tests.simulation.worlds.sdk.front import Front, FrontProfile
from tests.simulation.worlds.sdk.process import ClientProcess, simulated_sdk
from tests.simulation.worlds.sdk.tcp import PathProfile

pytestmark = pytest.mark.slow

KEYS = [new_key(0), new_key(1)]


@pytest.fixture
def cluster():
    with small_cluster(shards=2) as cluster:
        yield cluster


@contextmanager
def started(cluster, program, gateway=None, **options):
    """The task of `program(client)`."""
    front = Front(gateway or cluster.world.gateways[0], FrontProfile())
    process = ClientProcess(cluster.world, 0, [front], PathProfile())

    async def main():
        async with AsyncClient(front.address, **options) as client:
            return await program(client)

    with simulated_sdk(cluster.world, [process]):
        yield process.loop.create_task(main())


def run(cluster, program, gateway=None, **options):
    with started(cluster, program, gateway, **options) as task:
        cluster.until(task.done)
        return task.result()


def delay_second_shard(monkeypatch, delay_s):
    open_view = Views._open_view

    def open_late(views, request, answer):
        is_second = views._shards.replicas.of_shard(request.shard_id).state().shard_index == 1
        views._later(delay_s(request) if is_second else 0, lambda: open_view(views, request, answer))

    monkeypatch.setattr(Views, "_open_view", open_late)


@pytest.mark.parametrize(("options", "is_strict"), [({}, True), ({"strict": False}, False)])
def test_later_write_is_not_seen_without_the_earlier_one(cluster, monkeypatch, options, is_strict):
    async def program(client):
        async def write():
            for number in range(1, 1_000):
                for key in KEYS:
                    await table.put(key, number)

        table = client.table("default", int)
        await table.put_many(dict.fromkeys(KEYS, 0))
        writer = asyncio.create_task(write())
        async with table.snapshot(**options) as view:
            first, second = await view.get_many(KEYS)
        writer.cancel()
        await asyncio.wait([writer])
        return view.is_strict, first.value >= second.value

    delay_second_shard(monkeypatch, lambda _: 0.2)
    assert run(cluster, program) == (is_strict, is_strict)


async def count_rows(client):
    await client.put_many(dict.fromkeys(KEYS, "v"))
    async with client.snapshot() as view:
        return view.is_strict, await view.count()


def test_shard_that_misses_one_pause_is_in_the_next_attempt(cluster, monkeypatch):
    delays_s = [0.9]
    delay_second_shard(monkeypatch, lambda request: delays_s.pop() if request.pause_ms and delays_s else 0)
    assert run(cluster, count_rows) == (True, 2)
    assert not delays_s


def test_shard_that_misses_every_pause_fails_the_snapshot(cluster, monkeypatch):
    async def program(client):
        with pytest.raises(UnavailableError, match="strict=False"):
            await count_rows(client)
        await asyncio.sleep(8)  # a node closes the views whose reply came too late at its next check

    delay_second_shard(monkeypatch, lambda request: 0.9 if request.pause_ms else 0)
    run(cluster, program)
    assert not len(cluster.world.storages[0].handler.parts["views"])


def test_snapshot_with_a_locked_row_is_replaced(cluster, monkeypatch):
    node = Node(cluster)
    attempt = node.attempt()
    open_view = Views._open_view
    held_back = []

    def hold_back_strict(views, request, answer):
        if request.pause_ms:
            held_back.append((views, request, answer))
        else:
            open_view(views, request, answer)

    monkeypatch.setattr(Views, "_open_view", hold_back_strict)
    with started(cluster, count_rows) as task:
        cluster.until(lambda: len(held_back) == 2, step_ms=1)
        monkeypatch.undo()
        assert node.prepare(attempt, puts(KEYS[1])).vote
        for arguments in held_back:
            node.process.loop.call_soon(open_view, *arguments)
        cluster.wait(500)
        node.finish(attempt)
        cluster.until(task.done)
        assert task.result() == (True, 2)


def test_single_shard_needs_no_pause(monkeypatch):
    monkeypatch.delattr(WritePauses, "begin")
    with small_cluster(shards=1) as cluster:
        assert run(cluster, count_rows) == (True, 2)


def test_reader_with_a_lower_rate_than_the_table_has_shards_gets_a_snapshot(monkeypatch):
    monkeypatch.setenv("FLOTTA_ALLOW_PLAINTEXT", "true")

    async def program(client):
        async with client.snapshot() as view:
            return view.is_strict

    with small_cluster(shards=8) as cluster:
        users = Users(cluster)
        users.create("app")
        users.grant("anonymous", access_pb2.NONE, scope=access_pb2.ALL_TABLES)
        users.grant("app", access_pb2.READ, "default", rate=3)
        assert run(cluster, program, token="app")


def test_snapshot_in_use_outlives_the_views_of_gateways(cluster, monkeypatch):
    async def program(client):
        async with client.snapshot() as view:
            await asyncio.sleep(15)
            return await view.count()

    monkeypatch.setattr("flotta_storage.views.view_requests.GATEWAY_AGE_MS", 1_000)
    assert run(cluster, program) == 0


def test_mirrors_and_kept_tables_are_read_without_a_flag(cluster, monkeypatch):
    async def program(client):
        await client.create_table("own", shards=2)
        results = []
        for names in (["default"], [kept.name, "own"], ["own"]):
            async with client.snapshot(*names) as view:
                results.append((view.is_strict, {entry.key: entry.value async for entry in view.scan()}))
        return results

    monkeypatch.setattr("flotta_gateway.mirrors.gone_sources.DROP_AFTER_MS", 2_000)
    monkeypatch.setattr("flotta_gateway.mirrors.mirrors.ROUND_MS", 1_000)
    sites = Pair(cluster)
    sites.begin_with_orders()
    kept = sites.set_orders_aside()
    results = run(cluster, program, sites.paris.world.gateways[0], timeout_ms=30_000)
    assert results == [(False, {}), (False, MONDAY), (True, {})]
