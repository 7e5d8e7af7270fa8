"""The shards and their map. They split, merge and move by the real commands and snapshots, at any moment: only the
entries themselves keep that from harming a transaction."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import count
from typing import TYPE_CHECKING, Any

from flotta_cluster.hashing import shard_name
from flotta_cluster.shard_map import ShardMap
from flotta_consensus.api import Committed, Members, replica_id
from flotta_embedded.testing import SimEngine
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_replica.keys import prefix_end
from flotta_replica.machine import Machine
from flotta_replica.registry import raise_revisions
from flotta_sim.checkers import SafetyViolation
from flotta_storage.command_registry import new_registry
from flotta_storage.core import keys
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.resharding.open_merges import MergeSource, OpenMerge
from flotta_storage.core.resharding.open_splits import Child
from flotta_storage.deletion.expire_command import expire_payload
from flotta_storage.merge.merge_source import page_of, seal_payload, start_history_payload
from flotta_storage.merge.merge_target import copy_payload, merge_payload, start_merge_payload
from flotta_storage.replicas.holds import RESHAPING
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.split.split_commands import Split, SplitKind, prune_payload, split_payload

from tests.harness.storage.split_oracle import child_rows

if TYPE_CHECKING:
    from tests.simulation.worlds.commits.node import CommitNode
    from tests.simulation.worlds.commits.site import CommitSite

REGISTRY = new_registry()
VOTER = replica_id(1, 1)
TABLE_IDS = {"left": "g10001", "right": "g10002"}


@dataclass(slots=True, eq=False)
class PlacedShard:
    node: CommitNode
    replica: Replica
    table_id: str
    index: int


class ReshapedShards:
    """A table has `counts[table_id]` first shards, each of which splits in two and merges again."""

    def __init__(self, world: CommitSite, shard_counts: Sequence[int] = (1, 2, 2, 2)) -> None:
        self._world, self._rng = world, world.rng
        self._groups, self._versions = count(10), count(1)
        self.counts = {table_id: self._rng.choice(shard_counts) for table_id in TABLE_IDS.values()}
        self._table_ids = dict(TABLE_IDS)
        self.all: list[PlacedShard] = []
        for table_id, shard_count in self.counts.items():
            for index in range(shard_count):
                node = self._rng.choice(list(world.nodes.values()))
                self._create(node, table_id, index, shard_count, next(self._groups))

    def add_table(self, name: str, node: CommitNode, shard_count: int = 1) -> None:
        self._table_ids[name] = table_id = f"g{10_001 + len(self._table_ids)}"
        self.counts[table_id] = shard_count
        for index in range(shard_count):
            self._create(node, table_id, index, shard_count, next(self._groups))

    def add_spread_table(self, name: str) -> None:
        """With one shard on each node."""
        nodes = self._world.nodes.values()
        self._table_ids[name] = table_id = f"g{10_001 + len(self._table_ids)}"
        self.counts[table_id] = len(nodes)
        for index, node in enumerate(nodes):
            self._create(node, table_id, index, len(nodes), next(self._groups))

    def _create(
        self,
        node: CommitNode,
        table_id: str,
        index: int,
        shard_count: int,
        group: int,
        rows: Iterable[tuple[bytes, bytes]] = (),
        *,
        has_indexes: bool = False,
        **header: int,
    ) -> PlacedShard:
        name = shard_name(table_id, index)
        flags = {"has_timed_ids": True, "has_indexes": has_indexes}
        rows = [*rows, *new_shard_rows(name, table_id, index, shard_count, **flags)]
        machine = Machine.create(SimEngine(0), "shard", REGISTRY, members=Members((VOTER,)), rows=rows, **header)
        self.all.append(shard := PlacedShard(node, Replica(name, group, VOTER, machine), table_id, index))
        node.serve(shard.replica)
        return shard

    def next_map(self, dead: str = "") -> ShardMap:
        return ShardMap().with_state(self._next_state(dead))

    def _next_state(self, dead: str) -> pb.ClusterState:
        state = pb.ClusterState(map_version=next(self._versions), cluster_id="c")
        for number, name in enumerate(self._world.nodes, 1):
            state.nodes[name].CopyFrom(pb.NodeRecord(node_id=name, address=name, detail={"node_num": number}))
            state.nodes[name].status = pb.DEAD if name == dead else pb.ALIVE
        for name, table_id in self._table_ids.items():
            state.tables.add(table_id=table_id, name=name, num_shards=self.counts[table_id], replication_factor=1)
        for shard in self.all:
            record, node, own = state.shards[shard.replica.shard_id], shard.node.name, shard.replica.state()
            record.MergeFrom(pb.ShardRecord(shard_id=own.shard_id, epoch=own.epoch, leader=node, replicas=[node]))
            record.detail.MergeFrom(pb.ShardDetail(group_id=shard.replica.group, table=shard.table_id))
            record.detail.shard_index, record.detail.shard_count = shard.index, own.shard_count
        return state

    async def wait_until_drained(self) -> None:
        """Return once no part or decision is left."""
        while not all(shard.replica.ledger().is_drained for shard in self.all):  # noqa: ASYNC110 - no event signals it
            await asyncio.sleep(0.05)
        for shard in self.all:
            for prefix in (keys.LOCK_PREFIX, keys.RANGE_LOCK_PREFIX, keys.PENDING_ENTRY_PREFIX):
                if rows := list(shard.replica.machine.view().scan(prefix, prefix_end(prefix))):
                    raise SafetyViolation(f"{shard.replica.shard_id} has locks without a part: {rows}")

    async def reshape(self, first: PlacedShard, every_s: float) -> None:
        """Until the faults stop."""
        child, rng = None, self._rng
        while self._world.delays.has_faults:
            await asyncio.sleep(rng.random() * 2 * every_s)
            if rng.random() < 0.25:
                self._move(rng.choice((first, child or first)))
            elif child is None:
                child = await self._split(first)
            else:
                await self._merge(child, first)
                child = None

    async def sweep(self) -> None:
        while self._world.delays.has_faults:
            await asyncio.sleep(self._rng.random() * 0.03)
            shard = self._rng.choice(self.all)
            payload = expire_payload(self._world.wall_ms(), careful=True)
            shard.node.logs.propose_many_with(shard.replica.group, [payload], lambda _: None, 1_000)

    async def _log(self, shard: PlacedShard, payload: bytes) -> Any:
        outcome = await shard.node.logs.propose(shard.replica.group, payload, 60_000)
        if not isinstance(outcome, Committed):
            raise RuntimeError(f"{shard.replica.shard_id} has lost an entry: {outcome}")
        return outcome.result

    async def _drain(self, shard: PlacedShard) -> None:
        shard.node.replicas.hold(shard.replica, RESHAPING, self._world.monotonic_ms())
        await asyncio.sleep(self._rng.random() * 0.02)

    def _note(self, shard: PlacedShard, what: str) -> None:
        self._world.transcript.note(shard.replica.shard_id, what)
        self._world.transcript.count(f"shards_{what}")

    async def _split(self, parent: PlacedShard) -> PlacedShard:
        table_id, before = parent.table_id, self.counts[parent.table_id]
        index, group = parent.index + before, next(self._groups)
        split = Split(2 * before, 1, (VOTER,), (Child(shard_name(table_id, index), group, index, 1),))
        while await self._log(parent, split_payload(self._world.wall_ms(), split)) is not SplitKind.SPLIT:
            await self._drain(parent)
        parent.replica.holds.end(RESHAPING)
        self._note(parent, "split")
        opened = parent.replica.open_split()
        rows = child_rows(parent.replica.machine.view(), table_id, opened)[index]
        has_indexes = parent.replica.state().has_indexes
        if has_indexes:
            rows[keys.INDEXES_KEY] = parent.replica.indexes().row_for_children()
        header = {"revision_base": opened.revision, "group_time_ms": opened.group_time_ms}
        child = self._create(
            parent.node, table_id, index, 2 * before, group, rows.items(), has_indexes=has_indexes, **header
        )
        self._world.publish(self.next_map())
        while parent.replica.open_split() is not None:
            await self._log(parent, prune_payload(0, release=True))
        return child

    async def _merge(self, source: PlacedShard, target: PlacedShard) -> None:
        wall_ms, replica = self._world.wall_ms, source.replica
        wanted = MergeSource(replica.shard_id, replica.group, source.index)
        await self._log(source, start_history_payload(wall_ms()))
        await self._log(target, start_merge_payload(wall_ms(), OpenMerge(1, self.counts[target.table_id], (wanted,))))
        while not (copied := target.replica.open_merge().sources[0]).whole:
            page = page_of(replica.machine.view(), copied.phase, copied.cursor, copied.token)
            await self._log(target, copy_payload(wall_ms(), 1, copied, page))
            if not page.more and self._rng.random() < 0.5 and not await self._log(source, seal_payload(wall_ms())):
                await self._drain(source)
        if (gap := copied.revision - target.replica.applied_revision()) >= 0:
            await self._log(target, raise_revisions(gap + 1))
        await self._log(target, merge_payload(wall_ms(), 1))
        self._note(source, "merged")
        self.all.remove(source)
        source.node.replicas.remove(replica.group)
        self._world.publish(self.next_map())

    def _move(self, shard: PlacedShard) -> None:
        """Like a fail-over to a replica that has got a snapshot: holds, waiting requests and open proposals end."""
        old, machine = shard.replica, Machine.create_empty(SimEngine(0), "shard", REGISTRY)
        shard.node.replicas.remove(old.group)
        shard.node = self._rng.choice(list(self._world.nodes.values()))
        shard.replica = Replica(old.shard_id, old.group, VOTER, machine)
        shard.node.serve(shard.replica)
        snapshot, sink = old.machine.snapshot(), machine.restore()
        for chunk in snapshot.chunks(1 << 20):
            sink.write(chunk)
        snapshot.close()
        sink.commit(old.machine.applied_index(), 1, Members((VOTER,)))
        self._note(shard, "moved")
        self._world.publish(self.next_map())
