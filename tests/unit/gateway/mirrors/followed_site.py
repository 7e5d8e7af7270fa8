"""A fake source, and a fake shard that a real copier fills from it."""

from __future__ import annotations

import asyncio
import random
from typing import Any, cast

from flotta_cluster.change_rate import ChangeRate
from flotta_gateway.mirrors.replication.idle_waits import IdleWaits
from flotta_gateway.mirrors.replication.revision_waits import ReachedRevisions
from flotta_gateway.mirrors.replication.shard_copier import MirrorContext, ShardCopier
from flotta_gateway.mirrors.replication.source_shard import SourceShard
from flotta_gateway.mirrors.replication.source_throttle import SourceThrottle
from flotta_gateway.mirrors.replication.table_trust import TableTrust
from flotta_proto.kvdb.coordinator_pb2 import MirrorOf

from tests.harness.manual_clock import ManualClock
from tests.harness.mirrors.mirror_source import AskedSource, TakingShard, put
from tests.harness.waiting import until


class OnlyShard:
    """The proofs of a table that has no other shard to check, and whose source never recovers."""

    async def check_witnesses(self) -> frozenset[int]:
        return frozenset()

    async def prove_rows(self) -> None:
        await asyncio.Event().wait()


def lone_trust(running: list[asyncio.Task[None]]) -> TableTrust:
    """Its task joins `running`."""

    def spawn(work: Any) -> asyncio.Task[None]:
        running.append(asyncio.create_task(work))
        return running[-1]

    return TableTrust(MirrorOf(), OnlyShard(), spawn, lambda reason: None)


async def until_stalled(mirror: ShardCopier) -> str:
    """Returns the problem."""
    await until(lambda: doubts(mirror) or mirror.forgotten)
    return mirror.problem


def doubts(mirror: ShardCopier) -> bool:
    return mirror._trust.is_stopped


class Site:
    """A source with some rows, and the shard that mirrors it."""

    def __init__(self, rows: int = 30) -> None:
        self.clock = ManualClock(monotonic_ms=1_000)
        self.source = AskedSource()
        self.local = TakingShard()
        self.draw = random.Random(1)
        self.running: list[asyncio.Task[None]] = []
        self.waits = IdleWaits()
        self.turns = SourceThrottle(self.clock)
        for number in range(rows):
            self.source.change(put(b"%03d" % number))

    def follow(self, copy: int = 1, *, is_guarded: bool = False) -> ShardCopier:
        source = SourceShard(self.source.ask, (0, 1), self.clock)
        rate = ChangeRate(self.clock.monotonic_ms())
        never, copying = cast("Any", None), asyncio.Semaphore(1)
        parts = MirrorContext(never, never, self.clock, self.draw.random, never, rate, self.turns, self.waits, copying)
        mirror = ShardCopier(
            parts,
            copy,
            source,
            cast("Any", self.local),
            ReachedRevisions(self.clock),
            lone_trust(self.running),
            guarded_from=0 if is_guarded else None,
        )
        self.running.append(asyncio.create_task(mirror.run()))
        return mirror

    async def same(self) -> None:
        """Return once the mirror has all that the source has."""
        async with asyncio.timeout(20):
            while not self.local.at.whole or self.local.at.revision < self.source.changes[-1].revision:
                self.local.moved.clear()
                await self.local.moved.wait()
        assert self.local.rows == self.source.states[-1]

    async def leave(self) -> None:
        for task in self.running:
            task.cancel()
        await asyncio.gather(*self.running, return_exceptions=True)
