"""The guarantees of an embedded database while its leader changes, each over many seeds."""

from __future__ import annotations

import asyncio
import random
from dataclasses import replace

import pytest
from flotta_embedded import CommandError, CommandTxn, DatabaseError, OutcomeUnknown, Registry
from flotta_embedded.database import database_core
from flotta_embedded.database.async_database import GROUP
from flotta_embedded.testing import Cluster, NodeDatabase

from tests.simulation.embedded_seeds import seeds

pytestmark = pytest.mark.slow

many_seeds = seeds(2)
registry = Registry()


@registry.command("count")
def count(txn: CommandTxn, by: int) -> int:
    number = int(txn.get(b"number") or b"0") + by
    txn.put(b"number", b"%d" % number)
    return number


@registry.command("when")
def when(txn: CommandTxn) -> list[int]:
    return [count(txn, 1), txn.now_ms]


@registry.command("look")
def look(txn: CommandTxn) -> int:
    return int(txn.get(b"number") or b"0")


@registry.command("zeros")
def zeros(txn: CommandTxn, size: int) -> bytes:
    return bytes(size)


@registry.command("refuse")
def refuse(txn: CommandTxn) -> None:
    raise CommandError("NO", "there are so many", int(txn.get(b"number") or b"0"))


class LateFollowers(Cluster):
    """They hear of what is done up to 50 ms later."""

    timers = replace(Cluster.timers, apply_delay_ms=50)


async def number_at(database: NodeDatabase) -> int:
    async with database.read() as now:
        return int(now.get(b"number") or b"0")


async def unsettle(cluster: Cluster, rng: random.Random, times: int) -> None:
    """Depose the current leader, in one way or another."""
    for _ in range(times):
        await cluster.sleep(rng.random())
        leader = await cluster.leader()
        match rng.randrange(4):
            case 0:
                cluster.crash(leader)
            case 1:
                cluster.power_cut(leader)
            case 2:
                cluster.pause(leader)
            case _:
                cluster.partition([leader])
        await cluster.sleep(rng.random() * 4)
        cluster.heal()
        cluster.resume(leader)
        if not cluster.is_up(leader):
            cluster.restart(leader)


@many_seeds
def test_counter_counts_retried_calls_once(seed: int) -> None:
    async def scenario(cluster: Cluster) -> None:
        rng = random.Random(seed)
        faults = asyncio.create_task(unsettle(cluster, rng, 4))
        calls = 0
        while not faults.done():
            calls += 1
            while True:
                try:
                    await cluster[rng.choice(cluster.names)].command(
                        "count", 1, request_id=f"call {calls}", timeout_ms=rng.choice((20, 500))
                    )
                    break
                except DatabaseError:
                    await cluster.sleep(0.02)
        await faults
        assert [await number_at(cluster[name]) for name in cluster.names] == [calls] * 3

    with Cluster(registry, seed=seed) as cluster:
        cluster.run(scenario(cluster))


