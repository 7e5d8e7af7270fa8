"""Writes of clients to mirrors. A gateway with `mirror_source` sends them to the source, or refuses them if that is
Armada. Without this setting, storage nodes refuse them.

A transaction that has conditions takes the same path even if it writes nothing, because only the source has the current
data to decide it. The exception is Armada, whose rows have other versions than those here. All other reads stay here.
So do takes from queues, which the storage nodes refuse.

Example: a client puts a key into the mirror `orders`. The gateway sends the put to the cluster that has the source of
`orders`, and waits until the shard here shows it. Then the client gets its answer. So any client that learns of the
write finds it with a STRONG read here, too.

To the dispatcher the source is one more node. Therefore request ids, retries and deadlines are the same as for any
write.

While rows are copied from the source, which may take long, the shard here cannot show a write to a key that was not
copied yet. Such a write is held back. So its client learns that it was not done, and not that it may have happened. If
the shard is stalled until an operator decides, the write is refused.

Invariants:
- A write is acknowledged only after the shard here shows the write. A refusal due to a row of the source waits for
  the shard as well, but is passed on at the deadline at the latest.
- This gateway never sends a write to the shard here if the source may have done it. Its client learns that it may have
  happened.
- The source's answer to a read counts only if the shard here still follows the source afterwards. A source that has
  moved refuses writes, but it answers reads, and this gateway may not have learned of the promotion yet.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import replace
from typing import Any, Final, Protocol

from flotta_cluster import previous_release
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import KvCode
from flotta_cluster.hashing import shard_name, table_of
from flotta_cluster.requests.request_kinds import KINDS
from flotta_cluster.retry import Failure, Fate
from flotta_cluster.shard_map import Route
from flotta_proto.flotta.storage_pb2 import CLEAR, DELETE, PUT, READ_TXN, TAKE, Operation, Reply
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.clock import Clock

from flotta_gateway.core.deadlines import early_ms
from flotta_gateway.core.mirror_failures import SOURCE_PREFIX, MirrorStalled, NotReached, SourceLost
from flotta_gateway.dispatch.attempt_failures import SOURCE
from flotta_gateway.dispatch.call import GatewayCall, Maps
from flotta_gateway.dispatch.storage_link import Attempt, LinkEvents, Reason, Unanswered

ANY_REVISION: Final = 1  # each shard of a mirror has reached this one as soon as it has any rows
_UNDECIDED: Final = frozenset(
    {Status.UNAVAILABLE, Status.TIMEOUT, Status.NOT_LEADER, Status.SHARD_MOVED, Status.RATE_LIMITED, Status.INTERNAL}
)
_OF_REQUEST: Final = frozenset(
    {Status.OK, Status.NOT_FOUND, Status.ALREADY_EXISTS, Status.VERSION_MISMATCH, Status.INVALID_ARGUMENT}
)
"""Codes whose messages are about the request alone, so that it does not matter which cluster says them."""

PROMOTED: Final = Failure(
    Fate.LOST,
    KvCode.TIMEOUT,
    "the table was promoted before the source had answered; the write may have happened there",
)

StillFollows = Callable[[str, str, int], Awaitable[bool]]
"""Whether a shard here has certainly not been promoted. Takes the table's name and id, and the shard's index."""


class WriteSource(Protocol):
    """The part of `Mirrors` that forwarded writes need."""

    async def ask(self, mirror_table_id: str, shard_index: int, request: Operation, deadline_ms: float) -> Reply: ...

    async def reach(
        self, mirror_table_id: str, shard_index: int, revision: int, deadline_ms: float, key: bytes | None = None
    ) -> int: ...


class SourceEvents(LinkEvents[GatewayCall], Protocol):
    """The events of the link to the mirrors' source."""

    def decided(self, attempt: Attempt[GatewayCall], reply: Reply) -> None:
        """The source has done or refused a write. `replied` follows once the shard here shows it."""
        ...


