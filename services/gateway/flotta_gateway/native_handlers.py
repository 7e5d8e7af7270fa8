"""Requests that name their keys, as clients of Flotta and KvDB send them: turned into calls, and answered.

The native transport hands over all requests of a turn at once (`take`). They are routed in one pass. The answers that
are ready in one turn leave together. Simple requests that the native router answers by itself
(`dispatch/fast_path_requests.py`) never come here. A face writes the handlers of its methods in `calls`.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, ClassVar, Final, NamedTuple, NoReturn

from flotta_cluster.errors import InvalidArgument, ServiceError, Timeout
from flotta_runtime.errors import InvariantError
from flotta_runtime.rpc.malformed import malformed_reason
from flotta_runtime.rpc.turn_service import CallMetadata, NativeAttempt, Replier, TurnCall
from flotta_runtime.security.credentials import authorization_of
from google.protobuf.descriptor import FileDescriptor
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from flotta_gateway.dispatch.call import GatewayCall, Respond
from flotta_gateway.dispatch.dispatcher import RouterCall
from flotta_gateway.dispatch.node_call import RequestCalls
from flotta_gateway.face_context import FaceContext

_FRESH: Final = (0.0, ())


class PassOn(Exception):
    """The request is left to the ordinary handler of its method."""


class UnaryMethod(NamedTuple):
    """A unary method of a gRPC service, with the classes of its messages."""

    path: str
    request: type[Message]
    response: type[Message]


def methods_of(file: FileDescriptor, service: str, *names: str) -> tuple[UnaryMethod, ...]:
    """The methods with these names of a service that `file` describes."""
    described = file.services_by_name[service]
    methods = [described.methods_by_name[name] for name in names]
    return tuple(
        UnaryMethod(
            f"/{described.full_name}/{method.name}",
            GetMessageClass(method.input_type),
            GetMessageClass(method.output_type),
        )
        for method in methods
    )


class NativeHandlers:
    """Base of the gateway's handlers of unary gRPC `methods`.

    Implements `flotta_runtime.rpc.turn_service.TurnService`.
    """

    methods: ClassVar[tuple[UnaryMethod, ...]]

    def __init__(self, gateway: FaceContext) -> None:
        self._gateway = gateway
        self._open: dict[int, Sequence[GatewayCall]] = {}
        for method in self.methods:
            setattr(self, method.path.rpartition("/")[2], _served_by_turns)

    @property
    def paths(self) -> Sequence[str]:
        return [method.path for method in self.methods]

    def calls(self, method: int, request: Any, size: int, deadline_ms: float, done: Respond) -> RequestCalls:
        """The calls that answer a request of `size` bytes. `method` is its index in `methods`; `done` takes the
        serialised response. Without any calls the response is empty. Raises InvalidArgument or PayloadTooLarge for a
        request that is refused as a whole, and PassOn if the face has a servicer for it."""
        raise NotImplementedError

    def adapt(self, calls: Sequence[GatewayCall], metadata: CallMetadata | None) -> None:
        """Fit the calls of a request to its metadata, before they begin."""

    def refuse(self, method: int, error: ServiceError, replier: Replier, number: int) -> None:
        """Answer a request that is refused as a whole."""
        replier.fail(number, error)

    def take(self, calls: Sequence[TurnCall], replier: Replier) -> None:
        gateway = self._gateway
        opened = self._open
        methods = self.methods
        now_ms = gateway.clock.monotonic_ms()
        enforced = gateway.permissions.are_enforced
        begun: list[GatewayCall] = []
        from_router: list[RouterCall] = []
        for number, method, message, metadata, remaining_ms, peer, tried in calls:
            age_ms, attempts = tried or _FRESH
            if attempts and not message:  # further attempts of a request that the router has handed over before
                if (known := opened.get(number)) is not None:
                    from_router += [(known[attempt[0]], attempt, age_ms) for attempt in attempts]
                continue
            allowed_ms = None if remaining_ms is None else remaining_ms + age_ms
            deadline_ms = gateway.deadline_limits.deadline_ms(now_ms - age_ms, allowed_ms)
            presented = authorization_of(metadata)
            try:
                if enforced and not attempts:
                    gateway.permissions.let_in(presented)
                request = parsed(methods[method].request, message)
                made, first = self.calls(
                    method, request, len(message), deadline_ms, partial(self._answer, replier, number)
                )
            except PassOn:
                replier.pass_on(number)
                continue
            except ServiceError as error:
                if attempts:  # the router has sent what is refused here, and some of it may have been done
                    error = Timeout(f"the request was refused, but may already have been applied: {error.message}")
                gateway.dispatcher.record_refusal(error, peer.address, presented)
                self.refuse(method, error, replier, number)
                continue
            if not made:
                replier.reply(number, b"")
                continue
            self.adapt(made, metadata)
            park = partial(replier.park, number)
            for call in made:  # always, because permissions may become enforced before the calls are answered
                call.presented = presented
                call.park = park
            opened[number] = made
            if attempts:
                ended: dict[int, NativeAttempt] = {attempt[0]: attempt for attempt in attempts}
                from_router += [(call, ended.get(place), age_ms) for place, call in enumerate(made)]
            else:
                begun += first
        if from_router:
            gateway.dispatcher.take_from_router(from_router)
        if begun:
            self.submit(begun)

    def submit(self, calls: Sequence[GatewayCall]) -> None:
        """Give the dispatcher the calls of a turn. They are all for the table `default`."""
        self._gateway.dispatcher.submit(calls)

    def ended(self, calls: Sequence[int]) -> None:
        for number in calls:
            for call in self._open.pop(number, ()):
                self._gateway.dispatcher.abandon(call)

    def _answer(self, replier: Replier, number: int, response: bytes) -> None:
        del self._open[number]
        replier.reply(number, response)


class TableHandlers(NativeHandlers):
    """Handlers of requests that name their table."""

    def submit(self, calls: Sequence[GatewayCall]) -> None:
        tables: dict[str, list[GatewayCall]] = {}
        for call in calls:
            tables.setdefault(call.table, []).append(call)
        for table, table_calls in tables.items():
            self._gateway.dispatcher.submit(table_calls, table)


async def _served_by_turns(request: Message, context: Any) -> NoReturn:
    """Generated code wants a function for each method of a servicer. The port calls `take` instead."""
    raise InvariantError("a method of a turn service was called as an ordinary handler")


def parsed(cls: type[Message], message: bytes) -> Message:
    """The parsed message. InvalidArgument names the field that is malformed."""
    try:
        return cls.FromString(message)
    except DecodeError:
        raise InvalidArgument(malformed_reason(cls, message)) from None
