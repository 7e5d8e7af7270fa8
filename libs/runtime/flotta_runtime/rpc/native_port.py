"""A gRPC port on the native server, for handlers with the interface of grpcio.

Every turn of the event loop takes what has arrived, up to a limit, except for the simple requests that the fast path
answers. Calls of turn services go to these as one group. Every other call gets a task and a context
(`native_calls.py`). The first step of the task waits for the next pass of the loop: handlers need a current task
(`asyncio.timeout` does), and Python 3.11 cannot start one at once.

Invariants:
- Each call is answered, unless it ended before, and then its handler is cancelled.
- `stop` returns when no handler runs any more.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Mapping, Sequence
from functools import partial
from typing import Any

import flotta_native
import grpc
import grpc.aio
from flotta_proto.flotta import pipeline_pb2

from flotta_runtime import library_errors
from flotta_runtime.beats import until_beat_s
from flotta_runtime.errors import StartupError
from flotta_runtime.monitoring.metrics import Metrics
from flotta_runtime.process import descriptors, fatal, resources
from flotta_runtime.rpc.call_metrics import CallMetrics
from flotta_runtime.rpc.handlers import log_unexpected, stream_is_gone
from flotta_runtime.rpc.native_answers import CODE_NUMBERS, Answers
from flotta_runtime.rpc.native_calls import CallContext, HandledMethod, Pairs, StreamContext
from flotta_runtime.rpc.native_stats import AttackLog, NativePortMetrics, port_usage
from flotta_runtime.rpc.native_turns import TurnServices, Unary
from flotta_runtime.rpc.turn_service import PARK, TurnService
from flotta_runtime.rpc.turns import Turns
from flotta_runtime.security import method_access
from flotta_runtime.threads import to_thread
from flotta_runtime.tls.native_tls import server_tls
from flotta_runtime.tls.process_tls import Tls

_UNAVAILABLE = CODE_NUMBERS["UNAVAILABLE"]
_STOPPING = "the server is stopping"
PIPELINE = pipeline_pb2.DESCRIPTOR.services_by_name["Pipeline"].full_name
"""The native server itself serves this service. The requests in a stream of its method `Open` arrive like other
calls."""
CONNECTIONS_MAX = 10_000
_LOOK_MS = 1_000
_STOP_LOOK_MS = 10


def _not_listening(listen: str, error: OSError, if_taken: str) -> StartupError:
    hint = f"; {if_taken}" if library_errors.is_address_in_use(str(error)) else ""
    return StartupError(f"cannot listen on {listen} for gRPC: {error.strerror or error}{hint}")


class NativePort:
    """A gRPC server on the native transport.

    Call `add` for every method, then `start`. `limits` are those of `flotta_native.RpcServer`.
    """

    def __init__(
        self,
        *,
        limits: Mapping[str, int],
        access: method_access.Access,
        tls: Tls | None,
        turn_services: Sequence[TurnService],
        links: flotta_native.LinkHub | None,
        fast_path: flotta_native.FastPathRouter | None,
        has_pipeline: bool,
        turns: Turns | None,
        metrics: Metrics | None,
        calls: CallMetrics | None,
        on_fatal: fatal.OnFatal,
    ) -> None:
        self._limits = limits
        self._has_pipeline = has_pipeline
        self._tls = tls
        self._links = links
        self._fast_path = fast_path
        self._metrics = metrics
        self._on_fatal = on_fatal
        self._turns = turns if turns is not None else Turns()
        self._turn_services = TurnServices(turn_services, access, calls, on_fatal)
        self._first = len(self._turn_services.paths)  # methods below this number belong to turn services
        self._behind: dict[int, HandledMethod] = {}  # for the calls that those pass on, by method
        self._handled: list[HandledMethod] = []
        self._running: dict[int, tuple[CallContext, asyncio.Task[None]]] = {}
        self._lasting: set[int] = set()
        self._server: flotta_native.RpcServer | None = None
        self._port = 0
        self._stopping = False
        self._answers: Answers
        self._looking: asyncio.TimerHandle | None = None
        self._attacks = AttackLog()

    def add(self, path: str, handler: grpc.RpcMethodHandler[Any, Any], *, lasting: bool) -> None:
        """If a turn service serves `path`, the handler gets only the calls that it passes on. `lasting`: the method's
        streams end only when clients end them, so a stop does not wait for them."""
        handled = HandledMethod(path, handler, lasting)
        if path in self._turn_services.paths:
            self._behind[self._turn_services.paths.index(path)] = handled
        else:
            self._handled.append(handled)

    # --- start and stop

    async def start(self, listen: str) -> int:
        """Returns the port. Raises StartupError, which names the address."""
        methods = [(path, False) for path in self._turn_services.paths]
        methods += [(route.path, route.streams) for route in self._handled]
        if self._has_pipeline:
            methods.append((f"/{PIPELINE}/Open", True))
        connections_max = descriptors.connections_max(CONNECTIONS_MAX)
        self._server = server = flotta_native.RpcServer(
            methods,
            **self._limits,
            connections_max=connections_max,
            tls=server_tls(self._tls),
            links=self._links,
            fast_path=self._fast_path,
        )
        self._answers = Answers(server, self._turns, self._turn_services.sent)
        self._turn_services.attach(self._answers)
        loop = asyncio.get_running_loop()
        loop.add_reader(server.notify_fd(), self._take)
        try:
            port = await to_thread(server.start, listen)  # it looks the name up
        except OSError as error:
            loop.remove_reader(server.notify_fd())
            self._server = None
            raise _not_listening(listen, error, "is another process using this port?") from error
        if self._metrics is not None:
            self._metrics.only(NativePortMetrics).add(server)
        self._looking = loop.call_later(until_beat_s(_LOOK_MS / 1000), self._poll_notices)
        self._port = port
        resources.open_ports[port] = partial(port_usage, server, connections_max)
        return port

    async def share(self, listen: str) -> None:
        """After `start`, also listen on an address that other processes share. Raises StartupError."""
        assert self._server is not None
        try:
            await to_thread(self._server.start, listen, shared=True)
        except OSError as error:
            hint = "all processes on this port must have it as their shared_port, and run as the same user"
            raise _not_listening(listen, error, hint) from error

    async def stop(self, grace_ms: int) -> None:
        """Refuse new calls. Running calls may finish within `grace_ms`, then they are cut off. Lasting streams are cut
        off as soon as no other call runs."""
        server = self._server
        if server is None or self._stopping:
            return
        self._stopping = True
        resources.open_ports.pop(self._port, None)
        if self._looking is not None:
            self._looking.cancel()
        server.drain()
        stopping = to_thread(server.stop, grace_ms)
        while not stopping.done():
            await asyncio.wait({stopping}, timeout=_STOP_LOOK_MS / 1000)
            if not self._turn_services.calls_open and len(self._running) == len(self._lasting):
                for call in tuple(self._lasting):
                    server.finish(call, _UNAVAILABLE, _STOPPING, None)
                    self._drop(call)
                break
        await stopping
        self._take()
        running = [task for _, task in self._running.values()]
        for call in tuple(self._running):
            self._drop(call)
        if running:
            await asyncio.wait(running)
        asyncio.get_running_loop().remove_reader(server.notify_fd())

    def unread_bytes(self) -> int:
        return self._server.stats().reply_bytes if self._server is not None else 0

    def _poll_notices(self) -> None:
        """Logs attacks on the port, at most one line for each kind and period, and records its plaintext clients."""
        if self._server is not None:
            self._attacks.log_notices(self._server)
            if self._tls is not None:
                self._tls.plaintext_clients.record(self._server.plaintext_hosts())
            self._looking = asyncio.get_running_loop().call_later(until_beat_s(_LOOK_MS / 1000), self._poll_notices)

    # --- arrived calls and events

    def _take(self) -> None:
        server = self._server
        if server is None:
            return
        try:
            with self._turns:
                unary, events, ended = server.poll()
                if unary:
                    for call in self._turn_services.take(unary):
                        self._begin(call)
                for kind, number, method, data in events:
                    self._on_event(server, kind, number, method, data)
                if ended:
                    for number in self._turn_services.ended(ended):
                        self._drop(number)
        except BaseException as error:  # handlers and services never raise here, so this is a bug
            log_unexpected("the gRPC port", error, self._on_fatal)
            raise

    def _begin(self, unary: Unary) -> None:
        number, method, message, metadata, remaining_ms, peer, *tried = unary
        route = self._behind[method] if method < self._first else self._handled[method - self._first]
        context = CallContext(metadata, remaining_ms, peer)
        if tried:
            context.router_ms, context.router_attempts = tried[0]
            context.was_routed = True
        if self._server is not None:
            context.park = partial(self._server.park, number)
        self._run(number, context, self._answer(route, number, message, context))

    def _on_event(self, server: flotta_native.RpcServer, kind: int, number: int, method: int, data: Any) -> None:
        if kind == flotta_native.EVENT_OPEN:
            route = self._handled[method - self._first]
            opened = StreamContext(server, number, data, route.parse, route.serialize)
            if route.lasting:
                self._lasting.add(number)
            self._run(number, opened, self._converse(server, route, number, opened))
            return
        context, _ = self._running.get(number, (None, None))
        if not isinstance(context, StreamContext):
            return  # the handler has ended
        if kind == flotta_native.EVENT_MESSAGE:
            context.take(data)
        elif kind == flotta_native.EVENT_HALF_CLOSE:
            context.take_end()
        elif kind == flotta_native.EVENT_DRAINED:
            context.has_room()
        elif kind == flotta_native.EVENT_CANCELLED:
            self._drop(number)

    # --- handlers

    def _run(self, number: int, context: CallContext, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._running[number] = (context, task)
        task.add_done_callback(lambda _: self._done(number, context))

    def _done(self, number: int, context: CallContext) -> None:
        self._running.pop(number, None)
        self._lasting.discard(number)
        context.mark_ended()

    def _drop(self, number: int) -> None:
        """Cancel the handler of an abandoned call."""
        context, task = self._running.get(number, (None, None))
        if context is not None and task is not None:
            context.mark_gone()
            task.cancel()

    async def _answer(self, route: HandledMethod, number: int, message: bytes, context: CallContext) -> None:
        payload = None
        PARK.set(context.park)
        try:
            payload = route.serialize(await route.behaviour(route.parse(message), context))
            code, details, trailers = context.status()
        except BaseException as error:
            code, details, trailers = self._failure(route, error, context)
        if code == 0 and trailers is None and payload is not None:
            self._answers.put((number, payload))
        else:
            self._answers.put((number, code, details, payload if code == 0 else None, trailers))

    async def _converse(
        self, server: flotta_native.RpcServer, route: HandledMethod, number: int, context: StreamContext
    ) -> None:
        try:
            await route.serve(context)
            code, details, trailers = context.status()
        except BaseException as error:
            code, details, trailers = self._failure(route, error, context)
        if context.cancelled():
            return
        try:
            server.finish(number, code, details, trailers)
        except (TypeError, ValueError) as error:
            text = log_unexpected(route.path, error, self._on_fatal)
            server.finish(number, CODE_NUMBERS["INTERNAL"], text, None)

    def _failure(
        self, route: HandledMethod, error: BaseException, context: CallContext
    ) -> tuple[int, str, Pairs | None]:
        """Code, details and trailers for an exception of a handler."""
        if isinstance(error, grpc.aio.AbortError):
            code, details, trailers = context.status()
            return code or CODE_NUMBERS["UNKNOWN"], details, trailers
        if isinstance(error, asyncio.CancelledError) or stream_is_gone(error):
            if self._stopping:
                return _UNAVAILABLE, _STOPPING, None
            return CODE_NUMBERS["CANCELLED"], "the handler was cancelled", None
        return CODE_NUMBERS["INTERNAL"], log_unexpected(route.path, error, self._on_fatal), None
