"""An embedded database under all simulated faults, over many seeds: the answers to all callers fit into one order, and
every watch gives every change.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from dataclasses import replace
from itertools import count
from typing import NamedTuple

from flotta_consensus.failpoints import CONSENSUS_FAILPOINTS
from flotta_embedded import (
    CommandError,
    CommandTxn,
    Compacted,
    DatabaseClosed,
    DatabaseError,
    OutcomeUnknown,
    Registry,
    Unavailable,
)
from flotta_embedded.testing import Cluster
from flotta_sim.clock import stream
from flotta_sim.muted_logs import muted_logs

from tests.harness.sim.nemesis import Nemesis
from tests.harness.sim.profile import draw_delays, draw_faults, draw_network, draw_raft
from tests.harness.sim.result import RunResult, run_to_result
from tests.simulation.worlds.shards.world import STATE_FAILPOINTS

SECONDS = 10
NUMBER = b"number"
registry = Registry()


def number_of(value: bytes | None) -> int:
    return int(value or b"0")


@registry.command("count")
def count_up(txn: CommandTxn, padding: int) -> int:
    number = number_of(txn.get(NUMBER)) + 1
    txn.put(NUMBER, b"%d" % number)
    txn.table("counted").put(b"%09d" % number, b"")  # commands that run together are one change: each has its row
    if padding:
        txn.put(b"padding/%d" % (number % 7), bytes(padding))
    if number % 50 == 0:
        txn.clear(prefix=b"padding/")
    return number


@registry.command("look")
def look(txn: CommandTxn) -> int:
    return number_of(txn.get(NUMBER))


@registry.command("refuse")
def refuse(txn: CommandTxn) -> None:
    number = number_of(txn.get(NUMBER))
    txn.put(NUMBER, b"-1")
    raise CommandError("NO", "it says no", number)


class CallResult(NamedTuple):
    """What came of a call. `number`: None if the outcome is unknown."""

    began_s: float
    ended_s: float
    node: str
    kind: str
    number: int | None


class FaultyCluster(Cluster):
    """With the network, timers and sizes of a seed."""

    def __init__(self, seed: int) -> None:
        nodes = stream(seed, "embedded/shape").choice((1, 3, 3, 3, 5))
        weather = draw_network(stream(seed, "embedded/network"))
        self.weather = weather if nodes > 1 else replace(weather, partition=0.0, clog=0.0)
        raft = draw_delays(draw_raft(stream(seed, "embedded/raft")), seed, plain=False)
        self.timers = replace(raft, tick_ms=100, election_ticks=10)
        super().__init__(registry, nodes=nodes, seed=seed)
        self.world.network.pause()  # the setup needs an answer from every node


class Run:
    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster = cluster
        self.seed = seed
        self.faults = draw_faults(stream(seed, "embedded/faults"))
        self.is_over = False
        self.results: list[CallResult] = []
        self.seen: dict[str, list[int]] = {name: [] for name in cluster.names}
        self._ids = count()

    async def client(self, home: str, number: int) -> None:
        rng = stream(self.seed, f"client/{home}/{number}")
        while not self.is_over:
            node = home if rng.random() < 0.7 else rng.choice(self.cluster.names)
            kind = rng.choice(("count", "count", "many", "look", "refuse", "linearizable", "session"))
            began_s = self.cluster.time
            try:
                if kind == "many":
                    self.results += [
                        CallResult(began_s, self.cluster.time, *one) for one in await self.count_many(rng, node)
                    ]
                    continue
                if kind == "count":
                    node, found = await self.count(rng, node)
                else:
                    found = await self.ask(kind, node, rng.choice((30, 300, 3_000)))
            except DatabaseError:  # nothing was done
                await asyncio.sleep(0.02)
                continue
            self.results.append(CallResult(began_s, self.cluster.time, node, kind, found))
            await asyncio.sleep(rng.random() / 20)

    async def ask(self, kind: str, node: str, timeout_ms: int) -> int:
        """The number, in one of the ways to learn it."""
        database = self.cluster[node]
        if kind == "look":
            return int(await database.command("look", timeout_ms=timeout_ms))
        if kind == "refuse":
            try:
                await database.command("refuse", timeout_ms=timeout_ms)
            except CommandError as error:
                return int(error.detail)
            raise AssertionError("a command that raises an error succeeded")
        async with database.read(kind, timeout_ms=timeout_ms) as now:  # type: ignore[arg-type]
            return number_of(now.get(NUMBER))

    async def last(self, node: str) -> int:
        """The number in the end. A native failpoint that was armed may yet end the process once."""
        while True:
            try:
                return await self.ask("linearizable", node, 10_000)
            except DatabaseError:
                await asyncio.sleep(0.1)

    async def count_many(self, rng: random.Random, node: str) -> list[tuple[str, str, int | None]]:
        """Several calls at once. Returns who answered, and what, of those that may be done."""
        size = rng.choice((2, 20))
        try:
            calls = [("count", 0)] * size
            results = await self.cluster[node].command_many(calls, timeout_ms=rng.choice((30, 300, 3_000)))
        except DatabaseClosed:  # the node went down
            return [(node, "count", None)] * size
        events: list[tuple[str, str, int | None]] = []
        for result in results:
            if isinstance(result, OutcomeUnknown):
                who, number = await self.count(rng, node, result.request_id)
                events.append((who, "count", number))
            elif not isinstance(result, Unavailable):
                events.append((node, "count", int(result)))
        return events

    async def count(self, rng: random.Random, node: str, request_id: str = "") -> tuple[str, int | None]:
        """Repeat a call until it is known to be done, as far as it has an id. Returns who answered."""
        if not request_id and rng.random() < 0.5:
            request_id = f"call {next(self._ids)}"
        padding = rng.choice((0, 0, 300))
        while True:
            try:
                timeout_ms = rng.choice((30, 300, 3_000))
                call = self.cluster[node].command("count", padding, request_id=request_id, timeout_ms=timeout_ms)
                return node, await call
            except OutcomeUnknown as unknown:
                request_id = unknown.request_id
            except Unavailable:
                if not request_id:
                    raise
            except DatabaseError:  # the node went down
                if not request_id:
                    return node, None
            await asyncio.sleep(rng.random() / 4)
            node = rng.choice(self.cluster.names)

    async def follow(self, node: str, after: int) -> None:
        """Watch for ever, whatever happens to the node."""
        is_whole = True
        while True:
            try:
                if not is_whole:
                    async with self.cluster[node].read("session") as now:
                        self.seen[node] = [int(key) for key, _ in now.table("counted").scan()]
                        after, is_whole = now.revision, True
                async for change in self.cluster[node].watch(table="counted", after=after):
                    assert change.revision > after, f"a watch delivered revision {change.revision} after {after}"
                    after = change.revision
                    self.seen[node].extend(int(key) for key, _ in change.rows)
            except Compacted:  # a clock that is set ahead ends the history
                assert self.faults.clock_jump_every_ms, "a watch lost its history without a clock jump"
                is_whole = False
            except DatabaseError:
                await asyncio.sleep(0.05)

    def check(self, last: int) -> None:
        """The results fit one serial order: a later call never gets a smaller number."""
        counts = [one for one in self.results if one.kind == "count"]
        known = [one.number for one in counts if one.number is not None]
        assert len(set(known)) == len(known) <= last <= len(counts), f"{len(counts)} calls counted to {last}: {known}"
        for numbers in self.seen.values():
            assert numbers == list(range(1, last + 1)), f"a watch of 1 to {last} delivered {numbers}"
        self.check_order([one for one in self.results if one.kind != "session"])
        for node in self.cluster.names:  # a program sees its own results
            self.check_order([one for one in self.results if one.node == node], readers="session")

    def check_order(self, results: list[CallResult], readers: str = "") -> None:
        """`readers`: only these have to see the others' results."""
        ended = sorted((one for one in results if one.number is not None), key=lambda one: one.ended_s)
        least, place = 0, 0
        for one in sorted(ended, key=lambda one: one.began_s):
            while ended[place].ended_s < one.began_s:
                least = max(least, ended[place].number or 0)
                place += 1
            if one.kind == (readers or one.kind):
                assert (one.number or 0) >= least + (one.kind == "count"), f"{one} began after {least} was seen"


