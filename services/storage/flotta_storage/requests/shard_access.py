"""The checks before a shard takes a transaction, a call, a lock request, the deletion of a range, a step of a mirror or
a new view, and before it reports its revision to a watch. Requests that meet a lock wait here."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from flotta_cluster.requests.request_checks import RequestLimits as RequestLimits
from flotta_cluster.requests.request_kinds import CROSS_SHARD_ENTRIES, KINDS
from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from flotta_consensus.api import ReadOutcome, ReadReady, StateDamaged
from flotta_consensus.groups import Groups
from flotta_proto.flotta.cross_shard_pb2 import Decide
from flotta_proto.flotta.storage_pb2 import DECIDE, Operation, Reply

from flotta_storage.clocks.stamps import Stamps
from flotta_storage.core.key_locks import Footprint
from flotta_storage.core.limits import Limits
from flotta_storage.core.shard_state import ShardState
from flotta_storage.cross_shard.parking import Parking
from flotta_storage.cross_shard.part_commands import stored_part
from flotta_storage.replicas.replica_table import Levels, Replica, ReplicaTable
from flotta_storage.requests import replies
from flotta_storage.requests.budget import Budget
from flotta_storage.requests.connection import Answer
from flotta_storage.requests.deadlines import Deadlines
from flotta_storage.requests.hints import Hints

READ_LAG_ENTRIES_MAX = 10_000  # a follower that lacks more is catching up, not merely busy


@dataclass(slots=True, eq=False)
class ShardAccess:
    """The way of requests to the shards on this node, and what all requests share. `groups` is set once the node is
    part of a cluster; until then `RequestHandler` refuses all requests."""

    replicas: ReplicaTable
    hints: Hints
    stamps: Stamps
    budget: Budget
    limits: Limits
    deadlines: Deadlines
    levels: Levels
    groups: Groups = field(init=False)
    parking: Parking = field(init=False)
    resubmit: Callable[[Sequence[Operation], Answer], None] = field(init=False)  # set by `RequestHandler`
    pause_writes: Callable[[Replica, int, int], None] = field(init=False)  # likewise: `WritePauses.begin`

    def __post_init__(self) -> None:
        self.parking = Parking(self.replicas, lambda: self.groups.now_ms())

    def admit(
        self, request: Operation, *, has_key: bool = True, any_epoch: bool = False
    ) -> Reply | tuple[Replica, ShardState, Limits]:
        """The shard, if it is led here, with the limits of its table; otherwise the reply that refuses the request.

        A shard takes no request while one of its replicas may run a release that does not know the entries which
        the request writes. `has_key` False: whether the request belongs here does not depend on its key. `any_epoch`:
        nor on its epoch, which the log checks."""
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
        role = self.groups.role(replica.group)
        if role is None or not role.is_leader:
            return replies.not_leader(request, self.hints, role)
        limits = self.hints.limits_of(state.table, self.limits)
        kind = KINDS[request.kind]
        if kind.is_write and limits.value_bytes_max >= 0:
            refused = replies.refused_by_mirror(request, request.request_id, replica, role.term)
            if refused is not None:
                return refused
        entries = kind.entries
        if entries is not None and (level := replica.level(self.levels)) < entries.level:
            if entries.level >= CROSS_SHARD_ENTRIES.level and level >= 0:
                return replies.needs_upgrade(request, entries.name)
            text = f"a node of the shard runs a release that does not know {entries.name}, or has not reported one yet"
            return replies.unavailable(request, text)
        return replica, state, limits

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

    def is_held(self, replica: Replica) -> bool:
        """Whether the shard takes no new attempts of transactions across shards."""
        holds = replica.holds
        return holds.pause is not None or holds.is_held(self.groups.now_ms()) or self.hints.is_sealing(replica.group)

    def note_locked(self, replica: Replica, request: Operation) -> None:
        """Call this when a well-formed request that may be a decide is answered with `locked`."""
        if request.kind == DECIDE:
            replica.holds.note_locked_decide(Decide.FromString(request.value).attempt.id, self.groups.now_ms())

    def wait_until_ms(self, request: Operation) -> int:
        """How long a request waits for locks, so that its sender still learns why it failed."""
        return self.groups.now_ms() + self.deadlines.of(request) * 3 // 4

    def park(self, replica: Replica, request: Operation, size: int, answer: Answer, wanted: Footprint) -> None:
        """Start an admitted request again when no lock or earlier reservation blocks it any more."""
        self.parking.release(replica, request.ticket)
        end_ms = self.groups.now_ms() + self.deadlines.of(request)

        def done(vote: int) -> None:
            if vote:
                answer([self.locked(request, replica, vote)], size)
                return
            self.budget.answered(1, size)
            request.deadline_ms = max(1, end_ms - self.groups.now_ms())
            self.resubmit([request], answer)

        self.parking.until_unlocked(replica, wanted, self.wait_until_ms(request), done)

    def locked(self, request: Operation, replica: Replica, vote: int) -> Reply:
        """The reply to a request that has waited in vain for the part with this vote."""
        if self.replicas.of_group(replica.group) is not replica:
            return replies.moved(request, self.hints)
        try:
            part = stored_part(replica.machine.view(), vote) if replica.ledger().part_at(vote) else None
        except StateDamaged:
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


def request_limits(limits: Limits) -> RequestLimits:
    """Limits for the checks that clients and services share. These checks know no negative limit, which stands for a
    read-only table in `limits`."""
    return RequestLimits(limits.value_bytes_max if limits.value_bytes_max >= 0 else VALUE_BYTES_MAX)
