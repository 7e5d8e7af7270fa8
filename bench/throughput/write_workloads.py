"""Puts and transactions of a program with the SDK's defaults, which never conflict. The keys of a transaction are in
any shards."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count, cycle

from flotta import AsyncClient, AsyncTransaction

from bench.throughput.cross_shard import VALUE, Work, transfers_of

CALLERS = 64
PUT_KEYS = 100_000
PAIRS = 5_000


async def puts(client: AsyncClient) -> Work:
    keys = cycle([b"key-%06d" % number for number in range(PUT_KEYS)])
    return lambda: client.put(next(keys), VALUE)


async def transactions(client: AsyncClient) -> Work:
    pairs = [(b"from-%06d" % number, b"to-%06d" % number) for number in range(PAIRS)]
    await client.put_many({key: VALUE for pair in pairs for key in pair}, atomic=False)
    return transfers_of(client, pairs)


async def scanning_transactions(client: AsyncClient) -> Work:
    """A scan keeps a commit off the fast path, so its small entries take long to apply."""
    numbers = count()
    return lambda: client.transact(partial(_insert_pair, b"pair-%09d-" % next(numbers)))


async def _insert_pair(prefix: bytes, transaction: AsyncTransaction[bytes]) -> None:
    if not await transaction.scan(prefix):
        transaction.put(prefix + b"from", b"1")
        transaction.put(prefix + b"to", b"1")


WORKLOADS: dict[str, Callable[[AsyncClient], Awaitable[Work]]] = {
    "puts": puts,
    "transactions": transactions,
    "scanning-transactions": scanning_transactions,
}
