"""The protocol of a pipeline (`flotta/pipeline.proto`) for one client. Pure.

Requests and bytes from the gateway go in. Bytes for the gateway and finished requests come out.

Invariants:
- Each request that is not given up is finished once: by its reply, or by a failure that tells whether a gateway may
  have it.
- No request is sent before the gateway has greeted, and never more of them are open than it accepts.
- Nothing is kept for a request that was finished or given up.
"""

from __future__ import annotations

import math
from itertools import chain

from flotta_cluster.request_limits import MESSAGE_BYTES_MAX
from flotta_proto.flotta.pipeline_pb2 import Reply, ReplyFrame, RequestFrame
from google.protobuf.message import DecodeError

from flotta.pipeline.failures import PipelineRpcError, Trailers, lost, refused, too_late, too_long
from flotta.pipeline.grpc_stream import GrpcStream, Headers
from flotta.pipeline.requests import OpenRequest, WaitingRequests

METHOD = "/flotta.pipeline.v1.Pipeline/Open"
_FRAME_BYTES = 64 << 10  # a frame of this size takes no further request
_SILENCE_S = 10.0  # afterwards the gateway gets a ping
_RECENTLY_S = 1.0  # a gateway that has replied within this time is slow only with some requests
_PING_TIMEOUT_S = 5.0


