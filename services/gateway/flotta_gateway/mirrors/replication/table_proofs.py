"""Compares all shards of a mirror with its source. `table_trust.py` decides when, and what follows."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterable, Sequence
from math import gcd
from typing import Any, NamedTuple, TypeVar

from flotta_cluster.witnesses import shows_all
from flotta_proto.kvdb.coordinator_pb2 import MirrorOf

from flotta_gateway.core.mirror_failures import MirrorFailure, SourceChanging, SourceDoubtful
from flotta_gateway.mirrors.replication.local_shard import Landed, LocalShard
from flotta_gateway.mirrors.replication.shard_copier import MirrorContext
from flotta_gateway.mirrors.replication.source_checks import UNPROVEN, why_doubtful
from flotta_gateway.mirrors.replication.source_lineage import SourceLineage
from flotta_gateway.mirrors.replication.source_proofs import prove_rows, prove_takeover
from flotta_gateway.mirrors.replication.source_shard import FollowedShard, check_history, check_source
from flotta_gateway.mirrors.replication.table_plan import LocalMirror, guarded_from
from flotta_gateway.mirrors.replication.table_sources import SourceId

T = TypeVar("T")


class ShardPair(NamedTuple):
    """A shard of a mirror, and the one of the source that it follows."""

    local: LocalShard
    source: FollowedShard


class TableProofs:
    """The checks of a mirror's source. Each raises SourceDoubtful if that may lack rows of the mirror, and another
    MirrorFailure, RequestFailed or ServiceError if it cannot tell."""

    def __init__(self, parts: MirrorContext, mirror: LocalMirror) -> None:
        self._parts = parts
        self.mirror = mirror
        self.source_shards = mirror.num_shards  # as the source last listed them
        of = mirror.of
        self.pairs = [
            ShardPair(
                LocalShard(parts.dispatcher, mirror.table, index, parts.clock, of.first_copy),
                parts.source.shard(SourceId.of(of), mirror.name, (index, mirror.num_shards)),
            )
            for index in range(mirror.num_shards)
        ]

    async def check_witnesses(self) -> frozenset[int]:
        """Check that the source shows the witnesses of each shard. Returns the ids of its current terms."""
        try:
            return frozenset(await all_or_first_failure(map(self._check_witnesses, self.pairs)))
        except SourceChanging as failure:  # the shard that waits for this check may still have its keys
            raise MirrorFailure(failure.message) from failure

    async def prove_rows(self) -> None:
        """Check that the source once had the rows of each shard, including those without a witness."""
        if self.source_shards == self.mirror.num_shards:
            await all_or_first_failure(map(self._prove_rows, self.pairs))
        else:
            landed = await all_or_first_failure(self._progress(pair) for pair in self.pairs)
            await self.check_resharded(landed, self.source_shards)

    async def has_any_row(self) -> bool:
        """Whether the mirror or its source has one."""
        for local, source in self.pairs:
            if (await source.page(b"", 0)).rows or await local.newest_row() is not None:
                return True
        return False

    async def check_resharded(self, landed: Sequence[Landed], source_shards: int) -> None:
        """Check a source that has another number of shards by now. Splits and merges keep its revisions, but they erase
        the positions of the shards here."""
        mirror = self.mirror
        residues = [(index, source_shards) for index in range(source_shards)]
        sources = [self._parts.source.shard(SourceId.of(mirror.of), mirror.name, residue) for residue in residues]
        revisions = await asyncio.gather(*(source.revision() for source in sources))
        logs = await asyncio.gather(*(source.terms() for source in sources))
        shared = gcd(len(landed), source_shards)
        for index, shard in enumerate(landed):
            if not _needs_proof(mirror.of, shard):
                continue
            for other in range(index % shared, source_shards, shared):  # the shards that may have keys of this one
                if doubt := why_doubtful(shard.progress, revisions[other]):
                    raise SourceDoubtful(doubt)
                if not shows_all(logs[other], shard.witnesses):
                    raise SourceDoubtful(UNPROVEN)

    async def _check_witnesses(self, pair: ShardPair) -> int:
        landed = await self._progress(pair)
        if not _needs_proof(self.mirror.of, landed):
            return 0
        async with self._parts.throttle.there:
            if not landed.witnesses:
                await check_source(pair.source, landed.progress)
            return (await self._lineage(pair, landed).verify()).current_id

    async def _prove_rows(self, pair: ShardPair) -> None:
        landed = await self._progress(pair)
        of = self.mirror.of
        at = landed.progress
        if not _needs_proof(of, landed):
            return
        local, source = pair
        async with self._parts.throttle.there:
            await check_source(source, at)
            if source.swaps_logs and not await check_history(source, at):
                raise SourceDoubtful(UNPROVEN)  # its log is all that such a source can show
            has_begun = at.copy == of.copy and (at.whole or bool(at.key))
            if has_begun:
                await prove_rows(source, local, self._lineage(pair, landed), at, at.key)
            elif at.copy < guarded_from(of):
                await self._lineage(pair, landed).verify()
            elif of.copy == of.first_copy:
                await prove_takeover(source, local)
            else:
                await prove_rows(source, local, self._lineage(pair, landed), at)

    async def _progress(self, pair: ShardPair) -> Landed:
        async with self._parts.throttle.here:
            landed = await pair.local.progress()
        if landed.progress.copy > self.mirror.of.copy:
            raise MirrorFailure("this gateway does not know yet that a new copy was requested")
        return landed

    def _lineage(self, pair: ShardPair, landed: Landed) -> SourceLineage:
        return SourceLineage(pair.source, (pair.local.index, self.mirror.num_shards), landed.witnesses)


def _needs_proof(of: MirrorOf, landed: Landed) -> bool:
    """False for a shard whose rows are to be replaced in any case."""
    return landed.progress.copy >= min(guarded_from(of), of.copy)


async def all_or_first_failure(work: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Like `asyncio.gather`, but the first failure cancels the rest, which would compete with the next attempt."""
    tasks = [asyncio.create_task(coroutine) for coroutine in work]
    try:
        return await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
