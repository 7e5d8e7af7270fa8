"""Programs whose transactions have slow, cancelled and nested functions, on a healthy and nearly idle cluster.

Every call has the default timeout, and time for all the runs that it needs. So no call may fail, except a function that
never returns, and that one only at its deadline. Each call that was not cancelled must be applied exactly once.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from itertools import count

from flotta import AsyncClient, FlottaError, IndexField, UnavailableError, outside_transaction
from flotta_sim.checkers import LivenessViolation, SafetyViolation
from flotta_sim.clock import stream
from flotta_sim.muted_logs import muted_logs

from tests.harness.sim.result import RunResult
from tests.simulation.calm_cluster import small
from tests.simulation.worlds.cluster.world import ClusterWorld
from tests.simulation.worlds.sdk.front import Front, FrontProfile
from tests.simulation.worlds.sdk.process import ClientProcess, simulated_sdk
from tests.simulation.worlds.sdk.programs import TIMEOUT_S
from tests.simulation.worlds.sdk.tcp import PathProfile

FUNCTION_EVENTS = {
    "slow_functions": "slow functions",
    "functions_cancelled": "cancelled functions",
    "nested_functions": "nested functions",
    "functions_timed_out": "endless functions",
    "functions_rerun": "reruns",
    "pages": "bursts of gets",
}
WAITS_S = (0, 0.05, 0.3, 1.2, 2.0)  # of a function; two runs fit in the timeout
CALLERS = (3, 12, 30)
CANCELLED = object()


def has_functions(seed: int) -> bool:
    return seed % 8 == 7


class FunctionWorld:
    def __init__(self, cluster: ClusterWorld) -> None:
        self._cluster = cluster
        self._transcript = cluster.world.transcript
        self._rng = stream(cluster.world.seed, "sdk/functions")
        self._front = Front(cluster.gateways[0], FrontProfile())
        path = PathProfile(delay_us=self._rng.choice((200, 2_000)))
        self._process = ClientProcess(cluster, 0, [self._front], path)
        self._numbers = count()

    def run(self) -> None:
        self._cluster.start_without_load()
        with simulated_sdk(self._cluster, [self._process]):
            task = self._process.loop.create_task(self._main())
            self._cluster.pass_until(lambda: "" if task.done() else "programs", "still running")
            task.result()

    async def _main(self) -> None:
        rng = self._rng
        async with AsyncClient(self._front.address) as client:
            await client.create_table("shop", shards=rng.choice((1, 2)), replicas=1, timeout_ms=30_000)
            self._table = client.table("shop", dict)
            await self._table.create_index("kind", [IndexField("kind", str)], timeout_ms=30_000)
            crowds = (self._order, self._claim_key, self._claim_range, self._count, self._count_nested)
            crowds += (self._count_slowly, self._number_orders, self._book_for_users)
            programs = [rng.choice(crowds) for _ in range(3)]
            if rng.random() < 0.5:
                programs.append(self._browse_beside_reports)
            await asyncio.gather(*(self._run_later(rng.random() * 3, program) for program in programs))

    async def _run_later(self, delay_s: float, program: Callable[[str], Awaitable[None]]) -> None:
        await asyncio.sleep(delay_s)
        await program(f"{program.__name__}{next(self._numbers)}")

    async def _call(self, name: str, call: Awaitable[object], cancel_after_s: float | None = None) -> object:
        try:
            async with asyncio.timeout(cancel_after_s):
                result = await call
        except TimeoutError:
            self._transcript.count("functions_cancelled")
            return CANCELLED
        except FlottaError as error:
            raise LivenessViolation(f"a healthy cluster refused a call of {name}: {error!r}") from error
        self._transcript.note("call", name)
        return result

    async def _crowd(self, name: str, function, wait_s: float) -> tuple[list[object], int]:
        """Many callers run the function at once. Returns the results, and the number of cancelled calls."""
        rng = self._rng
        cancelled_share = rng.choice((0, 0.2))
        seen = set()

        async def run(key, t):
            self._transcript.count("functions_rerun", key in seen)
            self._transcript.count("slow_functions", wait_s > TIMEOUT_S / 5)
            seen.add(key)
            return await function(t, key)

        calls = []
        for number in range(rng.choice(CALLERS)):
            cancel_after_s = rng.random() * (2 * wait_s + 0.2) if rng.random() < cancelled_share else None
            calls.append(self._call(name, self._table.transact(partial(run, f"{name}/{number}")), cancel_after_s))
        outcomes = await asyncio.gather(*calls)
        return [outcome for outcome in outcomes if outcome is not CANCELLED], outcomes.count(CANCELLED)

    async def _order(self, name: str) -> None:
        """The callers make the same query, and do not conflict with each other. One outside write changes its row."""
        wait_s = self._rng.choice(WAITS_S)

        async def order(t, key):
            (price,) = await t.index("kind").scan(name)
            await asyncio.sleep(wait_s)
            t.put(key, {"kind": "order", "cents": price.value["cents"]})

        async def change_price():
            await asyncio.sleep(self._rng.random() * (wait_s + 0.02))
            await self._call(name, self._table.put(name, {"kind": name, "cents": 120}))

        await self._call(name, self._table.put(name, {"kind": name, "cents": 100}))
        (results, cancelled), _ = await asyncio.gather(self._crowd(name, order, wait_s), change_price())
        _check_applied(name, await self._table.count(f"{name}/"), len(results), cancelled)

    async def _claim_key(self, name: str) -> None:
        await self._claim(name, lambda t: t.get(name), lambda _: name)

    async def _claim_range(self, name: str) -> None:
        await self._claim(name, lambda t: t.index("kind").count(name), lambda key: key)

    async def _claim(self, name: str, is_taken, claimed_key) -> None:
        """One caller wins. The others only read in their second run, however long that takes."""
        wait_s = self._rng.choice(WAITS_S)

        async def claim(t, key):
            is_free = not await is_taken(t)
            await asyncio.sleep(wait_s)
            if is_free:
                t.put(claimed_key(key), {"kind": name})
            return is_free

        results, cancelled = await self._crowd(name, claim, wait_s)
        claims = await self._table.index("kind").count(name)
        _check_applied(name, claims, results.count(True), cancelled)
        if results and claims != 1:
            raise SafetyViolation(f"{name} was claimed {claims} times")

    async def _count(self, name: str) -> None:
        await self._add_to(name, partial(_add_one, name))

    async def _count_slowly(self, name: str) -> None:
        """All callers conflict, and their functions together take most of the timeout."""
        callers = self._rng.choice((3, 4, 9))
        wait_s = 0.88 * TIMEOUT_S / callers

        async def add_slowly(t):
            await _add_one(name, t)
            await asyncio.sleep(wait_s)

        await asyncio.gather(*(self._call(name, self._table.transact(add_slowly)) for _ in range(callers)))
        _check_applied(name, (await self._table.get(name)).value["count"], callers, 0)

    async def _number_orders(self, name: str) -> None:
        """The callers make the same query, whose result stays, and race for a key."""
        runs = Counter()

        async def order(t, key):
            runs[key] += 1
            await t.index("kind").count(name)
            await _add_one(name, t)
            t.put(key, {"kind": "order"})

        results, cancelled = await self._crowd(name, order, 0)
        _check_applied(name, await self._table.count(f"{name}/"), len(results), cancelled)
        if not cancelled and runs.total() > 2.5 * len(runs):
            raise LivenessViolation(f"the {len(runs)} callers of {name} did not queue, and ran {runs.total()} times")

    async def _book_for_users(self, name: str) -> None:
        """The callers race for one range, and each also for one of a few keys."""
        runs = Counter()

        async def book(t, key):
            runs[key] += 1
            await t.index("kind").count(name)
            await _add_one(f"{name}:{int(key.rpartition('/')[2]) % 6}", t)
            t.put(key, {"kind": name})

        results, cancelled = await self._crowd(name, book, 0)
        _check_applied(name, await self._table.count(f"{name}/"), len(results), cancelled)
        if not cancelled and runs.total() > 2 * len(runs) + 12:
            raise LivenessViolation(f"the {len(runs)} callers of {name} did not queue, and ran {runs.total()} times")

    async def _count_nested(self, name: str) -> None:
        """Each run also commits a transaction of its own, at another hot key."""

        async def add_and_log(t):
            await _add_one(name, t)
            self._transcript.count("nested_functions")
            with outside_transaction():
                await self._table.transact(partial(_add_one, f"{name}:runs"))

        await self._add_to(name, add_and_log)

    async def _add_to(self, name: str, add) -> None:
        results, cancelled = await self._crowd(name, lambda t, _: add(t), 0)
        entry = await self._table.get(name)
        _check_applied(name, entry.value["count"] if entry else 0, len(results), cancelled)

    async def _browse_beside_reports(self, name: str) -> None:
        """Bursts of gets, while slow transactions commit and endless ones time out."""
        loop = asyncio.get_running_loop()

        async def pay(key, t):
            await t.get(key)
            await asyncio.sleep(1.5)
            t.put(key, {})

        async def read_forever(t):
            await asyncio.sleep(TIMEOUT_S - 0.02)
            while True:
                await t.get(str(next(self._numbers)))

        async def report():
            began_s = loop.time()
            try:
                await self._table.transact(read_forever)
            except UnavailableError as error:
                if loop.time() - began_s < TIMEOUT_S - 0.01:
                    raise LivenessViolation(f"a function failed before its deadline: {error!r}") from error
                self._transcript.count("functions_timed_out")

        async def browse(delay_s):
            await asyncio.sleep(delay_s)
            self._transcript.count("pages")
            gets = [self._table.get(str(number)) for number in range(self._rng.choice((10, 50)))]
            payment = self._table.transact(partial(pay, f"{name}/{delay_s}"))
            await asyncio.gather(*(self._call(name, call) for call in (payment, *gets)))

        await asyncio.gather(*(report() for _ in range(3)), *map(browse, (0, 2, 4, 5.1, 6)))


async def _add_one(key: str, t) -> None:
    await t.update(key, lambda row: {"count": row["count"] + 1}, default={"count": 0})


def _check_applied(name: str, applied: int, confirmed: int, cancelled: int) -> None:
    if not confirmed <= applied <= confirmed + cancelled:
        raise SafetyViolation(f"{name}: {applied} calls were applied, {confirmed} returned and {cancelled} cancelled")


def run_functions(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    with muted_logs():
        cluster = ClusterWorld(replace(small(), seed=seed), echo)
        return cluster.run_to_result(FunctionWorld(cluster).run)
