"""Takes and acknowledges one queue's jobs for the kombu transport, in batches and in the background.

A job that is no kombu message is retried with backoff, and spends an attempt.

Invariants:
- The lease lasts until every delivered job is settled or the channel closes, so tasks can finish in a warm shutdown.
- A job that runs only once has spent its attempts before it starts. It is never released, and outlives its channel.
- `stop` and `finish` wait for no thread and take no lock, because Celery's signal handlers reach them.
"""

from __future__ import annotations

import atexit
import logging
import math
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import TypeVar

from kombu.transport import virtual

import flotta
from flotta._sync.queues.last_attempts import spend_attempts
from flotta._threads import new_waiter, wake
from flotta.contrib._tables import OUTAGE_ERRORS

logger = logging.getLogger("flotta.contrib.kombu")
BATCH_MAX = 100
GATHER_S = 0.02  # after emptying a busy queue, so that the next take is a batch too; lone jobs and chains never wait
ACK_INTERVAL_S = 0.05  # the first acknowledgement leaves at once; those within this time share the next request
PAUSE_S_MIN = 0.01
PAUSE_S_MAX = 0.5
SURPLUS_S = 0.5  # each queue takes the whole free capacity; jobs that do not fit by then go to other workers
CLOSE_TIMEOUT_S = 15.0
T = TypeVar("T")
Jobs = list[flotta.Job[bytes]]


def _drain(items: deque[T]) -> Iterator[T]:
    with suppress(IndexError):
        while True:
            yield items.popleft()


class JobMessage(virtual.Message):  # type: ignore[misc]
    """A message that came from a stored queue."""

    inbox: JobInbox
    job: flotta.Job[bytes]
    is_exhausted: bool  # it is delivered only so that a worker records its failure


