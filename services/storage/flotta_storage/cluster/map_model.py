"""The shard map as a storage node uses it: makes a `MapView` of each new map.

Values are replaced, never changed, so a view stays as it was when it was handed out.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.shard_map import ShardMap
from flotta_consensus.tasks import wait_for_event
from flotta_proto.kvdb import coordinator_pb2 as pb

from flotta_storage.core.limits import TableRule
from flotta_storage.core.replica_decisions import EMPTY_MAP, MappedShard, MapView, RecoverySurvivor


class MapModel:
    """The newest map that this node has seen. `cluster_id`: maps of all other clusters are refused; empty: the first
    full state decides."""

    def __init__(self, cluster_id: str = "") -> None:
        self.map = ShardMap(cluster_id=cluster_id)
        self._shards: dict[str, MappedShard] = {}
        self._children: Mapping[str, list[MappedShard]] = {}
        self._sources: Mapping[str, list[MappedShard]] = {}
        self.preparing: Mapping[int, MappedShard] = {}  # shards that are to copy the rows of their children, by group
        self.connected_until_ms = 0  # until this monotonic time, the last heartbeat shows that coordinators respond
        # Until this time of the Raft host, the coordinators finish no change of the rules without this node.
        self.awaited_until_ms = math.inf  # `RuleLog` limits it
        self.view = EMPTY_MAP
        self._known = asyncio.Event()
        self.rules: Mapping[str, TableRule] = {}  # by table id; most tables have none
        self.rules_version = 0  # version of the map that the rules are from
        self.changed: frozenset[int] = frozenset()  # groups of the shards that came with the newest map

    def join(self, cluster_id: str) -> None:
        """Refuse the maps of all other clusters from now on."""
        self.map = replace(self.map, cluster_id=cluster_id)

    @property
    def version(self) -> int:
        return self.map.version

    @property
    def rules_known_version(self) -> int:
        """The newest version of the map at which `rules` are known to hold. After a restart there may be no map yet."""
        return max(self.map.version, self.rules_version)

    async def known(self, timeout_ms: int) -> bool:
        await wait_for_event(self._known, timeout_ms / 1000)
        return self._known.is_set()

    def shard(self, shard_id: str) -> MappedShard | None:
        return self._shards.get(shard_id)

    def nodes_of(self, shard_id: str) -> Iterable[str]:
        shard = self._shards.get(shard_id)
        return () if shard is None else (*shard.members.values(), *shard.targets.values())

    def table_name(self, table_id: str) -> str:
        """The name of a table; its id if the table is gone."""
        record = self.map.tables.get(table_id)
        return record.name if record is not None else table_id

    def options(self, table_id: str) -> pb.TableOptions:
        return _options(self.map, table_id) or pb.TableOptions()

    def may_grow(self, table_id: str) -> bool:
        """Whether the table has the option `grow`."""
        return self.options(table_id).grow

    def home_of(self, key: bytes, table_id: str = DEFAULT_TABLE) -> str:
        """The shard of a key; empty if there is none."""
        table = self.map.table_by_id(table_id)
        route = table.route_of(key) if table is not None else None
        return route.shard_id if route is not None else ""

    def parents(self) -> Collection[str]:
        return self._children.keys()

    def children(self, shard_id: str) -> Sequence[MappedShard]:
        """The children of this shard, until each of their voters has been heard from."""
        return self._children.get(shard_id, ())

    @property
    def is_reshaping(self) -> bool:
        return bool(self._children or self._sources)

    def sources(self, shard_id: str) -> Sequence[MappedShard]:
        """The sources of this shard's merge, by `shard_index`."""
        return self._sources.get(shard_id, ())

    def address(self, node_id: str) -> str:
        """host:port of a node; empty if it is not known."""
        return self.view.nodes.get(node_id, "")

    def address_of_number(self, node_num: int) -> str:
        return self.address(self.view.numbers.get(node_num, ""))

    def is_dead(self, node_id: str) -> bool:
        record = self.map.nodes.get(node_id)
        return record is None or record.status == pb.DEAD

    def is_abandoned(self, node_num: int) -> bool:
        """Whether the node is DEAD and an operator drains it, so that nothing waits for its return."""
        record = self.map.nodes.get(self.view.numbers.get(node_num, ""))
        return record is not None and record.status == pb.DEAD and record.detail.draining

    def serves_elsewhere(self, group: int) -> bool:
        """Whether a child has had a leader, and none of its nodes is missed. It then needs no further replica."""
        shard = self.view.shards.get(group)
        if shard is None or shard.awaited:
            return False
        records = map(self.map.nodes.get, shard.members.values())
        return all(record is not None and record.status == pb.ALIVE for record in records)

    def present(self, node_nums: Iterable[int]) -> tuple[int, ...]:
        """The nodes that are on the map; all of them while there is no map. The address of a removed node may
        belong to another process by now."""
        return tuple(number for number in node_nums if not self.version or self.address_of_number(number))

    def take(self, following: ShardMap, delta: pb.ShardMapDelta | None = None) -> None:
        """Take a newer map, whose cluster and version were checked when it was made (`ShardMap`). `delta`: the changes
        since the last one; None: anything may have changed."""
        if delta is not None:
            self._take_changes(following, delta)
            return
        self._shards = {name: shard_view(record) for name, record in following.shards.items()}
        by_group = {shard.group: shard for shard in self._shards.values() if shard.group}
        self._find_reshaped()
        self._take_rules(following, _rules(following, [DEFAULT_TABLE, *following.tables]))
        self._set_map(following, by_group, frozenset(by_group))

    def _take_changes(self, following: ShardMap, delta: pb.ShardMapDelta) -> None:
        """Only changed shards are converted, because there may be thousands of others."""
        changed = [shard_view(shard) for shard in delta.shards]
        shards = dict(self._shards)
        by_group = dict(self.view.shards)
        for name in delta.removed_shards:
            gone = shards.pop(name, None)
            if gone is not None:
                by_group.pop(gone.group, None)
        for shard in changed:
            before = shards.get(shard.shard_id)
            if before is not None and before.group != shard.group:  # merged away, and recreated by a later split
                by_group.pop(before.group, None)
            shards[shard.shard_id] = shard
        by_group.update((shard.group, shard) for shard in changed if shard.group)
        self._shards = shards
        if (
            self.is_reshaping
            or self.preparing
            or any(changed_shard.parent or changed_shard.into or changed_shard.splits_to for changed_shard in changed)
        ):
            self._find_reshaped()
        touched = {DEFAULT_TABLE, *delta.removed_tables, *(table.table_id for table in delta.tables)}
        if self.map.version < self.rules_version:  # the rules are from before a restart
            touched.update(following.tables)
        left = {table_id: rule for table_id, rule in self.rules.items() if table_id not in touched}
        self._take_rules(following, {**left, **_rules(following, touched)})
        self._set_map(following, by_group, frozenset(shard.group for shard in changed))

    def _find_reshaped(self) -> None:
        children: dict[str, list[MappedShard]] = {}
        sources: dict[str, list[MappedShard]] = {}
        reshaped = [shard for shard in self._shards.values() if shard.parent or shard.into]  # few, or none
        for shard in sorted(reshaped, key=lambda changed_shard: changed_shard.shard_index):
            if shard.parent:
                children.setdefault(shard.parent, []).append(shard)
            if shard.into:
                sources.setdefault(shard.into, []).append(shard)
        self._children = children
        self._sources = sources
        self.preparing = {shard.group: shard for shard in self._shards.values() if shard.splits_to}

    def _take_rules(self, following: ShardMap, rules: dict[str, TableRule]) -> None:
        if rules != self.rules and following.version >= self.rules_version:  # those from before a restart may be newer
            self.rules = rules
            self.rules_version = following.version

    def _set_map(self, following: ShardMap, shards: Mapping[int, MappedShard], changed: frozenset[int]) -> None:
        self.map = following
        self.changed = changed
        self._known.set()
        # The address of a node that was only registered must not get the internal token.
        nodes = {node_id: record for node_id, record in following.nodes.items() if record.detail.node_num}
        numbers = {record.detail.node_num: node_id for node_id, record in nodes.items()}
        self.view = MapView(
            cluster_id=following.cluster_id,
            version=following.version,
            shards=shards,
            nodes={node_id: record.address for node_id, record in nodes.items()},
            numbers=numbers,
            dropped=tuple((groups.first, groups.last) for groups in following.dropped),
        )


