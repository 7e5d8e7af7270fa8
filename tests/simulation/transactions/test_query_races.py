"""One client's transactions that make the same query, in the commit simulator, on a machine with little CPU."""

import asyncio
from collections import Counter

import pytest
from flotta import AsyncClient
from flotta_sim.loop import dispose_loops

from tests.simulation.worlds.cluster.liveness import STOCK
from tests.simulation.worlds.commits.queries.clients import QueryClients
from tests.simulation.worlds.commits.queries.model import BY_ROOM, Row
from tests.simulation.worlds.commits.queries.sdk import ADDRESS, simulated_sdk
from tests.simulation.worlds.commits.queries.shards import IndexedShards
from tests.simulation.worlds.commits.queries.world import QueryWorld

pytestmark = pytest.mark.slow

RACERS = 30
QUOTA = 5


@pytest.fixture
def world():
    world = QueryWorld(1, None)

    async def start():
        world.delays.has_faults = False
        world.delays.fixed_s = 0.002
        world.start_nodes(QueryClients(world).changes)
        shards = IndexedShards(world, world.focus.mix.shard_counts)
        shards.add_table(STOCK, next(iter(world.nodes.values())), 4)
        await shards.create_indexes(STOCK)
        await asyncio.sleep(0.5)  # for late maps
        world.start_gateways(with_short_attempts=False)

    with simulated_sdk(world):
        world.run_phase(start(), 10)
        yield world
    dispose_loops([world.loop])


def share_one_cpu(world, message_s):
    busy_until_s = 0

    def send(kind, deliver, *, is_reply):
        nonlocal busy_until_s
        busy_until_s = max(busy_until_s, world.loop.time()) + message_s
        world.loop.call_at(busy_until_s, deliver)
        return False

    world.delays.send = send


def race(world, function):
    """Counts the results. Each call has the default timeout."""
    results = Counter()

    async def run_all():
        async with AsyncClient(ADDRESS) as client:
            table = client.table(STOCK)
            calls = [table.transact(lambda t, key=f"{{{number}}}": function(t, key)) for number in range(RACERS)]
            results.update(await asyncio.gather(*calls))
            assert not table._calls.cluster.permit_queues

    world.run_phase(run_all(), 10)
    return results


async def book(t, key, room="blue", quota=QUOTA):
    if await t.index(BY_ROOM).count("blue", limit=quota) == quota:
        return False
    t.put(key, Row(key, room, 1).encode())
    return True


@pytest.mark.parametrize("quota", [QUOTA, RACERS])
def test_all_racers_for_a_quota_finish(world, quota):
    share_one_cpu(world, message_s=0.002)
    results = race(world, lambda t, key: book(t, key, quota=quota))
    assert results == Counter({True: quota, False: RACERS - quota})


def test_slow_losers_run_again_together(world):
    async def book_slowly(t, key):
        await asyncio.sleep(1.2)
        return await book(t, key, quota=1)

    assert race(world, book_slowly) == {True: 1, False: RACERS - 1}


def test_writers_outside_the_range_run_once_and_commit_together(world):
    world.delays.fixed_s = 0.05  # one by one, they would time out
    runs = []

    async def book_another_room(t, key):
        runs.append(key)
        return await book(t, key, room="red")

    assert race(world, book_another_room) == {True: RACERS}
    assert len(runs) == RACERS


def test_reruns_may_wait_for_the_callers_behind_them(world):
    runs = Counter()
    losers = asyncio.Barrier(RACERS - 1)

    async def book_together(t, key):
        runs[key] += 1
        if runs[key] == 2:
            await losers.wait()
        return await book(t, key, quota=1)

    assert race(world, book_together) == {True: 1, False: RACERS - 1}
