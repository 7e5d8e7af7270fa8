"""A storage node: the real request path, machines and recovery. Each shard has one replica, whose log is a queue."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from flotta_consensus.api import (
    Committed,
    EntryKind,
    LogEntry,
    Outcome,
    ReadOutcome,
    ReadReady,
    Rejected,
    RejectReason,
    RoleChange,
    Unknown,
)
from flotta_consensus.core.clock_bounds import PeerClocks
from flotta_consensus.levels import LEVEL
from flotta_proto.flotta.cross_shard_pb2 import ResolveRequest
from flotta_storage.cluster.map_model import MapModel
from flotta_storage.core.keys import LEDGER_KEY
from flotta_storage.core.limits import Limits
from flotta_storage.cross_shard.part_requests import PartRequests
from flotta_storage.cross_shard.recovery import PartRecovery
from flotta_storage.reads.turn_reads import TurnReads
from flotta_storage.replicas.replica_table import Replica, ReplicaTable
from flotta_storage.replicas.stamps import Stamps, SteadyClock
from flotta_storage.requests.budget import Budget
from flotta_storage.requests.deadlines import Deadlines
from flotta_storage.requests.hints import Hints
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.scans.scan_requests import ShardScanner
from flotta_storage.serving.request_handler import RequestHandler
from flotta_storage.txns.txn_requests import Transactions
from flotta_storage.views.view_requests import Views

if TYPE_CHECKING:
    from tests.simulation.worlds.commits.site import CommitSite

GONE = Rejected(RejectReason.UNKNOWN_GROUP)


class QueuedLogs:
    """The part of `Groups` that requests use. An entry may be applied after its proposer has timed out."""

    def __init__(self, world: CommitSite, replicas: ReplicaTable) -> None:
        self._world, self._replicas = world, replicas
        self._busy_until_s: dict[int, float] = {}  # by group
        self.now_ms = world.monotonic_ms
        self.has_leader = True
        self.extra_s = world.focus.log_s  # added to the time of each entry

    def role(self, group: int) -> RoleChange | None:
        return RoleChange(group, True, 1, 1) if self.has_leader and self._replicas.of_group(group) else None

    def catch_up(self, *groups: int) -> None:
        """All that is committed is applied."""

    def last_barrier_ms(self, group: int) -> None:
        return None

    def read_barrier_with(self, group: int, done: Callable[[ReadOutcome], None], timeout_ms: int) -> None:
        def passed() -> None:
            replica = self._replicas.of_group(group)
            done(GONE if replica is None else ReadReady(replica.machine.applied_index()))

        asyncio.get_running_loop().call_later(self._world.delays.draw_s() / 2, passed)

    def propose_many_with(
        self,
        group: int,
        payloads: Sequence[bytes],
        done: Callable[[list[Outcome]], None],
        timeout_ms: int,
        plan: None = None,
    ) -> None:
        loop, replica = asyncio.get_running_loop(), self._replicas.of_group(group)
        due_s = max(self._busy_until_s.get(group, 0), loop.time() + self.extra_s + self._world.delays.draw_s() / 2)
        self._busy_until_s[group] = due_s
        is_late = due_s > loop.time() + timeout_ms / 1000

        def commit() -> None:
            is_here = replica is not None and self._replicas.of_group(group) is replica
            outcomes = [_apply(replica, payload) if replica and is_here else GONE for payload in payloads]
            if not is_late:
                done(outcomes)

        loop.call_at(due_s, commit)
        if is_late:
            loop.call_later(timeout_ms / 1000, done, [Unknown("timeout")] * len(payloads))

    async def propose(self, group: int, payload: bytes, timeout_ms: int) -> Outcome:
        answer: asyncio.Future[list[Outcome]] = asyncio.get_running_loop().create_future()
        self.propose_many_with(group, [payload], answer.set_result, timeout_ms)
        return (await asyncio.shield(answer))[0]


def _apply(replica: Replica, payload: bytes) -> Outcome:
    index = replica.machine.applied_index() + 1
    return Committed(index, 1, replica.machine.apply_many([LogEntry(index, 1, EntryKind.NORMAL, payload)])[0])


class CommitNode:
    def __init__(self, world: CommitSite, name: str, replicas: ReplicaTable) -> None:
        self.name, self.replicas, self._world = name, replicas, world
        self.is_down = False  # then messages from it and to it are lost
        self.model, self.logs = MapModel(), world.logs_type(world, replicas)
        self.stamps = Stamps(SteadyClock(world), PeerClocks(), 1_000, name)
        loop, hints, budget = asyncio.get_running_loop(), Hints(self.model, name), Budget(10_000, 1 << 50)
        limits = Limits(world.value_bytes_max)
        self.shards = shards = ShardAccess(replicas, hints, self.stamps, budget, limits, Deadlines(), lambda _: LEVEL)
        shards.groups = self.logs
        scans = ShardScanner(shards, loop.call_soon)
        self.handler = RequestHandler(shards, world.uncounted)
        self.views = Views(shards, scans, self.handler.pauses, loop.call_later)
        parts = {
            "transactions": Transactions(shards, self.handler.locked),
            "parts": PartRequests(shards),
            "views": self.views,
        }
        self.handler.attach(TurnReads(shards, loop.call_soon), scans, parts)
        asker = SimpleNamespace(nodes=self)
        node_parts = SimpleNamespace(replicas=replicas, model=self.model, stamps=self.stamps, asker=asker)
        self.recovery = PartRecovery(node_parts, self.logs)

    def serve(self, replica: Replica) -> None:
        replica.machine.watch_row(LEDGER_KEY, partial(self.replicas.ledger_changed, replica.group))
        self.replicas.begin_history(replica)
        self.replicas.add(replica)

    async def ask(self, address: str, method: object, request: Any, timeout_ms: int) -> Any:
        """Implements `Nodes.ask` for recovery."""
        other = self._world.nodes[address]
        if self.is_down or other.is_down or not other.logs.has_leader:
            await asyncio.sleep(timeout_ms / 1000)
            return None
        recovery, delays = other.recovery, self._world.delays
        await asyncio.sleep(delays.draw_s())
        is_resolve = isinstance(request, ResolveRequest)
        answer = await recovery.resolve(request) if is_resolve else recovery.open_parts(request)
        self._world.transcript.count("homes_asked", is_resolve)
        await asyncio.sleep(delays.draw_s())
        return answer
