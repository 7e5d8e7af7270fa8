"""What the client needs from threads: locks, events, background threads, connections.

`flotta._async.primitives` has the same names for asyncio. Both are written by hand, as is `pipeline`. All other modules
here are generated from those of `flotta._async`.
"""

from __future__ import annotations

import inspect
import logging
import os
import threading
from collections import deque
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Any, TypeVar, cast

import grpc
from flotta_runtime import connection_check
from flotta_runtime.security.tls import Tls, open_blocking_channel

from flotta import forks, greenlets
from flotta.channel_options import client_options
from flotta.errors import InvalidArgumentError

if TYPE_CHECKING:
    from flotta_proto.flotta.storage_pb2 import Operation, OperationFrame, ReplyFrame

_LOG = logging.getLogger("flotta")
G = TypeVar("G")
T = TypeVar("T")
Channel = grpc.Channel
Lock = threading.Lock
WatchCall = Any  # grpc's stubs have no name for a call that can be both read and cancelled
why_unreached = connection_check.blocking_connection_problem
CHANNEL_CLOSED = (ValueError,)  # raised by a call on a closed channel
CUT = cast("tuple[type[BaseException], ...]", ())  # a running call raises only RpcError when its channel is closed
_STOP_TIMEOUT_S = 5.0
_MESSAGES_AHEAD = 2  # that a thread reads before the program asks for them
_copies: deque[object] = deque(maxlen=2)


def current_owner() -> object:
    """The process. All connections that are made now belong to it. A forked process makes its own."""
    forks.check()
    return os.getpid()


def current_caller() -> object:
    """The running thread; with gevent, the greenlet."""
    return threading.current_thread()


def is_gone(owner: object) -> bool:
    """Always False: closing connections of a parent process here would end them there, too."""
    return False


def keep_copy(copy: object) -> None:
    """Keep the newest unpickled clients, so that the next copy shares their connections: a process pool unpickles the
    client for each call."""
    _copies.append(copy)


def connect(tls: Tls | None, address: str, *more: tuple[str, int | str]) -> Channel:
    """A channel with more options than usual. It connects when it is first used.

    Channels with equal options share connections in grpc, also with those that a parent process made and a child must
    not use. The id of the process among the options keeps them apart.
    """
    greenlets.set_up()
    made = open_blocking_channel(tls, address, client_options(("flotta.process", os.getpid()), *more))
    return cast("Channel", _WithoutRegistering(made))


class _WithoutRegistering:
    """A channel on which stubs do not register their methods. Registering a method on a channel that another thread has
    just closed aborts the process, while a call on it only raises an error."""

    def __init__(self, channel: Channel) -> None:
        self._made = channel
        self.unary_unary = _unregistered(channel.unary_unary)
        self.unary_stream = _unregistered(channel.unary_stream)
        self.stream_unary = _unregistered(channel.stream_unary)
        self.stream_stream = _unregistered(channel.stream_stream)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._made, name)


def _unregistered(make: Callable[..., Any]) -> Callable[..., Any]:
    def made(path: str, request_serializer: Any = None, response_deserializer: Any = None, **_: Any) -> Any:
        return make(path, request_serializer, response_deserializer)

    return made


def certificate_trouble(tls: Tls | None, address: str, details: str) -> str:
    """Which certificate is the reason why `address` is not reached; empty if none is known to be."""
    if not details or tls is None:
        return ""
    from flotta_runtime.security.certificate_problems import certificate_problem as found  # few programs need it

    return found(tls, address, details)


def cancellations() -> int:
    """Always 0: threads are not cancelled."""
    return 0


def is_cancelled() -> bool:
    """Always False: threads are not cancelled."""
    return False


def call_back(function: Callable[[], object], name: str) -> None:
    """Call a function of the program in a thread of its own, because it may take long, or wait for a thread that is in
    a call."""

    def run() -> None:
        try:
            function()
        except BaseException:  # nobody else would learn of a sys.exit
            _LOG.exception("%s failed", name)

    try:
        threading.Thread(target=run, name="flotta", daemon=True).start()
    except RuntimeError:  # no further thread can be had
        run()


