"""Sends the steps of one commit or reservation to the shards of its parts."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import deepcopy
from functools import partial
from typing import Any, Final

from flotta_cluster.retry import Failure
from flotta_proto.flotta.storage_pb2 import (
    RESERVE,
    Operation,
    OperationKind,
    Reply,
)
from flotta_proto.flotta.txn_pb2 import CrossShardRequest
from flotta_runtime.security.credentials import ALL_ALLOWED
from google.protobuf.message import Message

from flotta_gateway.cross_shard.part_calls import (
    DECIDES,
    PREPARES,
    PartCall,
)
from flotta_gateway.cross_shard.parts import (
    ShardPart,
    item_count,
)
from flotta_gateway.dispatch.node_call import answers_to
from flotta_gateway.routing import Routing

FINISH_MS: Final = 1_000  # after that, the shards ask the home
EXTRA_MS_PER_ITEM: Final = 5  # a step may take this much longer for each compare, write and KiB of its transaction
PartRequest = tuple[ShardPart, Operation]


class PartSender:
    """Sends the steps of one commit or reservation to the shards of its parts."""

    def __init__(self, routing: Routing, request: CrossShardRequest, deadline_ms: float) -> None:
        self._routing = routing
        self._request = request
        self.deadline_ms = deadline_ms
        items = sum(map(item_count, request.tables))
        self._extra_ms = EXTRA_MS_PER_ITEM * (items + request.ByteSize() // 1024)
        self.grace_ms = self._extra_ms // 10  # large transactions also stall this gateway, and so its renewals
        self.last_calls: list[PartCall] = []  # of `ask_each`
        self._first_held_ms: int | None = None

    def note_held(self) -> None:
        """A hold has declined an attempt. The next ones go before the snapshots that begin later."""
        if self._first_held_ms is None:
            self._first_held_ms = self._routing.clock.monotonic_ms()

    def has_time(self) -> bool:
        return self._routing.clock.monotonic_ms() < self.deadline_ms

    def is_gone(self, part: ShardPart) -> bool:
        record = self._routing.maps.current.shards.get(part.route.shard_id)
        return record is None or record.detail.group_id != part.group

    async def ask(
        self,
        kind: OperationKind.ValueType,
        asked: Sequence[tuple[ShardPart, Message]],
        until_ms: float = 0,
        *,
        ticket: int = 0,
        hold_ms: int = 0,
    ) -> list[Reply | Failure]:
        """Send a message to each part, and return the answers. `ticket` and `hold_ms` are those of a reservation."""
        requests = []
        for part, message in asked:
            request = Operation(kind=kind, key=part.key, value=message.SerializeToString())
            if kind == RESERVE:
                request.hold_ms = hold_ms
                request.queries.extend(part.queries)
            requests.append((part, request))
        return await self.ask_each(requests, until_ms, ticket=ticket)

    async def ask_each(
        self, requests: Sequence[PartRequest], until_ms: float = 0, *, holds_locks: bool = False, ticket: int = 0
    ) -> list[Reply | Failure]:
        """Like `ask`, for finished requests."""
        dispatcher = self._routing.dispatcher
        self.last_calls = []

        def make(part: ShardPart, request: Operation, done: Callable[[Any], None]) -> PartCall:
            request.ticket = ticket
            if self._first_held_ms is not None:
                request.waited_ms = self._routing.clock.monotonic_ms() - self._first_held_ms
            call = PartCall(dispatcher, part, request, self._request.ctx, until_ms or self.deadline_ms, done)
            call.holds_locks = holds_locks
            call.extra_ms = self._extra_ms if request.kind in (*PREPARES, *DECIDES) else 0
            self.last_calls.append(call)
            return call

        return await answers_to(dispatcher, [partial(make, *pair) for pair in requests], failures=True)

    def send(self, parts: Sequence[ShardPart], request: Operation) -> None:
        self.send_each([(part, deepcopy(request)) for part in parts])

    def send_each(self, requests: Sequence[PartRequest], done: Callable[[Any], None] = lambda _: None) -> None:
        """Send requests without waiting. They need no permission: locks must be released in any case."""
        dispatcher = self._routing.dispatcher
        until_ms = self._routing.clock.monotonic_ms() + FINISH_MS + self.grace_ms
        calls = [PartCall(dispatcher, part, request, self._request.ctx, until_ms, done) for part, request in requests]
        for call in calls:
            call.presented = ALL_ALLOWED
            call.extra_ms = self.grace_ms
        if calls:
            dispatcher.submit_to_shards(calls)
