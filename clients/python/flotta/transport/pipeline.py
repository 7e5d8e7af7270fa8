"""The pipeline of a connection (`flotta/pipeline.proto`): many short calls on one stream. Pure.

Proxies treat the stream as one request: nginx limits it to 1 MiB, and Traefik to 60 s. So it is replaced before that.
Its successor is opened when half of either is used up, and a replaced stream still delivers its replies. It is also
replaced when it stalls: Traefik reports a lost gateway only once the client has finished the stream.

Invariants:
- No call is sent on a stream before the gateway's greeting, and open calls never exceed its limit. Those that it has
  parked do not count, so calls that wait for a lost shard delay no others.
- A stream carries only calls with its own token.
- No call fails because there is no pipeline: it is then a gRPC call of its own.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass

from flotta_cluster.requests.request_limits import MESSAGE_BYTES_MAX
from flotta_proto.flotta.pipeline_pb2 import Reply, ReplyFrame, RequestFrame

from flotta.transport.calls import CallQueue, Metadata, Rpc
from flotta.transport.http2 import Http2, Stream
from flotta.transport.status import Code, RpcError, lost, too_long

PIPELINE = "/flotta.pipeline.v1.Pipeline/Open"
CALL_BYTES_MAX = 64 << 10  # a longer message would delay the short ones behind it
STREAM_BYTES = 800 << 10  # a stream of this length takes no further frame
STREAM_S = 25.0
STALL_S = 2.0  # without any reply
GREETING_S = 1.0  # calls wait this long for a stream
SOON_S = 1.0  # a stream is opened for a call that follows another one with its token within this time
PAUSE_S = 5.0  # without a pipeline, after one that was refused or cut
UNKNOWN_PAUSE_S = 180.0  # the same if the gateway knows no pipelines
_FRAME_BYTES = 64 << 10  # a frame of this size takes no further call
_CALL_OVERHEAD_BYTES = 100
_parse_frame = ReplyFrame.FromString
_NOT_NEEDED = lost("the pipeline is no longer needed")


@dataclass(slots=True)
class _Leg:
    """One stream of the pipeline."""

    stream: Stream
    opened_s: float
    written_bytes: int = 0
    stalls_s: float = math.inf  # unless a reply comes first
    calls_max: int = 0  # until the gateway has greeted


class CallPipeline:
    """Multiplexes many short calls on one gRPC stream. `finished` gets the calls that have their outcome."""

    def __init__(self, http2: Http2, finished: list[Rpc]) -> None:
        self.open: dict[int, Rpc] = {}
        self._parked: set[int] = set()  # of `open`
        self.is_leaving = False  # the gateway stops soon
        self._http2 = http2
        self._finished = finished
        self._current: _Leg | None = None  # has greeted
        self._next: _Leg | None = None
        self.cancelled: list[int] = []  # of the current stream
        self._authorization: Metadata | None = None
        self._previous: tuple[Metadata, float] = ((), -math.inf)  # token and time of the last call that went alone
        self._not_before_s = -math.inf

    def takes(self, call: Rpc, now_s: float) -> bool:
        """Whether the call travels on the pipeline, now or after a greeting."""
        if call.authorization != self._authorization:
            (authorization, sent_s), self._previous = self._previous, (call.authorization, now_s)
            if authorization != call.authorization or now_s - sent_s > SOON_S or now_s < self._not_before_s:
                return False
            self._stop(0.0)
            self._authorization = authorization
        leg = self._current
        is_due = leg is None or leg.written_bytes > STREAM_BYTES // 2 or now_s - leg.opened_s > STREAM_S / 2
        if is_due and self._next is None and self._http2.room > 1:  # single calls need a stream, too
            self._next = _Leg(self._http2.open(PIPELINE, call.authorization), now_s)
        return leg is not None or self._next is not None

    def write(self, queue: CallQueue[Rpc], now_s: float) -> bool:
        """Send one frame with the first calls of the queue. False: they have to wait."""
        leg = self._current
        active = len(self.open) - len(self._parked)
        if leg is None or leg.stream.unsent or self.cancelled or (room := leg.calls_max - active) <= 0:
            return False
        frame = RequestFrame()
        size = 0
        add = frame.requests.add
        while (call := queue.first) and room and size < _FRAME_BYTES and call.authorization == self._authorization:
            queue.remove(call, now_s)
            if call.deadline_s <= now_s:
                continue
            call.stream = leg.stream
            if not call.is_abandoned:  # checked after `stream` is set: see `Core.abandon`
                added = add()
                left_ms = (call.deadline_s - now_s) * 1000
                added.number = call.number
                added.method = call.path
                added.message = call.message
                added.timeout_ms = math.floor(left_ms) if left_ms > 1.0 else 1
                for name, value in call.metadata:
                    added.metadata.add(name=name, value=value.encode())
                    size += len(name) + len(value)
                self.open[call.number] = call
                size += len(call.message) + _CALL_OVERHEAD_BYTES
                room -= 1
        if leg.stalls_s == math.inf:
            leg.stalls_s = now_s + STALL_S
        self._write(leg, frame)
        return True

    def cancel(self, call: Rpc) -> None:
        """On a replaced stream nothing can be sent, so there the call runs to its end."""
        self._parked.discard(call.number)
        if self.open.pop(call.number, None) and self._current is not None and call.stream is self._current.stream:
            self.cancelled.append(call.number)

    def write_cancelled(self) -> None:
        if (leg := self._current) is not None and not leg.stream.unsent:
            cancelled, self.cancelled = self.cancelled, []
            self._write(leg, RequestFrame(cancelled=cancelled))

    def tick(self, now_s: float) -> None:
        leg = self._current
        if leg is not None and (now_s - leg.opened_s > STREAM_S or (now_s > leg.stalls_s and self.open)):
            self._replace(None)
            if self._next is None and not self.open:  # a lone call after a pause need not wait for a greeting
                self._authorization = None
        if self._next is not None and now_s - self._next.opened_s > GREETING_S:
            self._stop(now_s + PAUSE_S)

    def read(self, stream: Stream, now_s: float) -> None:
        """Take the news of one of its streams. Raises protobuf's DecodeError."""
        while stream.messages:
            frame = _parse_frame(stream.messages.popleft())
            if self._next is not None and stream is self._next.stream:
                if frame.leaving:  # a stopping gateway may still serve single calls
                    self._stop(now_s + PAUSE_S)
                elif frame.requests_max:
                    leg, self._next = self._next, None
                    leg.calls_max = frame.requests_max
                    self._replace(leg)
            elif frame.leaving:
                self.is_leaving = True
            if frame.parked:
                self._park(frame.parked)
            for reply in frame.replies[:]:  # protobuf ends an iteration with a costly IndexError
                call = self.open.get(reply.number)
                if call is None:
                    continue  # the caller has given up
                if reply.more or reply.code or call.parts is not None:
                    if not self._join(call, reply):
                        continue
                else:
                    call.reply = reply.message
                self.open.pop(call.number, None)
                if self._parked:
                    self._parked.discard(call.number)
                self._finished.append(call)
        if self._current is not None and stream is self._current.stream:
            self._current.stalls_s = now_s + STALL_S if self.open else math.inf
        if stream.status is not None:
            self._fail(stream, stream.status, now_s)

    def _park(self, numbers: Iterable[int]) -> None:
        for number in numbers:
            if (call := self.open.get(number)) is not None:
                self._parked.add(number)
                if call.on_parked is not None:
                    call.on_parked()

    def _fail(self, stream: Stream, status: RpcError, now_s: float) -> None:
        calls = [call for call in self.open.values() if call.stream is stream]
        for call in calls:
            del self.open[call.number]
            self._parked.discard(call.number)
            call.failure = lost(status.details if status.code else "the gateway ended the stream")
        self._finished += calls
        if self._next is not None and stream is self._next.stream:
            self._stop(now_s + (UNKNOWN_PAUSE_S if status.code is Code.UNIMPLEMENTED else PAUSE_S))
        elif self._current is not None and stream is self._current.stream:
            self._stop(now_s + PAUSE_S if calls else 0.0)

    def _write(self, leg: _Leg, frame: RequestFrame) -> None:
        message = frame.SerializeToString()
        self._http2.write(leg.stream, message)
        leg.written_bytes += len(message) + 5
        if leg.written_bytes > STREAM_BYTES:
            self._replace(None)

    def _replace(self, successor: _Leg | None) -> None:
        leg, self._current, self.cancelled = self._current, successor, []
        if leg is not None:
            self._http2.close(leg.stream)

    def _stop(self, until_s: float) -> None:
        """Send single calls, at least until then."""
        self._replace(None)
        if self._next is not None:
            self._http2.end(self._next.stream, _NOT_NEEDED)
        self._next = None
        self._authorization = None
        self._not_before_s = until_s

    def _join(self, call: Rpc, reply: Reply) -> bool:
        """Add a part of a reply. True: the call has its outcome."""
        parts = call.parts = call.parts or []
        parts.append(reply.message)
        size = sum(map(len, parts))
        if size > MESSAGE_BYTES_MAX:
            call.failure = too_long(size, MESSAGE_BYTES_MAX)
            self.cancel(call)
        elif reply.more:
            return False
        elif reply.code:
            trailers = {header.name: header.value.decode("utf-8", "replace") for header in reversed(reply.trailers)}
            call.failure = RpcError(Code(reply.code), reply.details, trailers)
        else:
            call.reply = b"".join(parts)
        call.parts = None
        return True