class PipelineCore:
    """The first bytes for the gateway open the stream."""

    def __init__(self, authority: str, *, is_secure: bool = False, metadata: Headers = ()) -> None:
        self._stream = GrpcStream(authority, METHOD, is_secure=is_secure, metadata=metadata)
        self._waiting = WaitingRequests()
        self._open: dict[int, OpenRequest] = {}
        self._cancelled: list[int] = []
        self._requests_max = 0  # until the gateway has greeted
        self.asked = 0  # the number of requests so far, and so the number of the newest
        self._unheard_s = 0.0  # since when the gateway has been silent though it owes replies; 0: it owes none
        self._pinged_s = 0.0
        self._replied_s = 0.0  # when the last reply came
        self._asked_then = 0  # the newest request at that time
        self.is_leaving = False
        self.ended: PipelineRpcError | None = None

    @property
    def has_greeted(self) -> bool:
        return self._requests_max > 0

    @property
    def is_usable(self) -> bool:
        """Whether the pipeline takes further requests."""
        return self._requests_max > 0 and not self.is_leaving and self.ended is None

    @property
    def is_idle(self) -> bool:
        """Whether no request waits or is open."""
        return not self._open and not self._waiting.count

    @property
    def has_work(self) -> bool:
        """Whether `to_send` may have bytes."""
        return self._stream.has_bytes or self._waiting.count > 0 or bool(self._cancelled)

    def any_request(self, but: object = None) -> OpenRequest | None:
        return next((one for one in chain(self._open.values(), self._waiting) if one is not but), None)

    def ask(self, request: OpenRequest) -> bool:
        """Queue a request. False: the gateway has not greeted yet, too many wait already, or the pipeline takes none
        any more."""
        if not self.is_usable:
            return False
        self.asked += 1
        request.number = self.asked
        return self._waiting.add(request)

    def give_up(self, request: OpenRequest) -> None:
        """Forget a request whose caller does not wait any more."""
        if self._open.pop(request.number, None) is not None:
            self._cancelled.append(request.number)
        else:
            self._waiting.remove(request)

    def expire(self, now_s: float) -> tuple[list[OpenRequest], float]:
        """Fail the requests whose time is over. Returns them, and the next deadline; infinity if there is none."""
        expired, next_s = [], math.inf
        for request in (*self._open.values(), *self._waiting):
            if request.deadline_s <= now_s:
                expired.append(request)
            elif request.deadline_s < next_s:
                next_s = request.deadline_s
        for request in expired:
            self.expire_one(request, now_s)
        return expired, next_s

    def expire_one(self, request: OpenRequest, now_s: float) -> None:
        self.give_up(request)
        others_answered = request.number <= self._asked_then and now_s - self._replied_s < _RECENTLY_S
        request.failure = too_late(was_sent=request.is_written, others_answered=others_answered)

    def to_send(self, now_s: float) -> bytes:
        """Bytes for the gateway, with all requests that it takes now."""
        stream = self._stream
        if self.ended is None:
            while (self._waiting.count or self._cancelled) and not stream.is_blocked:
                frame = self._next_frame(now_s)
                if frame is None:
                    break
                stream.write(frame.SerializeToString())
        return stream.to_send()

    def received(self, data: bytes, now_s: float) -> list[OpenRequest]:
        """Take bytes from the gateway. Returns the requests that they finish."""
        finished: list[OpenRequest] = []
        stream = self._stream
        try:
            for message in stream.receive(data):
                frame = ReplyFrame.FromString(message)
                if frame.replies:
                    self._replied_s, self._asked_then = now_s, self.asked
                self._read(frame, finished)
        except DecodeError:
            stream.ended = lost("the gateway sent no frame of replies")
        self._unheard_s, self._pinged_s = now_s if self._open else 0.0, 0.0
        self.is_leaving = self.is_leaving or stream.is_leaving
        if stream.ended is not None:
            finished += self.end(stream.ended)
        elif self.is_leaving and self._waiting.count:
            finished += self._refuse_waiting("the gateway is stopping")
        return finished

    def end(self, reason: PipelineRpcError) -> list[OpenRequest]:
        """End the pipeline. Returns the requests that fail with it."""
        if self.ended is None:
            self.ended = reason
        finished = list(self._open.values())
        self._open.clear()
        details = str(reason.details() or "the gateway ended the stream")
        for request in finished:
            request.failure = lost(details)
        return finished + self._refuse_waiting(details)

    def is_silent(self, now_s: float) -> bool:
        """Whether the gateway has been silent for too long while requests were open, even after a ping, which this
        sends. The time also counts after those requests have timed out, so that the next ones do not wait in vain."""
        if not self._unheard_s or now_s - self._unheard_s < _SILENCE_S:
            return False
        if not self._pinged_s:
            self._pinged_s = now_s
            self._stream.ping()
        return now_s - self._pinged_s >= _PING_TIMEOUT_S

    def _refuse_waiting(self, details: str) -> list[OpenRequest]:
        refused = [self._waiting.take() for _ in range(self._waiting.count)]
        for request in refused:
            request.failure = lost(details, was_sent=False)
        return refused

    def _next_frame(self, now_s: float) -> RequestFrame | None:
        """Cancelled requests go first, because they make room."""
        if self._cancelled:
            frame = RequestFrame(cancelled=self._cancelled)
            self._cancelled = []
            return frame
        room = min(self._requests_max - len(self._open), self._waiting.count)
        if room <= 0:
            return None
        self._unheard_s = self._unheard_s or now_s
        frame, size = RequestFrame(), 0
        add = frame.requests.add
        while room and size < _FRAME_BYTES:
            request = self._waiting.take()
            message, request.message = request.message, b""
            timeout_ms = max(1, int((request.deadline_s - now_s) * 1000))
            added = add(number=request.number, method=request.method, timeout_ms=timeout_ms, message=message)
            for name, value in request.metadata:
                added.metadata.add(name=name, value=value.encode())
            request.is_written = True
            self._open[request.number] = request
            size += len(message)
            room -= 1
        return frame

    def _read(self, frame: ReplyFrame, finished: list[OpenRequest]) -> None:
        if frame.requests_max:
            self._requests_max = frame.requests_max
        if frame.leaving:
            self.is_leaving = True
        for reply in frame.replies:
            request = self._open.get(reply.number)
            if request is None:
                continue  # the caller has given up
            if reply.more or request.parts is not None:
                if not self._join(request, reply):
                    continue
            elif reply.code:
                request.failure = _failure(reply)
            else:
                request.reply = reply.message
            del self._open[reply.number]
            finished.append(request)

    def _join(self, request: OpenRequest, reply: Reply) -> bool:
        """Add a part of a long reply. True: it was the last part."""
        parts = request.parts = request.parts or []
        parts.append(reply.message)
        size = sum(map(len, parts))
        if size > MESSAGE_BYTES_MAX:
            request.failure = too_long(size, MESSAGE_BYTES_MAX)
            if reply.more:
                self._cancelled.append(request.number)
            return True
        if reply.more:
            return False
        if reply.code:
            request.failure = _failure(reply)
        else:
            request.reply = b"".join(parts)
        request.parts = None
        return True


def _failure(reply: Reply) -> PipelineRpcError:
    trailers: Trailers = tuple((one.name, _text(one.name, one.value)) for one in reply.trailers)
    return refused(reply.code, reply.details, trailers)


def _text(name: str, value: bytes) -> str | bytes:
    return value if name.endswith("-bin") else value.decode("utf-8", "replace")
