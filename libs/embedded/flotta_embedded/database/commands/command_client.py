"""Sends the commands of this process to the leader, and waits for their answers.

The leader may change while a command is in flight. Then the command is retried, if there is time. It has the same
request id, so it never takes effect twice.
"""

from __future__ import annotations

import asyncio
import itertools
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple

from flotta_cluster.errors import NotLeader, PreconditionFailed, RateLimited, ServiceError
from flotta_cluster.errors import Unavailable as NotThere
from flotta_consensus.groups import Groups
from flotta_proto.flotta.database_pb2 import Command, RunReply, RunRequest
from flotta_proto.flotta.database_pb2 import Outcome as Wire
from flotta_replica.node.forwarding import Forwarder
from flotta_replica.node.group import Role

from flotta_embedded.database.applied_revision import AppliedRevision
from flotta_embedded.database.commands.command_batches import (
    checked_commands,
    next_batch,
    unpacked_outcome,
)
from flotta_embedded.database.commands.command_queue import CommandAnswer, CommandQueue, QueuedCommand
from flotta_embedded.database.commands.registered_commands import RegisteredCommand, RegisteredCommands
from flotta_embedded.database.request_fingerprints import NO_FINGERPRINT, fingerprint_of
from flotta_embedded.database.request_ids import NAMED, PLACE, new_request_id, request_id_of, text_of
from flotta_embedded.database.values import PACKED_NONE, is_plain, pack, pack_arguments, unpack
from flotta_embedded.errors import CommandError, CommandUnavailable, OutcomeUnknown, Unavailable, WrongLoop

RUN: Final = "/flotta.database.v1.Database/Run"
SENT_COMMANDS: Final = 512
SENT_BYTES: Final = 4 << 20
SENT_AT_ONCE: Final = 16
SENT_TIMEOUT_MS_MAX: Final = (1 << 31) - 1  # fits the request's field; a call with more time left is sent again
MANY: Final = "db.many"
MANY_MAX: Final = 10_000
PAUSE_S: Final = 0.02
LOOK_EVERY_S: Final = 0.1
LONE_CALLS_MIN: Final = 8
"""After this many commands in a row from the same task, it is probably the only one that sends any."""


class _Forwarded(NamedTuple):
    """A command for a leader on another node."""

    command: Command
    until_ms: int  # its deadline, on the host's clock
    future: asyncio.Future[CommandAnswer]


