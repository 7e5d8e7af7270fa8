"""Makes the gRPC servers and channels of all services.

Each handler is wrapped once, when its service is added: `handlers.py` checks the caller, counts the call and translates
errors, and says which calls bypass it. (Interceptors would need one more coroutine each per call.) Every port also
serves health v1 and reflection v1alpha and v1. Starting a second server on a port fails, unless both `share` it.
"""

from __future__ import annotations

import asyncio
import re
import sys
import time
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from importlib import import_module
from typing import TYPE_CHECKING, Any

import grpc
import grpc.aio
from flotta_cluster.cluster_ids import ClusterMetadata
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import Unavailable
from flotta_cluster.health.health_call import RELEASE, REMARK
from flotta_cluster.requests.request_limits import MESSAGE_BYTES_MAX
from google.protobuf.descriptor import ServiceDescriptor
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection, reflection_pb2

from flotta_runtime.config.addresses import join_address, split_address
from flotta_runtime.monitoring.metrics import Metrics
from flotta_runtime.network.connection_check import connection_problem
from flotta_runtime.own_cluster import OwnCluster
from flotta_runtime.process import fatal
from flotta_runtime.release import release
from flotta_runtime.rpc.call_metrics import CallMetrics
from flotta_runtime.rpc.grpcio_tls import open_channel
from flotta_runtime.rpc.handlers import HandlerWrapper, StreamLimit
from flotta_runtime.rpc.reflection_pool import ReflectionPool
from flotta_runtime.rpc.turn_service import TurnService
from flotta_runtime.rpc.turns import Turns
from flotta_runtime.security.method_access import Access, token_metadata
from flotta_runtime.security.requested_by import author_metadata
from flotta_runtime.tls.process_tls import Tls

if TYPE_CHECKING:
    from flotta_native import FastPathRouter, LinkHub

    from flotta_runtime.rpc.native_port import NativePort

METADATA_BYTES_MAX = 64 * 1024
CONNECT_TIMEOUT_MS = 2_000
RESOLVE_MS = 500
CALLS_MAX = 50_000  # open calls on a port; services have lower limits, whose errors explain more
LASTING_MAX = 10_000  # open streams of health and reflection: one watch for each possible connection
REQUEST_BYTES_MAX = 512 * 1024 * 1024
RECEIVE_WINDOW_BYTES = 4 << 20  # per stream; a longer request takes another round trip for each window
REFLECTION_SERVICES = ("grpc.reflection.v1alpha.ServerReflection", "grpc.reflection.v1.ServerReflection")
HEALTH_SERVICE = "grpc.health.v1.Health"

GrpcService = tuple[Callable[[Any, Any], None], object, str]
"""(add_XServicer_to_server, servicer, full service name)"""


def service_of(servicer: object) -> GrpcService:
    """The service of an object whose class is derived from a generated `XServicer`."""
    base, service = described(servicer)
    return getattr(import_module(base.__module__), f"add_{base.__name__}_to_server"), servicer, service.full_name


def described(servicer: object) -> tuple[type, ServiceDescriptor]:
    """The generated `XServicer` from which the class of an object is derived, and the description of its service."""
    base = next(kind for kind in type(servicer).__mro__ if kind.__module__.endswith("_pb2_grpc"))
    messages = import_module(base.__module__.removesuffix("_grpc"))
    return base, messages.DESCRIPTOR.services_by_name[base.__name__.removesuffix("Servicer")]


def client_options() -> list[tuple[str, Any]]:
    """Connections are not shared, use no proxy, and ask name servers for addresses only."""
    return [
        ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
        ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
        ("grpc.initial_reconnect_backoff_ms", 50),
        ("grpc.min_reconnect_backoff_ms", CONNECT_TIMEOUT_MS),  # bounds one attempt, with its TLS handshake
        ("grpc.max_reconnect_backoff_ms", 1_000),
        # A restarted pod has a new address. By default, gRPC looks a name up again only after 30 s.
        ("grpc.dns_min_time_between_resolutions_ms", RESOLVE_MS),
        ("grpc.keepalive_time_ms", 10_000),
        ("grpc.keepalive_timeout_ms", 5_000),
        ("grpc.http2.ping_timeout_ms", 5_000),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.enable_retries", 0),  # `retry.py` decides about retries, never gRPC
        ("grpc.max_metadata_size", METADATA_BYTES_MAX),
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.use_local_subchannel_pool", 1),
        ("grpc.enable_http_proxy", 0),
        ("grpc.service_config_disable_resolution", 1),
    ]


