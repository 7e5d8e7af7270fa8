"""The requests about views, and the record of the views that one call opens.

Invariant: a call that fails or is cancelled closes all its views, including those whose replies arrive later.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from copy import copy
from functools import partial
from hashlib import blake2b
from typing import Any, Final, NamedTuple, Self

from flotta_cluster.errors import RateLimited
from flotta_cluster.retry import Failure
from flotta_cluster.shard_map import Route, ShardMap
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.txn_pb2 import Snapshot
from flotta_runtime.security.credentials import ALL_ALLOWED

from flotta_gateway.dispatch.attempt_failures import OVERLOAD_RETRY_AFTER_MS
from flotta_gateway.dispatch.call import GatewayCall
from flotta_gateway.dispatch.node_call import Submit
from flotta_gateway.dispatch.shard_calls import ShardCall
from flotta_gateway.routing import Routing

CLOSE_MS: Final = 1_000


class ViewCall(ShardCall):
    """A request to the one node that keeps a view. The node refuses to read a view of another shard than the request
    names, so checking the permissions on the named shard is enough."""

    def __init__(
        self, route: Route, node_request: pb.Operation, deadline_ms: float, done: Callable[[Any], None]
    ) -> None:
        super().__init__("", 0, node_request, deadline_ms, done)
        self._route = route

    def route_in(self, current: ShardMap) -> Route | None:
        return self._route


class ConfirmCall(ViewCall):
    """Asks a node to confirm its view."""

    def __init__(self, route: Route, view: int, deadline_ms: float, done: Callable[[Any], None]) -> None:
        super().__init__(route, pb.Operation(kind=pb.CONFIRM_VIEW, view=view), deadline_ms, done)

    def accepts_backoff(self, failure: Failure) -> bool:
        """The node may be lost, and other snapshots wait behind this one. A new view can be opened at a new leader."""
        return False


def route_of(current: ShardMap, part: Snapshot.Part) -> Route | None:
    node = current.nodes.get(part.node_id)
    # The client names the node. The address of one that was only registered must not get the internal token.
    if node is None or not node.detail.node_num:
        return None
    return Route(part.shard_id[:128], 0, node.address, (node.address,), part.shard_count)


def owner_of(client: str) -> int:
    """The number by which the nodes count the leases of a client's connection."""
    return int.from_bytes(blake2b(client.encode(), digest_size=8).digest()) | 1


def too_many_views() -> RateLimited:
    text = "this client has too many open snapshots on a storage node, or all clients together have: close some"
    return RateLimited(text, retry_after_ms=OVERLOAD_RETRY_AFTER_MS)


class OpenedView(NamedTuple):
    """A shard's frozen view that a node has opened, and the node's reply."""

    part: Snapshot.Part
    reply: pb.ViewOpened

    @property
    def leases(self) -> Sequence[int]:
        """The number of each owner's lease; 0: the node has refused it."""
        return self.reply.leases or [self.reply.view]


def close_leases(routing: Routing, leases: Iterable[tuple[Snapshot.Part, Iterable[int]]]) -> None:
    """Close leases that no client has got, without waiting. Each part comes with the numbers to close."""
    deadline_ms = routing.clock.monotonic_ms() + CLOSE_MS
    calls: list[GatewayCall] = []
    for part, numbers in leases:
        route = route_of(routing.maps.current, part)
        granted = list(filter(None, numbers))
        if route is not None and granted:
            request = pb.Operation(kind=pb.CLOSE_VIEW, view=granted[0], more_views=granted[1:])
            call = ViewCall(route, request, deadline_ms, lambda _: None)
            call.presented = ALL_ALLOWED
            calls.append(call)
    if calls:
        routing.dispatcher.submit_to_shards(calls)


class ViewOpening:
    """A context in which a call opens views. They are closed if it exits with an exception."""

    def __init__(self, routing: Routing) -> None:
        self._routing = routing
        self._views: list[OpenedView] = []
        self.is_abandoned = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is not None:
            self.is_abandoned = True
            self.discard()

    async def open(
        self, table: str, indexes: Sequence[int], request: pb.Operation, deadline_ms: float, submit: Submit
    ) -> list[OpenedView | Failure]:
        """Open a view of each of these shards."""
        loop = asyncio.get_running_loop()
        answers: list[asyncio.Future[OpenedView | Failure]] = [loop.create_future() for _ in indexes]
        calls = [
            _OpenView(self, table, index, request, deadline_ms, partial(self._take, answer))
            for index, answer in zip(indexes, answers, strict=True)
        ]
        submit(calls)
        return [await answer for answer in answers]

    def discard(self) -> None:
        """Close the views that were opened so far."""
        close_leases(self._routing, ((view.part, view.leases) for view in self._views))
        self._views = []

    def _take(self, waiting: asyncio.Future[OpenedView | Failure], answer: tuple[str, pb.Reply] | Failure) -> None:
        outcome = answer if isinstance(answer, Failure) else self._record(*answer)
        if self.is_abandoned:
            self.discard()
        elif not waiting.done():  # the task may have been cancelled in this turn
            waiting.set_result(outcome)

    def _record(self, address: str, reply: pb.Reply) -> OpenedView:
        nodes = self._routing.maps.current.nodes
        opened = pb.ViewOpened.FromString(reply.value)
        part = Snapshot.Part(
            node_id=next((name for name, node in nodes.items() if node.address == address), ""),
            shard_id=reply.shard_id,
            view=opened.view,
            shard_index=opened.shard_index,
            shard_count=opened.shard_count,
            has_locks=opened.has_locks,
        )
        self._views.append(OpenedView(part, opened))
        return self._views[-1]


class _OpenView(ShardCall):
    """Opens the view of one shard. The answer is the address of the node that keeps the view, and its reply."""

    def __init__(
        self,
        opening: ViewOpening,
        table: str,
        index: int,
        request: pb.Operation,
        deadline_ms: float,
        done: Callable[[Any], None],
    ) -> None:
        super().__init__(table, index, copy(request), deadline_ms, done, self.with_address)
        self._opening = opening
        self._is_strict = request.pause_ms > 0

    def accepts_backoff(self, failure: Failure) -> bool:
        if self._opening.is_abandoned:
            return False
        if not self._is_strict:
            return super().accepts_backoff(failure)
        # The other shards have paused their writers, who must not wait for a shard that is down. So only the first
        # backoff is accepted, which following a leader hint needs.
        return self.history.pauses == 1