def test_call_is_remembered_as_promised_despite_clock_skew(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(database_core, "WINDOW_MS", 60_000)  # for ten minutes, the test would take seconds

    async def scenario(cluster: Cluster) -> None:
        leader = await cluster.leader()
        assert await cluster[leader].command("count", 1, request_id="call") == 1
        cluster.set_clock(leader, 3_600)
        await cluster.sleep(25)
        cluster.crash(leader)
        other = next(name for name in cluster.names if name != leader)
        await cluster.sleep(30)
        assert await cluster[other].command("count", 1, request_id="call") == 1
        await cluster.sleep(30)
        assert await cluster[other].command("count", 1, request_id="call") == 2

    with Cluster(registry, seed=1) as cluster:
        cluster.run(scenario(cluster))


@many_seeds
def test_the_time_of_commands_never_goes_back(seed: int) -> None:
    async def scenario(cluster: Cluster) -> None:
        rng = random.Random(seed)
        times: list[list[int]] = []

        async def ask() -> None:
            times.extend([await cluster[rng.choice(cluster.names)].command("when") for _ in range(10)])

        for _ in range(6):
            for name in cluster.names:
                cluster.set_clock(name, rng.choice((-0.9, 0, 0.9)))
            await asyncio.gather(*(ask() for _ in range(3)))
        in_order = [time_ms for _, time_ms in sorted(times)]
        assert in_order == sorted(in_order)

    with Cluster(registry, seed=seed) as cluster:
        cluster.run(scenario(cluster))


@many_seeds
def test_a_linearizable_read_sees_the_last_write_that_was_acknowledged(seed: int) -> None:
    async def scenario(cluster: Cluster) -> None:
        rng = random.Random(seed)
        faults = asyncio.create_task(unsettle(cluster, rng, 4))
        acknowledged = reads = 0

        async def read() -> None:
            nonlocal reads
            while not faults.done():
                least = acknowledged
                try:
                    found = await number_at(cluster[rng.choice(cluster.names)])
                except DatabaseError:
                    await cluster.sleep(0.02)
                    continue
                assert found >= least
                reads += 1
                await cluster.sleep(0.01)

        readers = [asyncio.create_task(read()) for _ in range(3)]
        while not faults.done():
            try:
                acknowledged = await cluster[rng.choice(cluster.names)].command("count", 1, timeout_ms=500)
            except DatabaseError:
                await cluster.sleep(0.02)
        await asyncio.gather(faults, *readers)
        assert reads

    with Cluster(registry, seed=seed) as cluster:
        cluster.run(scenario(cluster))


@many_seeds
def test_read_only_command_at_deposed_leader_sees_last_write(seed: int) -> None:
    async def scenario(cluster: Cluster) -> None:
        deposed = await cluster.leader()
        await cluster[deposed].command("count", 1)
        cluster.partition([deposed])
        while not (newer := [name for name in cluster.names if name != deposed and cluster[name].is_leader]):
            await cluster.sleep(0.01)
        assert await cluster[newer[0]].command("count", 1) == 2
        looking = asyncio.create_task(cluster[deposed].command("look"))
        await cluster.sleep(0.01)
        cluster.heal()
        assert await looking == 2

    with Cluster(registry, seed=seed) as cluster:
        cluster.run(scenario(cluster))


@many_seeds
def test_read_only_commands_block_no_others(seed: int) -> None:
    async def scenario(cluster: Cluster) -> None:
        rng, leader = random.Random(seed), cluster[await cluster.leader()]
        first = cluster.world.observer.log(GROUP).last_index - leader.revision

        async def keep_looking() -> None:
            while True:
                await leader.command("look")
                await cluster.sleep(rng.random() / 300)

        looking = asyncio.create_task(keep_looking())
        for _ in range(50):
            await leader.command("count", 1)
        looking.cancel()
        # An entry of the log without a revision is a round that was in vain, and ran again.
        assert cluster.world.observer.log(GROUP).last_index - leader.revision == first

    with Cluster(registry, seed=seed) as cluster:
        cluster.run(scenario(cluster))


@many_seeds
def test_a_program_can_read_why_its_command_was_refused(seed: int) -> None:
    async def scenario(cluster: Cluster) -> None:
        leader = await cluster.leader()
        follower = cluster[next(name for name in cluster.names if name != leader)]
        counting = asyncio.gather(*(cluster[leader].command("count", 1) for _ in range(50)))
        for _ in range(20):
            with pytest.raises(CommandError) as refused:
                await follower.command("refuse")
            async with follower.read("session") as now:
                assert int(now.get(b"number") or b"0") >= refused.value.detail
            await cluster[leader].command("count", 1)
        await counting

    with LateFollowers(registry, seed=seed) as cluster:
        cluster.run(scenario(cluster))


@pytest.mark.parametrize("fault", ["crash", "power_cut", "pause", "partition"])
@many_seeds
def test_command_sent_to_a_lost_leader_reaches_the_next(seed: int, fault: str) -> None:
    async def scenario(cluster: Cluster) -> None:
        lost = await cluster.leader()
        others = [name for name in cluster.names if name != lost]
        calls = [asyncio.create_task(cluster[name].command("count", 1)) for name in others for _ in range(50)]
        await cluster.sleep(random.Random(seed).random() / 100)
        getattr(cluster, fault)(lost)
        assert sorted(await asyncio.gather(*calls)) == list(range(1, 101))

    with Cluster(registry, seed=seed) as cluster:
        cluster.run(scenario(cluster), limit_s=4)


def test_many_large_commands_and_results_are_delivered() -> None:
    async def scenario(cluster: Cluster) -> None:
        leader = await cluster.leader()
        follower = cluster[next(name for name in cluster.names if name != leader)]
        results = await asyncio.gather(*(follower.command("zeros", 1_000_000) for _ in range(40)))
        assert [len(result) for result in results] == [1_000_000] * 40
        sizes = (3 << 20, 16 << 20, 1 << 20)
        await asyncio.gather(*(follower.put(b"%d" % size, bytes(size)) for size in sizes))

    with Cluster(registry, seed=1) as cluster:
        cluster.run(scenario(cluster))


@many_seeds
def test_command_respects_its_timeout(seed: int) -> None:
    async def scenario(cluster: Cluster) -> None:
        leader = await cluster.leader()
        follower = cluster[next(name for name in cluster.names if name != leader)]
        for name in cluster.names:
            if cluster[name] is not follower:
                cluster.pause(name)
        patient = asyncio.create_task(follower.command("count", 1))
        began = cluster.time
        with pytest.raises(OutcomeUnknown):
            await follower.command("count", 1, timeout_ms=100)
        assert cluster.time - began < 0.5 and not patient.done()
        patient.cancel()

    with Cluster(registry, seed=seed) as cluster:
        cluster.run(scenario(cluster))


@many_seeds
def test_a_read_waits_for_the_next_leader(seed: int) -> None:
    async def scenario(cluster: Cluster) -> None:
        await cluster["a"].command("count", 5)
        leader = await cluster.leader()
        cluster.crash(leader)
        assert [await number_at(cluster[name]) for name in cluster.names if name != leader] == [5, 5]

    with Cluster(registry, seed=seed) as cluster:
        cluster.run(scenario(cluster))


@many_seeds
def test_a_watch_on_a_follower_misses_nothing(seed: int) -> None:
    async def scenario(cluster: Cluster) -> None:
        rng = random.Random(seed)
        observed: list[int] = []

        async def follow(name: str) -> None:
            after = None
            while True:
                try:
                    async for change in cluster[name].watch(b"number", after=after):
                        after = change.revision
                        observed.extend(int(value or b"0") for _, value in change.rows)
                except DatabaseError:
                    await cluster.sleep(0.02)

        leader = await cluster.leader()
        following = asyncio.create_task(follow(next(name for name in cluster.names if name != leader)))
        await cluster.sleep(1)
        faults = asyncio.create_task(unsettle(cluster, rng, 3))
        done = []
        while not faults.done():
            name = f"call {len(done)}"
            while len(done) < int(name.split()[1]) + 1:
                try:
                    done.append(await cluster[rng.choice(cluster.names)].command("count", 1, request_id=name))
                except DatabaseError:
                    await cluster.sleep(0.02)
        await faults
        await cluster.sleep(2)
        following.cancel()
        assert done == list(range(1, len(done) + 1))
        assert sorted(set(observed)) == observed == done

    with Cluster(registry, seed=seed) as cluster:
        cluster.run(scenario(cluster))


@many_seeds
def test_watch_resumes_when_its_node_rejoins(seed: int) -> None:
    async def scenario(cluster: Cluster) -> None:
        leader = await cluster.leader()
        away = next(name for name in cluster.names if name != leader)
        changes = cluster[away].watch(b"number")
        first = asyncio.create_task(anext(changes))
        await cluster.sleep(1)
        cluster.partition([away])
        await cluster.sleep(60)
        await cluster[leader].command("count", 1)
        cluster.heal()
        assert (await first).rows == [(b"number", b"1")]

    with Cluster(registry, seed=seed) as cluster:
        cluster.run(scenario(cluster))


@many_seeds
def test_lagging_node_gets_a_snapshot_with_the_exact_count(seed: int) -> None:
    async def scenario(cluster: Cluster) -> None:
        leader = await cluster.leader()
        behind = next(name for name in cluster.names if name != leader)
        cluster.crash(behind)
        await asyncio.gather(*(cluster[leader].command("count", 1) for _ in range(200)))
        for _ in range(200):
            await cluster[leader].command("count", 1)
        cluster.restart(behind)
        counting = asyncio.create_task(cluster[behind].command("count", 1))
        for _ in range(20):
            await cluster[leader].command("count", 1)
        await counting
        assert await number_at(cluster[behind]) == 421
        assert cluster.world.transcript.counts["snapshots_installed"]

    with Cluster(registry, seed=seed) as cluster:
        cluster.run(scenario(cluster))
