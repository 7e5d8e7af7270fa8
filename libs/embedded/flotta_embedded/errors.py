"""The errors raised by the embedded database."""

from __future__ import annotations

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
    "Unavailable",
    "UnknownCommandError",
    "WrongLoop",
]


class DatabaseError(Exception):
    """Base class for the embedded database's errors, except `CommandError` and `MachineError`."""

    def __reduce__(self) -> tuple[Any, ...]:
        return reduce_error(self)


class CannotStart(DatabaseError):
    """This node cannot start. The message gives the cause: its directory, its port, or a rejection by another node."""


class CommandUnavailable(DatabaseError):
    """The leader has no such command, or the command does not accept these arguments. This call had no effect."""


class Unavailable(DatabaseError):
    """The call timed out, for example because there is no leader, and had no effect. An earlier call with the same
    `request_id` may have been applied."""


class OutcomeUnknown(DatabaseError):
    """The command may have been applied, or may still be applied later. Retry it with this error's `request_id` within
    ten minutes of the first call: it is never applied twice."""

    def __init__(self, request_id: str, message: str) -> None:
        super().__init__(f"{message}; its request id is {request_id}")
        self.request_id = request_id
        self.reason = message


class Compacted(DatabaseError):
    """The requested revision is no longer in the history, which starts after revision `since`. Read a snapshot, then
    watch from its revision."""

    def __init__(self, since: int, message: str) -> None:
        super().__init__(message)
        self.since = since


class ReadOnlyError(DatabaseError, TypeError):
    """Snapshots are read-only. Call a command instead."""


class WrongLoop(DatabaseError, RuntimeError):
    """An `AsyncDatabase` was used from a different event loop than the one that started it. The call had no effect."""


class DatabaseClosed(DatabaseError):
    """The database is closed or was never started, or its node has failed. The message says why. A command that was in
    progress may have been applied."""
