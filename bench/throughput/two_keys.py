"""The function that the part `transactions` calls."""

from __future__ import annotations

from flotta_replica.registry import Registry
from flotta_storage.calls.call_txn import CallTxn

registry = Registry()


@registry.command("put_both")
def put_both(txn: CallTxn, first: bytes, second: bytes, value: bytes) -> None:
    """Write two keys if both exist."""
    if txn.get(first) is not None and txn.get(second) is not None:
        txn.put(first, value)
        txn.put(second, value)
