"""The errors that an embedded database raises in its program."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from flotta_replica.errors import CommandError, MachineError, UnknownCommandError, reduce_error

__all__ = [
    "CannotStart",
    "CommandError",
    "CommandUnavailable",
    "Compacted",
    "DatabaseClosed",
    "DatabaseError",
    "MachineError",
    "OutcomeUnknown",
    "ReadOnlyError",
    "Rejection",
    "Unavailable",
    "UnknownCommandError",
    "WrongLoop",
]


@dataclass(frozen=True, slots=True)
class Rejection:
    """The result of a refused command in earlier releases. It is kept for programs that import it."""

    code: str
    message: str
    detail: Any = None


class DatabaseError(Exception):
    """The base of an embedded database's own errors, except `CommandError` and `MachineError`."""

    def __reduce__(self) -> tuple[Any, ...]:
        return reduce_error(self)


class CannotStart(DatabaseError):
    """This node cannot start. The text names the problem: its directory, its port, or the objection of another node."""


class CommandUnavailable(DatabaseError):
    """The leader has no such command, or the command does not take these arguments. This call did nothing."""


class Unavailable(DatabaseError):
    """The database could not do this in time, for example because no node leads. This call did nothing. An earlier one
    with the same `request_id` may have been done."""


class OutcomeUnknown(DatabaseError):
    """The command may have been done, or may still be. Call it again with this error's `request_id` within ten minutes
    of the first call: it is never done twice."""

    def __init__(self, request_id: str, message: str) -> None:
        super().__init__(f"{message}; its request id is {request_id}")
        self.request_id = request_id
        self.reason = message


class Compacted(DatabaseError):
    """The history no longer has the revision that was asked for; it begins after revision `since`. Read the state, and
    watch from its revision on."""

    def __init__(self, since: int, message: str) -> None:
        super().__init__(message)
        self.since = since


class ReadOnlyError(DatabaseError, TypeError):
    """A snapshot cannot be written to. Call a command instead."""


class WrongLoop(DatabaseError, RuntimeError):
    """An `AsyncDatabase` was used from another event loop than the one that started it. Nothing was done."""


class DatabaseClosed(DatabaseError):
    """The database was closed or not started, or its node cannot go on. The text says why. A command that was under way
    may have been done."""