class JobInbox:
    """Takes and acknowledges one queue's jobs for the kombu transport.

    With `capacity`, a thread takes that many jobs into `unread` whenever it is empty, and calls `notify`.
    """

    def __init__(
        self, queue: flotta.Queue[bytes], lease_ms: int, notify: Callable[[], None], capacity: Callable[[], int] | None
    ) -> None:
        self.consumer = queue.consume(lease_ms=lease_ms)
        self._queue = queue
        self.unread: deque[flotta.Job[bytes]] = deque()
        self.delivered: dict[str, flotta.Job[bytes]] = {}  # by delivery tag
        self.error: Exception | None = None
        self.message_ttl_s = math.inf
        self._notify = notify
        self._process = os.getpid()
        self._unstarted: dict[str, flotta.Job[bytes]] = {}  # by tag; the thread that pops a job starts or releases it
        self._running_once: set[str] = set()  # tags; `ack` does not settle them
        self._releases: deque[flotta.Job[bytes]] = deque()
        self._acks: deque[flotta.Job[bytes]] = deque()
        self._acks_of_single_runs: deque[flotta.Job[bytes]] = deque()
        self._burials: deque[tuple[flotta.Job[bytes], str]] = deque()  # with their errors
        self._take_waiter = new_waiter()
        self._ack_waiter = new_waiter()
        self._is_taking = capacity is not None
        self._is_stopped = False
        self._is_closing = False
        self._is_exiting = False
        self._has_crashed = False
        self._returned = threading.Event()  # only jobs that run once are left
        self.thread = threading.Thread(target=self._acknowledge, name="flotta-ack", daemon=True)
        self.thread.start()
        if capacity:
            threading.Thread(target=self._take, args=(capacity,), name="flotta-take", daemon=True).start()
        atexit.register(self._exit)

    def deliver(self) -> Iterator[tuple[str, flotta.Job[bytes]]]:
        """Moves unread jobs to `delivered`, one at a time, and yields each with its tag."""
        for job in _drain(self.unread):
            if job.is_held:
                tag = f"{job.id}.{job.token}"
                self.delivered[tag] = job
                self.resume()
                yield tag, job
            else:
                self._release(job)

    def await_start(self, tag: str) -> None:
        """The receiver of a delivered job promises to call `start` before it runs it. Until then, `stop` returns it."""
        if job := self.delivered.get(tag):
            self._unstarted[tag] = job
            if self._is_stopped:
                self._release_unstarted()

    def start(self, tag: str, *, runs_once: bool) -> bool:
        """Whether the job may run. If not, it goes back to the queue.

        With `runs_once`, the job is dead if its lease ends, and the caller promises to call `finish`.
        """
        job = self._unstarted.pop(tag, None)
        if job is None:
            return False
        if runs_once:
            self._running_once.add(tag)
        if job.is_held and (not runs_once or self._spend_attempts(job)):
            return True
        logger.warning("job %s is not started, because the lease on it may be lost", job.id)
        self._releases.append(job)
        self._forget(tag)
        wake(self._take_waiter)
        return False

    def _spend_attempts(self, job: flotta.Job[bytes]) -> bool:
        """Waits through an outage, because a failed request may have been applied."""
        while True:
            try:
                return spend_attempts(job)
            except OUTAGE_ERRORS as error:
                logger.warning("cannot yet record the start of job %s: %s", job.id, error)
            except flotta.FlottaError as error:  # the channel raises it
                self.error = error
                self._notify()
                return False
            if self._is_stopped or not job.is_held:
                return False
            time.sleep(PAUSE_S_MAX)

    def ack(self, tag: str) -> None:
        """Ignored while the job runs once: Celery acknowledges such a task when it starts."""
        if tag not in self._running_once:
            self.finish(tag)

    def finish(self, tag: str, error: str = "") -> None:
        """Acknowledges a delivered job in the background. With an `error`, makes it dead instead."""
        job = self.delivered.get(tag)
        if job is None:  # `stop` has returned it meanwhile
            return
        if error:
            self._burials.append((job, error))
        elif tag in self._running_once:
            self._acks_of_single_runs.append(job)
        else:
            self._acks.append(job)
        self._forget(tag)

    def _forget(self, tag: str) -> None:
        self._unstarted.pop(tag, None)
        self.delivered.pop(tag, None)
        self._running_once.discard(tag)
        wake(self._ack_waiter)

    def _release_unstarted(self) -> None:
        for tag in list(self._unstarted):
            if job := self._unstarted.pop(tag, None):
                self._releases.append(job)
                self.delivered.pop(tag, None)
        wake(self._ack_waiter)

    def _release(self, job: flotta.Job[bytes]) -> None:
        self._releases.append(job)
        wake(self._ack_waiter)
        wake(self._take_waiter)

    def retry(self, tag: str, error: str) -> None:
        self.settle(tag, partial(self.consumer.retry, error=error))
        wake(self._take_waiter)

    def settle(self, tag: str, send: Callable[[Jobs], Jobs]) -> None:
        """Passes a delivered job to `send`."""
        self._unstarted.pop(tag, None)
        if job := self.delivered.get(tag):
            self._send(send, [job])
            self._forget(tag)

    def resume(self) -> None:
        """The capacity may have grown."""
        if self.unread:
            self._notify()
        else:
            wake(self._take_waiter)

    def stop(self) -> None:
        """Takes no more jobs, and returns those that have not started."""
        if self._process == os.getpid():
            self._is_stopped = True
            self.consumer.stop()
            self._release_unstarted()
            wake(self._take_waiter)

    def close(self, *, has_crashed: bool = False) -> None:
        """Sends pending acknowledgements, and returns the other jobs to the queue. Those that run once stay held, since
        Celery lets them finish when it reconnects.

        Any delivered job may have caused a crash, so all are then recovered as from a killed worker: one at a time, and
        with an attempt spent.
        """
        if self._process == os.getpid():
            self._has_crashed |= has_crashed
            self._is_closing = True
            self.stop()
            self._returned.wait(CLOSE_TIMEOUT_S)

    def _exit(self) -> None:
        """Closing the consumer makes the jobs that still run once dead."""
        if self._process == os.getpid():
            self._is_exiting = True
            self._is_closing = True
            self.stop()
            self.thread.join(CLOSE_TIMEOUT_S)

    def _take(self, capacity: Callable[[], int]) -> None:
        suspects: Jobs = []
        pause_s = PAUSE_S_MIN
        taken_s = 0.0
        is_busy = False
        try:
            while not self._is_stopped:
                if not self.unread and (count := capacity()) and not any(job.is_held for job in suspects):
                    jobs = self.consumer.take(count)
                    # A job that may be killing its workers must not use up the attempts of others.
                    suspects = [job for job in jobs if job.attempt > max(1, job.attempts_max // 2)]
                    pause_s = PAUSE_S_MIN
                    taken_s = time.monotonic()
                    self.unread.extend(jobs)
                    self._notify()
                    is_busy |= len(jobs) > 1
                    if is_busy and len(jobs) < count:
                        time.sleep(GATHER_S)
                        is_busy = False  # until a take shows that the pause has gathered jobs
                elif not self._take_waiter.acquire(timeout=pause_s):
                    pause_s = min(2 * pause_s, PAUSE_S_MAX)
                    self._notify()  # older versions of Celery pass on acknowledgements only when their loop wakes
                    if not capacity() and time.monotonic() - taken_s > SURPLUS_S:
                        self._send(self.consumer.release, list(_drain(self.unread)))
        except Exception as error:  # the channel raises it
            self.error = error
            self._notify()
        finally:
            self._send(self.consumer.release, list(_drain(self.unread)))
            self._is_taking = False
            wake(self._ack_waiter)

    def _acknowledge(self) -> None:
        try:
            self._flush_while(self._is_open)
            if not self._has_crashed:
                others = [job for tag, job in self.delivered.copy().items() if tag not in self._running_once]
                self._send(self.consumer.release, others)
                if self._running_once:
                    self._returned.set()
                self._flush_while(lambda: bool(self._running_once) and not self._is_exiting)
        finally:
            self.consumer.close(has_crashed=self._has_crashed)
            self._returned.set()
        atexit.unregister(self._exit)

    def _is_open(self) -> bool:
        return self._is_taking or not self._is_stopped or (bool(self.delivered) and not self._is_closing)

    def _flush_while(self, condition: Callable[[], bool]) -> None:
        while condition():
            self._ack_waiter.acquire()
            if self._acks or self._acks_of_single_runs or self._releases or self._burials:
                self._flush()
                time.sleep(ACK_INTERVAL_S)
        self._flush()

    def _flush(self) -> None:
        self._send(self.consumer.ack, list(_drain(self._acks)))
        self._send(self._ack_single_runs, list(_drain(self._acks_of_single_runs)))
        self._send(self.consumer.release, list(_drain(self._releases)))
        for job, error in _drain(self._burials):
            self._send(partial(self.consumer.bury, error=error), [job])

    def _ack_single_runs(self, jobs: Jobs) -> Jobs:
        """A job whose lease has ended is dead, although its task has finished. A redrive would run it again."""
        return [job for job in self.consumer.ack(jobs) if not self._queue.cancel(job.id)]

    def _send(self, send: Callable[[Jobs], Jobs], jobs: Jobs) -> None:
        try:
            if jobs and (lost := send(jobs)):
                logger.warning("the lease on %d messages was lost, so they may be delivered again", len(lost))
        except flotta.FlottaError as error:  # the consumer keeps trying
            logger.warning("cannot yet acknowledge or return %d messages: %s", len(jobs), error)
