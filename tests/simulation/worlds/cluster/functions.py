"""The functions that simulated storage nodes have, and how they run without threads."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from flotta_replica.registry import Registry
from flotta_storage.calls.call_txn import CallTxn

FUNCTIONS = Registry()
T = TypeVar("T")


@FUNCTIONS.command("transfer")
def transfer(txn: CallTxn, source: bytes, target: bytes, amount: int, name: bytes) -> int:
    """The balance that the source has left."""
    balances = [int(txn.get(account) or b"0") for account in (source, target)]
    txn.put(source, b"%d" % (balances[0] - amount))
    txn.put(target, b"%d" % (balances[1] + amount))
    txn.put(name, b"%s %s %d" % (source, target, amount))
    return balances[0] - amount


@FUNCTIONS.command("store")
def store(txn: CallTxn, key: bytes, value: bytes) -> None:
    txn.put(key, value)


async def at_once(work: Callable[[], T]) -> T:
    return work()
