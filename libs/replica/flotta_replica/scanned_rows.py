"""The result of a scan in the embedded database, and in a function's transaction."""

from __future__ import annotations

from itertools import chain

from flotta_replica.view import Row


class ScannedRows(chain[Row]):
    """An iterator without a truth value; any other one is true even if it has no rows. `chain` passes the rows on
    without a call of Python code."""

    __slots__ = ()

    def __bool__(self) -> bool:
        raise TypeError("a scan has no truth value; test `any(scan)`, or make a list of it")
