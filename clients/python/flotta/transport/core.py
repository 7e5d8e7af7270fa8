"""All decisions about one connection: how each call is sent, and when the connection is dropped. Pure.

Calls and bytes from the server go in. Bytes for the server and `finished` calls come out. One caller at a time may be
in a method, except in those that say "any thread". Callers enforce deadlines (`abandon`).

A connection is replaced if a call has timed out on it without any answer, if it has waited `DEAD_S` for a byte, or if
it was unused for `IDLE_S`. After a proxy's GOAWAY it can send no health checks, so its slow calls leave the gateway as
soon as another call does.

Invariants:
- A call fails as "not sent" only if no server can have begun it.
- Once `ended` is set, no method needs to be called again, so a core that was interrupted can simply be discarded.
- A ping shows only that the connection is alive, since a proxy answers it. Only replies show that the gateway is.
  A stream that ends as UNAVAILABLE is no reply: that is how a proxy reports a lost gateway.
- No call is sent after its deadline.
- A call that was sent is abandoned early only if it `may_fail_over`, and has time left for that.
"""

from __future__ import annotations

from collections.abc import Mapping

from flotta_cluster.health.health_call import CHECK, CUT_OFF, RELEASE, is_isolated
from google.protobuf.message import DecodeError
from h2.exceptions import ProtocolError

from flotta.transport.calls import SHORT, CallQueue, Kind, Rpc
from flotta.transport.http2 import Http2, Stream
from flotta.transport.liveness import DEAD_S, SLOW_S, ServerLiveness
from flotta.transport.pipeline import PIPELINE, CallPipeline
from flotta.transport.status import Code, RpcError, lost, not_sent
from flotta.transport.uploads import UploadWindow

FAILOVER_S = 0.4  # a call with less time left stays where it is
IDLE_S = 30.0  # a NAT may have forgotten a connection that was unused for longer, so it takes no more calls
UNANSWERED_S = 0.2  # a call that is given up after so long without any answer retires the connection
_RECENTLY_S = 1.0  # a server that has answered within this time is slow only with some calls
_CALL_WINDOW_BYTES = 4 << 20
_STREAM_WINDOW_BYTES = 1 << 20  # what an unread watch holds
_CANCELLED = RpcError(Code.CANCELLED, "the call was cancelled")


