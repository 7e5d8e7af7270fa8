"""Runs commands in rounds. The commands of a round run one after the other over one state, each sees the writes of
those before it, and all writes are logged as one entry.

While a round is being logged, the next one can already run on top of it. If the first fails, so does the second.

A round runs in the event loop if each of its commands was registered as `quick`, or is the program's own and never
waits (`nonblocking.py`), and none has blocked the loop for too long lately. Any other round runs in a thread.

Invariants: a command that fails leaves no writes. A command that wrote stores its outcome in the same round, under its
request id, so that any later leader recognises a retry within ten minutes.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from flotta_proto.flotta.database_pb2 import Round
from flotta_replica.api import Row, View
from flotta_replica.errors import error_text, failure_text
from flotta_replica.function_watchdog import FunctionWatchdog, TimeUp, WatchedThread
from flotta_replica.overlay import Layer
from flotta_replica.state_reads import StateReads
from flotta_runtime.clock import Clock

from flotta_embedded.database.commands.built_in_commands import many
from flotta_embedded.database.commands.command_batches import (
    OUTCOME,
    Command,
    PackedOutcome,
    packed_outcome,
    packed_unavailable,
    stored_outcome,
)
from flotta_embedded.database.commands.command_txn import CommandTxn
from flotta_embedded.database.commands.registered_commands import RegisteredCommand, RegisteredCommands
from flotta_embedded.database.epochs import decode_epochs
from flotta_embedded.database.layout import (
    EPOCHS,
    HISTORY_EXTENT,
    DatabaseHead,
    HistoryExtent,
    is_of_term,
    outcome_key,
    round_name,
)
from flotta_embedded.database.request_fingerprints import NO_FINGERPRINT, is_retry, outcome_rows
from flotta_embedded.database.request_ids import PLACE, text_of
from flotta_embedded.database.round_applier import round_head
from flotta_embedded.database.values import PACKED_NONE, RESULT_BYTES_MAX, pack, pack_result, unpack
from flotta_embedded.errors import CommandError

ROUND_BYTES: Final = 4 << 20  # the round ends after the command that exceeds it
ROUND_MS: Final = 20
AT_ONCE_S: Final = 0.1
"""A command that takes longer in the event loop is ended there, and runs again in a thread if it may take longer.
Simulations have another limit."""
LONG_MS: Final = 5  # a longer round in the event loop is slow, unless it had many commands
PUT_OFF_MS: Final = 1_000  # after two slow rounds in a row, the second one's commands run in a thread for this time
PUT_OFF_LONG_MS: Final = 60_000  # the same for a command that took more than `AT_ONCE_S`
FAILED: Final = "FAILED"  # the code for a command that failed without a CommandError of its own
_RUNNING: Final = threading.local()


@dataclass(slots=True, eq=False)
class CommandCall:
    """One call of a command in a round."""

    function: RegisteredCommand
    arguments: bytes | tuple[Any, ...]  # packed, or as they are if they are immutable
    request_id: bytes
    is_new: bool  # no earlier attempt can exist
    fingerprint: bytes  # from `fingerprint_of`


class CommandResult(NamedTuple):
    """A packed result or refusal."""

    value: bytes
    refused: bool = False
    wrote: bool = False


_RETURNED_NONE: Final = CommandResult(PACKED_NONE)
_WROTE_AND_RETURNED_NONE: Final = CommandResult(PACKED_NONE, wrote=True)
_RUN_LATER: Final = CommandResult(PACKED_NONE, refused=True)
"""The command was ended in the event loop, and must run again in a thread."""


class _SwappableView:
    """The view below a round. It can be replaced by another one with the same rows."""

    __slots__ = ("view",)

    def __init__(self, view: View) -> None:
        self.view = view

    def get(self, key: bytes) -> bytes | None:
        return self.view.get(key)

    def multi_get(self, keys: Sequence[bytes]) -> list[bytes | None]:
        return self.view.multi_get(keys)

    def scan(self, low: bytes, high: bytes | None, *, reverse: bool = False, limit: int | None = None) -> Iterator[Row]:
        return self.view.scan(low, high, reverse=reverse, limit=limit)


class RoundState:
    """A round while it runs, and until it is settled. `number` counts the rounds of a term. `before` is the previous
    round if that has written and is not settled yet. `salt` is the random part of a new epoch's base; with None, the
    round begins no epoch."""

    def __init__(
        self,
        term: int,
        number: int,
        reads: StateReads,
        head: DatabaseHead,
        before: RoundState | None,
        now_ms: int,
        salt: int | None = None,
    ) -> None:
        self.term = term
        self.name = round_name(term, number)
        self.layer: Layer
        self.serial: int
        self.now_ms = now_ms
        self.after = before.name if before is not None else head.name  # the round that this one follows
        self.serial = (before.serial if before is not None else head.serial) + 1
        self._below = _SwappableView(reads)
        if before is not None:
            before._below.view = reads  # frees the rounds before it, which are all settled
            self._below.view = before.layer
        kept_row = reads.kept_row if before is None else before.layer.get
        row = kept_row(EPOCHS)
        self.layer = Layer(self._below, {EPOCHS: row, HISTORY_EXTENT: kept_row(HISTORY_EXTENT)})
        epochs = decode_epochs(row)
        if salt is not None and (row is None or not is_of_term(self.after, term)):
            epochs = epochs.with_new_epoch(self.serial - 1, now_ms, salt)
            self.layer.put(EPOCHS, epochs.encode())  # logged only if a command writes too
        self.revision = epochs.revision_of(self.serial)
        self.plain_outcome = OUTCOME.pack(now_ms, NO_FINGERPRINT) + PACKED_NONE
        """The stored outcome of most commands."""
        self.written_bytes = 0
        self.running = ""  # the name of the command that runs now
        self.is_given_up = False  # a command hangs: nothing of this round is logged, and all others run in another

    @property
    def has_written(self) -> bool:
        return self.written_bytes > 0

    def entry(self) -> bytes:
        layer = self.layer
        head = round_head(self.now_ms)
        row = layer.get(HISTORY_EXTENT)
        kept = row is not None and HistoryExtent.decode(row).until_ms > self.now_ms
        puts, deletes = layer.writes()
        made = Round(
            after=self.after,
            name=self.name,
            cleared_from=[low for low, _ in layer.cleared],
            cleared_to=[high for _, high in layer.cleared],
            deleted=deletes,
            put=[key for key, _ in puts],
            values=[value for _, value in puts],
            kept=kept,
        )
        return head + made.SerializeToString()


class Runner:
    """Runs commands in the thread of its caller. `limit_ms` and `at_once_s` are in real time, whatever the clock."""

    def __init__(
        self, functions: RegisteredCommands, limit_ms: int, clock: Clock, at_once_s: float = AT_ONCE_S
    ) -> None:
        self._functions = functions
        self._limit_ms = limit_ms
        self._clock = clock
        self._at_once_s = at_once_s
        self._watch = FunctionWatchdog(limit_ms / 1000)
        self._here: WatchedThread | None = None  # for the event loop's thread
        self._long = 0  # consecutive rounds that blocked the event loop for too long

    def run_at_once(self, state: RoundState, calls: Sequence[CommandCall], results: list[CommandResult]) -> bool:
        """Like `run`, in the event loop. Returns False, and does nothing, if a command should not run there."""
        began_ms = self._clock.monotonic_ms()
        functions = {call.function for call in calls}
        if not all(function.is_quick and began_ms >= function.slow_until_ms for function in functions):
            return False
        if self._here is None or self._here.thread != threading.get_ident():
            self._here = self._watch.runs(self._at_once_s).__enter__()  # never left, because that would take too long
        self._run_all(state, self._here, calls, results)
        took_ms = self._clock.monotonic_ms() - began_ms
        if took_ms > max(LONG_MS, len(results) // 2):
            self._long += 1
            if self._long > 1:  # a single slow round may be a pause of the whole process
                for function in functions:
                    function.slow_until_ms = max(function.slow_until_ms, began_ms + PUT_OFF_MS)
        else:
            self._long = 0
        return True

    def run(self, state: RoundState, calls: Sequence[CommandCall], results: list[CommandResult]) -> None:
        """Run the commands, and append their results. A round that takes long or writes much ends early; the remaining
        commands take part in the next one."""
        with self._watch.runs() as runs:
            self._run_all(state, runs, calls, results)

    def _run_all(
        self, state: RoundState, runs: WatchedThread, calls: Sequence[CommandCall], results: list[CommandResult]
    ) -> None:
        now_ms = self._clock.monotonic_ms
        until_ms = now_ms() + ROUND_MS
        _RUNNING.now = True
        try:
            for call in calls:
                came_to = self._run(state, runs, call, until_ms)
                if came_to is _RUN_LATER:
                    call.function.slow_until_ms = now_ms() + PUT_OFF_LONG_MS
                    return
                results.append(came_to)
                if state.written_bytes > ROUND_BYTES or now_ms() > until_ms or state.is_given_up:
                    return
        finally:
            _RUNNING.now = False

    def close(self) -> None:
        self._watch.close()

    def _run(self, state: RoundState, runs: WatchedThread, call: CommandCall, until_ms: int) -> CommandResult:
        if not call.is_new:
            row = stored_outcome(state.layer.get, call.request_id)
            if row is not None:
                if not is_retry(state.layer.get, call.request_id, call.fingerprint, row):
                    text = f"request id {text_of(call.request_id)!r} was used for another call"
                    return refused("REQUEST_ID_USED", text)
                return CommandResult(row[OUTCOME.size :])
        before = state.written_bytes
        if call.function.run is many:
            result = self._run_many(state, runs, call, until_ms)
        else:
            result = self._run_one(state, runs, call.function, call.arguments, call.request_id)
        if state.written_bytes == before:
            return result
        state.written_bytes += len(result.value) + len(call.request_id)
        if result is _RETURNED_NONE and call.fingerprint is NO_FINGERPRINT:
            state.layer.put(outcome_key(call.request_id), state.plain_outcome)
            return _WROTE_AND_RETURNED_NONE
        for key, row in outcome_rows(call.request_id, call.fingerprint, state.now_ms, result.value):
            state.layer.put(key, row)
        return CommandResult(result.value, wrote=True)

    def _run_many(self, state: RoundState, runs: WatchedThread, call: CommandCall, until_ms: int) -> CommandResult:
        """Run the command `db.many`; see `command_batches.py`."""
        given = call.arguments
        commands = (unpack(given) if isinstance(given, bytes) else given)[0]
        if not isinstance(commands, list | tuple):
            return refused(FAILED, "db.many takes a list of commands")
        ids = [call.request_id + PLACE.pack(place) for place in range(len(commands))]
        known: Sequence[bytes | None] = ()
        if not call.is_new:  # the program may have repeated single commands of the batch by their own request ids
            known = state.layer.multi_get([outcome_key(call_id) for call_id in ids])
        outcomes = list[PackedOutcome]()
        size = 0
        now_ms = self._clock.monotonic_ms
        for place, (command, request_id) in enumerate(zip(commands, ids, strict=True)):
            row = known[place] if known else None
            outcome = (
                packed_outcome(row[OUTCOME.size :])
                if row is not None
                else self._run_batched(state, runs, command, request_id)
            )
            outcomes.append(outcome)
            size += len(outcome) if outcome is not None else 0
            if size > RESULT_BYTES_MAX or state.written_bytes > ROUND_BYTES or state.is_given_up or now_ms() > until_ms:
                break
        return CommandResult(pack(outcomes))

    def _run_batched(
        self, state: RoundState, runs: WatchedThread, command: Command, request_id: bytes
    ) -> PackedOutcome:
        try:
            given = unpack(command) if isinstance(command, bytes) else command
            arguments = given[1:]
            function = self._functions.find(given[0], arguments)
        except (TypeError, ValueError, LookupError) as error:
            return packed_unavailable(f"this is no command: {error_text(error)}")
        if isinstance(function, str):
            return packed_unavailable(function)
        if function.run is many:
            return packed_unavailable("db.many cannot be one of many commands")
        result = self._run_one(state, runs, function, arguments, request_id)
        return packed_outcome(result.value, refused=result.refused)

    def _run_one(
        self,
        state: RoundState,
        runs: WatchedThread,
        function: RegisteredCommand,
        arguments: bytes | Sequence[Any],
        request_id: bytes,
    ) -> CommandResult:
        state.running = function.name
        txn = CommandTxn(state.layer, state.now_ms, request_id, state.revision)
        result = self._call(txn, runs, function, arguments)
        if runs.was_late:  # the result does not count, even if the command caught the exception
            runs.was_late = False
            is_short = runs.limit_s < self._limit_ms / 1000
            result = _RUN_LATER if is_short else refused(FAILED, f"{function.name} took more than {self._limit_ms} ms")
        written, too_much = txn.end(is_done=not result.refused)
        if result.refused:
            return result
        if too_much:
            return refused(FAILED, f"{function.name} {too_much}")
        state.written_bytes += written
        return result

    def _call(
        self, txn: CommandTxn, runs: WatchedThread, function: RegisteredCommand, given: bytes | Sequence[Any]
    ) -> CommandResult:
        """The command's packed result, or its refusal."""
        try:
            try:
                runs.begin()
                arguments = unpack(given) if isinstance(given, bytes) else given
                result = function.run(txn, *arguments)
            finally:
                runs.end()
            return _RETURNED_NONE if result is None else CommandResult(pack_result(result))
        except TimeUp:
            runs.end()  # the exception may have interrupted the first call
            return _RUN_LATER  # `_run_one` decides whether it runs again
        except CommandError as no:
            try:
                return refused(no.code, no.message, no.detail)
            except (TypeError, ValueError) as error:
                return refused(FAILED, f"the refusal of {function.name} cannot be encoded: {error_text(error)}")
        except BaseException as error:  # even `SystemExit` is only the command's failure
            return refused(FAILED, failure_text(function.name, error))


def stored_result(row: bytes) -> Any:
    return unpack(row[OUTCOME.size :])


def is_in_command() -> bool:
    """Whether this thread runs a command just now."""
    return getattr(_RUNNING, "now", False)


def refused(code: str, message: str, detail: Any = None) -> CommandResult:
    """The result of a command that refused or failed, and so changed nothing."""
    return CommandResult(pack_result([code, message, detail]), refused=True)
