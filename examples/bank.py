"""A bank on three nodes. Transfers continue while one node restarts, and the total never changes.

All nodes run in this program, so that it is easy to try. Normally each has its own process.
"""

import asyncio
import random

from flotta_embedded import AsyncDatabase, CommandError, CommandTxn, Registry

bank = Registry()
ACCOUNTS = [b"ann", b"bob", b"eve", b"joe"]
PEERS = {"a": "127.0.0.1:7401", "b": "127.0.0.1:7402", "c": "127.0.0.1:7403"}


@bank.command("open")
def open_account(txn: CommandTxn, name: bytes, amount: int) -> None:
    if txn.get(name) is None:
        txn.put(name, b"%d" % amount)


@bank.command("transfer")
def transfer(txn: CommandTxn, source: bytes, target: bytes, amount: int) -> None:
    left = int(txn.get(source) or 0) - amount
    if left < 0:
        raise CommandError("POOR", f"{source.decode()} lacks {-left}")
    txn.put(source, b"%d" % left)
    txn.put(target, b"%d" % (int(txn.get(target) or 0) + amount))


async def customer(db: AsyncDatabase) -> int:
    """Makes 200 transfers, and returns how many were rejected."""
    refused = 0
    for _ in range(200):
        source, target = random.sample(ACCOUNTS, 2)
        try:
            await db.command("transfer", source, target, random.randint(1, 60))
        except CommandError:
            refused += 1
    return refused


async def main() -> None:
    nodes = {name: AsyncDatabase(f"data/bank-{name}", node=name, peers=PEERS, registry=bank) for name in PEERS}
    await asyncio.gather(*(node.start() for node in nodes.values()))
    for name in ACCOUNTS:
        await nodes["a"].command("open", name, 100)

    customers = [asyncio.create_task(customer(nodes[name])) for name in "ab"]
    await nodes["c"].close()
    refused = sum([await one for one in customers])
    nodes["c"] = AsyncDatabase("data/bank-c", node="c", peers=PEERS, registry=bank)
    await nodes["c"].start()

    async with nodes["c"].read() as now:
        balances = {name.decode(): int(value) for name, value in now.scan()}
    print(f"400 transfers, {refused} refused; {balances}; in all {sum(balances.values())}")
    await asyncio.gather(*(node.close() for node in nodes.values()))


if __name__ == "__main__":
    asyncio.run(main())
