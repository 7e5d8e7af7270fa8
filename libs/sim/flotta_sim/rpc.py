"""gRPC for a simulated cluster: production's generated stubs and servicers, with bytes between them.

The client half is a channel for the stubs. The server half takes servicers like `grpc.aio.Server`, and wraps them in
the runtime's own `HandlerWrapper`. Deadlines of unary calls, cancellation, trailers of errors, and refused and broken
connections behave as in gRPC. Streams of answers have no deadline, no size limit and no flow control.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any, Protocol, cast

import grpc
import grpc.aio
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import Unavailable
from flotta_cluster.requests.request_limits import MESSAGE_BYTES_MAX
from flotta_runtime.rpc.handlers import HandlerWrapper
from flotta_runtime.rpc.server import Channel, Dial
from flotta_runtime.security.credentials import Credentials
from flotta_runtime.security.method_access import Access, AccessRules, token_metadata

from flotta_sim.checkers import SafetyViolation
from flotta_sim.loop import SimLoop
from flotta_sim.wires import REFUSED, End, Endpoint, Wires

TOKEN = "simulated"
RPC = "rpc"
Metadata = tuple[tuple[str, str], ...]


def status_error(code: grpc.StatusCode, details: str, trailing: Iterable[tuple[str, str]] = ()) -> Exception:
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(*trailing), details)


def broken_error(reason: str, address: str) -> Exception:
    """Worded like grpcio's own errors, which distinguish a call that was never sent from one that may have arrived."""
    if reason == REFUSED:
        return status_error(grpc.StatusCode.UNAVAILABLE, f"failed to connect to all addresses; last error: {address}")
    return status_error(grpc.StatusCode.UNAVAILABLE, f"the connection to {address} broke: {reason}")


def failure_in(message: tuple[Any, ...]) -> Exception | None:
    """The error in a final message; None if the call succeeded."""
    _, code, details, trailing = message
    return None if code is grpc.StatusCode.OK else status_error(code, details, trailing)


def too_large(data: bytes) -> tuple[Any, ...]:
    """The final message of a call whose request or answer exceeds the size limit."""
    return ("end", grpc.StatusCode.RESOURCE_EXHAUSTED, f"{len(data)} bytes, of {MESSAGE_BYTES_MAX}", ())