async def scenario(cluster: Cluster, seed: int) -> None:
    run = Run(cluster, seed)
    begin = await cluster[cluster.names[0]].keep_history()
    cluster.world.network.resume()
    nemesis = Nemesis(cluster.world, run.faults, (*CONSENSUS_FAILPOINTS, *STATE_FAILPOINTS))
    following = [asyncio.create_task(run.follow(name, begin)) for name in cluster.names]
    clients = [asyncio.create_task(run.client(name, number)) for name in cluster.names for number in range(2)]
    await cluster.sleep(SECONDS)
    nemesis.stop()
    run.is_over = True
    await asyncio.gather(*clients)
    found = {await run.last(name) for name in cluster.names}
    assert len(found) == 1, f"the nodes end with different numbers: {found}"
    last = found.pop()
    while any(len(numbers) < last for numbers in run.seen.values()):  # a watch that loses a change ends the run's time
        assert not any(task.done() for task in following), f"a watch failed: {following}"
        await cluster.sleep(0.1)
    run.check(last)


def run_embedded(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    cluster = FaultyCluster(seed)
    cluster.world.transcript.echo = echo

    def run() -> None:
        with muted_logs(), cluster:
            cluster.run(scenario(cluster, seed))

    return run_to_result(seed, f"seed {seed}: {len(cluster.names)} nodes", cluster.world.transcript, run)
