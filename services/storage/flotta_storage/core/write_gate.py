"""The write gate of a shard: the one decision on which writes it takes now, in Python and in its lane. Pure.

Invariants:
- A lane takes only what Python would log at once, and with the same bytes.
- An open lane is a copy of the gate. The Raft host drops it by itself at a new term, and at a log entry that may change
  the shard. Code that tightens any other fact must call `ReplicaTable.gate_changed`.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.features import Feature
from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from flotta_consensus.api import RoleChange
from flotta_proto.flotta.txn_pb2 import Txn

from flotta_storage.core.index_catalog import IndexSpec
from flotta_storage.core.limits import Limits, Refusal, TableRule

_NO_RULE: Final = TableRule("")
_STEP_FEATURES: Final = {
    "restore": Feature.CREATION_TIMES,
    "bounded_add": Feature.BOUNDED_ADDS,
    "put_until": Feature.EXPIRY_TIMES,
    "touch_until": Feature.EXPIRY_TIMES,
}
"""The steps that `kv.txn@3` has added. Their features have the same level."""
_NO_TAGS: Final = Refusal("table", "table must have tags to hold queues")
_UNIQUE_INDEX: Final = Refusal(
    "table",
    "a table with a unique index cannot hold queues: drop the index",
    unmet=True,
    info=ErrorInfo(ErrorReason.INDEX_CONFLICT),
)


@dataclass(slots=True, kw_only=True)
class GateFacts:
    """The facts about a shard from which its write gate is derived."""

    role: RoleChange | None
    rule: TableRule | None
    may_lack_rule: bool  # a newer one may be in entries of earlier terms that are not applied (`logged_rule.py`)
    node_limits: Limits
    disk_shortage: str  # why this node, or a majority of the voters, has no space; empty if they have
    level: int  # the release level that all replicas know
    has_tags: bool
    has_unique_index: bool
    strict_indexes: tuple[IndexSpec, ...]
    is_corrupt: bool  # conditional writes need a check (`requests/lost_rows.py`)
    is_paused: bool  # for a strict view
    is_draining: bool  # its open parts, before a split, a seal or a cut
    reserved_keys: frozenset[bytes] | None  # None: the reservations may delay any write
    has_claims: bool  # of waiting requests, to which new parts must yield
    has_group_time: bool  # until then a finish must have no stamp, but a lane gives it one


class LaneRule(NamedTuple):
    """The rule for which writes a lane takes besides puts, deletes and transactions."""

    takes_parts: bool
    has_unique_index: bool  # it may refuse any put
    strict_indexes: tuple[IndexSpec, ...]
    reserved_keys: frozenset[bytes]  # it takes no write that uses one of them
    txn_version_max: int  # nor a step that needs a later version of `kv.txn`


class WriteGate(NamedTuple):
    """Which writes a shard takes now, and why it refuses the others."""

    role: RoleChange | None
    is_leader: bool
    level: int
    rule: TableRule
    limits: Limits
    read_only: Refusal | None  # of all writes of clients
    no_space: Refusal | None  # of writes that add rows
    no_takes: Refusal | None  # of takes from queues; never for lack of space, because consumers free it
    is_held: bool  # it declines new attempts of transactions across shards
    lane: LaneRule | None  # None: all writes must come to Python

    def knows(self, feature: Feature) -> bool:
        return self.level >= feature.level

    def missing_feature(self, txn: Txn, version: int) -> Feature | None:
        """The feature of a step that some replica may not know. `version`: that of `kv.txn` which `txn` needs."""
        may_lack_adds = self.rule.default_ttl_ms and not self.knows(Feature.DEFAULT_TTLS)
        if may_lack_adds and any(step.add.default_ttl for step in (*txn.success, *txn.failure)):
            return Feature.DEFAULT_TTLS  # with a TTL, such a step is logged as a `bounded_add`
        if version <= _txn_version_max(self.level):
            return None
        kinds = {step.WhichOneof("step") for step in (*txn.success, *txn.failure)}
        return next(feature for kind, feature in _STEP_FEATURES.items() if kind in kinds)


def decide_gate(facts: GateFacts) -> WriteGate:
    rule = facts.rule or _NO_RULE
    is_leader = facts.role is not None and facts.role.is_leader and not facts.may_lack_rule
    is_held = facts.is_paused or facts.is_draining
    read_only = read_only_refusal(rule) if rule.read_only else None
    no_space = Refusal("table", facts.disk_shortage, no_space=True) if facts.disk_shortage else None
    takes_puts = is_leader and read_only is None and no_space is None
    lane = _lane_rule(facts, is_held=is_held) if takes_puts else None
    limits = _limits(rule, facts.node_limits)
    no_takes = _no_takes(facts, rule, read_only)
    return WriteGate(facts.role, is_leader, facts.level, rule, limits, read_only, no_space, no_takes, is_held, lane)


def read_only_refusal(rule: TableRule) -> Refusal:
    why = "is read-only"
    if rule.restoring:
        why = "is being restored: it accepts no writes until it has all rows"
    elif rule.is_kept:
        why = "is a kept table, which is read-only: `flotta mirror restore` makes it an ordinary table"
    elif rule.is_mirror:
        why = "follows a table of another cluster: write through a gateway that has `mirror_source`"
    info = ErrorInfo(ErrorReason.READ_ONLY)
    return Refusal("table", f"table {rule.name} {why}", unmet=True, mirrored=rule.is_mirror, info=info)


def _limits(rule: TableRule, node_limits: Limits) -> Limits:
    if rule.read_only:  # a smaller value would not help, so the refusal must not ask for one
        return Limits(VALUE_BYTES_MAX, rule.name)
    if 0 < rule.value_bytes_max < node_limits.value_bytes_max:
        return Limits(rule.value_bytes_max, rule.name)
    return node_limits


def _no_takes(facts: GateFacts, rule: TableRule, read_only: Refusal | None) -> Refusal | None:
    if read_only is not None and read_only.mirrored:
        return replace(read_only, message=f"table {rule.name} is a mirror: take jobs at its source, or promote it")
    if not facts.has_tags:
        return _NO_TAGS
    if facts.has_unique_index:
        return _UNIQUE_INDEX
    return read_only


def _lane_rule(facts: GateFacts, *, is_held: bool) -> LaneRule | None:
    if facts.is_paused or facts.is_corrupt or facts.reserved_keys is None:
        return None
    may_decline_parts = is_held or facts.has_claims
    takes_parts = facts.has_group_time and not may_decline_parts
    version = _txn_version_max(facts.level)
    return LaneRule(takes_parts, facts.has_unique_index, facts.strict_indexes, facts.reserved_keys, version)


def _txn_version_max(level: int) -> int:
    return 3 if level >= Feature.BOUNDED_ADDS.level else 2