class Channel:
    """A client connection: `.grpc` for stubs, and `.metadata` (the internal token, the caller's cluster, and who
    requested the call) to pass with each call.

    Read `.grpc` again for each call: after certificates were replaced, or after a failure, it may be a new connection.
    Running calls stay on the old one.
    """

    __slots__ = (
        "_generation",
        "_grpc",
        "_has_name",
        "_options",
        "_own",
        "_spare",
        "_spare_at",
        "_tls",
        "address",
        "token_metadata",
    )

    def __init__(self, address: str, token: str | None, tls: Tls | None, own: OwnCluster | None = None) -> None:
        self.address = address
        self.token_metadata = token_metadata(token)  # for calls that a process of any cluster may answer
        self._own = own
        self._tls = tls
        self._options = client_options()
        self._generation = tls.generation if tls is not None else 0
        self._grpc = open_channel(tls, address, self._options)
        self._has_name = re.fullmatch(r"([\d.]+|\[.*\]):\d+", address) is None
        self._spare: grpc.aio.Channel | None = None
        self._spare_at = 0.0

    @property
    def metadata(self) -> ClusterMetadata:
        own = () if self._own is None else self._own.metadata
        return (*self.token_metadata, *own, *author_metadata())

    @property
    def grpc(self) -> grpc.aio.Channel:
        if self._tls is not None and self._tls.generation != self._generation:
            self._generation = self._tls.generation
            self._grpc = open_channel(self._tls, self.address, self._options)
            self._spare = None
        if self._has_name and self._grpc.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            self._try_spare()
        else:
            self._spare = None
        return self._grpc

    def _try_spare(self) -> None:
        """While a name does not resolve, gRPC's backoff grows to two minutes, and no option limits it. A new channel
        resolves at once. It takes over only when it is connected, so that calls keep failing fast until then."""
        state = self._spare.get_state() if self._spare is not None else grpc.ChannelConnectivity.TRANSIENT_FAILURE
        if self._spare is not None and state is grpc.ChannelConnectivity.READY:
            self._grpc, self._spare = self._spare, None
        elif state is not grpc.ChannelConnectivity.CONNECTING and time.monotonic() >= self._spare_at:
            self._spare = open_channel(self._tls, self.address, self._options)
            self._spare.get_state(try_to_connect=True)
            self._spare_at = time.monotonic() + RESOLVE_MS / 1000

    def is_connected(self) -> bool:
        return self.grpc.get_state() is grpc.ChannelConnectivity.READY

    def is_connecting_by_name(self) -> bool:
        """Whether the address has a name, and the attempt to connect has no result yet. Begins that attempt."""
        pending = (grpc.ChannelConnectivity.IDLE, grpc.ChannelConnectivity.CONNECTING)
        return self._has_name and self.grpc.get_state(try_to_connect=True) in pending

    async def reach(self, timeout_s: float) -> None:
        """Return once the server is reached and, if `own` was given, this process knows its own cluster. Otherwise, or
        if the server is known to belong to another cluster, raises Unavailable. Then no request was sent."""
        if self._own is not None and (reason := self._own.objection(self.address)):
            raise Unavailable(reason)
        if reason := await connection_problem(self.grpc, min(timeout_s, CONNECT_TIMEOUT_MS / 1000)):
            raise Unavailable(f"{self.address} cannot be reached: {reason}", ErrorInfo(ErrorReason.NODE_UNREACHABLE))
        if self._own is not None and not self._own.is_decided:
            try:
                async with asyncio.timeout(timeout_s):
                    await self._own.decided()
            except TimeoutError:
                raise Unavailable(
                    f"{self.address} answers, but no coordinator has confirmed its cluster yet",
                    ErrorInfo(ErrorReason.NOT_READY),
                ) from None

    async def close(self) -> None:
        """Cancels running calls."""
        self._spare = None
        await self._grpc.close()


Dial = Callable[[str], Channel]
"""Makes the connection to an address, with the service's token and TLS settings."""


