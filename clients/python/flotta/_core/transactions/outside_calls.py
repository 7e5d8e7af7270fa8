"""Refuses the calls in a transaction's function that reach its cluster's data without `t`.

Such a write would commit at once, and again in each run. Such a read would not be validated.

Invariant: an operation is refused unless it is listed here as allowed. Only public methods are checked, and the SDK's
own work uses the layers below them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, NoReturn, Protocol

from flotta_cluster.hashing import DEFAULT_TABLE

from flotta._core.error_fields import as_partial
from flotta._core.gateway_access import AddressPair
from flotta._core.transactions.running_functions import (
    ClientConnections,
    OpenTransaction,
    innermost_function,
    open_transactions,
)
from flotta._core.transactions.txn_accesses import RunAccesses
from flotta.errors import FlottaError, InvalidArgumentError
from flotta.models import Consistency

_ALLOWED_FAMILIES: Final = ("t.", "snapshot.", "lock.")
_QUEUE_FAMILIES: Final = ("queue.", "job.", "consumer.")
_WITHOUT_DATA: Final = frozenset(
    {
        "ping",
        "tables",
        "create_table",
        "set_table_options",
        "indexes",
        "create_index",
        "drop_index",
        "index.info",
        "index.wait",
    }
)
# The operations that only read, and those that may write, with what replaces them. Empty: `t` has nothing like it.
_READS: Final = {
    "get": "t.get",
    "get_many": "t.get_many",
    "get_all": "t.get_all",
    "scan": "t.scan",
    "count": "t.scan",
    "index.get": "t.index(...).get",
    "index.scan": "t.index(...).scan",
    "index.count": "t.index(...).count",
    "index.sum": "t.index(...).sum",
    "index.invalid": "",
    "list_queues": "",
    "queue.get": "",
    "queue.peek": "",
    "queue.scan": "",
    "queue.stats": "",
    "queue.schedules": "",
}
_WRITES: Final = {
    "put": "t.put",
    "put_many": "t.put for each entry",
    "delete": "t.delete",
    "delete_many": "t.delete for each key",
    "delete_range": "t.scan and t.delete",
    "pop": "t.get and t.delete",
    "batch": "t.get_many, t.put and t.delete",
    "increment": "t.increment",
    "touch": "t.update with ttl_ms",
    "persist": "t.update with persist=True",
    "update": "t.update",
    "rewrite": "t.scan and t.update",
    "transact": "the same t in the inner function",
    "conditional.commit": "t.get and t.put",
    "call": "t.get and t.put",
    "call_many": "t.get and t.put",
    "queue.put": "t.enqueue",
    "queue.put_many": "t.enqueue for each job",
    "job.ack": "t.ack",
    "consumer.ack": "t.ack for each job",
}
_LOOPBACK_HOST: Final = re.compile(r"^(127\.0\.0\.1|\[::1\]):")
_WRITES_REMAIN: Final = "any writes that its function made outside of the transaction remain"


class TableCalls(Protocol):
    """The table and the client of a handle."""

    @property
    def table(self) -> str: ...

    @property
    def connections(self) -> ClientConnections: ...


def is_always_allowed(operation: str) -> bool:
    return operation.startswith(_ALLOWED_FAMILIES) or operation in _WITHOUT_DATA


def refuse_call(operation: str, connections: ClientConnections) -> None:
    """Raise InvalidArgumentError if the caller is within the function of a transaction in this client's cluster."""
    if (function := innermost_function()) is None:
        return
    if (transaction := _transaction_in_cluster(connections)) is not None:
        _refuse(operation, transaction.run)
    if operation not in _READS and (run := function.run) is not None:
        run.was_bypassed = True


def refuse_gets(operation: str, calls: TableCalls, keys: Iterable[bytes], consistency: Consistency) -> None:
    """Like `refuse_call`, but allows a STRONG read of keys that the transaction has read and not written. Its commit
    proves that they have not changed since."""
    if (transaction := _transaction_in_cluster(calls.connections)) is None:
        return
    run = transaction.run
    accesses = run.tables.get(calls.table or DEFAULT_TABLE)
    for key in keys:
        if consistency != Consistency.STRONG or accesses is None or not accesses.has_only_read(key):
            _refuse(operation, run)
        run.has_outside_reads = True


def refuse_in_transaction(subject: str) -> None:
    """Refuse an adapter's call that cannot be part of the caller's transaction. `subject` begins the message."""
    if transactions := open_transactions():
        _fail(
            f"{subject} cannot be part of a transaction. Call it before or after the transaction", transactions[0].run
        )


def transaction_to_join(connections: ClientConnections) -> object | None:
    """The `t` through which an adapter with this client sends a task. None outside a transaction's function."""
    transactions = open_transactions()
    if not transactions:
        return None
    innermost = transactions[0]
    if not _is_same_cluster(innermost.connections, connections):
        _fail(
            "a task was sent in a transaction's function, but its queue may be in another cluster. If it is not, list "
            "the same gateways in the queue's URL as in that of the transaction's client",
            innermost.run,
        )
    return innermost.handle


def _transaction_in_cluster(connections: ClientConnections) -> OpenTransaction | None:
    if connections.is_of_adapter:
        return None
    for transaction in open_transactions():
        if _is_same_cluster(transaction.connections, connections):
            return transaction
    return None


def uncompared_clients(connections: ClientConnections) -> dict[AddressPair, ClientConnections]:
    """The clients of the open transactions that may be of this one's cluster, under other addresses."""
    uncompared = {}
    for transaction in () if connections.is_of_adapter else open_transactions():
        pair = _disjoint_addresses(transaction.connections, connections)
        if pair is not None and pair not in connections.is_same_cluster:
            uncompared[pair] = transaction.connections
    return uncompared


def _is_same_cluster(of_transaction: ClientConnections, of_caller: ClientConnections) -> bool:
    pair = _disjoint_addresses(of_transaction, of_caller)
    return pair is None or of_caller.is_same_cluster.get(pair, False)


def _disjoint_addresses(first: ClientConnections, second: ClientConnections) -> AddressPair | None:
    """None if the clients share a gateway."""
    if first is second:
        return None
    first_addresses = _normalized(first.gateway_access().addresses)
    second_addresses = _normalized(second.gateway_access().addresses)
    return (first_addresses, second_addresses) if first_addresses.isdisjoint(second_addresses) else None


def _normalized(addresses: Iterable[str]) -> frozenset[str]:
    return frozenset(_LOOPBACK_HOST.sub("localhost:", address.lower()) for address in addresses)


def _refuse(operation: str, run: RunAccesses) -> NoReturn:
    if replacement := _READS.get(operation) or _WRITES.get(operation):
        advice = f"Use {replacement}, where t is the argument that `transact` passes to its function"
        if not operation.startswith(_QUEUE_FAMILIES):
            advice += ". If the table is not the transaction's own, write t.table(table) in place of t"
    else:
        advice = "Call it before or after the transaction"
    problem = f"{operation}() was called in a transaction's function, but would not be part of the transaction"
    _fail(f"{problem}. {advice}", run)


def _fail(reason: str, run: RunAccesses) -> NoReturn:
    """The run fails too: the error may end in a task that nothing awaits, and the rest must not commit without it."""
    message = f"{reason}. To keep it outside on purpose, put the call in `with flotta.outside_transaction():`"
    run.refusal = run.refusal or message
    raise InvalidArgumentError(message)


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