class CommandClient:
    """Submits this process's commands to the leader.

    `run` is its task. `origin` are eight bytes that make request ids unique among all processes.
    """

    def __init__(
        self,
        groups: Groups,
        role: Role,
        commands: RegisteredCommands,
        queue: CommandQueue,
        applied: AppliedRevision,
        forwarder: Forwarder,
        origin: bytes,
    ) -> None:
        self._now_ms = groups.now_ms
        self._role = role
        self._commands = commands
        self._queue = queue
        self._applied = applied
        self._forwarder = forwarder
        self._origin = origin
        self.home = HomeLoop()
        self._loop = self.home.loop
        self._no_future: asyncio.Future[CommandAnswer] = self._loop.create_future()
        self._numbers = itertools.count()
        self._unsent: deque[_Forwarded] = deque()
        self._sent: dict[asyncio.Task[None], tuple[str | None, Sequence[_Forwarded]]] = {}  # with the leader's address
        self._wanted = asyncio.Event()
        self._is_closed = False
        self._last_caller: Callable[[], asyncio.Task[Any] | None] = lambda: None
        self._in_a_row = 0  # commands from the same task
        self._yielded_ms = 0

    async def command(self, name: str, arguments: Sequence[Any], timeout_ms: int, request_id: str = "") -> Any:
        """Returns the command's result. Raises CommandError, CommandUnavailable, Unavailable or OutcomeUnknown.
        `request_id`: of an earlier attempt, or a name that the program chose; empty: the command gets a new id."""
        self.home.check()
        given = tuple(arguments) if is_plain(arguments) else pack_arguments(arguments)
        until_ms = self._now_ms() + timeout_ms
        if request_id:
            number = request_id_of(request_id)
            fingerprint = fingerprint_of(number, name, given if isinstance(given, bytes) else pack(given))
            return await self._ask(name, arguments, given, number, until_ms, fingerprint, is_new=False)
        number = new_request_id(self._queue.recent_time_ms, self._origin, next(self._numbers))
        answer = None
        if self._role.is_leader and isinstance(function := self._commands.find(name, arguments), RegisteredCommand):
            # The usual case is handled here, because another coroutine would take a tenth of a small command's time.
            call = QueuedCommand(function, given, number, True, NO_FINGERPRINT, until_ms, self._no_future)
            caller = asyncio.current_task(self._loop)
            if caller is self._last_caller():
                self._in_a_row += 1
            elif caller is not None:
                self._last_caller = weakref.ref(caller)
                self._in_a_row = 0
            if self._in_a_row < LONE_CALLS_MIN:
                call.future = asyncio.Future(loop=self._loop)
                self._queue.add(call)
            else:
                if not self._queue.is_idle or until_ms - timeout_ms > self._yielded_ms:
                    self._yielded_ms = until_ms - timeout_ms
                    await asyncio.sleep(0)  # lets other tasks run once a millisecond
                answer = self._queue.run_now(call)
            answer = answer or await call.future
            if answer.kind == Wire.DONE:  # and this node's state has all that the command wrote
                return None if answer.value == PACKED_NONE else unpack(answer.value)
        return await self._ask(name, arguments, given, number, until_ms, is_new=True, answer=answer)

    def new_request_id(self) -> str:
        """An id that no call has had."""
        return text_of(new_request_id(self._queue.recent_time_ms, self._origin, next(self._numbers)))

    async def barrier_at(self, leader: str, timeout_ms: int) -> bool:
        """Whether the leader at this address has committed an empty entry. For a node that has left the group, and so
        does not learn who leads."""
        command = Command(name="db.barrier", arguments=pack([]), request_id=request_id_of(self.new_request_id()))
        request = RunRequest(commands=[command], timeout_ms=timeout_ms)
        try:
            reply = await self._forwarder.call(leader, RUN, request, RunReply, timeout_ms)
        except ServiceError:
            return False
        return reply.outcomes[0].kind == Wire.DONE

    async def _ask(
        self,
        name: str,
        arguments: Sequence[Any],
        given: bytes | tuple[Any, ...],
        request_id: bytes,
        until_ms: int,
        fingerprint: bytes = NO_FINGERPRINT,
        *,
        is_new: bool,
        answer: CommandAnswer | None = None,
    ) -> Any:
        """Send a command until its outcome is certain, its time is up, or the leader cannot run it. `given` are the
        arguments in a form that the program cannot change. `until_ms` is on the host's clock. `answer` is that of a
        first attempt at this node. For `fingerprint` and `is_new` see `rounds.CommandCall`."""
        in_doubt = not is_new and not request_id.startswith(NAMED)  # else OutcomeUnknown has not given this id
        reason = "there is no leader"
        while True:
            if answer is not None:
                pass
            elif self._role.is_leader:
                function = self._commands.find(name, arguments)
                if isinstance(function, str):
                    raise _unavailable(request_id, function, in_doubt=in_doubt)
                future: asyncio.Future[CommandAnswer] = asyncio.get_running_loop().create_future()
                self._queue.add(QueuedCommand(function, given, request_id, is_new, fingerprint, until_ms, future))
                answer = await future
            elif self._role.leader_address:
                answer = await self._forward(name, given, request_id, until_ms)
                is_new = False
            else:
                answer = CommandAnswer(Wire.AGAIN, text="there is no leader")
            self._applied.require(answer.serial)  # for a refusal too: later reads must show its reason
            if answer.kind == Wire.DONE:
                return None if answer.value == PACKED_NONE else unpack(answer.value)
            if answer.kind == Wire.REFUSED:
                raise CommandError(*unpack(answer.value))
            if answer.kind == Wire.UNAVAILABLE:
                raise _unavailable(request_id, answer.text, in_doubt=in_doubt)
            in_doubt = in_doubt or answer.kind == Wire.UNKNOWN
            is_new = is_new and not in_doubt
            reason = answer.text or reason
            answer = None
            if self._now_ms() >= until_ms or self._is_closed:
                if in_doubt:
                    raise OutcomeUnknown(text_of(request_id), f"{name}: {reason}")
                raise Unavailable(f"{name}: {reason}; this call did nothing")
            await asyncio.sleep(PAUSE_S)

    async def command_many(self, calls: Sequence[Sequence[Any]], timeout_ms: int) -> list[Any]:
        """Run commands, each given as its name and arguments. Returns each result, or the error that the command would
        raise alone. If a command hangs in native code, all commands of its batch get its error, and none is done."""
        self.home.check()
        if len(calls) > MANY_MAX:
            raise ValueError(f"command_many got {len(calls)} commands; the limit is {MANY_MAX} at once")
        commands = checked_commands(calls)
        answers = list[Any]()
        until_ms = self._now_ms() + timeout_ms
        while len(answers) < len(commands):
            part = next_batch(commands, len(answers))
            number = new_request_id(self._queue.recent_time_ms, self._origin, next(self._numbers))
            try:
                outcomes = await self._ask(MANY, (part,), (part,), number, until_ms, is_new=True)
                answers += [unpacked_outcome(outcome) for outcome in outcomes]
            except CommandError as no:  # a command of this batch hangs
                answer = CommandError(no.code, f"{no.message}; nothing was done of what was sent with it")
                answers += [answer] * len(part)
            except OutcomeUnknown as error:
                answers += [
                    OutcomeUnknown(text_of(number + PLACE.pack(place)), error.reason) for place in range(len(part))
                ]
                break
            except Unavailable:
                break
        left = len(commands) - len(answers)
        return answers + [Unavailable("it timed out, or the database was closed, before it was sent")] * left

    async def _forward(
        self, name: str, given: bytes | tuple[Any, ...], request_id: bytes, until_ms: int
    ) -> CommandAnswer:
        """Send a command to a leader on another node, together with others."""
        if self._is_closed:
            return CommandAnswer(Wire.AGAIN, text="the database is closed")
        packed = given if isinstance(given, bytes) else pack(given)
        command = Command(name=name, arguments=packed, request_id=request_id)
        future: asyncio.Future[CommandAnswer] = asyncio.get_running_loop().create_future()
        self._unsent.append(_Forwarded(command, until_ms, future))
        self._wanted.set()
        return await future

    async def run(self) -> None:
        """Send commands to leaders on other nodes, until cancelled."""
        free = asyncio.Semaphore(SENT_AT_ONCE)

        def ended(task: asyncio.Task[None]) -> None:
            del self._sent[task]
            free.release()

        try:
            async with asyncio.TaskGroup() as sending:
                sending.create_task(self._expire_calls())
                while True:
                    if not self._unsent:
                        self._wanted.clear()
                        await self._wanted.wait()
                    await free.acquire()
                    batch: list[_Forwarded] = []
                    size = 0
                    while self._unsent and len(batch) < SENT_COMMANDS and size < SENT_BYTES:
                        if batch and size + len(self._unsent[0].command.arguments) > SENT_BYTES:
                            break  # a large command travels alone, because a message has a limited size
                        forwarded = self._unsent.popleft()
                        if (
                            not forwarded.future.done()
                        ):  # the caller may already have an error that says nothing was done
                            batch.append(forwarded)
                            size += len(forwarded.command.arguments)
                    if not batch:
                        free.release()
                        continue
                    task = sending.create_task(self._send(batch))
                    self._sent[task] = (self._role.leader_address, batch)
                    task.add_done_callback(ended)
        finally:
            self._is_closed = True
            _resolve_all(self._unsent, CommandAnswer(Wire.AGAIN, text="the database is closed"))
            self._applied.close()

    async def _expire_calls(self) -> None:
        """Answer commands whose time is up, and cancel those sent to a leader that has been replaced. That leader may
        never answer, and the next one knows what was done."""
        while True:
            if not self._sent:
                await self._wanted.wait()
            await asyncio.sleep(LOOK_EVERY_S)
            now_ms = self._now_ms()
            late = [forwarded for forwarded in self._unsent if now_ms >= forwarded.until_ms]
            _resolve_all(late, CommandAnswer(Wire.AGAIN, text="it timed out before it was sent"))
            for task, (leader, batch) in tuple(self._sent.items()):
                if self._role.leader_address != leader:
                    task.cancel()
                late = [forwarded for forwarded in batch if now_ms >= forwarded.until_ms]
                _resolve_all(late, CommandAnswer(Wire.UNKNOWN, text="it timed out before the leader answered"))

    async def _send(self, batch: Sequence[_Forwarded]) -> None:
        answer = CommandAnswer(
            Wire.UNKNOWN, text="the leader changed, or the database was closed, before the answer came"
        )
        try:
            leader = self._role.leader_address
            if not leader or self._role.is_leader:
                answer = CommandAnswer(Wire.AGAIN, text="the leader is changing")
                return
            left_ms = max(1, max(until_ms for _, until_ms, _ in batch) - self._now_ms())
            left_ms = int(min(left_ms, SENT_TIMEOUT_MS_MAX))
            request = RunRequest(commands=[command for command, _, _ in batch], timeout_ms=left_ms)
            reply = await self._forwarder.call(leader, RUN, request, RunReply, left_ms)
            for (_, _, future), outcome in zip(batch, reply.outcomes, strict=True):
                if not future.done():
                    future.set_result(CommandAnswer(outcome.kind, outcome.revision, outcome.value, outcome.text))
        except NotLeader:
            answer = CommandAnswer(Wire.AGAIN, text="the leader cannot be reached")
        except (NotThere, PreconditionFailed, RateLimited) as error:
            answer = CommandAnswer(Wire.AGAIN, text=error.message)
        except ServiceError as error:
            answer = CommandAnswer(Wire.UNKNOWN, text=error.message)
        finally:
            _resolve_all(batch, answer)


