"""Tracks which function of a transaction the calling thread or task is within, and warns of writes that bypass it.

Such a write commits at once, and again in each run. If it changes what the function has read, it causes those runs.

Only public methods call the checks here, and the SDK's own work uses the layers below those methods.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final, Protocol

from flotta_cluster.hashing import DEFAULT_TABLE

from flotta._core.caller_warnings import warn
from flotta._core.error_fields import as_partial
from flotta._warning_types import WarningCode
from flotta.errors import FlottaError, FlottaWarning
from flotta.models import Data

if TYPE_CHECKING:
    from flotta._core.requests.attempts import Attempts
    from flotta._core.transactions.txn_accesses import RunAccesses

_WRITES_REMAIN: Final = "any writes that its function made outside of the transaction remain"
_INNERMOST: Final[ContextVar[RunningFunction | None]] = ContextVar("flotta_transaction", default=None)
_EXEMPT: Final[ContextVar[RunningFunction | None]] = ContextVar("flotta_outside_transaction", default=None)
_IF_MEANT: Final = "If this is meant, put the call in `with flotta.outside_transaction():`"
_RIGHT_CALLS: Final = {
    "put": "t.put",
    "put_many": "t.put for each entry",
    "delete": "t.delete",
    "delete_many": "t.delete for each key",
    "delete_range": "t.scan and t.delete",
    "pop": "t.get and t.delete",
    "batch": "t.put and t.delete",
    "increment": "t.increment",
    "touch": "t.update with ttl_ms",
    "persist": "t.update with persist=True",
    "update": "t.update",
    "rewrite": "t.scan and t.update",
    "transact": "the same t in the inner function",
    "commit": "t.get and t.put",
    "queue.put": "t.enqueue",
    "queue.put_many": "t.enqueue for each job",
    "job.ack": "t.ack",
}


class _Connections(Protocol):
    """The part of a client's connections that shows whether an adapter owns them."""

    is_of_adapter: bool


class TableCalls(Protocol):
    """The table and the client of a handle."""

    @property
    def table(self) -> str: ...

    @property
    def connections(self) -> _Connections: ...


class RunningFunction:
    """A `transact` function that is running.

    Created when a function begins. `run` is None after its end: tasks that it starts keep copies of its context.
    """

    __slots__ = ("_caller", "_current_caller", "attempts", "outer", "run", "transaction")

    def __init__(
        self, transaction: object, run: RunAccesses, attempts: Attempts, current_caller: Callable[[], object]
    ) -> None:
        self.transaction = transaction
        self.attempts = attempts
        self.run: RunAccesses | None = run
        self.outer = _innermost()
        self._current_caller = current_caller
        self._caller = current_caller()
        _INNERMOST.set(self)

    def end(self) -> None:
        self.run = None
        self.transaction = None
        self._caller = None

    def is_caller(self) -> bool:
        """False in a task or thread that the function has started."""
        try:
            return self._current_caller() is self._caller
        except RuntimeError:  # a thread without an event loop
            return False


def _innermost() -> RunningFunction | None:
    function = _INNERMOST.get()
    while function is not None and function.run is None:
        function = function.outer
    return function


def running_function() -> RunningFunction | None:
    """None also within `outside_transaction`."""
    function = _innermost()
    return None if function is _EXEMPT.get() else function


def running_transaction() -> object | None:
    """The `Transaction` or `AsyncTransaction` within whose function the caller is. None also within
    `outside_transaction`, and after `t.commit()`."""
    function = running_function()
    if function is None or (run := function.run) is None or run.closed_by:
        return None
    return function.transaction


def enclosing_attempts() -> Attempts | None:
    """The attempts of the transaction within whose function the caller is."""
    function = _innermost()
    return None if function is None else function.attempts


class _Exemption:
    """A block whose writes may bypass the transaction without a warning.

    It is not a decorator, which would silently do nothing for an `async def`.
    """

    def __enter__(self) -> None:
        self._token = _EXEMPT.set(_innermost())

    def __exit__(self, *_: object) -> None:
        _EXEMPT.reset(self._token)


def outside_transaction() -> AbstractContextManager[None]:
    """Use `with outside_transaction():` in a transaction's function, around calls that are meant to bypass the
    transaction, such as counting attempts. They then give no warning. They still take effect at once, in every run of
    the function, and also if the transaction fails.

    Without it, most such calls warn, but not all:

    - A get warns only if the function then writes that key through `t`, without `if_absent` and without reading it
      through `t`. An index query warns once for each client and index. Other reads never warn.
    - A write in another task, as with `asyncio.gather` or Python 3.11's `wait_for`, warns only if the function has read
      that key, and may name a line of asyncio. The same holds with `asyncio.to_thread`. Threads that inherit no context
      variables never warn.
    - Locks, adapters, server-side functions, the management of queues and jobs, and writes after `t.commit()` never
      warn.
    """
    return _Exemption()


