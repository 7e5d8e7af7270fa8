"""Hints of the shard map for requests: which node to ask instead, and the rule of their table."""

from __future__ import annotations

from collections.abc import Mapping

from flotta_cluster.hashing import table_of
from flotta_consensus.api import Members, node_of
from flotta_runtime.process.disk_account import DiskAccount

from flotta_storage.cluster.map_model import MapModel
from flotta_storage.core.limits import TableRule
from flotta_storage.core.logged_rule import LoggedRule


class Hints:
    """Looks up in the shard map which node to ask instead, and the rule of a table.

    An address is empty if it is not known, or would be that of this node.
    """

    def __init__(self, model: MapModel, node_id: str, account: DiskAccount | None = None) -> None:
        self._account = account or DiskAccount()
        self._model = model
        self._node_id = node_id

    @property
    def rules(self) -> Mapping[str, TableRule]:
        """The rules for tables, by table id. Most tables have no rule."""
        return self._model.rules

    def rule_of(self, table_id: str, logged: LoggedRule) -> TableRule | None:
        """The rule for a shard of the table, with the restrictions in its log if those are newer than the map."""
        model = self._model
        rule = model.rules.get(table_id)
        if not logged.restrictions or logged.map_version <= model.rules_known_version:
            return rule
        return logged.applied_to(rule or TableRule(model.table_name(table_id)))

    def may_miss_rules(self, now_ms: int) -> bool:
        """Whether the coordinators may have changed a rule without waiting for this node."""
        return now_ms >= self._model.awaited_until_ms

    def lack_of_space(self, job: str, shard_id: str) -> str:
        """Why a copy into this shard must wait; empty if all its replicas have disk space."""
        return self._account.obstacle(f"{job} of {shard_id}", self._model.nodes_of(shard_id))

    @property
    def has_full_nodes(self) -> bool:
        return bool(self._account.full_nodes)

    def full_quorum(self, shard_id: str, members: Members, *, needs_full_voter: bool) -> str:
        """Why the shard must refuse puts; empty if a quorum of its voters has disk space. `needs_full_voter`: the Raft
        host has no such quorum, for example because a voter with space is down."""
        shortages = self._account.full_nodes
        names = self._model.view.numbers
        for voters in (members.voters, members.outgoing):
            full = sorted(name for voter in voters if (name := names.get(node_of(voter), "")) in shortages)
            if full and (needs_full_voter or 2 * len(full) >= len(voters)):
                return (
                    f"the disk is nearly full on {', '.join(full)}: deletes are accepted, puts are refused until a "
                    f"majority of the replicas of {shard_id} is up and has space; {full[0]} {shortages[full[0]]}"
                )
        return ""

    def stall(self, shard_id: str, voter: int) -> str:
        """Why a shard cannot commit, if it needs this voter, which has no space for its snapshot."""
        name = self._model.view.numbers.get(node_of(voter), "a node")
        return (
            f"{shard_id} has no quorum: the disk of {name} is too full for its replica to catch up; "
            "free space there, or start the nodes that are down (see `flotta status`)"
        )

    def shard_of(self, group: int) -> str:
        shard = self._model.view.shards.get(group)
        return "" if shard is None else shard.shard_id

    def is_sealing(self, group: int) -> bool:
        shard = self._model.view.shards.get(group)
        return shard is not None and shard.sealing

    def leader(self, shard_id: str, leader_replica: int) -> str:
        """The address of the leader: the one that Raft names, or else the one on the map. `leader_replica` 0: Raft
        knows none."""
        if leader_replica:
            node_id = self._model.view.numbers.get(node_of(leader_replica), "")
        else:
            shard = self._model.shard(shard_id)
            node_id = shard.leader if shard is not None else ""
        return self._model.address(node_id) if node_id != self._node_id else ""

    def home(self, shard_id: str, key: bytes) -> str:
        """The shard to ask for a key: the child that has it, until all voters of the child have been heard from, or the
        target that the shard was merged into. Otherwise the shard itself."""
        home = self._model.home_of(key, table_of(shard_id))
        shard = self._model.shard(shard_id)
        child = self._model.shard(home)
        if child is None or not key:
            return shard_id
        return home if child.parent == shard_id or shard is None else shard_id

    def new_node(self, shard_id: str) -> str:
        """The address of a node that should have the shard: its leader, or else any member."""
        shard = self._model.shard(shard_id)
        if shard is None:
            return ""
        for node_id in (shard.leader, *shard.members.values()):
            if node_id and node_id != self._node_id and self._model.address(node_id):
                return self._model.address(node_id)
        return ""