class SourceLink:
    """The link that forwards writes to the mirrors' source, with the interface of `StorageLink`.

    `spawn` runs a task. The dispatcher bounds the number and the bytes of open requests. `still_follows` is None for a
    source that cannot decide reads.
    """

    address: Final = SOURCE

    def __init__(
        self,
        source: WriteSource,
        events: SourceEvents,
        clock: Clock,
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
        still_follows: StillFollows | None = None,
    ) -> None:
        self._source = source
        self._events = events
        self._clock = clock
        self._spawn = spawn
        self._still_follows = still_follows
        self.decides_reads = still_follows is not None
        self._open: dict[int, asyncio.Task[None]] = {}  # by the number of the attempt
        self._undone: set[int] = set()  # reads, and writes that were not sent yet or that the source has refused

    def submit(self, attempts: Sequence[Attempt[GatewayCall]]) -> None:
        for attempt in attempts:
            route = attempt.owner.route
            if route is None or route.source is None:
                raise ValueError("only requests to mirrors go to a source")
            self._undone.add(attempt.number)
            self._open[attempt.number] = self._spawn(self._forward(attempt, route))

    def has_sent(self, attempt: Attempt[GatewayCall]) -> bool:
        return attempt.number in self._open and attempt.number not in self._undone

    def forget(self, attempt: Attempt[GatewayCall]) -> bool:
        """Stop waiting for an attempt. Returns whether the source may have done the write, or may still do it."""
        may_be_done = self.has_sent(attempt)
        task = self._open.get(attempt.number)
        self._end(attempt)
        if task is not None:
            task.cancel()
        return may_be_done

    async def _forward(self, attempt: Attempt[GatewayCall], route: Route) -> None:
        request = Operation.FromString(attempt.payload)
        attempt.payload = b""
        # The source answers a little earlier than the attempt ends, and so its reason is known.
        until_ms = self._clock.monotonic_ms() + request.deadline_ms - early_ms(request.deadline_ms)
        mirror_id = table_of(route.shard_id)
        index = _index_of(route.shard_id)
        key = request.key if request.kind in (PUT, DELETE) else None  # other writes may need all rows
        is_write = KINDS[request.kind].is_write
        try:
            await self._source.reach(mirror_id, index, ANY_REVISION, until_ms, key)
            if is_write:
                self._undone.discard(attempt.number)
            reply = await self._source.ask(mirror_id, index, request, until_ms)
        except MirrorStalled as error:
            self._end(attempt)
            refusal = Reply(code=Status.PRECONDITION_FAILED, message=error.message, shard_id=route.shard_id)
            refusal.info.reason = ErrorReason.MIRROR_STALLED
            self._events.replied(SOURCE, ((attempt, refusal),))
            return
        except NotReached as error:
            self._fail(attempt, Reason.NOT_SENT, f"this mirror cannot show writes yet: {error}")
            return
        except SourceLost as lost:
            self._fail(attempt, Reason.LOST if lost.was_sent and is_write else Reason.NOT_SENT, lost.message)
            return
        if request.kind == CLEAR and reply.code == Status.INVALID_ARGUMENT:
            reply.code = Status.UNAVAILABLE  # its bounds were checked here: the source has fewer shards than before
        answer = await (self._shown(attempt, route, reply, key) if is_write else self._confirmed(attempt, route, reply))
        self._end(attempt)
        self._events.replied(SOURCE, ((attempt, answer),))

    async def _shown(self, attempt: Attempt[GatewayCall], route: Route, reply: Reply, key: bytes | None) -> Reply:
        """The reply for the client, once the shard here shows what the source has done or why it has refused."""
        # The source may have split meanwhile: its revision is that of the shard that has answered.
        mirror_id = table_of(route.shard_id)
        index = _index_of(reply.shard_id or route.shard_id)
        local_reply = _of_this_cluster(reply, shard_name(mirror_id, index))
        if not reply.revision or reply.code in _UNDECIDED:
            return local_reply
        if reply.code != Status.OK:
            self._undone.add(attempt.number)
        self._events.decided(attempt, local_reply)
        try:
            deadline_ms = attempt.owner.deadline_ms
            local_reply.revision = await self._source.reach(mirror_id, index, reply.revision, deadline_ms, key)
        except NotReached as error:
            if reply.code == Status.OK:
                text = f"the source applied the write, but it is not visible in this cluster yet: {error}"
                return Reply(code=Status.TIMEOUT, message=text, shard_id=route.shard_id)
        return local_reply

    async def _confirmed(self, attempt: Attempt[GatewayCall], route: Route, reply: Reply) -> Reply:
        """The reply to a read, once the shard here shows the rows that decided it: a client whose conditions failed
        reads them next."""
        assert self._still_follows is not None
        call = attempt.owner
        mirror_id = table_of(route.shard_id)
        index = _index_of(reply.shard_id or route.shard_id)
        answer = _of_this_cluster(reply, shard_name(mirror_id, index))
        if reply.code == Status.TIMEOUT:
            answer.code = Status.UNAVAILABLE  # a read leaves no doubt
        if not reply.revision or reply.code in _UNDECIDED:
            return answer
        try:
            answer.revision = await self._source.reach(mirror_id, index, reply.revision, call.deadline_ms)
        except NotReached as error:
            text = f"what the source read is not visible in this cluster yet: {error}"
        else:
            if await self._still_follows(call.table, mirror_id, index):
                return answer
            text = "this table may have been promoted, so its source cannot decide the transaction"
        return Reply(code=Status.UNAVAILABLE, message=text, shard_id=route.shard_id)

    def _end(self, attempt: Attempt[GatewayCall]) -> None:
        self._open.pop(attempt.number, None)
        self._undone.discard(attempt.number)

    def _fail(self, attempt: Attempt[GatewayCall], reason: Reason, message: str) -> None:
        self._end(attempt)
        self._events.unanswered(SOURCE, Unanswered((attempt,), reason, message))


