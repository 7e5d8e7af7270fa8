"""A periodic task that runs in exactly one of several processes: cron without a dedicated machine.

Only the leader attempts it. Leadership can change at any time, so each tick is claimed with a command.
"""

import asyncio

from flotta_embedded import AsyncDatabase, CommandTxn, Registry

cron = Registry()
PEERS = {"a": "127.0.0.1:7421", "b": "127.0.0.1:7422", "c": "127.0.0.1:7423"}
TICK_MS = 100


@cron.command("claim")
def claim(txn: CommandTxn, node: str) -> int | None:
    """Claim the current tick. Returns None if it is already claimed."""
    tick = txn.now_ms // TICK_MS
    if int(txn.get(b"last") or 0) >= tick:
        return None
    txn.put(b"last", b"%d" % tick)
    txn.table("done").put(b"%020d" % tick, node.encode())
    return tick


async def work(db: AsyncDatabase, node: str, done: list[tuple[int, str]]) -> None:
    while True:
        if db.is_leader and (tick := await db.command("claim", node)) is not None:
            done.append((tick, node))
        await asyncio.sleep(TICK_MS / 4_000)


async def main() -> None:
    nodes = {name: AsyncDatabase(f"data/cron-{name}", node=name, peers=PEERS, registry=cron) for name in PEERS}
    await asyncio.gather(*(node.start() for node in nodes.values()))
    done: list[tuple[int, str]] = []
    working = [asyncio.create_task(work(db, name, done)) for name, db in nodes.items()]
    await asyncio.sleep(1)
    leader = next(name for name, db in nodes.items() if db.is_leader)
    await nodes[leader].transfer_leadership(next(name for name in PEERS if name != leader))
    await asyncio.sleep(1)
    for one in working:
        one.cancel()
    await asyncio.gather(*working, return_exceptions=True)
    ticks, workers = [tick for tick, _ in done], {node for _, node in done}
    print(f"{len(ticks)} ticks, {len(ticks) - len(set(ticks))} of them twice, done by {len(workers)} nodes")
    await asyncio.gather(*(node.close() for node in nodes.values()))


if __name__ == "__main__":
    asyncio.run(main())
