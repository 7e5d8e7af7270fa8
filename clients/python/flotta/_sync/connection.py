"""One connection, shared by threads. `flotta._async.connection` does the same for tasks; both are written by hand.

Calls need no thread of the SDK. The calling threads share two roles, each held by one at a time:

- The *worker* calls `Wire.exchange`, for the jobs of all threads. It never blocks. A thread that finds the role taken
  only leaves its job, and the worker looks for jobs again after it has given up the role.
- The *poller* sleeps until the socket is ready. When its own reply has come, it wakes another thread to take over.

Invariants:
- No thread waits for a role, so an exception or a signal handler at any line cannot cause a deadlock. A handler's call
  takes another connection if its thread has a role on this one.
- A worker that is interrupted leaves the core in an unknown state. It ends the connection, and nothing reads the core's
  buffers again. An interrupt anywhere else ends only that call.
- All waits are short and repeated, so a wake-up that an interrupt prevents only delays a call.
- The last thread that leaves an ended connection closes the socket.
"""

from __future__ import annotations

import os
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from flotta._threads import Waiter, new_waiter, start_thread, wake
from flotta.transport.calls import Kind, Rpc
from flotta.transport.liveness import TICK_S
from flotta.transport.wire import BaseConnection, Job, Wire

_WORKER, _POLLER = 0, 1
_NAP_S = 0.05  # a thread without a role reads by itself after this time, and then less and less often
_STALLED_S = 1.0  # a role that makes no progress for this long was left behind, or is under a slow signal handler
_KEEPER_S = 1.0
_YIELDS_MAX = 3  # how often a worker lets other threads add calls first
_YIELD_S = 0.001  # it stops yielding after this time