def note_read(calls: TableCalls, keys: Iterable[Data]) -> None:
    """For a public method that reads these valid keys. If the transaction has read one before, its commit proves that
    the key has not changed since."""
    if _INNERMOST.get() is None or (function := running_function()) is None:
        return
    if (run := function.run) is not None and not calls.connections.is_of_adapter:
        protected = run.read_keys(calls.table)
        table = calls.table or DEFAULT_TABLE
        run.outside_reads.update((table, key) for key in map(_as_bytes, keys) if key not in protected)


def check_outside_reads(run: RunAccesses) -> None:
    """Before the commit. Such a write may rest on a value that others have changed since the read."""
    for name, key in run.outside_reads.copy():
        if name in run.tables and run.tables[name].is_unchecked_write(key):
            problem = f"the transaction writes a key of table {name} that its function has read without it"
            warn(
                FlottaWarning(
                    f"{problem}, so a concurrent update can be lost. Read it with t.get. {_IF_MEANT}",
                    code=WarningCode.UNPROTECTED_READ,
                )
            )
            return


def check_write(
    call: str, calls: TableCalls, keys: Iterable[object] = (), bounds: tuple[bytes, bytes] | None = None
) -> None:
    """For a public method that writes these keys, or this range."""
    if _INNERMOST.get() is None or (function := _innermost()) is None:
        return
    may_be_mistake = _note_write(function) and not calls.connections.is_of_adapter
    if may_be_mistake and (function.is_caller() or _has_read(function, calls.table, keys, bounds)):
        _warn_of_bypass(call)


def check_inner_writes(outer: RunningFunction, written: Iterable[tuple[str, Iterable[bytes]]]) -> None:
    """For a transaction in a task that the `outer` function has started. Its keys are known only before its commit."""
    if not outer.is_caller() and _note_write(outer) and any(_has_read(outer, *each, None) for each in written):
        _warn_of_bypass("transact")


def note_commit() -> None:
    """For every commit. It also covers the writes for which `t` has no method, and which therefore give no warning."""
    if _INNERMOST.get() is None or (function := _innermost()) is None:
        return
    if (run := function.run) is not None and not run.closed_by:
        run.was_bypassed = True


def _note_write(function: RunningFunction) -> bool:
    """Returns whether the write may be a mistake."""
    if (run := function.run) is None:
        return False
    run.was_bypassed = True
    return function is not _EXEMPT.get() and not run.closed_by


def _has_read(
    function: RunningFunction, table: str, keys: Iterable[object], bounds: tuple[bytes, bytes] | None
) -> bool:
    read = () if (run := function.run) is None else run.read_keys(table)
    if bounds is not None:
        low, high = bounds
        return any(low <= key and (not high or key < high) for key in read)
    return any(_as_bytes(key) in read for key in keys if isinstance(key, Data))


def _as_bytes(key: Data) -> bytes:
    return key.encode(errors="replace") if isinstance(key, str) else bytes(key)


def _warn_of_bypass(call: str) -> None:
    """The text has no key or table, so that Python shows it once for each line of the program."""
    message = (
        f"{call}() bypasses the transaction in whose function it is called. It takes effect at once, again each time "
        f"the function is retried, and also if the transaction fails. Use {_RIGHT_CALLS[call]}, where t is the "
        f"argument that `transact` passes to its function, or t.table(...) of it. {_IF_MEANT}"
    )
    warn(FlottaWarning(message, code=WarningCode.BYPASSED_TRANSACTION))


def mention_bypass(error: FlottaError) -> None:
    """Correct the error of a transaction whose function has written without it."""
    if type(error).__module__ != FlottaError.__module__:  # the program's own class, whose arguments are its data
        return
    as_partial(error)
    error.args = (f"{_only_of_transaction(str(error))}; {_WRITES_REMAIN}",)
    if notes := getattr(error, "__notes__", None):
        error.__notes__ = [_only_of_transaction(note) for note in notes]


def _only_of_transaction(message: str) -> str:
    """Keeps a message from contradicting the error's `effect`."""
    return re.sub("nothing was (done|written)", "the transaction wrote nothing", message)
