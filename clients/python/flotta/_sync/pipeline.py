"""The pipeline of a process: one stream to a gateway, with the requests of all threads.

`flotta._async.pipeline` does the same for tasks. Both are written by hand.

The pipeline has no thread of its own. The calling threads share two jobs, each done by one thread at a time:

- The *sender* writes all requests that it finds, its own and those of others. A thread that makes a request while
  another one is sending only waits.
- The *reader* reads replies for all threads, and wakes them. When its own reply has come, it wakes another thread,
  which reads on.

These invariants hold whenever `_lock` is free:
- No request stays unsent. Requests are added under the lock, and the sender gives up its job under the lock, when there
  is nothing to send. If its time is over earlier, it wakes another thread. The reader also looks for unsent requests
  twice a second.
- No reply stays unread. While requests are open, a thread reads, or was woken and is about to look for work. Threads
  look for work before they wait, and `waiter` keeps a wake-up that comes earlier.
- A thread that is interrupted gives up its job. If it was writing or inside the core, nobody knows what was sent, and
  the pipeline ends.
- The last thread that uses the descriptor closes it.
"""

from __future__ import annotations

import socket
import threading
import time
from selectors import EVENT_READ, EVENT_WRITE

from flotta_runtime.security.tls import Tls

from flotta.interruptions import is_from_signal_handler
from flotta.pipeline.core import PipelineCore
from flotta.pipeline.failures import PipelineRpcError, lost
from flotta.pipeline.grpc_stream import Headers
from flotta.pipeline.nonblocking_socket import NonblockingSocket, host_and_port
from flotta.pipeline.requests import OpenRequest

_IDLE_S = 0.01  # after a longer pause the connection may have ended without being noticed
_CHECK_S = 0.5  # longest time between checks of the reader for unsent requests and for a silent gateway
_YIELDS_MAX = 3  # how often a sender lets other threads add requests first
_YIELD_S = 0.001  # the sender stops yielding after this time
_FULL_S = 0.02  # how long a sender waits for a full socket before it checks whether anybody reads


