"""Tracks which functions of transactions the calling thread or task is within."""

from __future__ import annotations

from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final, Protocol

if TYPE_CHECKING:
    from flotta._core.gateway_access import AddressPair, GatewayAccess
    from flotta._core.requests.attempts import Attempts
    from flotta._core.transactions.txn_accesses import RunAccesses

_INNERMOST: Final[ContextVar[RunningFunction | None]] = ContextVar("flotta_transaction", default=None)
_EXEMPT: Final[ContextVar[RunningFunction | None]] = ContextVar("flotta_outside_transaction", default=None)


class ClientConnections(Protocol):
    """The part of a client's connections that shows who owns them, and where they lead."""

    is_of_adapter: bool
    is_same_cluster: dict[AddressPair, bool]

    def gateway_access(self) -> GatewayAccess: ...


class OpenTransaction:
    """A transaction whose function has not returned."""

    __slots__ = ("connections", "handle", "run")

    def __init__(self, handle: object, run: RunAccesses, connections: ClientConnections) -> None:
        self.handle = handle  # the function's `t`
        self.run = run
        self.connections = connections


class RunningFunction:
    """A run of a `transact` function, with the last reads before its commit.

    Tasks that the function starts keep copies of its context. So `transaction` is None once the function has returned,
    and `run` is None after the end.
    """

    __slots__ = ("attempts", "outer", "run", "transaction")

    def __init__(self, transaction: OpenTransaction, attempts: Attempts) -> None:
        self.transaction: OpenTransaction | None = transaction
        self.attempts = attempts
        self.run: RunAccesses | None = transaction.run
        self.outer = innermost_function()
        _INNERMOST.set(self)

    def note_return(self) -> None:
        self.transaction = None

    def end(self) -> None:
        self.transaction = None
        self.run = None


def innermost_function() -> RunningFunction | None:
    """Also within `outside_transaction`."""
    function = _INNERMOST.get()
    while function is not None and function.run is None:
        function = function.outer
    return function


def open_transactions() -> list[OpenTransaction]:
    """The transactions within whose functions the caller is, innermost first. It omits those that have called
    `t.commit()`, and those that the caller has left with `outside_transaction`."""
    transactions = []
    function = _INNERMOST.get()
    exempt = _EXEMPT.get()
    while function is not None and function is not exempt:
        if (transaction := function.transaction) is not None and not transaction.run.closed_by:
            transactions.append(transaction)
        function = function.outer
    return transactions


def running_transaction() -> object | None:
    """The `Transaction` or `AsyncTransaction` within whose function the caller is. None also within
    `outside_transaction`, and after `t.commit()`."""
    transactions = open_transactions()
    return transactions[0].handle if transactions else None


def enclosing_attempts() -> Attempts | None:
    """The attempts of the transaction within whose function the caller is."""
    function = innermost_function()
    return None if function is None else function.attempts


def leave_transactions() -> None:
    """Like `outside_transaction`, for the rest of the current context."""
    _EXEMPT.set(innermost_function())


class _Exemption:
    """A block whose calls are not part of the transaction.

    It is not a decorator, which would silently do nothing for an `async def`.
    """

    def __enter__(self) -> None:
        self._token = _EXEMPT.set(innermost_function())

    def __exit__(self, *_: object) -> None:
        _EXEMPT.reset(self._token)


def outside_transaction() -> AbstractContextManager[None]:
    """Use `with outside_transaction():` in a transaction's function, around calls that are not meant to be part of the
    transaction, such as counting attempts. Without it, they raise InvalidArgumentError.

    Writes in the block take effect at once, in every run of the function, and also if the transaction fails. Reads in
    it are not validated. Tasks that you create in the block stay outside the transaction.
    """
    return _Exemption()
