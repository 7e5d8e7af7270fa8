"""One shard of a mirror, as this gateway sees it. This gateway follows the source, or leaves that to another one."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from flotta_cluster.backoff import backoff
from flotta_proto.kvdb.coordinator_pb2 import MirrorOf

from flotta_gateway.core.mirror_failures import NotReached, SourceDoubtful
from flotta_gateway.dispatch.forwarding import ANY_REVISION
from flotta_gateway.mirrors.replication.kept_rows import RowKeeper
from flotta_gateway.mirrors.replication.revision_waits import ReachedRevisions
from flotta_gateway.mirrors.replication.shard_copier import CHECK_AFTER_MS, MirrorContext, ShardCopier
from flotta_gateway.mirrors.replication.source_lineage import SourceLineage
from flotta_gateway.mirrors.replication.source_shard import check_source
from flotta_gateway.mirrors.replication.table_plan import LocalMirror, guarded_from
from flotta_gateway.mirrors.replication.table_proofs import ShardPair
from flotta_gateway.mirrors.replication.table_trust import Failures, TableTrust

HELP_AFTER_MS: Final = 10  # most writes are shown sooner
HELP_EVERY_MS_MAX: Final = 20
STANDS_MS: Final = 1_000  # this gateway also follows a shard whose last step is older, if a write waits for it
LINGER_MS: Final = 10_000  # and it stops this long after the last write


class MirrorShard:
    """One shard of a mirror at this gateway, which copies it or leaves that to another gateway."""

    def __init__(self, parts: MirrorContext, mirror: LocalMirror, pair: ShardPair, trust: TableTrust) -> None:
        self._parts = parts
        self._of = mirror.of  # as of the beginning of the present copy
        self._trust = trust
        self.local, self.source = pair
        self._name = f"mirror {mirror.table.table_id}-{self.local.index}"
        self._keys = (self.local.index, mirror.num_shards)
        self.reached = ReachedRevisions(parts.clock)
        self.following: ShardCopier | None = None
        self._keeper: RowKeeper | None = None
        self._task: asyncio.Task[None] | None = None
        self._helper: asyncio.Task[None] | None = None
        self._only_helps = False  # this gateway follows the source only because writes wait
        self._looked_ms = -CHECK_AFTER_MS  # when the source was last checked for a write
        self._looking: asyncio.Task[None] | None = None

    @property
    def saved_for(self) -> int:
        """As in `RowKeeper`."""
        return 0 if self._keeper is None else self._keeper.saved_for

    def follow(self) -> None:
        """Copy and follow the source from now on."""
        self._only_helps = False
        if self.following is None:
            parts = self._parts
            of = self._of
            if parts.keeping is not None:
                self._keeper = RowKeeper(parts.keeping, self.local, of, self.saved_for)
            self.following = ShardCopier(
                parts,
                of.copy,
                self.source,
                self.local,
                self.reached,
                self._trust,
                guarded_from=guarded_from(of),
                keeper=self._keeper,
            )
            parts.waits.shards += 1
            self._task = parts.spawn(self._name, self.following.run())

    def leave(self) -> None:
        """Let other gateways follow the source."""
        if self.following is not None:
            self.following = None
            self._parts.waits.shards -= 1
        if self._task is not None:
            self._task.cancel()
            self._task.add_done_callback(lambda _: self.source.rest())  # until then it may ask for more
            self._task = None

    def begin_copy(self, of: MirrorOf) -> None:
        """A new copy of all rows was ordered. This gateway makes it if it follows the source. Writes that wait for a
        revision keep waiting."""
        is_followed = self.following is not None
        self.leave()
        self._of = of
        if is_followed:
            self.follow()

    def close(self) -> None:
        self.leave()
        for task in (self._helper, self._looking):
            if task is not None:
                task.cancel()

    async def reach(self, revision: int, key: bytes | None, deadline_ms: float) -> int:
        """Wait until the shard shows a revision of the source. Returns a local revision that shows it. Raises
        NotReached at the deadline, or earlier if the shard is stalled until it is copied from scratch."""
        self._raise_if_stopped()
        self._start_source_check()
        if self._helper is None or self._helper.done():
            self._helper = self._parts.spawn(f"{self._name} writes", self._help())
        shown = await self.reached.wait((revision, key), deadline_ms)
        if revision > ANY_REVISION:
            # A source with older disks reuses revision numbers, so the shard seems to show them already.
            await self._await_source_check(deadline_ms)
            self._raise_if_stopped()
        return shown

    def _raise_if_stopped(self) -> None:
        self._trust.raise_if_stopped()
        if self.following is not None and self.following.forgotten:
            raise NotReached(self.following.forgotten)

    def _start_source_check(self) -> None:
        """Look at the source after a silence, while it does the first write. The other shards are left out, so that a
        write does not depend on them."""
        now_ms = self._parts.clock.monotonic_ms()
        is_old = now_ms - self._looked_ms >= CHECK_AFTER_MS
        if is_old and (self._looking is None or self._looking.done()):
            self._looked_ms = now_ms
            self._looking = self._parts.spawn(f"{self._name} check", self._check_source())

    async def _await_source_check(self, deadline_ms: float) -> None:
        if self._looking is not None:
            left_ms = deadline_ms - self._parts.clock.monotonic_ms()
            await asyncio.wait((self._looking,), timeout=max(0.0, left_ms) / 1000)

    async def _check_source(self) -> None:
        """Find out whether the source still has what the shard has copied."""
        with suppress(*Failures):  # nothing is known then
            landed = await self.local.progress()
            copy = landed.progress.copy
            if copy != self._of.copy:
                return
            try:
                await check_source(self.source, landed.progress)
                if landed.witnesses:
                    await SourceLineage(self.source, self._keys, landed.witnesses).verify()
            except SourceDoubtful as failure:
                if copy == self._of.copy:
                    self._trust.stop(failure.message)

    async def _help(self) -> None:
        """Find out how far the shard is, as long as a caller waits."""
        pause_ms = HELP_AFTER_MS
        idle_ms = 0
        while self.reached.lowest_wanted or (self._only_helps and idle_ms < LINGER_MS):
            await asyncio.sleep(pause_ms / 1000)
            pause_ms = int(backoff(1, pause_ms, HELP_EVERY_MS_MAX))
            if not self.reached.lowest_wanted:
                idle_ms += pause_ms
                continue
            idle_ms = 0
            with suppress(*Failures):  # the next look is soon
                await self._poll_progress()
            stands_ms = self._parts.clock.monotonic_ms() - self.reached.moved_ms
            if self.reached.lowest_wanted and self.following is None and stands_ms >= STANDS_MS:
                self.follow()
                self._only_helps = True
        if self._only_helps:
            self.leave()

    async def _poll_progress(self) -> None:
        if self.following is None:
            self.reached.land(await self.local.progress())
        if self.reached.lowest_wanted and self.reached.is_whole:
            after = self.reached.covers
            answer = await self.source.changes(after, at_once=True, bytes_max=1)
            if not answer.changes:
                self.reached.cover(after, answer.upto)