def _unavailable(request_id: bytes, reason: str, *, in_doubt: bool) -> CommandUnavailable | OutcomeUnknown:
    """The error if the leader cannot run a command. An earlier leader may have had it, and may have run it."""
    if in_doubt:
        return OutcomeUnknown(text_of(request_id), f"an earlier attempt may have been done; {reason}")
    return CommandUnavailable(reason)


def _resolve_all(waiting: Iterable[_Forwarded], answer: CommandAnswer) -> None:
    for _, _, future in waiting:
        if not future.done():
            future.set_result(answer)


class HomeLoop:
    """A guard that refuses calls from other event loops than the one that created it.

    The database's futures and queues belong to that loop, so a call from another would run, but never get its answer.
    """

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()

    def check(self) -> None:
        """WrongLoop if the caller runs on another loop."""
        # On Python 3.11 `get_running_loop` takes a system call. Comparing threads is enough, as each runs one loop.
        if self._thread == threading.get_ident() and self.loop.is_running():
            return
        if asyncio.get_running_loop() is not self.loop:
            raise WrongLoop(
                "this AsyncDatabase was started on another event loop; nothing was done. Use it on that loop, or use "
                "`Database`, which works in every thread"
            )
        self._thread = threading.get_ident()  # the program now runs the loop in another thread
