"""Transactions that query indexes, through the SDK, under the faults of the commit simulator.

Checked: the history is strictly serializable, including the rows that a query should have seen
(`serial_search.py`), and no part, lock or pending entry outlives the faults. Then `progress.py` follows.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from flotta_sim.clock import stream
from flotta_sim.loop import dispose_loops
from flotta_sim.muted_logs import muted_logs

from tests.harness.sim.result import RunResult, run_to_result
from tests.simulation.worlds.commits.delays import LATE_S
from tests.simulation.worlds.commits.queries.batching_logs import BatchingLogs
from tests.simulation.worlds.commits.queries.clients import NAMES, QueryClients
from tests.simulation.worlds.commits.queries.focus import draw_query_focus
from tests.simulation.worlds.commits.queries.progress import QueryProgress
from tests.simulation.worlds.commits.queries.sdk import simulated_sdk
from tests.simulation.worlds.commits.queries.shards import IndexedShards
from tests.simulation.worlds.commits.site import CommitSite

FAULTS_S = 0.8
SETTLE_S = 20
PROGRESS_S = 60
THINK_S = 0.02


class QueryWorld(CommitSite):
    logs_type = BatchingLogs
    has_concurrent_scans = True

    def __init__(self, seed: int, echo: Callable[[str], None] | None) -> None:
        rng = stream(seed, "commit/queries")
        super().__init__(seed, echo, rng, draw_query_focus(seed, rng))

    def run(self) -> None:
        with simulated_sdk(self):
            with self.short_times():
                self.run_phase(self._main(), SETTLE_S)
            self.run_phase(QueryProgress(self, self.shards).run(), PROGRESS_S)

    async def _main(self) -> None:
        focus = self.focus
        clients = QueryClients(self)
        self.start_nodes(clients.changes)
        self.shards = shards = IndexedShards(self, focus.mix.shard_counts)
        await asyncio.gather(*map(shards.create_indexes, NAMES))
        self.start_gateways()
        work: list[Coroutine[Any, Any, None]] = [clients.loop(THINK_S) for _ in range(focus.mix.clients)]
        if focus.reshape_every_s:
            work += [shards.reshape(shard, focus.reshape_every_s) for shard in shards.all]
        if focus.mix.rebuild_every_s:
            work.append(shards.rebuild(focus.mix.rebuild_every_s))
        await asyncio.gather(*work, shards.sweep(), self._stop_faults())
        await asyncio.sleep(2 * max(LATE_S))  # for the last late messages and their entries
        await clients.read_all()
        await shards.wait_until_drained()
        clients.check()

    async def _stop_faults(self) -> None:
        await asyncio.sleep(FAULTS_S)
        self.delays.has_faults = False


def run_queries(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    with muted_logs():
        world = QueryWorld(seed, echo)
        described = f"with queries: {world.focus}"
        return run_to_result(seed, described, world.transcript, world.run, lambda: dispose_loops([world.loop]))
