"""Transactions across shards under faults that aim at their protocol.

Messages are lost, late or repeated, gateways die before any step, maps arrive late, and shards split, merge and move
several times a second. Holds and recovery get short times, since safety must not depend on them. A run takes about
a second, so this simulator finds what the simulator of whole clusters is too slow for.

Checked: all that `worlds/cluster/serial_order.py` checks, and that no part, lock or decision outlives the faults. A
request whose outcome is unknown gets an answer when it is retried after the faults. Then one fault lasts
(`lasting_faults.py`). A second run of the same seed has transactions that query indexes (`queries/world.py`). The
third has counters that expire (`counters.py`) and then bounded balances (`balances.py`), crowds on a healthy cluster
(`crowds.py`), shared commits (`sharing.py`), or bursts of contended transactions (`bursts.py`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from flotta_proto.kvdb.gateway_pb2 import READ_YOUR_WRITES, ReadOptions
from flotta_sim.clock import stream
from flotta_sim.loop import dispose_loops
from flotta_sim.muted_logs import muted_logs

from tests.harness.sim.result import RunResult, run_to_result
from tests.simulation.worlds.cluster.workloads.list_clients import STRONG, Call, ListClients
from tests.simulation.worlds.commits.balances import run_balances
from tests.simulation.worlds.commits.bursts import run_bursts
from tests.simulation.worlds.commits.counters import run_counters
from tests.simulation.worlds.commits.crowds import run_crowds
from tests.simulation.worlds.commits.delays import LATE_S
from tests.simulation.worlds.commits.focus import draw_focus
from tests.simulation.worlds.commits.lasting_faults import CommitLiveness
from tests.simulation.worlds.commits.queries.world import run_queries
from tests.simulation.worlds.commits.shards import ReshapedShards
from tests.simulation.worlds.commits.sharing import run_sharing
from tests.simulation.worlds.commits.site import SETTINGS, CommitSite

FAULTS_S = 1
SETTLE_S = 10
LIVENESS_S = 60
LAST_RUNS = ((run_counters, run_balances), (run_crowds,), (run_sharing,), (run_bursts,))  # seeds take turns


class _HastyClients(ListClients):
    timeouts_s = (0.03, 0.1, 0.3, 0.6)
    ttls_ms = (15, 40, 120)
    # A shard has one replica, so a read of a session is as fresh as a strong one.
    fresh_reads = (STRONG, ReadOptions(read_mode=READ_YOUR_WRITES, session_revision=1))

    def __init__(self, world: CommitWorld) -> None:
        super().__init__(stream(world.seed, "commit/clients"), world.focus.mix, world.transcript, world.wall_ms)
        self._world = world

    async def _ask(self, call: Call, timeout_s: float) -> Any:
        return await self._rng.choice(self._world.gateways).serve(*call, timeout_s)


class CommitWorld(CommitSite):
    def __init__(self, seed: int, echo: Callable[[str], None] | None) -> None:
        rng = stream(seed, "commit")
        super().__init__(seed, echo, rng, draw_focus(seed, rng))

    def run(self) -> None:
        with self.short_times():
            self.run_phase(self._main(), FAULTS_S + SETTLE_S)
        self.run_phase(CommitLiveness(self, SETTINGS).run(), LIVENESS_S)

    async def _main(self) -> None:
        rng, clients = self.rng, _HastyClients(self)
        self.start_nodes(clients.changes)
        self.shards = shards = ReshapedShards(self)
        self.publish(shards.next_map())
        self.start_gateways()
        work: list[Coroutine[Any, Any, None]] = [clients.loop(0.02) for _ in range(rng.choice((4, 8)))]
        if every_s := self.focus.reshape_every_s:
            work += [shards.reshape(shard, every_s) for shard in shards.all]
        await asyncio.gather(*work, shards.sweep(), self._stop_faults(clients))
        await asyncio.sleep(2 * max(LATE_S))  # for the last late messages and their entries
        await clients.resolve_doubts()
        await clients.read_all()
        await shards.wait_until_drained()
        clients.check()

    async def _stop_faults(self, clients: ListClients) -> None:
        await asyncio.sleep(FAULTS_S)
        self.delays.has_faults = False
        clients.stop()


def run_keys(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    with muted_logs():
        world = CommitWorld(seed, echo)
        described = f"seed {seed}: {world.focus}"
        return run_to_result(seed, described, world.transcript, world.run, lambda: dispose_loops([world.loop]))


def run_commits(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    """The runs share nothing, so a change to one of them leaves the others' transcripts as they are."""
    result = run_keys(seed, echo)
    for run in (run_queries, *LAST_RUNS[seed % len(LAST_RUNS)]):
        if result.violation:
            break
        result = result.followed_by(run(seed, echo))
    return result
