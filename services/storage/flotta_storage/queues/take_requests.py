"""Admits takes, and wakes their queues (`queue_rounds.py`) when rows change or time passes.

Invariants:
- Takes use no budget, because thousands may wait. Their number has a limit of its own.
- Large replies do not pile up for a slow gateway, where they would fill the budget of all requests.
- A queue has seen all applied changes of its rows before each round.
- A take is planned on all writes that were acknowledged before it arrived, even those that the Raft host has answered.
- A shard without recent takes does no work here.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.queue_rows import QUEUE_PREFIX, QueueKeys, RowKind, key_pattern
from flotta_cluster.requests.queue_checks import check_take
from flotta_consensus.api import ReadOutcome, ReadReady, RoleChange, StateCorrupt
from flotta_proto.flotta.queues_pb2 import TakeRequest
from flotta_proto.flotta.storage_pb2 import TAKE, Operation, Reply
from flotta_runtime.logging import get_logger
from google.protobuf.message import DecodeError

from flotta_storage.core.keys import DATA_PREFIX
from flotta_storage.core.limits import Refusal, check_request_id
from flotta_storage.core.shard_state import ShardState
from flotta_storage.history.records import NoteRecord, Record
from flotta_storage.queues.queue_rounds import ParkedTake, QueueRounds
from flotta_storage.reads.turn_reads import Later
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.connection import NOT_CHARGED, STOPPING, Answer, Outbox, is_backlogged
from flotta_storage.requests.shard_access import OpenShard, ShardAccess
from flotta_storage.views.view_requests import Timer

TAKES_MAX: Final = 20_000
LARGE_BYTES: Final = 16 << 10  # such a reply is sent at once, so that it counts in the budget before the next is made
TICK_MS: Final = 1_000  # the longest time until a queue notices a clock jump or new table options
EARLY_MS: Final = 1_000  # how long before its deadline a take returns, but at most a quarter of its time
SETTLE_MS: Final = 1_000  # even a poll waits this long for jobs that may be about to become ready
UNUSED_MS: Final = 10_000  # a queue keeps its alarms this long after its last take
_ROW_PREFIX: Final = DATA_PREFIX + QUEUE_PREFIX
_WATCHED_ROW: Final = re.compile(
    key_pattern(
        RowKind.BLOCKED, RowKind.OWNER, RowKind.READY, RowKind.WAITING, RowKind.HELD, RowKind.LEASE, RowKind.SETTING
    )
)


@dataclass(slots=True)
class _ShardQueues:
    """The queues of one shard for which takes are waiting."""

    revision: int  # up to which the queues have seen the changes
    state: ShardState | None
    queues: dict[bytes, QueueRounds] = field(default_factory=dict)  # by prefix

    def report(self, record: Record) -> bool:
        """Pass changed rows to their queues. False: it is unknown which have changed."""
        if not isinstance(record, NoteRecord):  # plain writes, which the SDK does not use for these rows
            return not any(map(_WATCHED_ROW.search, record[4]))
        for key, row in record.change.rows:
            if key.startswith(_ROW_PREFIX):
                end = key.find(b"}") + 1
                if (queue := self.queues.get(key[len(DATA_PREFIX) : end])) is not None:
                    queue.row_changed(key[end:], row)
        return record.change.cleared is None


class Takes:
    """Handles this node's requests to take jobs from queues.

    `later` runs a function at the end of the turn, `timer` after some seconds.
    """

    def __init__(self, shards: ShardAccess, later: Later, timer: Timer) -> None:
        self._shards = shards
        self._later = later
        self._timer = timer
        self._by_replica: dict[Replica, _ShardQueues] = {}
        self._changed: dict[Replica, None] = {}
        self._woken: dict[QueueRounds, None] = {}
        self._outbox = Outbox()
        self._count = 0
        self._is_scheduled = False
        self._is_closed = False
        shards.replicas.ledger_watchers.append(self._ledger_changed)

    def take(self, requests: Sequence[Operation], answer: Answer) -> None:
        batches: dict[tuple[Replica, int], list[ParkedTake]] = {}
        for request in requests:
            if isinstance(take := self._parse(request, answer), Refusal):
                answer([replies.refused(request, take)], NOT_CHARGED)
            elif self._count < TAKES_MAX and (queue := self._queue_without_barrier(take)) is not None:
                self._count += 1
                queue.add(take)
            elif isinstance(admitted := self._admit(request), Reply):
                answer([admitted], NOT_CHARGED)
            elif self._count >= TAKES_MAX:
                answer([replies.rate_limited(request)], NOT_CHARGED)
            else:
                self._count += 1
                batches.setdefault((admitted.replica, self._shards.deadlines.bucket(request)), []).append(take)
        for (replica, timeout_ms), takes in batches.items():
            self._shards.groups.read_barrier_with(replica.group, partial(self._arrive, replica, takes), timeout_ms)

    def role_changed(self, change: RoleChange) -> None:
        if (replica := self._shards.replicas.of_group(change.group)) in self._by_replica:
            for queue in self._by_replica[replica].queues.values():
                self._wake(queue)

    def close(self) -> None:
        """Refuse all takes, so that gateways turn to other nodes."""
        self._is_closed = True
        for shard in self._by_replica.values():
            for queue in shard.queues.values():
                self._wake(queue)

    def _parse(self, request: Operation, answer: Answer) -> ParkedTake | Refusal:
        try:
            take = TakeRequest.FromString(request.value)
            check_take(take)
        except DecodeError:
            return Refusal("take", "take is malformed")
        except InvalidArgument as error:
            return Refusal.of_error("take", error)
        if request.key != QueueKeys(take.queue).lease(take.consumer):
            return Refusal("key", "key must be the consumer's lease row")
        request.value = b""
        now_ms = self._shards.groups.now_ms()
        timeout_ms = self._shards.deadlines.of(request)
        wait_ms_max = timeout_ms - min(EARLY_MS, timeout_ms // 4)
        until_ms = now_ms + min(take.wait_ms, wait_ms_max)
        if until_ms > now_ms + 2 * TICK_MS:  # long waits end together, because each end is a pass over all takes
            until_ms -= until_ms % TICK_MS
        latest_ms = max(until_ms, now_ms + min(SETTLE_MS, wait_ms_max))
        deadline_ms = now_ms + wait_ms_max
        parked = ParkedTake(request, answer, take.queue, take.consumer, take.jobs_max, until_ms, latest_ms, deadline_ms)
        return check_request_id(request.request_id) or parked

    def _queue_without_barrier(self, take: ParkedTake) -> QueueRounds | None:
        """The take's queue, if the take can join it at once. Each round checks the write gate for all its takes.

        A take that does not wait would often need a barrier after its round."""
        request = take.request
        replica = self._shards.replicas.of_shard(request.shard_id)
        if replica is None or replica not in self._by_replica or not take.jobs_max:
            return None
        if take.until_ms <= self._shards.groups.now_ms():
            return None
        state = replica.state()
        if state is None or not state.admits(request.epoch, request.key) or replica.mirror_progress() is not None:
            return None
        return self._by_replica[replica].queues.get(QueueKeys(take.queue).prefix)

    def _admit(self, request: Operation) -> OpenShard | Reply:
        admitted = replies.unavailable(request, STOPPING) if self._is_closed else self._shards.admit(request)
        if isinstance(admitted, Reply):
            return admitted
        refusal = admitted.gate.no_takes
        return admitted if refusal is None else replies.refused(request, refusal)

    def _arrive(self, replica: Replica, takes: Sequence[ParkedTake], outcome: ReadOutcome) -> None:
        shards = self._shards
        for take in takes:
            if not isinstance(outcome, ReadReady):
                self._reply(take, replies.without_result(take.request, outcome, shards.hints))
            elif shards.replicas.of_group(replica.group) is not replica:
                self._reply(take, replies.moved(take.request, shards.hints))
            else:
                take.has_barrier = True
                self._queue(replica, take.queue).add(take)

    def _queue(self, replica: Replica, name: str) -> QueueRounds:
        if replica not in self._by_replica:
            self._by_replica[replica] = _ShardQueues(replica.applied_revision(), replica.state())
            self._shards.replicas.histories.listeners[replica.group] = partial(self._shard_changed, replica)
        queues = self._by_replica[replica].queues
        prefix = QueueKeys(name).prefix
        if prefix not in queues:
            queues[prefix] = QueueRounds(self._shards, replica, name, self._reply, self._wake)
        return queues[prefix]

    def _forget(self, queue: QueueRounds) -> None:
        replica = queue.replica
        queue.timer_ms = None
        del self._by_replica[replica].queues[queue.keys.prefix]
        if not self._by_replica[replica].queues:
            del self._by_replica[replica]
            if all(other.group != replica.group for other in self._by_replica):
                del self._shards.replicas.histories.listeners[replica.group]

    # --- events, which are handled together at the end of the turn

    def _reply(self, take: ParkedTake, reply: Reply) -> None:
        self._count -= 1
        if len(reply.value) < LARGE_BYTES:
            self._outbox.put(take.answer, reply, 0)
        elif take.request.request_id and (self._shards.budget.full or is_backlogged(take.answer)):
            # A retry gets the jobs.
            self._outbox.put(take.answer, replies.rate_limited(take.request), 0)
        else:
            take.answer([reply], NOT_CHARGED)
        self._schedule()

    def _wake(self, queue: QueueRounds) -> None:
        self._woken[queue] = None
        self._schedule()

    def _shard_changed(self, replica: Replica) -> None:
        self._changed[replica] = None
        self._schedule()

    def _ledger_changed(self, replica: Replica) -> None:
        for queue in self._by_replica[replica].queues.values() if replica in self._by_replica else ():
            if queue.waits_for_lock:
                self._wake(queue)

    def _timer_fired(self, queue: QueueRounds, at_ms: float) -> None:
        if queue.timer_ms == at_ms:
            queue.timer_ms = None
            self._wake(queue)

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._later(self._end_turn)

    def _end_turn(self) -> None:
        if self._woken:
            self._catch_up()
        while self._changed or self._woken:
            if self._changed:
                self._read_changes(self._changed.popitem()[0])
            else:
                self._run(self._woken.popitem()[0])
        self._is_scheduled = False
        self._outbox.send()

    def _catch_up(self) -> None:
        """Apply the enqueues that the Raft host has answered. Each take wakes its queue, so this precedes its plan."""
        if not self._shards.groups.catch_up(*[queue.replica.group for queue in self._woken]):
            for queue in self._woken:
                queue.require_barriers()

    def _read_changes(self, replica: Replica) -> None:
        shard = self._by_replica[replica]
        history = self._shards.replicas.histories.of(replica.group)
        revision = shard.revision
        state = shard.state
        shard.revision = replica.applied_revision()
        shard.state = replica.state()
        is_known = history is not None and history.since <= revision and state == shard.state
        if history is None or not is_known or not all(map(shard.report, history.after(revision))):
            for queue in shard.queues.values():
                queue.reset()
        elif any(queue.parked for queue in shard.queues.values()):
            self._shards.groups.want_next(replica.group)

    def _run(self, queue: QueueRounds) -> None:
        shards = self._shards
        replica = queue.replica
        after_ms = self._run_round(queue)
        if takes := queue.need_barrier:
            queue.need_barrier = []
            shards.groups.read_barrier_with(replica.group, partial(self._arrive, replica, takes), EARLY_MS)
        if queue.is_proposing or queue in self._woken:
            return
        now_ms = shards.groups.now_ms()
        if after_ms is None or (not queue.parked and now_ms >= queue.used_ms + UNUSED_MS):
            self._forget(queue)
            return
        if queue.parked:
            shards.groups.want_next(replica.group)
        at_ms = now_ms + max(1, min(after_ms, TICK_MS))
        if queue.timer_ms is None or not now_ms <= queue.timer_ms <= at_ms:
            queue.timer_ms = at_ms
            self._timer((at_ms - now_ms) / 1000, partial(self._timer_fired, queue, at_ms))

    def _run_round(self, queue: QueueRounds) -> float | None:
        """Returns the milliseconds until the next round is due. None: the queue's takes were refused."""
        replica = queue.replica
        # The table's options and the shard's keys may have changed during the wait.
        probe = Operation(kind=TAKE, shard_id=replica.shard_id, key=queue.keys.prefix)
        shard = self._admit(probe)
        if isinstance(shard, Reply):
            queue.refuse(shard)
            return None
        if shard.replica is not replica or shard.gate.role is None:
            queue.refuse(replies.moved(probe, self._shards.hints))
            return None
        if queue.is_proposing:
            return math.inf
        try:
            return queue.run(shard.state.table, shard.gate.role.term)
        except StateCorrupt:
            queue.refuse(replies.unreadable(probe, replica))
            return None
        except Exception as error:  # a plan reads rows that any client can write, and the other queues must continue
            get_logger("storage.queues").exception("cannot plan takes", shard=replica.shard_id, queue=queue.keys.prefix)
            queue.refuse(replies.failed(probe, f"the queue's leader cannot plan its takes: {error!r:.300}"))
            return None