class Channels(dict[str, Channel]):
    """Connections by address. Each is made when it is first looked up.

    Where addresses come and go, pass `kept_max` and use only `to`, which closes the least recently used idle ones."""

    def __init__(self, dial: Dial, kept_max: int = sys.maxsize) -> None:
        super().__init__()
        self._dial = dial
        self._kept_max = kept_max
        self._used: list[str] = []  # the address of each open call

    @asynccontextmanager
    async def to(self, address: str) -> AsyncIterator[Channel]:
        connection = self[address] = self.pop(address) if address in self else self._dial(address)
        self._used.append(address)
        try:
            while len(self) > self._kept_max and (idle := [kept for kept in self if kept not in self._used]):
                await self.pop(idle[0]).close()
            yield connection
        finally:
            self._used.remove(address)

    def __missing__(self, address: str) -> Channel:
        made = self[address] = self._dial(address)
        return made

    async def close(self) -> None:
        made = tuple(self.values())
        self.clear()
        await asyncio.gather(*(channel.close() for channel in made))


def channel(address: str, token: str | None = None, *, tls: Tls | None = None) -> Channel:
    """A connection to `address` (host:port), which is made at the first call. `tls` decides whether it uses TLS."""
    return Channel(address, token, tls)


def dialer(token: str | None, tls: Tls | None, own: OwnCluster | None = None) -> Dial:
    """A function that opens a channel to an address. `own` is the service's cluster, which every request names."""
    return lambda address: Channel(address, token, tls, own)


class _Health(health.aio.HealthServicer):
    """Adds reports about the process to each answer of `Check`, as trailers. An empty remark means that there is none;
    the command line of 0.10.0 takes a gateway that sends no remark at all for an outdated one."""

    def __init__(self) -> None:
        super().__init__()
        self.trailers = {RELEASE: release()}

    async def Check(self, request: health_pb2.HealthCheckRequest, context: Any) -> health_pb2.HealthCheckResponse:
        context.set_trailing_metadata(tuple(self.trailers.items()))
        return await super().Check(request, context)


class GrpcServer:
    """One gRPC port. Make it with `build_server`, then `await start()` and `await stop(grace_ms)`."""

    def __init__(
        self,
        services: Sequence[GrpcService],
        port: NativePort,
        listen: str,
        *,
        access: Access,
        calls: CallMetrics | None,
        on_fatal: fatal.OnFatal,
        native_services: Sequence[str] = (),
    ) -> None:
        self.listen = listen
        self.port = 0
        self.services = (*(name for _, _, name in services), *native_services)
        self.calls = calls
        self._port = port
        wrapper = HandlerWrapper(access, calls, on_fatal)
        # Probes are not counted as calls.
        plain = HandlerWrapper(access, None, on_fatal, StreamLimit(LASTING_MAX))
        wrapping = _WrappingServer(port, wrapper)
        for add, servicer, name in services:
            add(servicer, wrapping)
            if name not in wrapping.added:
                raise ValueError(f"the function given for {name} added {sorted(wrapping.added)}: use generated code's")
        self._health = _Health()
        adding: Any = _WrappingServer(port, plain, lasting=True)
        health_pb2_grpc.add_HealthServicer_to_server(self._health, adding)
        names = (*self.services, HEALTH_SERVICE, *REFLECTION_SERVICES)
        servicer = reflection.aio.ReflectionServicer(names, pool=ReflectionPool())
        # v1 and v1alpha have the same messages under other package names.
        handler = grpc.stream_stream_rpc_method_handler(
            servicer.ServerReflectionInfo,
            request_deserializer=reflection_pb2.ServerReflectionRequest.FromString,
            response_serializer=reflection_pb2.ServerReflectionResponse.SerializeToString,
        )
        for name in REFLECTION_SERVICES:
            adding.add_registered_method_handlers(name, {"ServerReflectionInfo": handler})

    async def start(self, *, waiting: Collection[str] = ()) -> int:
        """Returns the port. Health reports NOT_SERVING for the services in `waiting` until `set_serving`. Raises
        StartupError, which names the address, if another process has the port."""
        for name in self.services:
            await self.set_serving(name, serving=name not in waiting)
        self.port = await self._port.start(self.listen)
        self.listen = join_address(split_address(self.listen)[0], self.port)
        return self.port

    async def share(self, port: int) -> None:
        """After `start`, also serve a port that other processes share, on the same host."""
        await self._port.share(join_address(split_address(self.listen)[0], port))

    def unread_bytes(self) -> int:
        """Bytes of replies that clients have not read yet."""
        return self._port.unread_bytes()

    async def set_serving(self, service: str, *, serving: bool) -> None:
        """Set the health of one service; "" is the whole server."""
        value = health_pb2.HealthCheckResponse.SERVING if serving else health_pb2.HealthCheckResponse.NOT_SERVING
        await self._health.set(service, value)

    def report(self, trailer: str, text: str) -> None:
        """Set one of the trailers in `health_call.py` for all later health checks. An empty text removes it, except for
        `REMARK`: see `_Health`. Characters that metadata cannot carry are replaced."""
        self._health.trailers.pop(trailer, None)
        if text or trailer == REMARK:
            self._health.trailers[trailer] = "".join(letter if " " <= letter <= "~" else "?" for letter in text)

    async def stop(self, grace_ms: int = 2_000) -> None:
        """Report NOT_SERVING, take no new connections, and ask clients to begin no more calls. After `grace_ms`,
        running calls are cut off."""
        await self._health.enter_graceful_shutdown()
        await self._port.stop(grace_ms)


