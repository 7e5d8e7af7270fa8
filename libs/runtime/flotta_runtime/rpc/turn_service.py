"""Interface for unary methods that handle all calls of one turn of the event loop together.

A `TurnService` gets its calls of a turn in one `take`, except for those that the fast path answers. It answers each
through a `Replier` at any later time. There is no coroutine, context object or parsing per call.

The server guarantees:
- Each call given to `take` is either answered by the service or named in `ended`. An answer to a call that has ended
  meanwhile is ignored.
- The internal token was checked if the method requires it. Credentials of users were not: the service checks them.
- Answers are collected, and sent together at the end of the turn.
- The message is unparsed. The service refuses one that cannot be parsed (`malformed.malformed_reason` names the field).

The service guarantees:
- `take` returns soon, and fails single bad calls instead of raising. After an exception, the calls of the turn that
  have no answer yet are answered INTERNAL. An InvariantError ends the process.
- Each call is answered or passed on exactly once unless it ended. A call without an answer counts against the port's
  limits until its deadline passes or its client leaves.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from flotta_cluster.errors import ServiceError

if TYPE_CHECKING:
    from flotta_native import RpcPeer

CallMetadata = tuple[tuple[str, str | bytes], ...]
"""Pairs of metadata. A value is bytes if its key ends in "-bin"."""


class NativeAttempt(NamedTuple):
    """The outcome of one request of a call that the native code tried to serve."""

    place: int
    """Index of the request in its call."""
    address: str
    shard_count: int
    """The modulus by which the request's shard was found."""
    reply: bytes | None
    """The serialised reply, if there is one."""
    why: str
    """Why there is no reply."""
    was_sent: bool


def was_routed(context: object) -> bool:
    """Whether the native router has begun a call, and so has counted it against the limits of its credential."""
    return getattr(context, "was_routed", False)


def router_attempts(context: object) -> list[NativeAttempt]:
    """The attempts with which the native router has left a call to an ordinary handler."""
    return [NativeAttempt(*attempt) for attempt in getattr(context, "router_attempts", ())]


class TurnCall(NamedTuple):
    """One unary call, as a turn service gets it."""

    call: int
    """Identifies the call in replies; unique within this server."""
    method: int
    """Index into the service's `paths`."""
    message: bytes
    metadata: CallMetadata | None
    """None if the client sent none."""
    remaining_ms: float | None
    """Time left until the client's deadline when `take` gets the call; None without a deadline."""
    peer: RpcPeer
    tried: tuple[float, Sequence[NativeAttempt]] | None = None
    """For a call that the native code could not finish: its age in ms, and the finished attempts at its requests. The
    call is taken again, without a message, when further attempts finish or get a late reply."""


class Replier(Protocol):
    """The interface through which a `TurnService` answers calls. For the event loop only."""

    def reply(self, call: int, payload: bytes) -> None:
        """Answer OK with this serialised response."""
        ...

    def park(self, call: int) -> None:
        """Call this before a long wait, or other calls of the connection may wait, too."""
        ...

    def fail(self, call: int, error: ServiceError) -> None:
        """Answer with the error's code, message and trailers, as in `flotta_cluster.grpc_errors`."""
        ...

    def pass_on(self, call: int) -> None:
        """Leave a call to the ordinary handler of its method, which can await. Only within the `take` that got it."""
        ...


PARK: Final[ContextVar[Callable[[], None] | None]] = ContextVar("park", default=None)


def park_call() -> None:
    """Like `Replier.park`, for the unary call that the current task serves."""
    if (park := PARK.get()) is not None:
        park()


class TurnService(Protocol):
    """A service that handles all unary calls of one turn of the event loop together."""

    @property
    def paths(self) -> Sequence[str]:
        """Full method paths, such as "/kvdb.gateway.KvGateway/Put"."""
        ...

    def take(self, calls: Sequence[TurnCall], replier: Replier) -> None: ...

    def ended(self, calls: Sequence[int]) -> None:
        """These calls were abandoned: they were cancelled, their deadline passed, or the client left. May name calls
        that were answered in this turn."""
        ...