class _Unary:
    """A unary method of a simulated channel."""

    def __init__(self, channel: SimChannel, path: str, serialize: Any, parse: Any) -> None:
        self._channel = channel
        self._path = path
        self._serialize = serialize
        self._parse = parse

    async def __call__(
        self, request: Any, timeout: float | None = None, metadata: Iterable[Any] = (), wait_for_ready: bool = False
    ) -> Any:
        """Send one request, and return its response.

        `wait_for_ready` changes nothing, because a simulated channel has no reconnect backoff.
        """
        channel = self._channel
        answer = asyncio.get_running_loop().create_future()
        end = channel.open(self._path, self._serialize(request), metadata, timeout)

        def take(message: tuple[Any, ...]) -> None:
            if answer.done():
                return
            if message[0] == "message":
                answer.set_result(message[1])
            elif (failure := failure_in(message)) is not None:
                answer.set_exception(failure)

        def ended(reason: str) -> None:
            if not answer.done():
                answer.set_exception(broken_error(reason, channel.address))

        end.on_message = take
        end.on_end = ended
        try:
            async with asyncio.timeout(timeout):
                return self._parse(await answer)
        except TimeoutError:
            raise status_error(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded") from None
        finally:
            end.close()


class _ReplyStream:
    """A call that is answered by a stream."""

    def __init__(self, end: End, parse: Any, address: str) -> None:
        self._end = end
        self._parse = parse
        self._messages: asyncio.Queue[Any] = asyncio.Queue()
        end.on_message = self._messages.put_nowait
        end.on_end = lambda reason: self._messages.put_nowait(("broken", broken_error(reason, address)))

    async def read(self) -> Any:
        message = await self._messages.get()
        if message[0] == "message":
            return self._parse(message[1])
        self._messages.put_nowait(message)  # later reads get the end too
        failure = message[1] if message[0] == "broken" else failure_in(message)
        if failure is not None:
            raise failure
        return grpc.aio.EOF

    def cancel(self) -> None:
        self._end.close()


class _BothWays(_ReplyStream):
    """A call with a stream of requests, which begins after the server's initial metadata."""

    def __init__(self, end: End, serialize: Any, parse: Any, address: str) -> None:
        super().__init__(end, parse, address)
        self.requests: Iterable[Any] = ()  # sent when the iteration begins
        self._serialize = serialize

    async def __aiter__(self) -> AsyncIterator[Any]:
        await self.initial_metadata()
        for request in self.requests:
            await self.write(request)
        while (message := await self.read()) is not grpc.aio.EOF:
            yield message

    def time_out(self) -> None:
        self._messages.put_nowait(("broken", status_error(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")))

    async def initial_metadata(self) -> None:
        await self.read()

    async def write(self, request: Any) -> None:
        self._end.send(self._serialize(request))


class SimChannel:
    """A channel to one address, for stubs and in place of `flotta_runtime.rpc.server.Channel`."""

    def __init__(self, wires: Wires, owner: Endpoint, address: str, token: str | None) -> None:
        self._wires = wires
        self._owner = owner
        self.address = address
        self.token_metadata: Metadata = token_metadata(token)
        self.metadata = self.token_metadata
        self.grpc = self

    def open(self, path: str, payload: bytes, metadata: Iterable[Any], timeout: float | None) -> End:
        return self._wires.connect(self._owner, self.address, (RPC, path, payload, tuple(metadata or ()), timeout))

    def unary_unary(self, path: str, request_serializer: Any, response_deserializer: Any, **_: Any) -> _Unary:
        return _Unary(self, path, request_serializer, response_deserializer)

    def unary_stream(self, path: str, request_serializer: Any, response_deserializer: Any, **_: Any) -> Any:
        def call(request: Any, timeout: float | None = None, metadata: Iterable[Any] = ()) -> _ReplyStream:
            end = self.open(path, request_serializer(request), metadata, timeout)
            return _ReplyStream(end, response_deserializer, self.address)

        return call

    def stream_unary(self, path: str, **_: Any) -> None:
        """Returns nothing: stubs ask for these methods, too, and the simulation never calls them."""

    def stream_stream(self, path: str, request_serializer: Any, response_deserializer: Any, **_: Any) -> Any:
        def call(requests: Iterable[Any] = (), timeout: float | None = None, metadata: Iterable[Any] = ()) -> _BothWays:
            end = self.open(path, b"", metadata, timeout)
            stream = _BothWays(end, request_serializer, response_deserializer, self.address)
            stream.requests = requests
            if timeout is not None:
                asyncio.get_running_loop().call_later(timeout, stream.time_out)
            return stream

        return call

    def is_connecting_by_name(self) -> bool:
        """The simulated network has no name servers."""
        return False

    async def reach(self, timeout_s: float) -> None:
        """Never waits. Raises Unavailable if the process is down and its machine is up. Otherwise returns, even if no
        response will come."""
        target = self._wires.endpoints.get(self.address)
        if target is not None and target.loop is None and target.powered:
            raise Unavailable(f"{self.address} cannot be reached: {REFUSED}", ErrorInfo(ErrorReason.NODE_UNREACHABLE))

    async def close(self) -> None:
        """Nothing is kept between calls."""


def sim_dial(wires: Wires, owner: Endpoint, token: str | None = TOKEN) -> Dial:
    return lambda address: cast("Channel", SimChannel(wires, owner, address, token))


class SimContext:
    """The call's context, as servicers get it."""

    def __init__(self, loop: SimLoop, metadata: Metadata, timeout: float | None) -> None:
        self._loop = loop
        self._metadata = metadata
        self._end = None if timeout is None else loop.time() + timeout
        self._code: grpc.StatusCode | None = None
        self.details = ""
        self.trailing: Metadata = ()
        self.send: Callable[[Any], object]  # set for a stream of responses
        self.greet: Callable[[], object]  # likewise
        self.requests: asyncio.Queue[Any] = asyncio.Queue()

    async def send_initial_metadata(self, metadata: Metadata) -> None:
        self.greet()

    async def read(self) -> Any:
        return await self.requests.get()

    async def write(self, message: Any) -> None:
        self.send(message)

    def invocation_metadata(self) -> Metadata:
        return self._metadata

    def peer(self) -> str:
        """All simulated callers count as one client."""
        return "simulation"

    def time_remaining(self) -> float | None:
        return None if self._end is None else max(0.0, self._end - self._loop.time())

    def set_trailing_metadata(self, metadata: Metadata) -> None:
        self.trailing = tuple(metadata)

    def code(self) -> grpc.StatusCode | None:
        return self._code

    async def abort(self, code: grpc.StatusCode, details: str = "", trailing_metadata: Metadata = ()) -> None:
        self._code = code
        self.details = details
        self.trailing = tuple(trailing_metadata)
        raise grpc.aio.AbortError


class Abortable(Protocol):
    """A simulated process that can be aborted with an error."""

    def abort(self, error: BaseException) -> None: ...


class SimServer:
    """The services during one life of a process. `add_XServicer_to_server` takes it in place of a server."""

    def __init__(self, process: Abortable, loop: SimLoop) -> None:
        self._process = process
        self._loop = loop
        self._handlers: dict[str, Any] = {}
        self._wrapper = HandlerWrapper(Access(TOKEN), None, process.abort)

    def allow(self, rules: AccessRules, credentials: Credentials | None = None) -> None:
        """Services that are added from now on follow these rules."""
        self._wrapper = HandlerWrapper(Access(TOKEN, rules=rules, credentials=credentials), None, self._process.abort)

    def add_generic_rpc_handlers(self, handlers: Iterable[Any]) -> None:
        """Ignored: the generated code also calls `add_registered_method_handlers` with the same handlers."""

    def add_registered_method_handlers(self, service: str, handlers: dict[str, Any]) -> None:
        for name, handler in handlers.items():
            path = f"/{service}/{name}"
            self._handlers[path] = self._wrapper.wrap(path, handler)

    def serve(self, end: End, path: str, payload: bytes, metadata: Metadata, timeout: float | None) -> None:
        """Answer an incoming call."""
        context = SimContext(self._loop, metadata, timeout)
        handler = self._handlers.get(path)
        if handler is None:
            end.send(("end", grpc.StatusCode.UNIMPLEMENTED, f"{path} is not served here", ()))
            return
        if len(payload) > MESSAGE_BYTES_MAX:
            end.send(too_large(payload))
            return
        task = self._loop.create_task(self._answer(handler, payload, context, end), name=path)

        def ended(reason: str) -> None:
            task.cancel()

        end.on_end = ended

    async def _answer(self, handler: Any, payload: bytes, context: SimContext, end: End) -> None:
        request = handler.request_deserializer(payload)
        encode: Callable[[Any], bytes] = handler.response_serializer
        try:
            if handler.response_streaming:
                context.send = lambda message: end.send(("message", encode(message)))
                context.greet = lambda: end.send(("message", b""))
                end.on_message = lambda data: context.requests.put_nowait(handler.request_deserializer(data))
                answering = (handler.unary_stream or handler.stream_stream)(request, context)
                if inspect.isasyncgen(answering):
                    async for message in answering:
                        context.send(message)
                else:
                    await answering
            else:
                answer = encode(await handler.unary_unary(request, context))
                if len(answer) > MESSAGE_BYTES_MAX:
                    end.send(too_large(answer))
                    return
                end.send(("message", answer))
            end.send(("end", grpc.StatusCode.OK, "", context.trailing))
        except grpc.aio.AbortError as aborted:
            if context.code() is grpc.StatusCode.INTERNAL:
                cause = aborted.__context__
                self._process.abort(SafetyViolation(f"a handler raised {type(cause).__name__}: {cause}"))
            end.send(("end", context.code(), context.details, context.trailing))
