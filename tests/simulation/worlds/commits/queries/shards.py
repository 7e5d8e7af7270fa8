"""Shards whose tables have indexes, which are dropped and built again by the real commands."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from itertools import count
from typing import TYPE_CHECKING

from flotta_cluster.indexes.definitions import SECOND_EXTRACTION
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_storage.core.index_catalog import IndexPhase, IndexSpec
from flotta_storage.indexes.build_commands import build_payload, define_payload
from flotta_storage.replicas.stamps import NO_STAMP

from tests.simulation.worlds.commits.queries.model import BY_GUEST, BY_ROOM, BY_TAG
from tests.simulation.worlds.commits.shards import TABLE_IDS, PlacedShard, ReshapedShards

if TYPE_CHECKING:
    from tests.simulation.worlds.commits.site import CommitSite

_DAY = pb.IndexField(path="day", type=pb.IndexField.INT)
FIELDS = {
    BY_ROOM: (pb.IndexField(path="room", type=pb.IndexField.STR), _DAY),
    BY_TAG: (pb.IndexField(path="$tag", type=pb.IndexField.STR), _DAY),
    BY_GUEST: (pb.IndexField(path="guests", type=pb.IndexField.STR, is_list=True),),
}
BUILD_STEP_ROWS = 2


class IndexedShards(ReshapedShards):
    """A table's indexes do not change while one of its shards splits or merges."""

    def __init__(self, site: CommitSite, shard_counts: Sequence[int]) -> None:
        super().__init__(site, shard_counts)
        self._indexes = defaultdict[str, dict[str, pb.IndexDefinition]](dict)  # by table id and name
        self._index_ids = count(1)
        self._changing = defaultdict[str, asyncio.Lock](asyncio.Lock)  # by table id

    def _next_state(self, dead: str) -> pb.ClusterState:
        state = super()._next_state(dead)
        for table in state.tables:
            table.options.indexes.extend(self._indexes[table.table_id].values())
        return state

    async def create_indexes(self, table: str) -> None:
        await self._build(self._table_ids[table], list(FIELDS))

    async def rebuild(self, every_s: float) -> None:
        """Until the faults stop."""
        while self._world.delays.has_faults:
            await asyncio.sleep(self._rng.random() * 2 * every_s)
            table_id = self._rng.choice(list(TABLE_IDS.values()))
            async with self._changing[table_id]:
                del self._indexes[table_id][BY_ROOM]
                await self._define(table_id)
                await asyncio.sleep(self._rng.random() * every_s / 2)
                await self._build(table_id, [BY_ROOM])
            self._world.transcript.count("indexes_rebuilt")

    async def _build(self, table_id: str, names: Sequence[str]) -> None:
        indexes = self._indexes[table_id]
        for name in names:
            number = next(self._index_ids)
            indexes[name] = pb.IndexDefinition(id=number, name=name, fields=FIELDS[name], extraction=SECOND_EXTRACTION)
        await self._define(table_id)
        await asyncio.gather(*map(self._fill, self._shards_of(table_id)))
        for name in names:
            indexes[name].ready = True
        self._world.publish(self.next_map())

    async def _define(self, table_id: str) -> None:
        following = self.next_map()
        self._world.publish(following)
        self._world.transcript.note(table_id, f"has the indexes {list(self._indexes[table_id])}")
        specs = [IndexSpec.of(index, has_tags=True) for index in self._indexes[table_id].values()]
        payload = define_payload(following.version, specs)
        await asyncio.gather(*(self._log(shard, payload) for shard in self._shards_of(table_id)))

    async def _fill(self, shard: PlacedShard) -> None:
        while unbuilt := [index for index in shard.replica.indexes().indexes if index.phase is not IndexPhase.READY]:
            await self._log(shard, build_payload(NO_STAMP, unbuilt[0].spec.id, BUILD_STEP_ROWS))

    def _shards_of(self, table_id: str) -> list[PlacedShard]:
        return [shard for shard in self.all if shard.table_id == table_id]

    async def _split(self, parent: PlacedShard) -> PlacedShard:
        async with self._changing[parent.table_id]:
            return await super()._split(parent)

    async def _merge(self, source: PlacedShard, target: PlacedShard) -> None:
        async with self._changing[source.table_id]:
            await super()._merge(source, target)

    def _move(self, shard: PlacedShard) -> None:
        """A move would lose the open proposals of a build."""
        if not self._changing[shard.table_id].locked():
            super()._move(shard)
