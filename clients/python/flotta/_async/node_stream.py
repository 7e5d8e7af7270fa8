"""One stream of requests to a storage node, shared by all calls of a smart client.

Invariants:
- Nothing is sent before the node has greeted, so a stream that the node refuses leaves no request in doubt.
- Each request gets one outcome: the node's reply, or an error that says whether the node may have the request.
- When the stream ends, all calls that wait on it are woken.
"""

from __future__ import annotations

import itertools
import math
import time
from collections.abc import Callable, Sequence
from functools import partial

from flotta_proto.flotta import storage_pb2
from flotta_proto.flotta.storage_pb2 import Operation, OperationFrame, Reply

from flotta._async.channels import AsyncChannels, AsyncStream
from flotta._async.primitives import Background, Event
from flotta._core.routing import Outcome
from flotta.transport.calls import Kind, Metadata, Rpc
from flotta.transport.dial import CONNECT_S
from flotta.transport.methods import service
from flotta.transport.status import Code, RpcError, lost, not_sent

_EXECUTE = service(storage_pb2, "Shards")["Execute"]
GREETING = "x-flotta-accepted"
GREETING_TIMEOUT_S = 1.5
FRAME_BYTES_MAX = 1 << 20  # a larger request gets a frame of its own


def next_frame(unsent: dict[int, Operation]) -> bytes | None:
    """Take the first requests. One may also be on its way to another node, so numbers are set only in the frame."""
    frame, total = OperationFrame(), 0
    for number, request in unsent.copy().items():
        total += request.ByteSize()
        if frame.operations and total > FRAME_BYTES_MAX:
            break
        if unsent.pop(number, None) is not None:
            frame.operations.append(request)
            frame.operations[-1].call = number
    return frame.SerializeToString() if frame.operations else None


class AsyncNodeStream:
    """Begins to connect when it is made."""

    def __init__(self, channels: AsyncChannels, address: str, metadata: Metadata) -> None:
        self._waiting: dict[int, Callable[[Reply | None], None]] = {}  # None: the stream has ended
        self._unsent: dict[int, Operation] = {}  # a caller that gives up removes its own
        self._stream: AsyncStream | None = None
        self._numbers = itertools.count(1)
        self._greeted = Event()
        self.ended = ""  # the reason, once the stream has ended
        self.leaving = False
        self._background = Background(partial(self._read, channels, address, metadata), self._cancel)

    @property
    def usable(self) -> bool:
        return not (self.ended or self.leaving)

    async def stop(self) -> None:
        """End the stream; the outcome of requests that wait for a reply is unknown."""
        await self._background.stop()

    async def ask(self, requests: Sequence[Operation], timeout_s: float) -> list[Outcome]:
        """The outcome of each request within the time."""
        deadline_s = time.monotonic() + timeout_s
        greeting_s = min(timeout_s, GREETING_TIMEOUT_S)
        if not await self._greeted.wait(greeting_s):
            code = Code.DEADLINE_EXCEEDED if timeout_s < GREETING_TIMEOUT_S else Code.UNAVAILABLE
            return [RpcError(code, f"no greeting within {greeting_s:.1f} s", was_sent=False)] * len(requests)
        if not self.usable or self._stream is None:
            return [not_sent(self.ended or "the node is stopping")] * len(requests)
        numbered = {next(self._numbers): request for request in requests}
        replies: dict[int, Reply] = {}
        done = Event()

        def take(reply: Reply | None) -> None:
            if reply is not None:
                replies[reply.call] = reply
            if reply is None or len(replies) == len(numbered):
                done.set()

        try:
            self._waiting.update(dict.fromkeys(numbered, take))
            self._unsent.update(numbered)
            self._stream.flush()
            if not self.ended:  # its end may have woken the callers before these requests were registered
                await done.wait(max(0.0, deadline_s - time.monotonic()))
        finally:
            for number in numbered:
                self._waiting.pop(number, None)
                self._unsent.pop(number, None)
        failure = lost(self.ended or f"no answer within {timeout_s:.1f} s")
        return [replies.get(number, failure) for number in numbered]

    def _cancel(self) -> None:
        if self._stream is not None:
            self._stream.cancel()

    async def _read(self, channels: AsyncChannels, address: str, metadata: Metadata) -> None:
        ended = "the stream was closed"
        call = Rpc(Kind.STREAM, _EXECUTE.path, b"", math.inf, metadata)
        call.source = partial(next_frame, self._unsent)
        try:
            stream = self._stream = await channels.stream(address, call, CONNECT_S)
            if GREETING in await stream.headers():
                self._greeted.set()
            while True:
                frame = _EXECUTE.parse(await stream.read())
                self.leaving = self.leaving or frame.leaving
                for reply in frame.replies:
                    if take := self._waiting.pop(reply.call, None):
                        take(reply)
        except RpcError as error:
            ended = str(error) if error.code else "the node ended the stream"
            if error.code is Code.UNAUTHENTICATED:
                ended = "UNAUTHENTICATED: the node refuses this internal_token; it must be that of the cluster"
        finally:
            self.ended = ended
            self._cancel()
            self._greeted.set()
            for take in list(self._waiting.values()):
                take(None)
