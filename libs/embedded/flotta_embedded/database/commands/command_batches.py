"""The built-in command `db.many`: many commands that a program sends as one, and that are answered as one.

Each command still runs in its own transaction. If they take long or write much, the `Runner` stops in the middle. Then
it returns fewer outcomes than commands, and the caller sends the rest again. If a command has written, all outcomes are
stored together, under the request id of the batch. Otherwise a retried batch runs again. The request id of a single
command is that of the batch followed by its position.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import Any, Final

from flotta_embedded.database.layout import outcome_key
from flotta_embedded.database.request_ids import PLACE, batch_id_of
from flotta_embedded.database.values import PACKED_NONE, is_plain, pack_arguments, unpack
from flotta_embedded.errors import CommandError, CommandUnavailable

BATCH_COMMANDS_MAX: Final = 1_000
BATCH_BYTES_MAX: Final = 4 << 20  # bytes and characters of all arguments; a single command may have more
_DONE: Final = b"d"
_REFUSED: Final = b"r"
_MISSING: Final = b"m"
OUTCOME: Final = struct.Struct(">Q8s")
"""Stands before a stored result: the time of the command, and the fingerprint of the call."""

Command = tuple[Any, ...] | bytes
"""A name and its arguments. They are packed if the program could still change them."""
PackedOutcome = bytes | None
"""The outcome of one command; None for most, which return None."""


def checked_commands(calls: Sequence[Sequence[Any]]) -> list[Command]:
    """TypeError or ValueError if a call is not a name with arguments."""
    for number, call in enumerate(calls):
        if not (isinstance(call, tuple | list) and call and isinstance(call[0], str)):
            raise TypeError(f"calls[{number}] is not a command's name and its arguments, like ('sell', b'tea', 1)")
    return [tuple(call) if is_plain(call) else pack_arguments(call) for call in calls]


def next_batch(commands: Sequence[Command], start: int) -> Sequence[Command]:
    """The next commands that may be sent together."""
    part = commands[start : start + BATCH_COMMANDS_MAX]
    size = 0
    for count, command in enumerate(part):
        values = (command,) if isinstance(command, bytes) else command
        for value in values:
            if type(value) is bytes or type(value) is str:
                size += len(value)
        if size > BATCH_BYTES_MAX and count:
            return part[:count]
    return part


def packed_outcome(value: bytes, *, refused: bool = False) -> PackedOutcome:
    """The outcome of a command that has run: its packed result, or its packed refusal."""
    if refused:
        return _REFUSED + value
    return None if value == PACKED_NONE else _DONE + value


def packed_unavailable(reason: str) -> PackedOutcome:
    """The outcome of a command that cannot be run."""
    return _MISSING + reason.encode()


def unpacked_outcome(outcome: PackedOutcome) -> Any:
    """The result of a command, or the error that it would raise alone."""
    if outcome is None:
        return None
    kind = outcome[:1]
    value = outcome[1:]
    if kind == _DONE:
        return unpack(value)
    return CommandError(*unpack(value)) if kind == _REFUSED else CommandUnavailable(value.decode())


def stored_outcome(get: Callable[[bytes], bytes | None], request_id: bytes) -> bytes | None:
    """The row with the result of a command, also if the command was part of a batch. None if it was not done, or if
    nothing was written."""
    row = get(outcome_key(request_id))
    whole = batch_id_of(request_id)
    if row is not None or whole is None:
        return row
    row = get(outcome_key(whole))
    place = int.from_bytes(request_id[-PLACE.size :])
    outcomes: list[PackedOutcome] = [] if row is None else unpack(row[OUTCOME.size :])
    if row is None or place >= len(outcomes):
        return None
    outcome = outcomes[place]
    if outcome is None:
        return row[: OUTCOME.size] + PACKED_NONE
    return row[: OUTCOME.size] + outcome[1:] if outcome[:1] == _DONE else None
