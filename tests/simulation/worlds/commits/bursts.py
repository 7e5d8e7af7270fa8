"""Contended transactions through the SDK, on a healthy cluster whose messages share one CPU.

Checked: a burst commits within a few times its serial time, a hot key keeps its rate in a flood and after it, and a
transaction on two hot shards finishes beside steady writers. A nested transaction does not wait for its own caller.
Afterwards, every call is applied once, and no permit or reservation remains.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from itertools import count
from typing import Any

from flotta import AsyncClient, FlottaError, OutcomeUnknownError, UnavailableError, outside_transaction
from flotta_cluster.hashing import shard_index
from flotta_sim.checkers import LivenessViolation, SafetyViolation
from flotta_sim.clock import stream
from flotta_sim.loop import dispose_loops
from flotta_sim.muted_logs import muted_logs

from tests.harness.sim.result import RunResult, run_to_result
from tests.simulation.worlds.cluster.liveness import STOCK
from tests.simulation.worlds.cluster.stored_changes import StoredChanges
from tests.simulation.worlds.commits.focus import Focus
from tests.simulation.worlds.commits.queries.batching_logs import BatchingLogs
from tests.simulation.worlds.commits.queries.model import BY_ROOM, Row
from tests.simulation.worlds.commits.queries.sdk import ADDRESS, simulated_sdk
from tests.simulation.worlds.commits.queries.shards import IndexedShards
from tests.simulation.worlds.commits.site import CommitSite

Function = Callable[[Any], Awaitable[object]]
SHARDS = 4
ACCOUNTS = [f"{{account-{number}}}" for number in range(8)]
SERIAL_CALLS = 8
QUIET_S = 0.1  # less than a reservation lasts by itself
FLOOD_TIMEOUT_S = 1
FLOOD_S = 1.5
WORK_S = 0.02  # of a slow function
NESTED_TIMEOUT_S = 1.5  # less than a stalled queue of permits lasts


class BurstWorld(CommitSite):
    logs_type = BatchingLogs
    has_concurrent_scans = True
    calls = 48  # of a burst
    serial_times = 3  # its timeout

    def __init__(self, seed: int, echo: Callable[[str], None] | None) -> None:
        super().__init__(seed, echo, stream(seed, "commit/bursts"), Focus("bursts", None, faults=0))
        self.delays.has_faults = False
        self.delays.fixed_s = self.rng.choice((0.001, 0.002))
        self.delays.message_cpu_s = self.rng.choice((0.0003, 0.001))
        self._numbers = count()
        self._tables: list[Any] = []  # one for each client

    def run(self) -> None:
        programs = (self.transfer, self.transfer, self.debit, self.book, self.flood, self.outlast, self.nest)
        clients = self.rng.choice((1, 1, 4, 16))
        if clients > 1:
            self.serial_times *= 2  # a call loses two runs before it reserves, and the CPU may be the limit
        self.run_program(self.rng.choice(programs), clients)

    def run_program(self, program: Callable[[], Awaitable[None]], clients: int) -> None:
        with simulated_sdk(self):
            self.run_phase(self._main(program, clients), 120)

    async def _main(self, program: Callable[[], Awaitable[None]], clients: int) -> None:
        self.start_nodes(StoredChanges([]))
        shards = IndexedShards(self, (1,))
        shards.add_table(STOCK, next(iter(self.nodes.values())), SHARDS)
        await shards.create_indexes(STOCK)
        await asyncio.sleep(QUIET_S)  # for the map
        self.start_gateways(with_short_attempts=False)
        async with AsyncExitStack() as stack:
            for _ in range(clients):
                client = await stack.enter_async_context(AsyncClient(ADDRESS))
                self._tables.append(client.table(STOCK))
            await self._tables[0].put_many(dict.fromkeys(ACCOUNTS, "0"))
            await program()
            await asyncio.sleep(QUIET_S)
            if any(table._calls.cluster.permit_queues for table in self._tables):
                raise LivenessViolation("an idle client still holds a permit")
        if any(len(node.shards.parking) for node in self.nodes.values()):
            raise LivenessViolation("a reservation outlives its call")

    def _table(self, number: int) -> Any:
        return self._tables[number % len(self._tables)]

    async def _demand(self, call: Awaitable[object]) -> object:
        try:
            return await call
        except FlottaError as error:
            raise LivenessViolation(f"a healthy cluster refused a call: {error!r}") from error

    async def _burst(self, alone: Callable[[], Function], together: Callable[[], Function]) -> list[object]:
        """Both make the function of one call: the first for the calls that measure the serial time."""
        began_s = self.loop.time()
        for _ in range(SERIAL_CALLS):
            await self._demand(self._table(0).transact(alone()))
        serial_s = (self.loop.time() - began_s) / SERIAL_CALLS * self.calls
        began_s = self.loop.time()
        calls = [
            self._counted(self._table(number), together(), self.serial_times * serial_s) for number in range(self.calls)
        ]
        results = await asyncio.gather(*calls)
        self.transcript.note("burst", f"took {(self.loop.time() - began_s) / serial_s:.2f} of its serial time")
        return results

    async def _counted(self, table: Any, function: Function, timeout_s: float) -> object:
        runs = count()

        async def run(t: Any) -> object:
            self.transcript.count("reruns_in_bursts" if next(runs) else "calls_in_bursts")
            return await function(t)

        return await self._demand(table.transact(run, timeout_ms=timeout_s * 1000))

    async def _check_sum(self, keys: Sequence[str], expected: int) -> None:
        total = sum(int(entry.value) for entry in await self._tables[0].get_many(keys))
        if total != expected:
            raise SafetyViolation(f"the sum of {keys} is {total}, and not {expected}")

    async def transfer(self, picks_anew: bool | None = None, reads_together: bool | None = None) -> None:
        """Each call adds to two accounts, which its function may pick again in each run."""
        rng = self.rng
        picks_anew = rng.random() < 0.5 if picks_anew is None else picks_anew
        reads_together = rng.random() < 0.5 if reads_together is None else reads_together

        async def add_to_two(chosen: Sequence[str], t: Any) -> None:
            keys = rng.sample(ACCOUNTS, 2) if picks_anew else chosen
            if reads_together:
                await t.get_many(keys)
            for key in keys:
                await t.increment(key)

        def new_function() -> Function:
            return partial(add_to_two, rng.sample(ACCOUNTS, 2))

        await self._burst(new_function, new_function)
        await self._check_sum(ACCOUNTS, 2 * (SERIAL_CALLS + self.calls))

    async def debit(self, work_s: float = 0) -> None:
        """Each call also updates keys of its own and one that it shares with a few others, so that one conflict does
        not show which key is hot."""

        async def store_events(number: int, t: Any) -> None:
            events = [f"{ACCOUNTS[0]}:{number}:{event}" for event in range(3)]
            await t.get_many(events)
            for event in events:
                t.put(event, "1")
            await t.increment(f"{ACCOUNTS[0]}:group:{number // 3}")
            await t.increment(ACCOUNTS[0])
            await asyncio.sleep(work_s)

        def new_function() -> Function:
            return partial(store_events, next(self._numbers))

        await self._burst(new_function, new_function)
        await self._check_sum(ACCOUNTS[:1], SERIAL_CALLS + self.calls)
        if len(self._tables) == 1 and self.transcript.counts["reruns_in_bursts"] >= self.calls:
            raise LivenessViolation("the callers of one client lost more than one run each")

    async def book(self, quota: int = 0) -> None:
        """The calls count the rows of a room in all shards, and add one unless the room is full."""
        quota = quota or self.rng.choice((1, 5))

        async def book(room: str, key: str, t: Any) -> bool:
            is_free: bool = await t.index(BY_ROOM).count(room) < quota
            if is_free:
                t.put(key, Row(key, room, 1).encode())
            return is_free

        def new_function(room: str = "") -> Function:
            key = f"{{row-{next(self._numbers)}}}"
            return partial(book, room or key, key)

        booked = (await self._burst(new_function, partial(new_function, "hot"))).count(True)
        if booked != quota:
            raise SafetyViolation(f"{booked} calls booked a room for {quota}")

    async def flood(self) -> None:
        """Calls arrive at one key five times as fast as they can commit. Then they stop, and the queue ages."""

        async def add_slowly(t: Any) -> None:
            await t.increment(ACCOUNTS[0])
            await asyncio.sleep(WORK_S)

        outcomes = Counter[str]()
        committed_s: list[float] = []

        async def call(number: int) -> None:
            await asyncio.sleep(number * serial_s / 5)
            try:
                await self._table(number).transact(add_slowly, timeout_ms=FLOOD_TIMEOUT_S * 1000)
            except (UnavailableError, OutcomeUnknownError) as error:
                outcomes[type(error).__name__] += 1
                self.transcript.count("calls_timed_out_in_floods")
            else:
                committed_s.append(self.loop.time() - began_s)

        began_s = self.loop.time()
        await self._demand(self._table(0).transact(add_slowly))
        serial_s = self.loop.time() - began_s
        began_s = self.loop.time()
        await asyncio.gather(*map(call, range(int(5 * FLOOD_S / serial_s))))
        late_s = 2 / 3 * FLOOD_TIMEOUT_S
        share = sum(FLOOD_S <= at_s < FLOOD_S + late_s for at_s in committed_s) * serial_s / late_s
        self.transcript.note("flood", f"{share:.2f} of the serial rate afterwards, {dict(outcomes)}")
        if share < 1 / 2:
            raise LivenessViolation(f"after a flood, a hot key committed at {share:.2f} of its serial rate")
        total = int((await self._table(0).get(ACCOUNTS[0])).value) - 1
        if not len(committed_s) <= total <= len(committed_s) + outcomes["OutcomeUnknownError"]:
            raise SafetyViolation(f"{total} calls were applied, {len(committed_s)} returned, and {outcomes} failed")

    async def outlast(self, has_function: bool | None = None) -> None:
        """Each of two keys in different shards is written so often that every unprotected run loses. The writers use
        transactions or plain puts."""
        by_shard = {shard_index(key.strip("{}").encode(), SHARDS): key for key in ACCOUNTS}
        keys = list(by_shard.values())[:2]
        has_function = self.rng.random() < 0.5 if has_function is None else has_function

        async def add(keys: Sequence[str], t: Any) -> None:
            for key in keys:
                await t.increment(key)
            await asyncio.sleep(WORK_S * (len(keys) - 1))

        async def write_steadily(number: int) -> None:
            table = self._table(number // 2)
            key = keys[number % 2]
            while not both.done():
                await self._demand(table.transact(partial(add, [key])) if has_function else table.put(key, "0"))

        async def add_to_both() -> None:
            await asyncio.sleep(QUIET_S)
            for _ in range(2):
                await self._demand(self._table(0).transact(partial(add, keys), timeout_ms=2_000))
                self.transcript.count("commits_beside_writers")

        both = asyncio.create_task(add_to_both())
        await asyncio.gather(both, *map(write_steadily, range(8)))

    async def nest(self) -> None:
        """Each function has another task run the same function, which then only reads the hot key."""
        table = self._tables[0]

        async def add(t: Any, is_outer: bool = True) -> None:
            await t.get(ACCOUNTS[0])
            if is_outer:
                with outside_transaction():
                    await asyncio.create_task(self._counted(table, partial(add, is_outer=False), NESTED_TIMEOUT_S))
                await t.increment(ACCOUNTS[0])

        await asyncio.gather(*(self._counted(table, add, NESTED_TIMEOUT_S) for _ in range(SERIAL_CALLS)))
        await self._check_sum(ACCOUNTS[:1], SERIAL_CALLS)


def run_bursts(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    with muted_logs():
        world = BurstWorld(seed, echo)
        return run_to_result(seed, "with bursts", world.transcript, world.run, lambda: dispose_loops([world.loop]))