class Pipeline:
    """Made by `open_pipeline`. Methods that say "under the lock" must be called with `_lock` held."""

    def __init__(self, sock: NonblockingSocket, core: PipelineCore) -> None:
        self._lock = threading.Lock()
        self._socket = sock
        self.core = core
        self._sender: object = None  # the request of the thread that has the job
        self._reader: object = None
        self._unsent = b""
        self._is_inside = False  # whether a call of the core has not returned
        self._is_writing = False  # whether the sender's call of `send` has not returned
        self._is_retired = False
        self._woken = 0  # threads that the newest replies have woken
        self._used_s = time.monotonic()

    def greeting(self, timeout_s: float) -> None:
        """Return once the pipeline takes requests or has ended, or when the time is over."""
        end_s = time.monotonic() + timeout_s
        self._send(self)
        while not self.core.has_greeted and self.core.ended is None and (left_s := end_s - time.monotonic()) > 0:
            self._read_once(self, left_s)

    def ask(self, request: OpenRequest) -> bytes:
        """The message of the reply. Raises PipelineRpcError if there is none."""
        request.waiter = threading.Lock()
        request.waiter.acquire()
        try:
            with self._lock:
                self._look_if_idle()
                self._is_inside = True
                is_taken = self.core.ask(request)
                self._is_inside = False
            if is_taken:
                self._wait(request)
        except BaseException:
            self._leave(request)
            raise
        if not is_taken:
            raise lost("the stream takes no more requests", was_sent=False)
        if request.failure is not None:
            raise request.failure
        return request.reply or b""

    def retire(self) -> None:
        """End after the last reply. The caller sends no further requests."""
        with self._lock:
            self._is_retired = True
            self._end_if_done()

    def close(self) -> None:
        """End now; requests that wait fail."""
        with self._lock:
            self._end(lost("the client is closed"))

    def _wait(self, request: OpenRequest) -> None:
        """Return when the outcome of the request is known. Meanwhile do the jobs that no other thread does."""
        while not request.is_done:
            if request.deadline_s <= time.monotonic():
                self._expire(request)
                return
            self._send(request)
            with self._lock:
                reads = self._reader is None and not request.is_done
                if reads:
                    self._reader = request
            if reads:
                self._read(request)
            else:
                request.waiter.acquire(timeout=max(0.0, request.deadline_s - time.monotonic()))

    def _send(self, me: object) -> None:
        """Be the sender, unless another thread is."""
        with self._lock:
            if not self._needs_sender():
                return
            self._sender = me
        if self._woken > 1:
            self._let_others_ask()
        while True:
            with self._lock:
                if not self._has_bytes():
                    self._sender = None
                    self._close_if_unused()
                    return
                self._is_writing = True
            try:
                self._unsent = self._unsent[self._socket.send(self._unsent) :]
            except OSError as error:
                with self._lock:
                    self._end(lost(f"the connection broke: {error}"))
                if is_from_signal_handler(error):  # TimeoutError is an OSError
                    raise
            self._is_writing = False
            if self._unsent and not self._has_room(me):
                return

    def _needs_sender(self) -> bool:
        """Under the lock."""
        return self._sender is None and (self.core.has_work or bool(self._unsent))

    def _let_others_ask(self) -> None:
        """Threads that were woken together will soon make new requests. Only one of them runs at a time, so each would
        send alone if it did not let the others go first."""
        begun_s, asked = time.monotonic(), -1
        for _ in range(_YIELDS_MAX):
            if asked == (asked := self.core.asked) or time.monotonic() - begun_s > _YIELD_S:
                return
            time.sleep(0)

    def _has_bytes(self) -> bool:
        """Under the lock: whether there is something to send."""
        if self.core.ended is not None:
            return False
        if not self._unsent and self.core.has_work:
            self._is_inside = True
            self._unsent = self.core.to_send(time.monotonic())
            self._is_inside = False
        return bool(self._unsent)

    def _has_room(self, me: object) -> bool:
        """Wait until the socket takes more. Meanwhile read if no other thread does: the gateway may be waiting for
        that. False: the time of the request is over, and the job is free."""
        while not self._socket.wait(EVENT_WRITE, _FULL_S):
            with self._lock:
                if isinstance(me, OpenRequest) and me.deadline_s <= time.monotonic():
                    self._sender = None
                    return False
                was_reader = self._reader is me
                if self._reader is None:
                    self._reader = me
                reads = self._reader is me
            if reads:
                self._take_in(self._received())
            if reads and not was_reader:
                with self._lock:
                    self._reader = None
                    self._hand_over()
        return True

    def _read(self, request: OpenRequest) -> None:
        """Be the reader until the own outcome is known, or the time is over."""
        while not request.is_done and (left_s := request.deadline_s - time.monotonic()) > 0:
            self._read_once(request, left_s)
        with self._lock:
            self._reader = None
            self._hand_over()
            self._close_if_unused()

    def _read_once(self, me: object, timeout_s: float) -> None:
        if self._take_in(self._received() if self._socket.wait(EVENT_READ, min(timeout_s, _CHECK_S)) else None):
            self._send(me)

    def _received(self) -> bytes | None:
        try:
            return self._socket.receive()
        except OSError as error:
            if is_from_signal_handler(error):
                with self._lock:
                    self._end(lost("a call was interrupted while it read"))
                raise
            return b""  # it broke

    def _take_in(self, data: bytes | None) -> bool:
        """Take bytes from the gateway. Returns whether there is something to send and no sender."""
        with self._lock:
            self._read_bytes(data)
            return self._needs_sender()

    def _read_bytes(self, data: bytes | None) -> None:
        """Under the lock. None: nothing came for a while. b"": the connection has ended."""
        now_s = time.monotonic()
        if self.core.ended is not None:
            return
        if data is None:
            if self.core.is_silent(now_s):
                self._end(lost("the gateway does not answer"))
            return
        if not data:
            self._end(lost("the gateway closed the connection"))
            return
        self._used_s = now_s
        self._is_inside = True
        finished = self.core.received(data, now_s)
        self._is_inside = False
        self._woken = len(finished)
        for request in finished:
            _wake(request)
        self._end_if_done()

    def _look_if_idle(self) -> None:
        """Under the lock, before a request: notice a connection that ended while nobody used it. Other bytes may come
        before its end, such as pings of the gateway."""
        if self._reader is None and self.core.is_idle and time.monotonic() - self._used_s > _IDLE_S:
            while self.core.ended is None and (data := self._received()) is not None:
                self._read_bytes(data)

    def _expire(self, request: OpenRequest) -> None:
        with self._lock:
            if not request.is_done:
                self.core.expire_one(request, time.monotonic())
        self._pass_on(request)

    def _leave(self, request: OpenRequest) -> None:
        """Clean up after a call that was interrupted at any point."""
        with self._lock:
            if self._is_inside or (self._sender is request and self._is_writing):
                self._end(lost("a call was interrupted while it sent"))
            if self._sender is request:
                self._sender = None
            if self._reader is request:
                self._reader = None
            self.core.give_up(request)
        self._pass_on(request)

    def _pass_on(self, request: OpenRequest) -> None:
        """Send what waits, and leave the jobs to other threads. If the socket is full, one of them has to wait for
        it."""
        if not self._unsent:
            self._send(request)
        with self._lock:
            self._hand_over()
            self._end_if_done()
            self._close_if_unused()

    def _hand_over(self) -> None:
        """Under the lock: wake a thread for the jobs that nobody does. The reader needs no waking; it checks by
        itself."""
        if self._reader is None or self._needs_sender():
            other = self.core.any_request(but=self._reader)
            if other is not None:
                _wake(other)

    def _end_if_done(self) -> None:
        """Under the lock."""
        ended = self.core.ended
        if ended is not None:
            self._end(ended)
        elif self.core.is_idle and (self._is_retired or self.core.is_leaving):
            self._end(lost("the stream is no longer needed"))

    def _end(self, reason: PipelineRpcError) -> None:
        """Under the lock."""
        for request in self.core.end(reason):
            _wake(request)
        self._unsent = b""
        self._socket.end()
        self._close_if_unused()

    def _close_if_unused(self) -> None:
        """Under the lock."""
        if self.core.ended is not None and self._reader is None and self._sender is None:
            self._socket.close()


def _wake(request: OpenRequest) -> None:
    """Under the lock. A waiter that is free was woken already."""
    if request.waiter.locked():
        request.waiter.release()


def open_pipeline(address: str, tls: Tls | None, metadata: Headers, timeout_s: float) -> Pipeline:
    """A pipeline that takes requests. Raises PipelineRpcError if there is none within the time."""
    end_s = time.monotonic() + timeout_s
    try:
        sock = NonblockingSocket(socket.create_connection(host_and_port(address), timeout_s), address, tls)
        while event := sock.shake_hands():
            if not sock.wait(event, max(0.0, end_s - time.monotonic())):
                raise TimeoutError("no handshake of TLS in time")
    except (OSError, ValueError) as error:  # ValueError: TLS files that are being replaced
        if is_from_signal_handler(error):
            raise
        raise lost(f"no stream could be opened: {error}", was_sent=False) from error
    pipeline = Pipeline(sock, PipelineCore(address, is_secure=sock.is_secure, metadata=metadata))
    pipeline.greeting(max(0.0, end_s - time.monotonic()))
    if not pipeline.core.is_usable:
        pipeline.close()
        raise pipeline.core.ended or lost("no greeting in time", was_sent=False)
    return pipeline
