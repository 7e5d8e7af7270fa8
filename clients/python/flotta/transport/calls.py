"""Calls, and the queue of those that cannot be sent yet. Pure.

Invariants:
- Flows are served round-robin (fair queuing), so none waits for another to empty. A call without a flow has that of its
  method. The requests of calls that have begun have flows of their own, so they never wait for a backlog of new calls.
- No call is refused. A flow sends its oldest call first, so a burst that fits in its timeout succeeds. Under lasting
  overload, that order would send every call just before its deadline, and none would succeed. So while its oldest call
  is late, a flow sends the newest first (adaptive LIFO), and the excess times out unsent.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterator, Mapping
from enum import IntEnum
from itertools import chain
from typing import Any, Generic, Protocol, TypeVar

from flotta.transport.http2 import Metadata as Metadata
from flotta.transport.http2 import Stream
from flotta.transport.status import RpcError

TOKEN_HEADER = "x-kvdb-internal-token"


class Kind(IntEnum):
    """The kind of a call.

    Each kind has connections of its own, so that large messages and waiting calls do not delay the others.
    """

    SHORT = 0  # one request and one reply, on a pipeline if there is one
    ALONE = 1  # the same as a gRPC call of its own
    WAITING = 2  # the same, and the server may be silent for minutes
    STREAM = 3  # many replies


SHORT = Kind.SHORT  # for the path of each call: Python 3.11 is slow to look up a member of an enum
LATE_SHARE = 7 / 8  # a call is late once it has waited for this share of its time


class Rpc:
    """One attempt of a call. `authorization` is the metadata that a pipeline sends once for all its calls."""

    may_fail_over = False  # its caller can retry it at another gateway, even after it was sent
    failover_delay_s = 0.0  # but not before it has been open for so long
    submitted_s = 0.0
    trailers: Mapping[str, str] = {}
    waiter: Any = None  # wakes the caller
    on_late_reply: Callable[[bytes], object] | None = None  # gets a reply that was under way at a cancellation
    on_parked: Callable[[], object] | None = None  # called when the gateway reports that the call waits there
    source: Callable[[], bytes | None] | None = None  # of a stream with many requests: returns the next one

    def __init__(
        self,
        kind: Kind,
        path: str,
        message: bytes,
        deadline_s: float,
        authorization: Metadata = (),
        metadata: Metadata = (),
        flow: Hashable = None,
    ) -> None:
        self.kind = kind
        self.path = path
        self.message = message
        self.deadline_s = deadline_s
        self.authorization = authorization
        self.metadata = metadata
        self.flow: Hashable = path if flow is None else flow
        self.number = 0  # unique on its connection
        self.stream: Stream | None = None  # set once a server may have the request
        self.is_abandoned = False
        self.parts: list[bytes] | None = None  # of a long reply
        self.reply: bytes | None = None
        self.failure: RpcError | None = None  # of a stream: also the status OK

    def is_done(self) -> bool:
        return self.reply is not None or self.failure is not None

    def again(self) -> Rpc:
        """The next attempt."""
        call = Rpc(self.kind, self.path, self.message, self.deadline_s, self.authorization, self.metadata, self.flow)
        call.may_fail_over = self.may_fail_over
        call.failover_delay_s = self.failover_delay_s
        call.on_late_reply = self.on_late_reply
        call.on_parked = self.on_parked
        return call


class Queued(Protocol):
    """The interface of a call that waits in a `CallQueue`."""

    flow: Hashable
    submitted_s: float
    deadline_s: float


Q = TypeVar("Q", bound=Queued)


class CallQueue(Generic[Q]):
    """The calls that cannot be sent yet.

    Bounded by its callers: each waits for its call, and removes it at the deadline.
    """

    def __init__(self, late_share: float = LATE_SHARE) -> None:
        self._late_share = late_share
        self.first: Q | None = None  # the next call to send; a lone call needs no flow
        self._flows: OrderedDict[Hashable, OrderedDict[Q, None]] = OrderedDict()  # all other calls; none is empty

    def __iter__(self) -> Iterator[Q]:
        return chain([self.first] if self.first else (), *self._flows.values())

    def add(self, call: Q) -> None:
        if self.first is None:
            self.first = call
        elif call.flow in self._flows:
            self._flows[call.flow][call] = None
        else:
            self._flows[call.flow] = OrderedDict.fromkeys((call,))

    def remove(self, call: Q, now_s: float) -> None:
        """If it was `first`, its flow goes to the back."""
        flows = self._flows
        name = call.flow
        if call is self.first:
            self.first = None
            if name in flows:
                flows.move_to_end(name)
            if flows:
                name = next(iter(flows))
                oldest = next(iter(flows[name]))
                is_late = now_s - oldest.submitted_s > (oldest.deadline_s - oldest.submitted_s) * self._late_share
                self.first = flows[name].popitem(is_late)[0]
        elif name in flows:
            flows[name].pop(call, None)
        if name in flows and not flows[name]:
            del flows[name]