class Core:
    """The state of one connection for calls of one `kind`, without I/O: how each call is sent, and when it closes."""

    def __init__(self, authority: str, kind: Kind, now_s: float, *, is_secure: bool, pipelines: bool) -> None:
        window_bytes = _STREAM_WINDOW_BYTES if kind is Kind.STREAM else _CALL_WINDOW_BYTES
        self.http2 = Http2(authority, window_bytes, is_secure=is_secure)
        self.finished: list[Rpc] = []  # have their outcome, or news on their stream; the owner empties the list
        self.ended = ""  # the reason
        self.is_retired = False  # takes no new calls, and ends after its last one; any thread may set it
        self.is_leaving = False  # the same because the server stops
        self.is_unresponsive = False  # the same because it did not answer
        self.was_left = False  # the client has reacted to `is_leaving`
        self.ping_refusals = 0  # by the same server, before this connection
        self._kind = kind
        self._pipelines = pipelines and kind is SHORT
        self._pipeline = CallPipeline(self.http2, self.finished)
        self._queue = CallQueue[Rpc]()
        self._uploads = UploadWindow()
        self._alone: dict[Stream, Rpc] = {}  # calls with a stream of their own
        self._sending: dict[Rpc, None] = {}  # those whose `source` may have requests
        self._asked = 0  # the number of the newest call
        self._asked_then = 0  # the same at the last answer
        self._answered_s = self._used_s = now_s
        self._owed_s = 0.0  # since when the server owes an answer and has given none; 0: it owes none
        self._liveness = ServerLiveness(kind, now_s)
        self._check: Stream | None = None  # the open health check
        self._cut_off = ""  # by the last one
        self._is_isolated = False  # by the same

    @property
    def is_idle(self) -> bool:
        return not (self._pipeline.open or self._queue.first or self._alone)

    def is_usable(self) -> bool:
        """Whether a new call belongs here. Short calls wait for room; others need another connection. Any thread."""
        return not (self.ended or self.is_retired) and (self._kind is SHORT or self.http2.room > 0)

    def end(self, reason: str) -> None:
        """The owner then wakes all callers, which `abandon` their calls. Any thread."""
        self.ended = self.ended or reason

    def suspect(self) -> None:
        """Another call has left this gateway. After a GOAWAY no health check can be sent, so slow calls follow it. Any
        thread."""
        if self.http2.is_leaving:
            self._cut_off = self._cut_off or "another call has failed there"

    def ping_less(self, refusals: int) -> None:
        """Adapt a new connection to a server that has closed earlier ones for their pings (gRPC proposal A8)."""
        self.ping_refusals = refusals
        self.http2.pings_uploads = False
        for _ in range(refusals):
            self._liveness.double_ping_interval()

    def submit(self, call: Rpc, now_s: float) -> None:
        if now_s - self._used_s > IDLE_S and self.is_idle:
            self.is_retired = True
        self._asked = call.number = self._asked + 1
        self._owed_s, self._used_s = self._owed_s or now_s, now_s
        call.submitted_s = now_s
        self._queue.add(call)

    def abandon(self, call: Rpc, now_s: float) -> RpcError:
        """The failure of a call whose time is over, or whose connection has ended. `forget` must follow. Any thread.

        The call is marked before `stream` is read, and senders set `stream` before they read the mark. So a call that
        is reported as not sent never will be.
        """
        call.is_abandoned = True
        was_sent = call.stream is not None
        if self.ended or (self.is_retired and not was_sent and now_s < call.deadline_s):
            return RpcError(Code.UNAVAILABLE, self.ended or "the connection was replaced", was_sent=was_sent)
        failure = RpcError(Code.DEADLINE_EXCEEDED, "Deadline Exceeded", was_sent=was_sent)
        failure.others_answered = 0 < call.number <= self._asked_then and now_s - self._answered_s < _RECENTLY_S
        if self._kind is Kind.WAITING and now_s < call.deadline_s:
            return failure
        if self._owed_s and now_s - self._owed_s >= UNANSWERED_S and not failure.others_answered:
            self.is_retired = self.is_unresponsive = True
        return failure

    def forget(self, call: Rpc, now_s: float) -> None:
        """Remove an abandoned call, and cancel it at the server."""
        self._queue.remove(call, now_s)
        self._pipeline.cancel(call)
        if call.stream is not None and call.stream in self._alone:
            self.http2.end(call.stream, _CANCELLED)
            self._finish(call, call.stream, _CANCELLED)
        elif call.kind is Kind.STREAM:
            self.finished.append(call)  # its reader may be waiting

    def resume(self, call: Rpc, now_s: float) -> None:
        """The owner of a stream has taken its messages, or has more to send."""
        if call.stream is not None and call.stream in self._alone:
            self.http2.acknowledge(call.stream)
            if call.source is not None:
                self._sending[call] = None

    def tick(self, now_s: float) -> None:
        """Do what is due. Call this after reading what has arrived, so that the server does not seem silent."""
        self._uploads.tick(now_s)
        self._pipeline.tick(now_s)
        if self.is_retired:
            reason = "the gateway is stopping" if self.is_leaving else "the connection was replaced"
            self._refuse_waiting(reason, now_s)
        if self.is_idle:
            if self.is_retired or now_s - self._used_s > IDLE_S:
                self.end("the connection is no longer needed")
            self._liveness.reset(now_s)
            return
        self._used_s = now_s
        self._check_liveness(now_s)

    def _check_liveness(self, now_s: float) -> None:
        liveness = self._liveness
        http2 = self.http2
        if liveness.tick(now_s):
            http2.ping()
        if liveness.silent_s >= DEAD_S:
            self.is_unresponsive = True
            self.end("the server does not answer")
        elif problem := liveness.problem():
            self._fail_over(problem, now_s, now_s)
        elif self._asked > 1 and self._check is None:  # 1 is the probe
            oldest = [next(iter(calls.values()), None) for calls in (self._pipeline.open, self._alone)]
            oldest.append(self._queue.first)
            oldest_s = min((call.submitted_s for call in oldest if call is not None), default=now_s)
            # A full connection has no stream for a check, so a reply to any call has to do. Lock waits owe none.
            is_owed = http2.room > 0 or self._kind is not Kind.WAITING
            liveness.has_lost_check &= is_owed
            liveness.is_checking = is_owed and liveness.is_check_due(oldest_s, now_s)
            if liveness.is_checking and http2.room <= 0 and self._cut_off:
                self._fail_over_slow_calls(now_s)

    def _take_health(self, trailers: Mapping[str, str]) -> None:
        self._cut_off = trailers.get(CUT_OFF, "")
        self._is_isolated = is_isolated(trailers)

    def _fail_over_slow_calls(self, now_s: float) -> None:
        self._fail_over(self._cut_off, now_s - SLOW_S, now_s, at_once=self._is_isolated)

    def _fail_over(self, reason: str, submitted_s: float, now_s: float, *, at_once: bool = False) -> None:
        """End the calls that were submitted by then, and can continue at another gateway. `at_once`: without their
        failover delay."""
        for call in [*self._pipeline.open.values(), *self._alone.values(), *self._queue]:
            is_due = at_once or now_s - call.submitted_s >= call.failover_delay_s
            is_movable = (call.may_fail_over and is_due) or call.stream is None
            if is_movable and call.submitted_s <= submitted_s and call.deadline_s - now_s > FAILOVER_S:
                failure = RpcError(Code.UNAVAILABLE, reason, was_sent=call.stream is not None)
                failure.is_failover = self.is_retired = self.is_unresponsive = True
                call.failure = failure
                self.forget(call, now_s)
                self.finished.append(call)

    def to_send(self, now_s: float) -> bytes:
        """Bytes for the server, with the calls that it takes now. Empty: there is nothing more."""
        http2 = self.http2
        if self._pipeline.cancelled:  # first, because they make room
            self._pipeline.write_cancelled()
        if self._liveness.is_checking and self._check is None and http2.room > 0:  # before calls take all streams
            self._check = http2.open(CHECK, ())
            self._liveness.checked_s = now_s
            http2.write(self._check, b"")
            http2.close(self._check)
        while (call := self._queue.first) is not None and not self.is_retired:
            if call.deadline_s <= now_s:  # its caller is about to abandon it
                self._queue.remove(call, now_s)
            elif self._pipelines and call.number > 1 and self._pipeline.takes(call, now_s):  # 1 is the probe
                if not self._pipeline.write(self._queue, now_s):
                    break
            elif self._uploads.is_full:
                break
            elif http2.room > 0:
                self._start(call, now_s)
            else:
                if self._kind is not SHORT:
                    self._refuse_waiting("the connection is full", now_s)
                break
        if self._sending:
            for call in list(self._sending):
                self._pull(call)
        return http2.to_send() if http2.has_bytes else b""

    def received(self, data: bytes, now_s: float) -> None:
        liveness = self._liveness
        liveness.silent_s = 0.0
        changed: list[Stream] = []
        finished_before = len(self.finished)
        has_progress = False
        try:
            self.http2.receive(data, changed)
            for stream in changed:
                has_progress = has_progress or stream.status is None or stream.status.code is not Code.UNAVAILABLE
                if stream.path == PIPELINE:
                    self._pipeline.read(stream, now_s)
                elif stream in self._alone:
                    self._read(self._alone[stream], stream)
                self.http2.acknowledge(stream)
        except (ProtocolError, DecodeError) as error:
            self.end(f"the server violated the protocol: {error}")
        if has_progress or self.http2.has_uploaded:
            liveness.unchecked_s = 0.0
            liveness.has_lost_check = False
            self.http2.has_uploaded = False
        if len(self.finished) > finished_before:
            if self._asked == 1:
                self._take_probe(self.finished[-1], now_s)
            self._answered_s = now_s
            self._asked_then = self._asked
            self._owed_s = 0.0 if self.is_idle or self._kind is Kind.STREAM else now_s
        if self._check is not None and (status := self._check.status) is not None:
            self._check = None
            liveness.is_checking = False
            liveness.has_lost_check = status.code is Code.UNAVAILABLE
            self._take_health(status.trailers)
            if self._cut_off:
                self._fail_over_slow_calls(now_s)
        if self.http2.is_leaving or self._pipeline.is_leaving:
            # A GOAWAY is no reason to fail over: proxies send it routinely.
            self.is_leaving = self._pipeline.is_leaving
            self.is_retired = True

    def _take_probe(self, probe: Rpc, now_s: float) -> None:
        self._liveness.round_trip_s = now_s - probe.submitted_s
        self._take_health(probe.trailers)
        if RELEASE not in probe.trailers:  # by default, other gRPC servers close a connection after three early pings
            self.http2.pings_uploads = False
            self._liveness.probe_rarely()

    def _start(self, call: Rpc, now_s: float) -> None:
        self._queue.remove(call, now_s)
        metadata = (*call.authorization, *call.metadata)
        if call.kind is not Kind.STREAM:
            timeout_ms = max(1, int((call.deadline_s - now_s) * 1000))
            timeout = f"{timeout_ms}m" if timeout_ms < 10**8 else f"{timeout_ms // 1000}S"  # eight digits at most
            metadata = (("grpc-timeout", timeout), *metadata)
        stream = call.stream = self.http2.open(call.path, metadata)
        self._alone[stream] = call
        if self._kind is Kind.ALONE:
            self._uploads.add(call, now_s)
        if call.is_abandoned:  # checked after `stream` is set: see `abandon`
            self.forget(call, now_s)
        elif call.source is None:
            self.http2.write(stream, call.message)
            self.http2.close(stream)

    def _pull(self, call: Rpc) -> None:
        while call.source is not None and call.stream is not None and not call.stream.unsent:
            if (message := call.source()) is None:
                del self._sending[call]
                return
            self.http2.write(call.stream, message)

    def _read(self, call: Rpc, stream: Stream) -> None:
        if call.is_abandoned:  # also a stream that was garbage-collected
            self.http2.end(stream, _CANCELLED)
        if stream.status is not None:
            self._finish(call, stream, stream.status)
        elif call.kind is Kind.STREAM:
            self.finished.append(call)
        elif stream.messages:
            call.parts = [stream.messages.pop()]
            stream.messages.clear()

    def _finish(self, call: Rpc, stream: Stream, status: RpcError) -> None:
        del self._alone[stream]
        self._sending.pop(call, None)
        self._uploads.discard(call)
        call.trailers = status.trailers
        replies = stream.messages or call.parts
        if status.code or call.kind is Kind.STREAM:
            call.failure = call.failure or RpcError(status.code, status.details, status.trailers, status.was_sent)
        elif replies:
            call.reply = replies[-1]
        else:
            call.failure = lost("the server ended the call without a reply")
        self.finished.append(call)

    def _refuse_waiting(self, reason: str, now_s: float) -> None:
        while call := self._queue.first:
            self._queue.remove(call, now_s)
            call.failure = not_sent(reason)
            self.finished.append(call)
