"""The way of requests to their shards. It collects the facts for each shard's write gate (`core/write_gate.py`), and
admits all requests that need a leader, except puts and deletes (`serving/admission.py`)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from flotta_cluster.features import Feature
from flotta_cluster.hashing import has_tags
from flotta_cluster.requests.request_kinds import KINDS
from flotta_consensus.api import Committed, Outcome, ReadOutcome, ReadReady, StateCorrupt
from flotta_consensus.groups import Groups
from flotta_proto.flotta.storage_pb2 import DELETE, GET, PUT, Operation, Reply

from flotta_storage.core.ledger import stored_part
from flotta_storage.core.limits import Limits
from flotta_storage.core.shard_state import ShardState
from flotta_storage.core.write_gate import GateFacts, WriteGate, decide_gate
from flotta_storage.replicas.replica_table import Levels, Replica, ReplicaTable
from flotta_storage.replicas.stamps import Stamps
from flotta_storage.requests import replies
from flotta_storage.requests.budget import OVERHEAD_BYTES, Budget
from flotta_storage.requests.connection import NOT_CHARGED, Answer
from flotta_storage.requests.deadlines import Deadlines
from flotta_storage.requests.guarantees import STRONG, demand
from flotta_storage.requests.hints import Hints
from flotta_storage.waiting.parking import Parking
from flotta_storage.waiting.waiters import Blocked

READ_LAG_ENTRIES_MAX = 10_000  # a follower that lacks more is catching up, not merely busy


class OpenShard(NamedTuple):
    """A shard that is led here, at the time of a request's admission."""

    replica: Replica
    state: ShardState
    gate: WriteGate


@dataclass(slots=True, eq=False)
class ShardAccess:
    """Admits requests to this node's shards.

    The way of requests to the shards on this node, and what all requests share. `groups` is set once the node is
    part of a cluster; until then `RequestHandler` refuses all requests.
    """

    replicas: ReplicaTable
    hints: Hints
    stamps: Stamps
    budget: Budget
    limits: Limits
    deadlines: Deadlines
    levels: Levels
    disk_shortage: str = ""  # why this node takes no puts, though it takes deletes
    needing_full_voters: frozenset[int] = frozenset()  # groups that cannot commit without a follower whose disk is full
    stalled: dict[int, int] = field(default_factory=dict)  # see `full_disk.stalled_groups`
    groups: Groups = field(init=False)
    parking: Parking = field(init=False)

    def __post_init__(self) -> None:
        self.parking = Parking(self.replicas, lambda: self.groups.now_ms())

    def gate(self, replica: Replica, state: ShardState) -> WriteGate:
        """Which writes the shard takes now. `state`: its record."""
        holds = replica.holds
        indexes = replica.indexes()
        now_ms = self.groups.now_ms()
        facts = GateFacts(
            role=self.groups.role(replica.group),
            rule=self.hints.rule_of(state.table, replica.logged_rule()),
            may_lack_rule=self.hints.may_miss_rules(now_ms) and not replica.has_applied_term(self.groups),
            node_limits=self.limits,
            disk_shortage=self._disk_shortage_of(replica),
            level=replica.level(self.levels),
            has_tags=has_tags(state.table),
            has_unique_index=bool(indexes.unique),
            strict_indexes=indexes.strict,
            is_corrupt=replica.is_corrupt,
            is_paused=holds.pause is not None,
            is_draining=holds.is_held(now_ms) or self.hints.is_sealing(replica.group),
            reserved_keys=self.parking.reserved_keys(replica),
            has_claims=self.parking.has_claims(replica),
            has_group_time=replica.machine.group_time_ms() > 0,
        )
        return decide_gate(facts)

    def refuse_if_stalled(self, request: Operation) -> Reply | None:
        """Name the full disk to a put, delete or STRONG get that could only time out."""
        replica = self.replicas.of_shard(request.shard_id)
        if replica is None or replica.group not in self.stalled:
            return None
        role = self.groups.role(replica.group)
        if role is None or not role.is_leader:
            return None
        needs_commit = request.kind in (PUT, DELETE)
        if request.kind == GET:  # a leader confirms reads once it has committed an entry of its term
            wanted = demand(request.consistency, request.read_mode, request.max_staleness_ms, request.session_revision)
            needs_commit = wanted is STRONG and replica.machine.applied_term() < role.term
        if not needs_commit:
            return None
        return replies.no_room(request, self.hints.stall(replica.shard_id, self.stalled[replica.group]))

    def _disk_shortage_of(self, replica: Replica) -> str:
        if replica.group in self.stalled:
            return self.hints.stall(replica.shard_id, self.stalled[replica.group])
        if self.disk_shortage or not self.hints.has_full_nodes:
            return self.disk_shortage
        needs_full_voter = replica.group in self.needing_full_voters
        return self.hints.full_quorum(replica.shard_id, replica.machine.members(), needs_full_voter=needs_full_voter)

    def admit(
        self,
        request: Operation,
        *,
        has_key: bool = True,
        any_epoch: bool = False,
        gates: dict[Replica, WriteGate] | None = None,
    ) -> Reply | OpenShard:
        """The shard, if it is led here, with its write gate; otherwise the reply that refuses the request.

        `has_key` False: whether the request belongs here does not depend on its key. `any_epoch`: nor on its epoch,
        which the log checks. `gates` is shared by requests that are all admitted before one is proposed."""
        replica = self.replicas.of_shard(request.shard_id)
        state = replica.state() if replica is not None else None
        if replica is None or state is None:
            return replies.moved(request, self.hints)
        if has_key:
            is_here = state.admits(request.epoch, request.key)
        else:
            is_here = any_epoch or (not state.sealed and request.epoch in (0, state.epoch))
        if not is_here:
            return replies.moved(request, self.hints)
        if gates is None:
            gates = {}
        if replica not in gates:
            gates[replica] = self.gate(replica, state)
        gate = gates[replica]
        if gate.role is None or not gate.is_leader:
            return replies.not_leader(request, self.hints, gate.role)
        kind = KINDS[request.kind]
        if kind.is_write and gate.read_only is None:
            refused = replies.refused_by_mirror(request, request.request_id, replica, gate.role.term)
            if refused is not None:
                return refused
        return OpenShard(replica, state, gate)

    def refuse_feature(self, request: Operation, feature: Feature) -> Reply:
        """The reply to a request that needs a feature which the gate does not know."""
        if self.levels(()) < feature.level:  # this node's own limit
            return replies.needs_finish(request, feature.label)
        text = f"a node of the shard runs a release that does not know {feature.label}, or has not reported one yet"
        return replies.unavailable(request, text)

    def refuse_if_behind(self, request: Operation, replica: Replica) -> Reply | None:
        """For a read that any replica may serve, but that needs a barrier here. Gateways send all such reads to their
        zone's replica first, so it must not hold them while it is cut off or catching up."""
        role = self.groups.role(replica.group)
        if role is None or not role.leader:
            return replies.unavailable(request, f"this replica of {replica.shard_id} knows no leader")
        if not role.is_leader:
            lag = self.groups.known_commit_index(replica.group) - replica.machine.applied_index()
            if lag > READ_LAG_ENTRIES_MAX:
                return replies.unavailable(request, f"this replica of {replica.shard_id} is {lag:,} entries behind")
        return None

    def wait_until_ms(self, request: Operation) -> int:
        """How long a request waits for locks, so that its sender still learns why it failed."""
        return self.groups.now_ms() + self.deadlines.of(request) * 3 // 4

    def locked(self, request: Operation, replica: Replica, blocked: Blocked) -> Reply:
        """The reply to a request that has waited in vain."""
        if self.replicas.of_group(replica.group) is not replica:
            return replies.moved(request, self.hints)
        vote = blocked.vote
        try:
            part = stored_part(replica.machine.view(), vote) if replica.ledger().part_at(vote) else None
        except StateCorrupt:
            return replies.unreadable(request, replica)
        return replies.locked(request, "" if part is None else self.hints.shard_of(part.attempt.home_group))

    def after_barrier(self, request: Operation, replica: Replica, done: Callable[[ShardState | Reply], None]) -> None:
        """Call `done` after a read barrier, with the shard's record or with the reply that refuses the request."""

        def passed(outcome: ReadOutcome) -> None:
            state = replica.state() if self.replicas.of_group(replica.group) is replica else None
            if not isinstance(outcome, ReadReady):
                done(replies.without_result(request, outcome, self.hints))
            else:
                done(replies.moved(request, self.hints) if state is None or state.sealed else state)

        self.groups.read_barrier_with(replica.group, passed, self.deadlines.of(request))