class _WrappingServer:
    """Replaces a grpc.aio.Server while a service adds its methods, and wraps them."""

    def __init__(self, port: NativePort, wrapper: HandlerWrapper, *, lasting: bool = False) -> None:
        self._port = port
        self._wrapper = wrapper
        self._lasting = lasting
        self.added: set[str] = set()

    def add_generic_rpc_handlers(self, handlers: object) -> None:
        """Ignored: generated code also calls `add_registered_method_handlers` with the same handlers, and handlers
        added here would not be wrapped. `GrpcServer` checks that the other method was called."""

    def add_registered_method_handlers(
        self, service: str, handlers: Mapping[str, grpc.RpcMethodHandler[Any, Any]]
    ) -> None:
        for name, handler in handlers.items():
            path = f"/{service}/{name}"
            self._port.add(path, self._wrapper.wrap(path, handler), lasting=self._lasting)
        self.added.add(service)


def build_server(
    services: Sequence[GrpcService],
    *,
    listen: str,
    token: str | Access,
    metrics: Metrics | None = None,
    tls: Tls | None = None,
    value_bytes_max: int = 0,
    calls_max: int = CALLS_MAX,
    request_bytes_max: int = REQUEST_BYTES_MAX,
    turn_services: Sequence[TurnService] = (),
    links: LinkHub | None = None,
    fast_path: FastPathRouter | None = None,
    has_pipeline: bool = False,
    turns: Turns | None = None,
    calls: CallMetrics | None = None,
    on_fatal: fatal.OnFatal = fatal.end_process,
) -> GrpcServer:
    """A server for `services`: (add_XServicer_to_server, servicer, "package.Service") each.

    `method_access.py` checks who may call which method; a service without a rule raises ValueError. Handlers raise
    ServiceErrors and never abort. Above `calls_max` open calls the server answers RESOURCE_EXHAUSTED. `calls` are the
    metrics of another port of the process, to count both together. `on_fatal` gets an InvariantError (or another
    non-Exception) of a handler; by default it ends the process. If `tls` has a certificate, the port uses TLS.

    - The mode of `tls` may let the port accept plaintext, too.
    - `request_bytes_max`: above this sum of open requests the server answers RESOURCE_EXHAUSTED.
    - `turn_services` serve their methods instead of the servicer that also has them.
    - `links` gets the native links that arrive on the same port.
    - `fast_path` answers simple requests without Python, as far as it can.
    - `has_pipeline` lets clients send many requests on one stream.
    - `turns` is shared with the service's other parts, so that they all work in the same turn.
    - `value_bytes_max` is named in the error for a message that is too long, unless it is 0.
    """
    from flotta_runtime.rpc.native_port import PIPELINE, NativePort  # clients of this module need no native package

    access = token if isinstance(token, Access) else Access(token)
    if metrics is not None and calls is None:
        calls = CallMetrics(metrics)
    native_services = (PIPELINE,) if has_pipeline else ()
    port = NativePort(
        limits={
            "message_bytes_max": MESSAGE_BYTES_MAX,
            "value_bytes_max": value_bytes_max,
            "metadata_bytes_max": METADATA_BYTES_MAX,
            "calls_max": calls_max,
            "request_bytes_max": request_bytes_max,
            "reply_bytes_max": REQUEST_BYTES_MAX,
            "receive_window_bytes": RECEIVE_WINDOW_BYTES,
        },
        access=access,
        tls=tls,
        turn_services=turn_services,
        links=links,
        fast_path=fast_path,
        has_pipeline=has_pipeline,
        turns=turns,
        metrics=metrics,
        calls=calls,
        on_fatal=on_fatal,
    )
    return GrpcServer(
        services, port, listen, access=access, calls=calls, on_fatal=on_fatal, native_services=native_services
    )