class Connection(BaseConnection):
    def __init__(self, wire: Wire, kind: Kind) -> None:
        super().__init__(wire)
        self._bell, self._bell_push = wire.wakeup_pair()  # wakes the poller
        self._roles: dict[int, Waiter] = {}  # `setdefault` takes a role and records its owner in one step
        self._threads: dict[Waiter, int] = {}  # all that are in `_run`
        self._sleeper: Waiter | None = None  # the poller, while it may be in `Wire.wait`
        self._readers: list[Waiter] = []  # ask the worker to read, and to wake them
        self._woken = 0  # threads that the newest replies have woken
        self._polled_s = time.monotonic()
        if kind is Kind.STREAM:
            start_thread(partial(_keep, weakref.ref(self)))

    def is_usable(self) -> bool:
        """Whether a new call of this thread belongs here."""
        if self._roles and threading.get_ident() in map(self._threads.get, list(self._roles.values())):
            return False
        return self.core.is_usable()

    def call(self, call: Rpc) -> None:
        """Return when the call is done, the connection has ended, or the time is over."""
        self._wire.jobs.append((self.core.submit, call))
        self._run(call, call.is_done, call.deadline_s)

    def linger(self, call: Rpc, done: Callable[[], None]) -> None:
        """Call `done` at once, because no other thread would read the reply of an interrupted call."""
        done()

    def wait(self, call: Rpc, is_ready: Callable[[], bool], until_s: float) -> None:
        """Return when a stream is ready, the connection has ended, or the time is over."""
        self._run(call, is_ready, until_s, read=True)

    def post(self, job: Job, call: Rpc) -> None:
        self._wire.jobs.append((job, call))
        self._run(None)

    def work(self) -> None:
        self._run(None, read=True)

    def _run(
        self, call: Rpc | None, is_ready: Callable[[], bool] = bool, until_s: float = 0.0, *, read: bool = False
    ) -> None:
        me = new_waiter()
        try:
            self._threads[me] = threading.get_ident()
            if call is not None:
                call.waiter = me
            self._work(me, read=read)
            nap_s = _NAP_S
            while not is_ready() and not self.core.ended and (left_s := until_s - (now_s := time.monotonic())) > 0:
                if self._roles.setdefault(_POLLER, me) is me:
                    self._polled_s = now_s
                    self._poll(me, is_ready, left_s if left_s < TICK_S else TICK_S)
                elif not me.acquire(timeout=min(left_s, nap_s)):
                    nap_s = min(2 * nap_s, TICK_S)
                    self._work(me, read=True)
                is_stalled = now_s - self._polled_s > _STALLED_S or now_s - self._wire.ticked_s > _STALLED_S
                if is_stalled and not self._survives_stall(call):
                    break
            self._leave(me)
        except BaseException:
            self._leave(me)
            raise

    def _poll(self, me: Waiter, is_ready: Callable[[], bool], timeout_s: float) -> None:
        self._sleeper = me  # before the checks, so that whatever happens after them rings the bell
        if not is_ready() and not self.core.ended and self._wire.wait(timeout_s, self._bell):
            with suppress(BlockingIOError):  # readiness is only a hint
                self._bell.recv(4096)
        self._sleeper = None
        if not self._work(me, read=True):
            self._readers.append(me)
            if not self._work(me, read=True):
                me.acquire(timeout=min(timeout_s, _NAP_S))

    def _work(self, me: Waiter, *, read: bool) -> bool:
        """Be the worker. False: another thread is, and will do the jobs."""
        wire, roles = self._wire, self._roles
        while roles.setdefault(_WORKER, me) is me:
            if not self.core.ended:
                if self._woken > 1 and not read:
                    self._let_others_call()
                readers = _take_all(self._readers) if self._readers else None
                finished = wire.exchange(read=read or readers is not None)
                if read:
                    self._woken = len(finished)
                while readers:
                    wake(readers.pop())
                for call in finished:
                    if call.waiter is not me and call.waiter is not None:
                        wake(call.waiter)
                        if call.waiter is self._sleeper:
                            self._ring()
                if wire.unsent:
                    self._ring()
            del roles[_WORKER]
            if self.core.ended or not (wire.jobs or self._readers):
                return True
            read = False
        return False

    def _let_others_call(self) -> None:
        """Threads that were woken together will soon make new calls. Only one of them runs at a time, so each would
        send alone if it did not let the others go first."""
        begun_s, jobs = time.monotonic(), -1
        for _ in range(_YIELDS_MAX):
            if jobs == (jobs := len(self._wire.jobs)) or time.monotonic() - begun_s > _YIELD_S:
                return
            time.sleep(0)

    def _survives_stall(self, call: Rpc | None) -> bool:
        """Send later calls elsewhere. False: this one can still go there, too."""
        self.core.is_retired = True
        return call is None or call.kind is Kind.STREAM or call.stream is not None

    def _leave(self, me: Waiter) -> None:
        """Give up all roles, from any state. May be interrupted, and then called again."""
        roles, core = self._roles, self.core
        if roles.get(_WORKER) is me:
            core.end("another call was interrupted while it used the connection")
            del roles[_WORKER]
        if roles.get(_POLLER) is me:
            self._sleeper = None
            del roles[_POLLER]
        if core.ended and self._sleeper is not None and me in self._threads:
            self._ring()
        self._threads.pop(me, None)
        if self._threads and (core.ended or _POLLER not in roles):
            for waiter in list(self._threads)[-1:]:  # it wakes the next one when it leaves
                wake(waiter)
        if core.ended and not self._threads:
            self._wire.close()

    def _ring(self) -> None:
        if self._sleeper is not None and self._wire.process == os.getpid():
            self._sleeper = None  # once is enough, so the bell is never full
            self._bell_push.send(b"\0")


def _take_all(waiters: list[Waiter]) -> list[Waiter]:
    """Other threads may append meanwhile."""
    return [waiters.pop() for _ in range(len(waiters))]


def _keep(reference: weakref.ref[Connection]) -> None:
    """Answer the server's pings while the program is busy and reads none of its streams."""
    while (connection := reference()) and not connection.core.ended and connection._wire.process == os.getpid():
        connection.work()
        del connection
        time.sleep(_KEEPER_S)
