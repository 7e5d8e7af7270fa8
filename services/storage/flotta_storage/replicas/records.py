"""The durable records of a node about its replicas: the `LocalState` from which decisions are made.

The records have a space of their own in the engine, with a row for each fact. Invariants: each change is durable when
its method returns. So a record is durable before its replica is made, and is removed only after the replica is
permanently gone. Tombstones stay forever.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from flotta_replica.api import Engine
from flotta_replica.codec import decode_value, encode_value
from flotta_runtime.errors import OperatorError

from flotta_storage.core.limits import TableRule
from flotta_storage.core.replica_decisions import LocalReplica, LocalState, Origin

SPACE = "node"

_FORMAT = 1
_ABOUT = b"about"
_ADDRESSES = b"addresses"
_RULES = b"rules"
_MIRRORS = b"mirrors"
_MOVED = b"moved"
_STOPPED = b"stopped"
_DEFAULT_TTLS = b"default-ttls"
_REPLICA = b"replica/"
_TOMBSTONE = b"tombstone/"


class RecordsError(OperatorError):
    """The records are missing, of another node, or in a format that this release does not know."""


class NodeRecords:
    """The records that a node keeps about itself. Not thread-safe; `state` is frozen, and may be handed anywhere."""

    def __init__(self, engine: Engine, state: LocalState) -> None:
        self._engine = engine
        self.state = state
        self.begun = _begun(state, state.replicas)  # groups whose replica is recorded, and not made yet

    @classmethod
    def open(cls, engine: Engine, *, node_id: str, node_num: int, cluster_id: str, formed: bool) -> NodeRecords:
        """Read the records, or begin them. `formed`: the directory has held replicas, so there must be records."""
        if SPACE not in engine.spaces():
            if formed:
                raise RecordsError(
                    f"node {node_id} held replicas, but its record of them is gone; restore the data directory, or "
                    "remove the node and add it again with an empty one"
                )
            engine.create(SPACE)
        state = LocalState(node_id, node_num, cluster_id)
        about = engine.view(SPACE).get(_ABOUT)
        if about is None:
            records = cls(engine, state)
            records._write(state, [])
            return records
        stored = _read(engine, decode_value(about))
        if (stored.node_id, stored.node_num, stored.cluster_id) != (node_id, node_num, cluster_id):
            raise RecordsError(
                f"the records are of node {stored.node_id} number {stored.node_num} of cluster {stored.cluster_id}, "
                f"not of node {node_id} number {node_num} of cluster {cluster_id}"
            )
        return cls(engine, stored)

    def record_creation(self, replicas: Sequence[LocalReplica], map_version: int) -> None:
        """Record replicas that are about to be made, and the map that asked for them (0: no map did)."""
        if not replicas:
            return
        kept = {**self.state.replicas, **{replica.group: replica for replica in replicas}}
        version = max(self.state.acted_version, map_version)
        self._write(replace(self.state, replicas=kept, acted_version=version), [r.group for r in replicas])

    def mark_made(self, groups: Sequence[int]) -> None:
        """The Raft host holds these replicas durably."""
        made = {group: replace(self.state.replicas[group], made=True) for group in groups}
        self._write(replace(self.state, replicas={**self.state.replicas, **made}), groups)

    def record_recovery(self, group: int, new_id: int, map_version: int) -> None:
        """The replica is the survivor of an unsafe recovery, and is about to get the id `new_id`."""
        kept = {**self.state.replicas, group: replace(self.state.replicas[group], survivor=new_id)}
        version = max(self.state.acted_version, map_version)
        self._write(replace(self.state, replicas=kept, acted_version=version), [group])

    def mark_recovered(self, group: int) -> None:
        """The replica has its new id, and the earlier one is never used again."""
        before = self.state.replicas[group]
        kept = {**self.state.replicas, group: replace(before, replica=before.survivor, survivor=0)}
        tombstones = self.state.tombstones | {before.replica}
        self._write(replace(self.state, replicas=kept, tombstones=tombstones), [group])

    def mark_removed(self, group: int, map_version: int = 0) -> None:
        """The replica is permanently removed. `map_version`: of the map that said so; 0: none did."""
        left = {number: replica for number, replica in self.state.replicas.items() if number != group}
        tombstones = self.state.tombstones | {self.state.replicas[group].replica}
        version = max(self.state.acted_version, map_version)
        self._write(replace(self.state, replicas=left, tombstones=tombstones, acted_version=version), [group])

    def addresses(self) -> dict[int, str]:
        """The last known host:port of each node, by its number."""
        row = self._engine.view(SPACE).get(_ADDRESSES)
        return {} if row is None else dict(decode_value(row))

    def remember_addresses(self, addresses: Mapping[int, str]) -> None:
        """Keep addresses, so that peers are found after a restart even while no coordinator answers."""
        row = encode_value(dict(addresses))
        if row != self._engine.view(SPACE).get(_ADDRESSES):
            self._engine.write(SPACE, [(_ADDRESSES, row)], [])
            self._engine.flush(SPACE)

    def rules(self) -> tuple[dict[str, TableRule], int]:
        """The last known rules of tables, by table id, and the version of the map that they are from.
        Records of release 0.2.0 lack `closed` and `restoring`, which are then False."""
        row, *later_rows = self._engine.view(SPACE).multi_get([_RULES, _MIRRORS, _MOVED, _STOPPED, _DEFAULT_TTLS])
        if row is None:
            return {}, 0
        version, rules = decode_value(row)
        copies, moved, stopped, ttls = (_later_rules(later_row, version) for later_row in later_rows)
        table_rules = {
            name: replace(
                TableRule(*rule),
                mirror_copy=copies.get(name, 0),
                moved=name in moved,
                mirror_stopped=name in stopped,
                default_ttl_ms=ttls.get(name, 0),
            )
            for name, rule in rules.items()
        }
        return table_rules, version

    def remember_rules(self, rules: Mapping[str, TableRule], map_version: int) -> None:
        """Keep rules, so that tables stay read-only or closed after a restart, even while no coordinator answers."""
        if rules != self.rules()[0]:
            # Release 0.2.0 does not start with more than these five values. Later ones have rows of their own.
            encoded_rules = {
                table_id: [rule.name, rule.read_only, rule.value_bytes_max, rule.closed, rule.restoring]
                for table_id, rule in rules.items()
            }
            copies = {table_id: rule.mirror_copy for table_id, rule in rules.items() if rule.mirror_copy}
            moved = [table_id for table_id, rule in rules.items() if rule.moved]
            stopped = [table_id for table_id, rule in rules.items() if rule.mirror_stopped]
            ttls = {table_id: rule.default_ttl_ms for table_id, rule in rules.items() if rule.default_ttl_ms}
            later = {_MIRRORS: copies, _MOVED: moved, _STOPPED: stopped, _DEFAULT_TTLS: ttls}
            puts = [(_RULES, encode_value([map_version, encoded_rules]))]
            puts += [(key, encode_value([map_version, value])) for key, value in later.items() if value]
            self._engine.write(SPACE, puts, [key for key, value in later.items() if not value])
            self._engine.flush(SPACE)

    def _write(self, state: LocalState, groups: Sequence[int]) -> None:
        puts = [(_ABOUT, encode_value([_FORMAT, state.node_id, state.node_num, state.cluster_id, state.acted_version]))]
        deletes = []
        for group in groups:
            replica = state.replicas.get(group)
            if replica is None:
                deletes.append(_number(_REPLICA, group))
            else:
                puts.append((_number(_REPLICA, group), _encode(replica)))
        puts += [(_number(_TOMBSTONE, dead), b"") for dead in sorted(state.tombstones - self.state.tombstones)]
        self._engine.write(SPACE, puts, deletes)
        self._engine.flush(SPACE)
        self.state = state
        self.begun = self.begun.difference(groups).union(_begun(state, groups))


def _later_rules(row: bytes | None, map_version: int) -> Any:
    """The value of a row that adds to the rules; empty if an earlier release has written the rules since."""
    if row is None:
        return {}
    version, value = decode_value(row)
    return value if version == map_version else {}


def _begun(state: LocalState, groups: Iterable[int]) -> frozenset[int]:
    return frozenset(group for group in groups if group in state.replicas and not state.replicas[group].made)


def _number(prefix: bytes, number: int) -> bytes:
    return prefix + number.to_bytes(8, "big")


def _encode(replica: LocalReplica) -> bytes:
    return encode_value(
        [
            replica.group,
            replica.replica,
            replica.shard_id,
            replica.origin.value,
            replica.voters,
            replica.table,
            replica.shard_index,
            replica.shard_count,
            replica.revision_base,
            replica.made,
            replica.parent,
            replica.survivor,
        ]
    )


def _decode(row: bytes) -> LocalReplica:
    group, replica, shard_id, origin, voters, table, index, count, base, made, *later = decode_value(row)
    parent, survivor = (*later, 0, 0)[:2]  # records of earlier releases lack them
    return LocalReplica(
        group, replica, shard_id, Origin(origin), tuple(voters), table, index, count, base, made, parent, survivor
    )


def _read(engine: Engine, about: Any) -> LocalState:
    if not isinstance(about, list) or about[0] != _FORMAT:
        raise RecordsError(f"the node's records have a format this version does not know (it knows {_FORMAT})")
    view = engine.view(SPACE)
    replicas = [_decode(row) for _, row in view.scan(_REPLICA, _REPLICA + b"\xff" * 9)]
    dead = [int.from_bytes(key[len(_TOMBSTONE) :], "big") for key, _ in view.scan(_TOMBSTONE, _TOMBSTONE + b"\xff" * 9)]
    _, node_id, node_num, cluster_id, acted = about
    by_group = {replica.group: replica for replica in replicas}
    return LocalState(node_id, node_num, cluster_id, acted, by_group, frozenset(dead))
