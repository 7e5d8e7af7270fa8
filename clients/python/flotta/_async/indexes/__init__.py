"""Secondary indexes: queries, their checks, and management."""

from typing import TYPE_CHECKING


def _pickled_class(name: str) -> type:
    """Pickles of earlier releases look for `AsyncIndex` here."""
    if name != "AsyncIndex":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from flotta._async.indexes.indexes import AsyncIndex

    return AsyncIndex


if not TYPE_CHECKING:  # otherwise a type checker would accept every name
    __getattr__ = _pickled_class