def returned_by(function: Callable[[G], T], given: G) -> T:
    """The result of a function of the caller."""
    result = function(given)
    if inspect.isawaitable(result):
        if inspect.iscoroutine(result):
            result.close()
        raise InvalidArgumentError("function is an `async def`: it needs an AsyncClient; nothing was written")
    return result


def run_all(work: Sequence[Callable[[], T]]) -> list[T]:
    """The results of all functions, which run at the same time."""
    if len(work) < 2:
        return [one() for one in work]
    with ThreadPoolExecutor(len(work)) as pool:
        return [done.result() for done in [pool.submit(one) for one in work]]


class Event:
    """Set once. Any number of threads may wait for it."""

    def __init__(self) -> None:
        self._event = threading.Event()
        self.set = self._event.set
        self.is_set = self._event.is_set

    def wait(self, timeout_s: float) -> bool:
        """Whether the event was set in time."""
        return self._event.wait(timeout_s)


class Background:
    """A thread that runs beside the calls until it ends or is stopped. `interrupt` ends its waiting;
    work that soon ends by itself needs none."""

    def __init__(self, work: Callable[[], object], interrupt: Callable[[], object] = lambda: None) -> None:
        self._interrupt = interrupt
        self._thread = threading.Thread(target=work, name="flotta", daemon=True)
        self._thread.start()

    def is_done(self) -> bool:
        return not self._thread.is_alive()

    def stop(self) -> None:
        """Return when the thread has ended. When the thread calls this itself, it ends afterwards."""
        self._interrupt()
        if self._thread is not threading.current_thread():
            self._thread.join(_STOP_TIMEOUT_S)


class Messages:
    """The answers to one request that has many. A thread reads them, since grpc's own iterator takes no timeout."""

    def __init__(self, call: Any) -> None:
        self._call = call
        self._came: SimpleQueue[Any] = SimpleQueue()
        self._room = threading.Semaphore(_MESSAGES_AHEAD)
        threading.Thread(target=self._receive, name="flotta", daemon=True).start()

    def _receive(self) -> None:
        try:
            for message in self._call:
                self._came.put(message)
                self._room.acquire()
            self._came.put(None)
        except Exception as error:
            self._came.put(error)

    def read(self, timeout_s: float) -> Any:
        """The next message; None: there are no more. Raises TimeoutError if none comes in time."""
        try:
            message = self._came.get(timeout=timeout_s)
        except Empty:
            raise TimeoutError from None
        if isinstance(message, Exception):
            raise message
        self._room.release()
        return message

    def cancel(self) -> None:
        """End the call. A read that waits then ends, too."""
        self._call.cancel()
        self._room.release()


class Frames:
    """One stream of request frames to a storage node, and of reply frames from it. `awaited`: numbers of the requests
    that still have a caller."""

    def __init__(self, channel: Channel, metadata: tuple[tuple[str, str], ...], awaited: Container[int]) -> None:
        from flotta_proto.flotta.storage_pb2_grpc import ShardsStub

        from flotta.outgoing import Outgoing

        self._outgoing = Outgoing(awaited)
        self._wake: SimpleQueue[bool] = SimpleQueue()
        self._call: Any = ShardsStub(channel).Execute(self._written(), metadata=metadata)

    def greeting(self) -> tuple[tuple[str, str | bytes], ...]:
        """The node's initial metadata; empty if it refused the stream."""
        return tuple((key, value) for key, value in self._call.initial_metadata() or ())

    def send(self, requests: Mapping[int, Operation]) -> bool:
        """Queue requests under their numbers. False: too much waits already, and none of them was queued."""
        taken = self._outgoing.add(requests)
        self._wake.put(True)
        return taken

    def _written(self) -> Iterator[OperationFrame]:
        """The frames, which a thread of grpc reads. It ends after `cancel`."""
        while self._wake.get():
            while (frame := self._outgoing.take()) is not None:
                yield frame

    def __iter__(self) -> Iterator[ReplyFrame]:
        found: Iterator[ReplyFrame] = iter(self._call)
        return found

    def cancel(self) -> None:
        self._call.cancel()
        self._wake.put(False)
