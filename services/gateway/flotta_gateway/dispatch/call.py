"""One request on its way through the dispatcher, and the interfaces that the dispatcher needs. Most plain gets and puts
go through the native router instead."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from flotta_cluster import retry
from flotta_cluster.errors import ServiceError
from flotta_cluster.hashing import DEFAULT_TABLE, hashed_parts
from flotta_cluster.permissions import Right
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_cluster.retry import AttemptHistory, Failure
from flotta_cluster.shard_map import Route, ShardMap
from flotta_native import key_hashes
from flotta_proto.flotta.storage_pb2 import Operation, Reply
from flotta_runtime.security.credentials import KnownCredential

from flotta_gateway.dispatch.storage_link import Attempt, StorageLink, Unanswered

Caller = tuple[str, str]
"""The tenant and the principal that a request names."""
UNNAMED_CALLER: Final[Caller] = ("", "")
Respond = Callable[[bytes], None]
"""Takes the serialised response to a request."""

Presented = str | KnownCredential | None
"""The `authorization` that a client has sent, or None. A `KnownCredential`: the gateway itself makes the request, with
permissions that it has checked."""
FROM_CONTEXT: Final = KnownCredential("", {})
"""Stands for the `authorization` of the gRPC handler that submits the call."""


class GatewayCall:
    """One request on its way. Subclasses know the request for a storage node, and make the answer.

    Most requests need few of the class attributes, so these are set on an instance only when they are needed.
    """

    table = DEFAULT_TABLE
    began_ms = 0.0  # when the call came; 0 for most calls to the table `default`, where it is not needed
    node_request: Operation | None = None  # None: the call is not submitted yet, or closed
    size = 0  # bytes of its key and value while it is open; 0 for calls to the shards of one request
    weight = 1  # how many requests of the client this call carries
    is_counted = True  # against the limits of its credential
    right: Right | None = None  # the permission that it needs, if that is not the one of its kind
    any_replica = False
    ends_at_lock = False  # it is not retried after the failure `locked`
    is_idempotent = False  # even as a write without a request id, so an attempt may end before the deadline
    is_patient = False  # an attempt has all the time of the call, unless its node is silent or disconnects
    fails_fast = False  # in a lasting partition; only for a call that is all of its request, so that nothing was done
    is_watch = False  # it fails fast sooner if the gateway is isolated
    extra_ms = 0  # an attempt has this much more time than usual
    route: Route | None = None
    attempt: Attempt[GatewayCall] | None = None
    overdue: tuple[int, ...] = ()  # numbers of earlier attempts whose late replies can still answer the call
    link: AttemptLink | None = None
    history: AttemptHistory = retry.NO_ATTEMPTS
    last: Failure | None = None
    resend: retry.Resend | None = None  # while the call waits for its next attempt
    timer: asyncio.TimerHandle | None = None  # ends that wait
    refused_ms = 0.0  # when the source of a mirror first refused it because of the table's state
    presented: Presented = FROM_CONTEXT
    park: Callable[[], None] | None = None  # parks the client's request; None: the gateway makes this call for itself
    on_backoff: Callable[[GatewayCall, Failure], bool] | None = None  # decides `accepts_backoff`
    abandoned: Callable[[], None] | None = None  # called after its client has gone
    ended: Callable[[str, str], None] | None = None  # called before `done` with the shard, and a failure's code or ""

    def __init__(
        self,
        kind: int,
        key: bytes,
        deadline_ms: float,
        answer: Callable[[bytes, Reply, int], Any],
        done: Callable[[Any], None],
    ) -> None:
        self.kind = kind
        self.key = key
        self.deadline_ms = deadline_ms  # on the monotonic clock
        self.answer = answer  # (key, the node's reply, number of shards when the shard was found) → the answer
        self.done: Callable[[Any], None] | None = done  # takes the answer; None: answered or abandoned

    def to_node_request(self, limits: RequestLimits) -> Operation:
        """The request for a storage node. The dispatcher adds number, route and deadline to each attempt. Raises a
        ServiceError for an invalid request."""
        raise NotImplementedError

    def refusal(self, failure: Failure) -> Any:
        """The answer after a failure. Calls that answer a client make a response of it."""
        return failure

    def route_in(self, current: ShardMap) -> Route | None:
        """The route to the call's shard by this map."""
        table = current.table(self.table)
        if table is None:
            return None
        return table.route_by(key_hashes(hashed_parts(table.table_id, (self.key,)))[0])

    def gives_up(self, current: ShardMap) -> bool:
        """Whether a call without a route ends now, because no newer map can have one."""
        return False

    def accepts_backoff(self, failure: Failure) -> bool:
        """Called before each backoff. False ends the call with this failure."""
        return self.on_backoff is None or self.on_backoff(self, failure)

    def held_bytes(self) -> int:
        """The memory that stays in use while the call waits."""
        return self.size

    def caller(self) -> Caller:
        return UNNAMED_CALLER

    def session_shards(self) -> int:
        """The number of shards when the session saw the revision that the request names; 0: unknown."""
        return 0


class AttemptLink(Protocol):
    """A connection to a storage node, or to the source of this cluster's mirrors."""

    @property
    def address(self) -> str: ...

    def submit(self, attempts: Sequence[Attempt[GatewayCall]]) -> Unanswered[GatewayCall] | None:
        """Take over `attempts`. Returns those that the link refuses; they were not sent."""
        ...

    def has_sent(self, attempt: Attempt[GatewayCall]) -> bool: ...

    def forget(self, attempt: Attempt[GatewayCall]) -> bool:
        """Stop waiting for an attempt. Returns whether it may have been done, or may still be."""
        ...


class Maps(Protocol):
    """The newest shard map, and a way to ask for a newer one."""

    @property
    def current(self) -> ShardMap: ...

    @property
    def answered(self) -> bool:
        """Whether any coordinator has answered since the start."""
        ...

    @property
    def asked_ms(self) -> float:
        """When the coordinator that answered last was asked. The current map is at least as new."""
        ...

    def refresh_soon(self) -> None: ...


class StorageLinks(Protocol):
    """Provides the link to each storage node."""

    def link_to(self, address: str) -> StorageLink[GatewayCall]: ...


class CallObserver(Protocol):
    """The interface to which the dispatcher reports requests, for metrics and `flotta status`."""

    def turn(self, size: int, table: str) -> None:
        """Count `size` requests that were routed together. `table` is empty if the gateway knows no such table."""
        ...

    def answered(self, kind: int, code: int, count: int) -> None: ...

    def call_failed(self, failure: Failure, table: str, credential: str) -> None:
        """Record the failure that ends a call, unless it is NOT_FOUND. `credential` is empty if it is not known."""
        ...

    def request_failed(self, error: ServiceError, peer: str, credential: str, table: str) -> None: ...

    def resent(self, code: int) -> None: ...
