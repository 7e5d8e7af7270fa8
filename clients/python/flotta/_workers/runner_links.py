"""The supervisor's side of a runner: starts it, exchanges messages with it, and kills it.

Invariant: no method waits for the runner, which may hold its GIL or be dead. Threads do the reading and writing.
"""

from __future__ import annotations

import multiprocessing
import os
from abc import ABC, abstractmethod
from collections.abc import Callable, MutableSequence
from contextlib import suppress
from queue import SimpleQueue
from threading import Thread
from typing import Any, cast

from flotta._core.queues.handlers import JobHandler
from flotta._workers.messages import JobDelivery, Report
from flotta._workers.process_trees import ProcessTree
from flotta._workers.runner import JobRunner, run_child

_SPAWN = multiprocessing.get_context("spawn")  # a fork would copy the locks that the supervisor's threads hold


class RunnerLink(ABC):
    pid: int
    lease_deadlines_s: MutableSequence[float]  # by slot

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._outbox = SimpleQueue[list[JobDelivery] | None]()  # has at most one job for each slot

    def listen(self, on_report: Callable[[Report], None], on_disconnect: Callable[[], None]) -> None:
        """The callbacks run in another thread."""
        Thread(target=self._read, args=(on_report, on_disconnect), name="flotta-reader", daemon=True).start()

    def send(self, deliveries: list[JobDelivery]) -> None:
        self._outbox.put(deliveries)

    def ask_to_exit(self) -> None:
        self._outbox.put(None)

    @abstractmethod
    def poll_exit_code(self) -> int | None: ...

    @abstractmethod
    def kill(self) -> None: ...

    @abstractmethod
    def close(self) -> None:
        """Free its resources, whether or not it has exited."""

    def _read(self, on_report: Callable[[Report], None], on_disconnect: Callable[[], None]) -> None:
        writer = Thread(target=self._write, name="flotta-writer", daemon=True)
        writer.start()
        with suppress(EOFError, OSError):
            while True:
                on_report(self._connection.recv())
        on_disconnect()
        self._outbox.put(None)
        writer.join()
        self._connection.close()

    def _write(self) -> None:
        with suppress(OSError):  # the reader reports the disconnection
            while (deliveries := self._outbox.get()) is not None:
                self._connection.send(deliveries)
            self._connection.send(None)


class ChildLink(RunnerLink):
    """A runner in a child process. That is no daemon, so its jobs can use multiprocessing."""

    def __init__(self, load: Callable[[], list[JobHandler]], slots: int) -> None:
        connection, child_connection = _SPAWN.Pipe()
        super().__init__(connection)
        child_lifeline, self._lifeline = _SPAWN.Pipe(duplex=False)
        self.lease_deadlines_s = cast("MutableSequence[float]", _SPAWN.RawArray("d", slots))
        arguments = (load, child_connection, child_lifeline, self.lease_deadlines_s)
        self._process = _SPAWN.Process(target=run_child, args=arguments, name="flotta-worker")
        with child_connection, child_lifeline:
            self._process.start()
        assert self._process.pid is not None
        self.pid = self._process.pid
        self._tree = ProcessTree(self._process)

    def poll_exit_code(self) -> int | None:
        return self._process.exitcode

    def kill(self) -> None:
        self._process.kill()
        self._tree.kill()

    def close(self) -> None:
        self.kill()
        self._lifeline.close()


class ThreadLink(RunnerLink):
    """A runner in the supervisor's own process."""

    def __init__(self, handlers: list[JobHandler], slots: int) -> None:
        connection, runner_connection = _SPAWN.Pipe()
        super().__init__(connection)
        self.pid = os.getpid()
        self.lease_deadlines_s = [0.0] * slots
        runner = JobRunner(handlers, runner_connection, self.lease_deadlines_s)
        self._thread = Thread(target=runner.serve, name="flotta-runner", daemon=True)
        self._thread.start()

    def poll_exit_code(self) -> int | None:
        return None if self._thread.is_alive() else 0

    def kill(self) -> None:
        os._exit(1)  # an ordinary exit would wait for the jobs' threads

    def close(self) -> None:
        self.ask_to_exit()
