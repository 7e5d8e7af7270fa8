"""`GroupHost`, the replicated groups of one data directory: the driver, the native host, files, threads, the transport.

The driver runs in the event loop's thread. Flushes and snapshot files have worker threads. `run` ends after `close`, or
with an error that the process must not survive, such as a failed flush. By then every request has its answer.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import flotta_native
from flotta_runtime.beats import until_beat_s
from flotta_runtime.rpc.turns import Turns
from flotta_runtime.threads import to_thread

from flotta_consensus.api import Failpoints, NoFailpoints, StateMachine
from flotta_consensus.core.effects import Effects
from flotta_consensus.groups import Groups, HostClosed
from flotta_consensus.opening import HostOptions, MissingMachine, OpenedLog, open_replicas
from flotta_consensus.slow_work import SlowWork, Work
from flotta_consensus.tasks import start_in, wait_for_event
from flotta_consensus.transport import Transport

__all__ = ["GroupHost", "HostClosed", "HostOptions", "MissingMachine"]

IDLE_BEATS = 10
"""The most periods of the timer between two turns, while no request waits."""


class GroupHost(Groups):
    """All replicas of one data directory. Make it with `open`, then keep `run` going."""

    def __init__(
        self, opened: OpenedLog, transport: Transport, options: HostOptions, failpoints: Failpoints, turns: Turns
    ) -> None:
        super().__init__(opened.host, opened.driver, options.apply_delay_ms)
        self._incoming_dir = opened.files.incoming_dir
        self._transport = transport
        self._options = options
        self._turns = turns
        self._slow_work = SlowWork(opened, transport, failpoints, self._report)
        self._tasks: asyncio.TaskGroup | None = None
        self._ending = asyncio.Event()
        self._ended = asyncio.Event()
        self._error: BaseException | None = None
        self._started = False
        self._submit_scheduled = False
        self._turn_scheduled = False
        self._is_turn_deferred = False
        self._has_requests = asyncio.Event()  # a request may wait, so the timer must look at deadlines

    @classmethod
    def open(
        cls,
        data_dir: Path,
        node_num: int,
        machines: Mapping[int, StateMachine],
        transport: Transport,
        *,
        options: HostOptions | None = None,
        failpoints: Failpoints | None = None,
        turns: Turns | None = None,
    ) -> GroupHost:
        """Open the log under `data_dir` and attach the machines, by group. Blocks.

        A machine whose group is not in the log is ignored. Such a replica was either being created: call
        `create_group` again. Or it was being removed: `tombstones` has its id, and the state must be destroyed.

        Requests that are made during a turn of `turns` go to the host together, at the end of that turn.
        MissingMachine, LogCorruption, SnapshotCorrupt and OSError stop the start.
        """
        chosen = options or HostOptions()
        points = failpoints or NoFailpoints()
        opened = open_replicas(data_dir, node_num, machines, transport.send, chosen, points)
        return cls(opened, transport, chosen, points, turns or Turns())

    async def statuses(self, groups: Sequence[int] | None = None) -> list[flotta_native.GroupStatus]:
        try:
            return await self._slow_work.statuses(groups)
        except (RuntimeError, asyncio.CancelledError) as error:
            # The threads may end before this task is cancelled.
            task = asyncio.current_task()
            if self._closed_because is None or (task is not None and task.cancelling()):
                raise
            raise HostClosed(self._closed_because) from error

    def find_lost_file(self) -> str | None:
        """A needed file of the log that was deleted or truncated. Blocks, and may be called from any thread."""
        return self._host.find_lost_segment()

    def now_ms(self) -> int:
        return time.monotonic_ns() // 1_000_000

    async def run(self) -> None:
        if self._started:
            raise RuntimeError("a GroupHost runs once")
        self._started = True
        loop = asyncio.get_running_loop()
        descriptor = self._host.notify_fd()
        self._host.start()
        loop.add_reader(descriptor, self._on_output)
        try:
            async with asyncio.TaskGroup() as tasks:
                self._tasks = tasks
                self._transport.attach(self, self._incoming_dir, self._host)
                children = [tasks.create_task(self._transport.run()), tasks.create_task(self._keep_time())]
                self._turn()
                await self._ending.wait()
                self._tasks = None
                for child in children:
                    child.cancel()
        except BaseExceptionGroup as group:
            self._error = self._error or group.exceptions[0]
        finally:
            self._end("closed")
            loop.remove_reader(descriptor)
            self._transport.detach()
            await self._stop_permanently()
        if self._error is not None:
            raise self._error

    async def close(self) -> None:
        self._end("closed")
        if self._started:
            await self._ended.wait()
        else:
            await to_thread(self._stop_threads)

    def receive(self, frame: bytes) -> None:
        if not self._ending.is_set():
            self._guard(lambda: self._driver.receive(frame))

    def unreachable(self, node_num: int) -> None:
        if not self._ending.is_set():
            self._guard(lambda: self._driver.unreachable(node_num))

    # -- inside -------------------------------------------------------------------------------------------------

    async def _stop_permanently(self) -> None:
        """Wait until the threads have ended, even if this is cancelled: only then may the caller close the machines."""
        stopping = to_thread(self._stop_threads)
        cancelled: asyncio.CancelledError | None = None
        try:
            while not stopping.done():
                try:
                    await asyncio.wait({stopping})
                except asyncio.CancelledError as again:
                    cancelled = again
            stopping.result()
        finally:
            self._ended.set()
        if cancelled is not None:
            raise cancelled

    def _stop_threads(self) -> None:
        self._slow_work.shutdown()
        self._host.stop()

    def _end(self, reason: str) -> None:
        if self._ending.is_set():
            return
        self._ending.set()
        self._closed_because = reason
        self._driver.close(reason)
        self._end_lifecycle(reason)

    def _fail(self, error: BaseException) -> None:
        self._error = self._error or error
        self._end(f"the host failed: {error}")

    def _guard(self, action: Callable[[], None]) -> None:
        """Run `action`. An exception ends `run`, not only the callback that this is called from."""
        try:
            action()
        except BaseException as error:
            self._fail(error)

    def _ask(self) -> None:
        if not self._submit_scheduled and not self._ending.is_set():
            self._submit_scheduled = True
            self._has_requests.set()
            self._turns.soon(self._submit)

    def _ask_now(self) -> None:
        self._has_requests.set()
        self._submit()

    def _submit(self) -> None:
        self._submit_scheduled = False
        if self._tasks is not None and not self._ending.is_set():
            self._guard(lambda: self._driver.submit(self.now_ms()))

    def _wake(self) -> None:
        if not self._turn_scheduled and not self._ending.is_set():
            self._turn_scheduled = True
            self._has_requests.set()
            self._turns.at_end(self._turn)

    def _turn_now(self) -> None:
        if self._tasks is not None and not self._ending.is_set():
            self._guard(self._turn_once)

    def propose_alone(
        self, group: int, payload: bytes, meanwhile: Callable[[], None], wait_us: int
    ) -> tuple[Any] | int | None:
        number = None
        try:
            if self._tasks is not None and not self._ending.is_set():
                number = self._driver.propose_alone(group, payload)
            if number is None:
                return None
            meanwhile()
            return self._driver.result_now(number, wait_us) or number
        except BaseException as error:
            self._fail(error)
            return number

    def _on_output(self) -> None:
        """A backlog keeps the host's descriptor first among the readable ones. Its next portion therefore waits until
        the event loop has served the others, or their requests would wait for two portions instead of one."""
        if not self._driver.behind:
            self._turn()
        elif not self._is_turn_deferred:
            self._is_turn_deferred = True
            asyncio.get_running_loop().call_soon(self._deferred_turn)

    def _deferred_turn(self) -> None:
        self._is_turn_deferred = False
        self._turn()

    def _turn(self) -> None:
        self._turn_scheduled = False
        if self._tasks is not None and not self._ending.is_set():
            with self._turns:
                self._guard(self._turn_once)

    def _turn_once(self) -> None:
        effects = self._driver.turn(self.now_ms())
        if effects:
            self._carry_out(effects)

    def _carry_out(self, effects: Effects) -> None:
        for work in self._slow_work.start(effects):
            self._spawn(work)
        self._notify(effects)

    def _spawn(self, work: Work) -> None:
        task = None if self._tasks is None else start_in(self._tasks, self._supervised(work))
        if task is None:
            work.close()
        else:
            task.add_done_callback(lambda _: work.close())  # needed if it was cancelled before its first step

    async def _supervised(self, work: Work) -> None:
        try:
            await work
        except Exception as error:
            self._fail(error)
        self._wake()

    async def _keep_time(self) -> None:
        """Have a turn every `timer_ms` while requests wait, so that they time out. Otherwise have one much less
        often."""
        beat_s = self._options.timer_ms / 1000
        while True:
            self._has_requests.clear()
            if self._driver.waiting():
                await asyncio.sleep(beat_s)
            elif await wait_for_event(self._has_requests, until_beat_s(beat_s * IDLE_BEATS)):
                continue
            self._turn()