def _of_this_cluster(reply: Reply, shard_id: str) -> Reply:
    """A reply of the source as one of the shard here, without the source's revision and addresses."""
    local_reply = Reply()
    local_reply.CopyFrom(reply)
    local_reply.shard_id = shard_id
    local_reply.revision = 0
    local_reply.leader_hint = ""
    local_reply.new_node_hint = ""
    local_reply.duplicate_index = reply.duplicate_index or previous_release.duplicate_index_in(reply)
    if local_reply.code in (Status.NOT_LEADER, Status.SHARD_MOVED):
        local_reply.code = Status.UNAVAILABLE
    if local_reply.code not in _OF_REQUEST:
        local_reply.message = SOURCE_PREFIX + local_reply.message
    return local_reply


def _index_of(shard_id: str) -> int:
    return int(shard_id.rpartition("-")[2])


def is_for_source(request: Operation, link: SourceLink | None) -> bool:
    """Whether a request to a mirror must not go to the shard here. `link` is None without `mirror_source`."""
    if request.kind != READ_TXN:
        return link is not None and KINDS[request.kind].is_write and request.kind != TAKE
    return (link is None or link.decides_reads) and bool(Txn.FromString(request.value).compares)


def held_back(route: Route) -> Failure:
    """The failure of a request that has to wait until its mirror is an ordinary table."""
    if route.source is not None and route.source.promoting:
        text = "this table is being promoted, and did not become writable in time"
        reason = ErrorReason.PROMOTING
    else:
        text = "only the source of this mirror can decide a transaction, and this gateway has no `mirror_source`"
        reason = ErrorReason.NOT_CONFIGURED
    return Failure(Fate.REPLIED, KvCode.UNAVAILABLE, text, SOURCE, route.shard_id, info=ErrorInfo(reason))


def is_cut_off(call: GatewayCall, route: Route | None) -> bool:
    """Whether the source may have done a write that can no longer be sent there. Shards here do not know its request
    id."""
    is_followed = route is not None and route.source is not None and not route.source.promoting
    return call.history.in_doubt and not is_followed and call.link is not None and call.link.address == SOURCE


def unless_outdated(call: GatewayCall, refusal: Failure, maps: Maps, now_ms: float, *, forwards: bool) -> Failure:
    """The refusal of a write because of its table's state. If it may be due to an old map, here or at the node, the
    failure says that the write may be sent again. `forwards`: this gateway sends writes to sources."""
    route = call.route_in(maps.current)
    if refusal.revision or route is None or not KINDS[call.kind].is_write:
        return refusal
    source = route.source
    if refusal.address == SOURCE:
        # A planned promotion makes the source read-only, perhaps before this gateway hears of it.
        call.refused_ms = call.refused_ms or now_ms
        is_outdated = source is None or source.promoting or maps.asked_ms <= call.refused_ms
    else:
        is_outdated = refusal.mirrored and (source is None or (forwards and call.kind != TAKE))
    return replace(refusal, code=KvCode.UNAVAILABLE) if is_outdated else refusal
