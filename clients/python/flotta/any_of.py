"""`AnyOf`: several values for one field of an index query."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from flotta.errors import InvalidArgumentError


@dataclass(frozen=True, slots=True, init=False)
class AnyOf:
    """Pass this to an index query in place of a value, to match any of up to 1,000 values, like `IN` in SQL.

    The rows are ordered by the fields that the query does not fix, and then by key. A row that matches with several
    items of a list is returned once. Without values, no row matches.
    """

    values: tuple[object, ...]

    def __init__(self, values: Iterable[object]) -> None:
        if isinstance(values, str | bytes | bytearray | memoryview) or not isinstance(values, Iterable):
            kind = type(values).__name__
            raise InvalidArgumentError(f'AnyOf got a value of type {kind}; it needs a list, such as ["ann", "bob"]')
        object.__setattr__(self, "values", tuple(values))
