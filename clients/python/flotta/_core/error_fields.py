"""Sets the fields of errors that programs read: why a call was refused, and what it has changed."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

from flotta_cluster.error_info import Effect, ErrorInfo

from flotta.errors import BatchError, FlottaError, PayloadTooLargeError

E = TypeVar("E", bound=FlottaError)


def with_info(error: E, info: ErrorInfo) -> E:
    """The error, with what the cluster has reported about the refusal."""
    if info.reason:
        error.reason = info.reason
    if isinstance(error, PayloadTooLargeError):
        error.size = info.size
        error.limit = info.limit
    return error


def as_partial(error: E) -> E:
    """The error of one step, as that of a call whose other steps may have been applied."""
    return with_effect(error, Effect.PARTIAL)


def with_effect(error: E, others: Effect) -> E:
    """The error of one step, as that of a call whose other steps have had the effect `others`."""
    if others is not Effect.NONE and error.effect in (Effect.NONE, Effect.PARTIAL):
        error.effect = others
    return error


def raise_failures(name: str, results: list[Any], is_write: Callable[[int], bool]) -> None:
    """Raise BatchError if any result is an error. `name` is the argument that lists the requests, and `is_write` takes
    a position in it."""
    failed = [position for position, result in enumerate(results) if isinstance(result, FlottaError)]
    if not failed:
        return
    first = results[failed[0]]
    error = BatchError(
        f"{len(failed)} of {len(results)} {name} failed; {name}[{failed[0]}]: {type(first).__name__}: {first}. "
        "To get errors as results, pass return_errors=True",
        results=results,
    )
    for position, result in enumerate(results):
        if is_write(position):
            with_effect(error, result.effect if isinstance(result, FlottaError) else Effect.PARTIAL)
    raise error from first


@contextmanager
def in_steps() -> Iterator[None]:
    """A context manager for the part of a call that writes in several steps."""
    try:
        yield
    except FlottaError as error:
        as_partial(error)
        raise
