"""The error that a command may raise, and the errors that must end the process."""

from __future__ import annotations

from typing import Any, Final

SENTENCE_CHARS_MAX: Final = 500


class MachineError(RuntimeError):
    """An invariant of the state machine is broken. The process must exit; no code may catch this error and continue."""


class UnknownCommandError(MachineError):
    """A committed entry names a command that this release does not have. If the replica skipped it, replicas would
    differ."""


def reduce_error(error: Exception) -> tuple[Any, ...]:
    """A `__reduce__` that works whatever `__init__` takes. By default, unpickling calls `__init__` with `args`."""
    return Exception.__new__, (type(error), *error.args), error.__dict__


class CommandError(Exception):
    """Raise it in a command to undo its changes and refuse. The caller gets `code`, `message` and `detail`."""

    __module__ = "flotta_embedded.errors"  # the public name, which tracebacks show

    def __init__(self, code: str, message: str, detail: Any = None) -> None:
        super().__init__(f"{code}: {message}")
        self.code = code
        self.message = message
        self.detail = detail

    def __reduce__(self) -> tuple[Any, ...]:
        return reduce_error(self)


def error_text(error: BaseException) -> str:
    """The message of an error in a user's function, limited and safe to encode."""
    try:
        text = str(error)
    except Exception as worse:
        text = f"(its message is unavailable: {type(worse).__name__})"
    return text[:SENTENCE_CHARS_MAX].encode("utf-8", "replace").decode()


def failure_text(name: str, error: BaseException) -> str:
    """The message for callers of a function that raised an unexpected error."""
    return f"{name} raised {type(error).__name__}: {error_text(error)}"
