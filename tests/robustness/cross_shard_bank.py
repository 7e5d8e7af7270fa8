"""Transfers between accounts in two tables of several shards, while gateways and nodes are killed and paused, and
shards split, merge and move. Every audit and every backup has the same sum, and each transfer is done once.

This is a campaign for `make bank-cross-shard`. In `make test`, the cluster simulator covers the same faults.
"""

import asyncio
import os
import signal
from collections import Counter
from random import Random

import pytest
from bank_customers import fault_rounds
from bank_ledger import SECONDS
from flotta import AsyncClient
from flotta.errors import OutcomeUnknownError, RateLimitedError, UnavailableError
from flotta_backup.format import files
from process_cluster import QUICK_PLANS, operation_ends, running, until

TABLES = ("checking", "savings")
ACCOUNTS = [(table, f"account:{number}") for table in TABLES for number in range(20)]
START = 1_000
CUSTOMERS = 6
FAULTS = ("kill node", "pause node", "kill gateway", "pause gateway", "move", "reshard")
NOT_DONE = (UnavailableError, RateLimitedError)


async def customer(client, number, counts, stop):
    """Each transfer also increments the customer's counter."""
    random, name = Random(number), f"count:{number}"

    async def transfer(t):
        amount = random.randrange(1, 9)
        for (table, key), change in zip(random.sample(ACCOUNTS, 2), (-amount, amount), strict=True):
            t.table(table).put(key, str(int((await t.table(table).get(key)).value) + change))
        done = await t.get(name)
        t.put(name, str(int(done.value if done else 0) + 1))

    while not stop.is_set():
        try:
            await client.table(TABLES[number % 2]).transact(transfer)
            counts["done", number] += 1
        except OutcomeUnknownError:
            counts["unknown", number] += 1
        except NOT_DONE:
            counts["refused", number] += 1
        await asyncio.sleep(random.uniform(0, 0.1))  # or an audit of all accounts would never find them unchanged


async def total(t):
    found = [await t.table(table).get_many([key for of, key in ACCOUNTS if of == table]) for table in TABLES]
    return sum(int(entry.value) for entries in found for entry in entries)


async def auditor(client, counts, stop):
    while not stop.is_set():
        try:
            assert await client.transact(total) == START * len(ACCOUNTS)
            counts["audits"] += 1
        except NOT_DONE:
            counts["audits refused"] += 1
        await asyncio.sleep(0.2)


async def back_up(cluster, folder, counts, stop):
    """A backup fails if shards split or merge meanwhile; one that succeeds must be whole."""
    while not stop.is_set():
        name = f"backup-{counts['backups'] + counts['backups failed']}"
        answer = await cluster.admin("POST", "/admin/backups", {"directory": name, "tables": list(TABLES)})
        if answer[0] < 300 and (await operation_ends(cluster, answer))["status"] == "DONE":
            shards = files.read_manifest(folder / name).shards
            rows = [row for shard in shards for some in files.read_rows(folder / name, shard) for row in some]
            assert sum(int(row.value) for row in rows if row.key.startswith(b"account:")) == START * len(ACCOUNTS)
            counts["backups"] += 1
        else:
            counts["backups failed"] += 1
        await asyncio.sleep(1)


async def cause(cluster, fault, random):
    """Returns False if the cluster refuses the request, as it may while an earlier one is under way."""
    name = random.choice(TABLES)
    shards = (await cluster.admin("GET", f"/admin/tables/{name}"))[1]["shards"]
    shard, (action, _, kind) = random.choice(shards), fault.partition(" ")
    victim = random.choice(("gateway", "gateway-2")) if kind == "gateway" else shard["leader"] or "node-1"
    if action == "kill":
        cluster.kill(victim)
        await asyncio.sleep(random.uniform(0, 2))
        await cluster.command("start", victim)
        return True
    if action == "pause":
        os.kill(cluster.pid(victim), signal.SIGSTOP)
        await asyncio.sleep(random.uniform(0.5, 3))
        os.kill(cluster.pid(victim), signal.SIGCONT)
        return True
    if action == "reshard":
        path, body = f"/admin/tables/{name}/shards", {"num_shards": 4 if len(shards) == 2 else 2}
    else:
        other = next((f"node-{n}" for n in range(1, 5) if f"node-{n}" not in shard["replicas"]), victim)
        path, body = f"/admin/shards/{shard['id']}/move", {"from_node_id": victim, "to_node_id": other}
    return (await cluster.admin("POST", path, body))[0] < 300


@pytest.mark.timeout(SECONDS + 300)
async def test_the_sum_stays_and_each_transfer_is_done_once(tmp_path):
    backups, counts, stop, random = tmp_path / "backups", Counter(), asyncio.Event(), Random(7)
    backups.mkdir()
    settings = {
        **QUICK_PLANS,
        "FLOTTA_GATEWAY_CROSS_SHARD_TRANSACTIONS": "true",
        "FLOTTA_ADMIN_BACKUP_DIR": str(backups),
    }
    async with (
        running(tmp_path, nodes=4, shards=1, gateways=2, settings=settings) as cluster,
        AsyncClient(cluster.gateway_address(1), cluster.gateway_address(2), timeout_ms=10_000) as client,
    ):
        for table in TABLES:
            await client.create_table(table, shards=2)
            await client.table(table).put_many({key: str(START) for of, key in ACCOUNTS if of == table})
        async with asyncio.TaskGroup() as tasks:
            for number in range(CUSTOMERS):
                tasks.create_task(customer(client, number, counts, stop))
            tasks.create_task(auditor(client, counts, stop))
            tasks.create_task(back_up(cluster, backups, counts, stop))
            for fault in fault_rounds(FAULTS, random):
                counts[fault if await cause(cluster, fault, random) else "faults refused"] += 1
                await asyncio.sleep(random.uniform(1, 4))
            stop.set()

        async def is_whole():
            try:
                return await client.transact(total) == START * len(ACCOUNTS)
            except NOT_DONE:
                return False

        await until(is_whole, "an audit finds the first sum")
        for number in range(CUSTOMERS):
            stored = int((await client.table(TABLES[number % 2]).get(f"count:{number}")).value)
            done, unknown, refused = (counts.pop((outcome, number), 0) for outcome in ("done", "unknown", "refused"))
            assert 0 < done <= stored <= done + unknown
            counts.update({"transfers": stored, "of unknown outcome": unknown, "transfers refused": refused})
    print(dict(counts))
    assert counts["audits"] and counts["backups"]
