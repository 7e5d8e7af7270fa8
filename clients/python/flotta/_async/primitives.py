"""What the client needs from asyncio: locks, events, background tasks, connections.

`flotta._sync.primitives` has the same names for threads. Both are written by hand, as is `pipeline`. All other modules
of `flotta._sync` are generated from those here.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Container, Coroutine, Mapping, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

import grpc.aio
from flotta_runtime import connection_check
from flotta_runtime.security.tls import Tls, open_channel

from flotta import forks
from flotta.channel_options import client_options
from flotta.errors import InvalidArgumentError

if TYPE_CHECKING:
    from flotta_proto.flotta.storage_pb2 import Operation, ReplyFrame

_LOG = logging.getLogger("flotta")
G = TypeVar("G")
T = TypeVar("T")
Channel = grpc.aio.Channel
Lock = asyncio.Lock
WatchCall = Any  # grpc's stubs have no name for a call that can be both read and cancelled
why_unreached = connection_check.connection_problem
CHANNEL_CLOSED = (grpc.aio.UsageError,)  # raised by a call on a closed channel
CUT = (asyncio.CancelledError,)  # raised by a running call, besides RpcError, when its channel is closed


def current_owner() -> object:
    """The event loop. All connections that are made now belong to it."""
    forks.check_for_asyncio()
    return asyncio.get_running_loop()


def current_caller() -> object:
    """The running task."""
    return asyncio.current_task()


def is_gone(owner: object) -> bool:
    """Whether the event loop is closed, and its connections with it."""
    return isinstance(owner, asyncio.AbstractEventLoop) and owner.is_closed()


def keep_copy(copy: object) -> None:
    """Nothing: the connections of an event loop end with it."""


def connect(tls: Tls | None, address: str, *more: tuple[str, int | str]) -> Channel:
    """A channel with the client's options and `more`. It connects when it is first used."""
    return open_channel(tls, address, client_options(*more))


async def certificate_trouble(tls: Tls | None, address: str, details: str) -> str:
    """Which certificate is the reason why `address` is not reached; empty if none is known to be."""
    if not details or tls is None:
        return ""
    from flotta_runtime.security.certificate_problems import certificate_problem as found  # few programs need it

    return await asyncio.to_thread(found, tls, address, details)


def cancellations() -> int:
    """How many requests to cancel the running task are pending."""
    task = asyncio.current_task()
    return 0 if task is None else task.cancelling()


def is_cancelled() -> bool:
    """Whether the task is cancelled, and not only its call."""
    return cancellations() > 0


def call_back(function: Callable[[], object], name: str) -> None:
    """Call a function of the program in its event loop, and log what it raises."""
    try:
        function()
    except Exception:
        _LOG.exception("%s failed", name)


async def returned_by(function: Callable[[G], Awaitable[T]], given: G) -> T:
    """The result of an `async def` function of the caller."""
    running = function(given)
    if not inspect.isawaitable(running):
        raise InvalidArgumentError("function is not an `async def`, which an AsyncClient needs; nothing was written")
    return await running


async def run_all(work: Sequence[Callable[[], Awaitable[T]]]) -> list[T]:
    """The results of all functions, which run at the same time."""
    if len(work) < 2:
        return [await one() for one in work]
    return list(await asyncio.gather(*(one() for one in work)))


class Event:
    """Set once. Any number of tasks may wait for it."""

    def __init__(self) -> None:
        self._event = asyncio.Event()
        self.set = self._event.set
        self.is_set = self._event.is_set

    async def wait(self, timeout_s: float) -> bool:
        """Whether the event was set in time."""
        if self._event.is_set():
            return True
        try:
            async with asyncio.timeout(timeout_s):
                return await self._event.wait()
        except TimeoutError:
            return False


class Background:
    """A task that runs beside the calls until it ends or is stopped. `interrupt` ends its waiting;
    work that soon ends by itself needs none."""

    def __init__(
        self, work: Callable[[], Coroutine[Any, Any, object]], interrupt: Callable[[], object] = lambda: None
    ) -> None:
        self._interrupt = interrupt
        self._task = asyncio.create_task(work())

    def is_done(self) -> bool:
        return self._task.done()

    async def stop(self) -> None:
        """Return when the task has ended."""
        self._interrupt()
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)


class Messages:
    """The answers to one request that has many."""

    def __init__(self, call: Any) -> None:
        self._call = call
        self._reading: asyncio.Future[Any] | None = None

    async def read(self, timeout_s: float) -> Any:
        """The next message; None: there are no more. Raises TimeoutError if none comes in time. A read that is
        cancelled loses nothing: the next one gets its message."""
        if self._reading is None:
            self._reading = asyncio.ensure_future(self._call.read())
            self._reading.add_done_callback(
                lambda done: done.cancelled() or done.exception()
            )  # perhaps nobody reads on
        reading = self._reading
        done, _ = await asyncio.wait((reading,), timeout=timeout_s)
        if not done:
            raise TimeoutError
        self._reading = None
        if reading.cancelled():
            return None
        message = reading.result()
        return None if message is grpc.aio.EOF else message

    def cancel(self) -> None:
        """End the call. A read that waits then ends, too."""
        self._call.cancel()


class Frames:
    """One stream of request frames to a storage node, and of reply frames from it. `awaited`: numbers of the requests
    that still have a caller."""

    def __init__(self, channel: Channel, metadata: tuple[tuple[str, str], ...], awaited: Container[int]) -> None:
        from flotta_proto.flotta.storage_pb2_grpc import ShardsStub

        from flotta.outgoing import Outgoing

        self._call = ShardsStub(channel).Execute(metadata=metadata)
        self._outgoing = Outgoing(awaited)
        self._wake = asyncio.Event()
        self._writer = asyncio.create_task(self._write())

    async def greeting(self) -> tuple[tuple[str, str | bytes], ...]:
        """The node's initial metadata; empty if the stream failed before it came."""
        return tuple((key, value) for key, value in await self._call.initial_metadata() or ())

    def send(self, requests: Mapping[int, Operation]) -> bool:
        """Queue requests under their numbers. False: too much waits already, and none of them was queued."""
        taken = self._outgoing.add(requests)
        self._wake.set()
        return taken

    async def _write(self) -> None:
        # The reader reports how the stream ended.
        with contextlib.suppress(grpc.RpcError, asyncio.InvalidStateError):
            while await self._wake.wait():
                self._wake.clear()
                while (frame := self._outgoing.take()) is not None:
                    await self._call.write(frame)

    def __aiter__(self) -> AsyncIterator[ReplyFrame]:
        return self._call.__aiter__()

    def cancel(self) -> None:
        self._call.cancel()
        self._writer.cancel()
