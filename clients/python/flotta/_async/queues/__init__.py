"""Queues: handles, consumers and their jobs."""

from typing import TYPE_CHECKING


def _pickled_class(name: str) -> type:
    """Pickles of earlier releases look for `AsyncQueue` here."""
    if name != "AsyncQueue":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from flotta._async.queues.queues import AsyncQueue

    return AsyncQueue


if not TYPE_CHECKING:  # otherwise a type checker would accept every name
    __getattr__ = _pickled_class