def _rules(shard_map: ShardMap, table_ids: Iterable[str]) -> dict[str, TableRule]:
    """The rules of these tables, by table id. Most tables have none. The rules of a table that is being dropped hold
    until its shards are sealed."""
    rules = {}
    for table_id in table_ids:
        record = shard_map.tables.get(table_id)
        name = record.name if record is not None else DEFAULT_TABLE
        if (options := _options(shard_map, table_id)) is not None:
            rules[table_id] = TableRule(
                *(name, options.read_only, options.value_bytes_max, options.closed, options.restoring),
                mirror_copy=options.mirror.copy,
                mirror_stopped=options.mirror.rolled_back,
                moved=bool(options.moved_to),
                is_kept=options.HasField("kept"),
                default_ttl_ms=options.default_ttl_ms,
            )
    return rules


def _options(shard_map: ShardMap, table_id: str) -> pb.TableOptions | None:
    record = shard_map.tables.get(table_id)
    if record is not None and record.HasField("options"):
        return record.options
    return shard_map.options if table_id == DEFAULT_TABLE else None


def _replicas(refs: Iterable[pb.ReplicaRef]) -> Mapping[int, str]:
    return {ref.replica_id: ref.node_id for ref in refs}


def shard_view(record: pb.ShardRecord) -> MappedShard:
    detail = record.detail
    heir = record.detail.heir
    survivor = RecoverySurvivor(heir.node_id, heir.replica_id, heir.from_replica, heir.term_min, heir.epoch_min)
    return MappedShard(
        shard_id=record.shard_id,
        group=detail.group_id,
        creating=detail.phase == pb.ShardDetail.CREATING,
        awaited=detail.phase == pb.ShardDetail.AWAITED,
        parent=detail.parent,
        sequence=detail.sequence,
        shard_index=detail.shard_index,
        shard_count=detail.shard_count,
        table=detail.table,
        revision_base=detail.revision_base,
        epoch=record.epoch,
        leader=record.leader,
        target_leader=detail.target_leader,
        first_voters=_replicas(detail.birth),
        members=_replicas(detail.members),
        targets=_replicas(detail.targets),
        replica_floor=detail.replica_floor,
        survivor=survivor if detail.HasField("heir") else None,
        first_shard_count=detail.birth_shard_count,
        into=detail.into,
        order=detail.order,
        sealing=detail.sealing,
        merged=frozenset(detail.absorbed),
        splits_to=detail.splits_to,
        first_child_group=detail.first_child_group,
    )
