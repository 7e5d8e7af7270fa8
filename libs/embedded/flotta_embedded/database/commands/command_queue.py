"""The leader's queue of commands. It runs them in rounds. Each round that wrote becomes one entry of the log.

Invariants: each command is answered once, and just after its deadline at the latest. The answers are certain: DONE and
REFUSED are sent only when everything that the command saw is committed, AGAIN only if the command has no effect now or
later. Only a command that hangs is REFUSED without a commit.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from flotta_cluster.features import Feature
from flotta_consensus.api import Committed, Outcome, ReadOutcome, ReadReady, Rejected
from flotta_consensus.groups import Groups
from flotta_proto.flotta.database_pb2 import Outcome as Wire
from flotta_replica.group_time import GroupTime
from flotta_replica.machine import Machine
from flotta_replica.node.group import Role
from flotta_replica.state_reads import StateReads
from flotta_runtime.clock import Clock
from flotta_runtime.logging import get_logger

from flotta_embedded.database.layout import EPOCHS, HEAD, DatabaseHead
from flotta_embedded.database.round_applier import has_digest
from flotta_embedded.database.rounds import FAILED, CommandCall, CommandResult, RoundState, Runner, refused
from flotta_embedded.database.values import PACKED_NONE

WAITING_MAX: Final = 20_000
ROUND_COMMANDS: Final = 512
LOOK_EVERY_S: Final = 0.1
PAUSE_S: Final = 0.01  # after a round that was not committed
SYNC_WAIT_US: Final = 1_000
MISSES_MAX: Final = 10
HANGS_MS: Final = 2_000  # a command that is this long over its limit is taken to hang for ever


class CommandAnswer(NamedTuple):
    """The outcome of a command. `kind` belongs to the protocol between nodes."""

    kind: Wire.Kind.ValueType
    serial: int = 0  # a state with this serial has all that the command saw and wrote; 0: none
    value: bytes = b""  # DONE: the packed result; REFUSED: the packed error
    text: str = ""  # the reason, for the other kinds


@dataclass(slots=True, eq=False)
class QueuedCommand(CommandCall):
    """A command that waits to run, or for its answer."""

    until_ms: int  # on the host's clock
    future: asyncio.Future[CommandAnswer]

    def answer(self, answer: CommandAnswer) -> None:
        """Later answers are ignored."""
        if not self.future.done():
            self.future.set_result(answer)


class _LoggedRound:
    """A round that waits for the log, or for a read barrier if it only read. `settled` becomes True once it is done,
    and False if it is not, or if its outcome is unknown."""

    __slots__ = ("calls", "reason", "results", "settled", "state")

    def __init__(self, state: RoundState, calls: Sequence[QueuedCommand], results: Sequence[CommandResult]) -> None:
        self.state = state
        self.calls = calls
        self.results = results
        self.reason: Wire.Kind.ValueType | None = None  # why the round is not done; None: run its commands again
        self.settled: asyncio.Future[bool] = asyncio.get_running_loop().create_future()


class _RunningRound(NamedTuple):
    """A round of commands that is running."""

    state: RoundState
    calls: Sequence[QueuedCommand]
    results: list[CommandResult]
    work: asyncio.Future[None]


Offload = Callable[[Callable[[], None]], "asyncio.Future[None]"]
"""Runs a function in another thread."""


class CommandQueue:
    """The leader's queue of commands, which it runs in rounds. `run` is its only task. For `salt` see `RoundState`.
    `level` returns the lowest release level of the members."""

    def __init__(
        self,
        groups: Groups,
        group: int,
        machine: Machine,
        role: Role,
        runner: Runner,
        offload: Offload,
        clock: Clock,
        limit_ms: int,
        salt: int,
        level: Callable[[], int],
    ) -> None:
        self._groups = groups
        self._group = group
        self._machine = machine
        self._role = role
        self._runner = runner
        self._offload = offload
        self._clock = clock
        self._limit_ms = limit_ms
        self._salt = salt
        self._level = level
        self._time = GroupTime()
        self.recent_time_ms = self.now_ms()
        """Group time, up to 0.1 s old."""
        self._begun = 0
        self._waiting: deque[QueuedCommand] = deque()
        self._logged: dict[_LoggedRound, None] = {}
        self._running: _RunningRound | None = None
        self._wanted = asyncio.Event()
        self.is_idle = False  # `run` has no round; one of `run_now` may be `_handed` to it
        self._is_alone = False  # this node is the only voter
        self._handed: _LoggedRound | None = None  # a round that `run_now` has begun, for `run` to finish
        self._misses = self._slow_until_ms = 0  # slow syncs in a row; until when `run_now` waits for none
        self._is_closed = False
        self._log = get_logger("database")

    def now_ms(self) -> int:
        """The group time that the next round would get."""
        group_ms = self._machine.group_time_ms()
        stamp_ms = self._time.stamp_ms(group_ms, self._clock.wall_ms(), self._clock.elapsed_ms())
        return max(stamp_ms, group_ms)  # if the clocks are slightly behind, group time waits for them

    def add(self, call: QueuedCommand) -> None:
        waiting = self._waiting
        if waiting and not self._is_closed and len(waiting) < WAITING_MAX:  # the usual case under load
            waiting.append(call)
        else:
            self.add_many((call,))

    def run_now(self, call: QueuedCommand) -> CommandAnswer | None:
        """Run a command at once, for a task that sends one command after the other to a node without other voters.
        Waiting for the disk here, for a moment, is faster than three passes of the event loop. None: the answer comes
        later, through the call's new future."""
        state = None
        results = list[CommandResult]()
        is_free = self.is_idle and not self._waiting and self._handed is None and not self._is_closed
        if is_free and self._is_alone and self._clock.monotonic_ms() >= self._slow_until_ms:
            reads = StateReads(self._machine)
            state = self._next_state(reads, None)
            self._runner.run_at_once(state, (call,), results)
            reads.close()
            if results and state.has_written:
                return self._log_now(state, call, results)
        call.future = asyncio.get_running_loop().create_future()
        if state is None or not results:
            self.add(call)
        else:  # the command has only read
            self._handed = self._log_round(state, (call,), results)
            self._wanted.set()
        return None

    def _log_now(
        self, state: RoundState, call: QueuedCommand, results: Sequence[CommandResult]
    ) -> CommandAnswer | None:
        payload = state.entry()
        answer = self._groups.propose_alone(
            self._group, payload, partial(self._work_ahead, state, payload), SYNC_WAIT_US
        )
        if isinstance(answer, tuple) and answer[0]:
            self._misses = 0
            value, is_refused, _ = results[0]
            return CommandAnswer(Wire.REFUSED if is_refused else Wire.DONE, answer[0], value)
        now_ms = self._clock.monotonic_ms()
        self._misses = min(self._misses + 1, MISSES_MAX)
        self._slow_until_ms = now_ms + (1 << self._misses)
        call.future = asyncio.get_running_loop().create_future()
        if not isinstance(answer, int):  # the entry was not logged, or did nothing
            self.add(call)
            return None
        self._handed = logged = _LoggedRound(state, (call,), results)
        self._logged[logged] = None
        self._groups.expect(self._group, answer, partial(self._settle, logged), max(1, call.until_ms - now_ms))
        self._wanted.set()
        return None

    def add_many(self, calls: Sequence[QueuedCommand]) -> None:
        """Queue commands in order. Answers AGAIN if the queue is full or closed."""
        if self._is_closed or len(self._waiting) + len(calls) > WAITING_MAX:
            text = "the database is closed" if self._is_closed else f"{WAITING_MAX} commands are already waiting"
            for call in calls:
                call.answer(CommandAnswer(Wire.AGAIN, text=text))
            return
        if not self._waiting:
            self._wanted.set()
        self._waiting.extend(calls)

    async def run(self) -> None:
        """Run until cancelled. Commands that still wait then get their answer."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._expire_calls())
                await self._serve()
        finally:
            self._is_closed = True
            self._runner.close()
            for call in self._unfinished_calls():
                call.answer(CommandAnswer(Wire.UNKNOWN, text="the database was closed"))
            for call in self._waiting:
                call.answer(CommandAnswer(Wire.AGAIN, text="the database is closed"))

    def _unfinished_calls(self) -> list[QueuedCommand]:
        """The commands of the rounds that run or are being logged."""
        running = self._running.calls if self._running is not None else ()
        return [*running, *(call for logged in self._logged for call in logged.calls)]

    async def _serve(self) -> None:
        """Run one round while the previous one is being logged."""
        before: _LoggedRound | None = None
        while True:
            if before is None and not self._waiting:
                self._wanted.clear()
                self.is_idle = True
                await self._wanted.wait()
                self.is_idle = False
                before, self._handed = self._handed, None
            may_continue = before is None or not before.settled.done() or before.settled.result()
            begun = await self._begin(before) if self._waiting and may_continue else None
            if before is not None:
                is_done = await before.settled and self._holds(before.state, begun)
                self._finish(before, is_done=is_done)
                if not is_done:
                    if begun is not None:  # this round has read rows of the one that failed, so it fails too
                        await begun.settled
                        self._finish(begun, is_done=False)
                    await asyncio.sleep(PAUSE_S)
                    begun = None
            before = begun

    def _holds(self, state: RoundState, later: _LoggedRound | None) -> bool:
        """Whether a round saw all earlier rounds. For a round that wrote, the log checks this. For one that only read,
        the barrier is not enough: a leader that was deposed, or has just been elected, may have applied rounds since
        the commands ran. Only `later`, the round that this queue ran next, may have been applied meanwhile."""
        if state.has_written:
            return True
        name = DatabaseHead.decode(self._machine.kept_row(HEAD)).name
        return name == state.after or (
            later is not None and (later.state.after, later.state.name) == (state.after, name)
        )

    async def _begin(self, before: _LoggedRound | None) -> _LoggedRound | None:
        """Run the commands that wait, and propose the round."""
        calls: list[QueuedCommand] = []
        while self._waiting and len(calls) < ROUND_COMMANDS:
            call = self._waiting.popleft()
            if not call.future.done():
                calls.append(call)
        if not calls:
            return None
        if not self._role.is_leader:
            for call in calls:
                call.answer(CommandAnswer(Wire.AGAIN, text="this node is not the leader"))
            return None
        earlier = None
        if before is not None and before.state.has_written and not before.settled.done():
            earlier = before.state  # a round without writes is never logged, so no round can refer to it
        reads = StateReads(self._machine)
        results = list[CommandResult]()
        state = self._next_state(reads, earlier)
        if self._runner.run_at_once(state, calls, results):
            reads.close()
            return self._log_round(state, calls, results)
        work = self._offload(partial(self._runner.run, state, calls, results))
        self._running = _RunningRound(state, calls, results, work)
        try:
            await work
        except asyncio.CancelledError:
            self._waiting.extendleft(reversed(calls))  # nothing was logged, so they can run again
            if not state.is_given_up:
                raise
            return None
        finally:
            self._running = None
            reads.close()
        return self._log_round(state, calls, results)

    def _next_state(self, reads: StateReads, earlier: RoundState | None) -> RoundState:
        self._begun += 1
        head = DatabaseHead.decode(self._machine.kept_row(HEAD))
        now_ms = self.recent_time_ms = max(self.now_ms(), earlier.now_ms if earlier is not None else 0)
        # A node of 0.10.0 would take revisions for serials, so the first epoch waits until none is left.
        has_epochs = reads.kept_row(EPOCHS) is not None or self._level() >= Feature.REVISION_EPOCHS.level
        salt = self._salt if has_epochs else None
        return RoundState(self._role.term, self._begun, reads, head, earlier, now_ms, salt)

    def _log_round(
        self, state: RoundState, calls: Sequence[QueuedCommand], results: Sequence[CommandResult]
    ) -> _LoggedRound | None:
        """Propose the round. Commands that have not run yet go back to the queue."""
        done = calls[: len(results)]
        left = calls[len(results) :]
        self._waiting.extendleft(reversed(left))
        if not done:
            return None
        logged = _LoggedRound(state, done, results)
        self._logged[logged] = None
        timeout_ms = max(1, max(call.until_ms for call in done) - self._groups.now_ms())
        if state.has_written:
            payload = state.entry()
            self._groups.propose_with(self._group, payload, partial(self._settle, logged), timeout_ms, at_once=True)
            if all(other is logged or other.settled.done() for other in self._logged):  # no earlier round is open
                self._work_ahead(state, payload)
        else:
            # Without the barrier, a deposed leader could answer from an old state.
            self._groups.read_barrier_with(self._group, partial(self._settle_read, logged), timeout_ms)
        return logged

    def _work_ahead(self, state: RoundState, payload: bytes) -> None:
        if not has_digest(state.serial):  # a digest may only be made of a committed round
            self._machine.prepare_entry(payload, state.term)

    def _settle(self, logged: _LoggedRound, outcome: Outcome) -> None:
        """Called by the log. Answers at once, so that callers do not wait for `run`."""
        if isinstance(outcome, Committed):
            if outcome.result:
                self._answer(logged, outcome.result)
            logged.settled.set_result(bool(outcome.result))
            return
        self._machine.discard_prepared_entry()
        logged.reason = Wire.AGAIN if isinstance(outcome, Rejected) else Wire.UNKNOWN
        logged.settled.set_result(False)

    def _settle_read(self, logged: _LoggedRound, outcome: ReadOutcome) -> None:
        """The answers wait until the previous round is done, too: see `_finish`."""
        if not isinstance(outcome, ReadReady):
            logged.reason = Wire.AGAIN
        logged.settled.set_result(isinstance(outcome, ReadReady))

    def _answer(self, logged: _LoggedRound, serial: int) -> None:
        nothing = CommandAnswer(Wire.DONE, serial, PACKED_NONE)  # most commands return None
        for call, (value, is_refused, _) in zip(logged.calls, logged.results, strict=True):
            if value is PACKED_NONE and not is_refused:
                if not (future := call.future).done():
                    future.set_result(nothing)
            else:
                call.answer(CommandAnswer(Wire.REFUSED if is_refused else Wire.DONE, serial, value))

    def _finish(self, logged: _LoggedRound, *, is_done: bool) -> None:
        """Send the remaining answers, or queue the commands again."""
        del self._logged[logged]
        if is_done:
            if not logged.state.has_written:
                self._answer(logged, logged.state.serial - 1)
            return
        if logged.reason is None:
            self._waiting.extendleft(call for call in reversed(logged.calls) if not call.future.done())
            return
        for call, results in zip(logged.calls, logged.results, strict=True):
            call.answer(CommandAnswer(logged.reason if results.wrote else Wire.AGAIN, text="the leader is changing"))

    async def _expire_calls(self) -> None:
        """Answer commands whose time is up, also while another one hangs."""
        known = (0, 0)
        since_ms = 0
        while True:
            await asyncio.sleep(LOOK_EVERY_S)
            now_ms = self._groups.now_ms()
            self.recent_time_ms = self.now_ms()
            members = self._machine.members()
            self._is_alone = self._role.is_leader and len(members.voters) == 1 and not members.outgoing
            for call in self._waiting:
                if now_ms >= call.until_ms:
                    call.answer(CommandAnswer(Wire.AGAIN, text="it timed out before it ran"))
            for call in self._unfinished_calls():
                if now_ms >= call.until_ms:
                    call.answer(CommandAnswer(Wire.UNKNOWN, text="it timed out before it was confirmed"))
            running = self._running
            if running is None or (self._begun, len(running.results)) != known:
                known = (self._begun, len(running.results) if running is not None else 0)
                since_ms = now_ms
            elif now_ms - since_ms > self._limit_ms + HANGS_MS and len(running.results) < len(running.calls):
                self._abandon(running)

    def _abandon(self, running: _RunningRound) -> None:
        """Give up a command that hangs. Its thread may never end: one that waits inside a library cannot be
        interrupted."""
        culprit = running.calls[len(running.results)]
        name = running.state.running
        self._log.error("a command hangs; its thread is lost until the process exits", command=name)
        text = f"{name} hangs in native code, and was given up"
        culprit.answer(CommandAnswer(Wire.REFUSED, value=refused(FAILED, text).value))
        running.state.is_given_up = True
        running.work.cancel()
