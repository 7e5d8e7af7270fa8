"""The rows of a live copy, for any number of readers and the one task that keeps them up to date.

Readers see the last known rows, even during an outage, until the cluster rejects the copy or it is closed. With a
bound on staleness, they see only rows that are proven to be within it.
"""

from __future__ import annotations

import math
import os
import threading
from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, Set, ValuesView
from dataclasses import dataclass
from itertools import chain
from typing import Any, Generic, TypeVar, overload

from flotta_runtime.clock import SYSTEM_CLOCK

from flotta._core.arguments import data
from flotta._core.values import Values
from flotta._core.watches.sorted_keys import SortedKeys
from flotta.changes import Change
from flotta.errors import FlottaError, UnavailableError
from flotta.models import Data, V

Key = TypeVar("Key", bound=str | bytes)
Default = TypeVar("Default")


@dataclass(frozen=True, slots=True)
class RowForm(Generic[Key]):
    """The conversions of a live copy's keys and errors for programs. Keys from `end` on are left out; empty: none."""

    key: Callable[[bytes], Key]
    error: Callable[[FlottaError], Exception]
    end: bytes = b""


class Rows(dict[bytes, bytes]):
    """The rows that a watch has delivered. Readers do not see those whose keys are in `expired`."""

    expired: Set[bytes] = frozenset()


class LiveRows(Mapping[Key, V]):
    """The rows of a live copy. Each read sees one state, with whole transactions. Keys may be given as str or bytes."""

    def __init__(self, form: RowForm[Key], values: Values | None = None, bound_ms: int = 0) -> None:
        """Reads accept a staleness of `bound_ms`; 0: any."""
        self._form = form
        self._values = values  # each read decodes, so that a reader cannot change what others see
        self._bound_ms = bound_ms
        self._proven_ms = -math.inf  # the rows were current then, by a clock that counts while the machine sleeps
        self._trouble = ""  # why they were last not updated, or not proven
        self._rows = Rows()
        self._index: SortedKeys | None = None  # the keys of `_rows`, from the first range deletion on; not for readers
        self._writing = threading.RLock()  # a signal handler may read while its own thread has the lock
        self._failure: FlottaError | None = None  # what reads raise
        self._is_torn = False  # a change is half applied; only a forked child can see that
        self._process = os.getpid()  # keeps the rows up to date

    def __getitem__(self, key: Data) -> V:
        value = self.get(key)
        if value is None:
            raise KeyError(key)
        return value

    @overload
    def get(self, key: Data, /) -> V | None: ...

    @overload
    def get(self, key: Data, default: V, /) -> V: ...

    @overload
    def get(self, key: Data, default: Default, /) -> V | Default: ...

    def get(self, key: Data, default: Default | None = None, /) -> V | Default | None:
        """Return a key's value, or `default` if the key does not exist."""
        name = data("key", key)
        rows = self._readable()
        with self._writing:  # a change first deletes ranges, and then writes some of their keys again
            value: Any = None if name in rows.expired else rows.get(name)
        if value is None:
            return default
        decoded: V = value if self._values is None else self._values.decode(name, value)
        return decoded

    def __contains__(self, key: object) -> bool:
        rows = self._readable()
        with self._writing:
            return isinstance(key, Data) and (name := data("key", key)) in rows and name not in rows.expired

    def __len__(self) -> int:
        rows = self._readable()
        with self._writing:  # a transaction that is half applied would count
            return len(rows) - len(rows.expired)

    def __iter__(self) -> Iterator[Key]:
        return iter(self._stored())

    def keys(self) -> KeysView[Key]:
        """A snapshot of the current keys."""
        return self._stored().keys()

    def values(self) -> ValuesView[V]:
        """A snapshot of the current values."""
        return self.copy().values()

    def items(self) -> ItemsView[Key, V]:
        """A snapshot of the current keys and values."""
        return self.copy().items()

    def copy(self) -> dict[Key, V]:
        """Copy the current rows into a dict, which later changes do not affect."""
        rows: dict[Key, Any] = self._stored()
        if (values := self._values) is None:
            return rows
        return {key: values.decode(data("key", key), value) for key, value in rows.items()}

    def _stored(self) -> dict[Key, bytes]:
        rows = self._readable()
        with self._writing:
            copied = rows.copy()
            for key in rows.expired:
                del copied[key]
        shown = self._form.key
        return {shown(key): value for key, value in copied.items()}

    def __repr__(self) -> str:
        if self._failure is not None:
            return f"<{type(self).__name__}: {self._failure}>"
        try:
            return f"{type(self).__name__}({self._stored()!r})"
        except UnavailableError as error:
            return f"<{type(self).__name__}: {error}>"

    def _restart(self) -> None:
        """Called in a forked process, until `_process` names it. Subclasses keep the rows up to date there."""

    def _readable(self) -> Rows:
        """Like `_current`, but raises unless the rows are within the bound."""
        if not self._bound_ms:
            return self._current()
        if self._process != os.getpid():
            self._restart()
        is_proven = self._is_proven()
        rows = self._current()  # after the proof, which may be of newer rows
        if not is_proven:
            text = f"this copy is not proven to be within max_staleness_ms ({self._bound_ms})"
            raise self._form.error(UnavailableError(f"{text}: {self._trouble or 'its proofs or changes are late'}"))
        return rows

    def _is_proven(self) -> bool:
        return SYSTEM_CLOCK.elapsed_ms() - self._proven_ms < self._bound_ms

    def _current(self) -> Rows:
        if self._process != os.getpid():
            self._restart()
        rows, failure = self._rows, self._failure  # in this order, since `_end` changes them in the other
        if failure is not None:
            raise self._form.error(failure).with_traceback(None)
        return rows

    def _apply(self, change: Change, rows: dict[bytes, bytes] | None = None) -> list[bytes]:
        """Make a change to `rows`, or to those that readers see. Returns the keys that readers have lost by its
        ranges."""
        ranges = change.cleared  # which a watch's change wants read before its rows
        if end := self._form.end:
            change.rows[:] = [row for row in change.rows if row[0] < end]
        if rows is not None:
            change.update(rows)
            return []
        rows = self._rows
        index = self._index
        cleared: list[tuple[bytes, None]] = []
        if ranges:  # readers need not wait for the search, since only this task changes the rows
            index = self._index = index or SortedKeys(rows)
            cleared = [(key, None) for bounds in ranges for key in index.between(*bounds) if change._owns(key)]
        with self._writing:
            self._is_torn = True
            for key, value in chain(cleared, change.rows):
                if value is not None:
                    if index and key not in rows:
                        index.add(key)
                    rows[key] = value
                elif rows.pop(key, None) is not None and index:
                    index.remove(key)
            self._is_torn = False
        return [key for key, _ in cleared]

    def _replace(self, rows: Rows) -> None:
        """Show these rows from now on."""
        self._rows = rows
        self._index = None
        self._is_torn = False
        self._failure = None

    def _refuse(self, failure: FlottaError) -> None:
        """Reads raise `failure` until there are new rows. The old ones stay, since a reader may have taken them before
        it looks at `_failure`."""
        self._failure = failure

    def _end(self, failure: FlottaError) -> None:
        """Reads raise `failure` from now on."""
        self._failure = failure
        self._rows = Rows()
        self._index = None