@dataclass(slots=True, eq=False)
class LeaderRequest:
    """A request that `ShardAccess.admit` has accepted. A step that fails sends the reply itself."""

    shards: ShardAccess
    operation: Operation
    answer: Answer
    replica: Replica
    state: ShardState  # at admission
    gate: WriteGate  # likewise
    size: int = 0  # bytes taken from the budget

    def reply(self, reply: Reply) -> None:
        self.answer([reply], self.size)

    def take_budget(self, payload_bytes: int = 0) -> bool:
        if has_capacity := self.shards.budget.take(OVERHEAD_BYTES + payload_bytes):
            self.size = OVERHEAD_BYTES + payload_bytes
        else:
            self.reply(replies.rate_limited(self.operation))
        return has_capacity

    def propose(self, payloads: Sequence[bytes], then: Callable[[Any], None]) -> None:
        """Call `then` with the result of the last entry, once that is committed."""

        def decided(outcomes: list[Outcome]) -> None:
            if isinstance(outcome := outcomes[-1], Committed):
                then(outcome.result)
            else:
                self.reply(replies.without_result(self.operation, outcome, self.shards.hints))

        timeout_ms = self.shards.deadlines.of(self.operation)
        self.shards.groups.propose_many_with(self.replica.group, payloads, decided, timeout_ms)

    def after_barrier(self, then: Callable[[ShardState], None]) -> None:
        self.shards.after_barrier(
            self.operation, self.replica, lambda state: self.reply(state) if isinstance(state, Reply) else then(state)
        )


@dataclass(frozen=True, slots=True)
class UnbatchedRequests:
    """The `RequestPart` for requests that have no key, and are too rare to be worth batching."""

    shards: ShardAccess
    serve: Callable[[LeaderRequest], None]
    check: Callable[[Operation], Reply | None] = lambda operation: None  # may refuse a request before its admission

    def take(self, requests: Sequence[Operation], answer: Answer) -> None:
        for operation in requests:
            admitted = self.check(operation) or self.shards.admit(operation, has_key=False)
            if isinstance(admitted, Reply):
                answer([admitted], NOT_CHARGED)
            else:
                self.serve(LeaderRequest(self.shards, operation, answer, *admitted))
