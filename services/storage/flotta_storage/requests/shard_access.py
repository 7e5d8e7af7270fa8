"""The checks before a shard takes a transaction, a call, a lock request, the deletion of a range, a step of a mirror or
a new view, and before it reports its revision to a watch."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from flotta_cluster.requests.request_checks import RequestLimits as RequestLimits
from flotta_cluster.requests.request_kinds import KINDS
from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from flotta_consensus.api import ReadOutcome, ReadReady
from flotta_consensus.groups import Groups
from flotta_proto.flotta.storage_pb2 import Operation, Reply

from flotta_storage.clocks.stamps import Stamps
from flotta_storage.core.limits import Limits
from flotta_storage.core.shard_state import ShardState
from flotta_storage.replicas.replica_table import Levels, Replica, ReplicaTable
from flotta_storage.requests import replies
from flotta_storage.requests.budget import Budget
from flotta_storage.requests.deadlines import Deadlines
from flotta_storage.requests.hints import Hints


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

    def admit(self, request: Operation, *, has_key: bool = True) -> Reply | tuple[Replica, ShardState, Limits]:
        """The shard, if it is led here, with the limits of its table; otherwise the reply that refuses the request.

        A shard takes no request while one of its replicas may run a release that does not know the entries which
        the request writes. `has_key` False: whether the request belongs here does not depend on its key."""
        replica = self.replicas.of_shard(request.shard_id)
        state = replica.state() if replica is not None else None
        if replica is None or state is None:
            return replies.moved(request, self.hints)
        if has_key:
            is_here = state.admits(request.epoch, request.key)
        else:
            is_here = not state.sealed and request.epoch in (0, state.epoch)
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
        if entries is not None and replica.level(self.levels) < entries.level:
            text = f"a node of the shard runs a release that does not know {entries.name}, or has not reported one yet"
            return replies.unavailable(request, text)
        return replica, state, limits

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
