"""Transfers between accounts in two tables of several shards, while gateways and nodes are killed and paused, and
shards split, merge and move. Every audit, backup and point-in-time restore has the same sum, each transfer is done
once, and the history of all requests is strictly serializable.

This is a campaign for `make bank-cross-shard`. In CI, the cluster simulator covers the same faults.
"""

import asyncio
import math
import os
import re
import signal
import time
from collections import Counter
from contextlib import contextmanager
from functools import partial
from random import Random

import pytest
from appending_bank import ACCOUNTS, START, TABLES, Account, BankHistory, add_to_balances, check_sum, reads_of
from bank_copies import back_up, check_restores, rows_of
from bank_customers import fault_rounds
from bank_ledger import SECONDS
from flotta import AsyncClient
from flotta.errors import OutcomeUnknownError, RateLimitedError, UnavailableError
from process_cluster import QUICK_PLANS, running, until

COUNTERS = [(TABLES[number % 2], b"count:%d" % number) for number in range(6)]  # one for each customer
RESTORES = int(os.environ.get("BANK_RESTORES", max(2, math.ceil(SECONDS / 90))))
FAULTS = ("kill node", "pause node", "kill gateway", "pause gateway", "move", "reshard")
ORDERS_MAX = 20  # for one move, split or merge, which is refused while a backup or an earlier one is under way
RECOVERY_S = 2  # after a fault, for elections and open parts
RESHARD_S = 5  # a split or merge continues after its request
CALM_S = 1.5  # enough for an audit
NOT_DONE = (UnavailableError, RateLimitedError)
SETTINGS = {
    **QUICK_PLANS,
    "FLOTTA_STORAGE_HISTORY_DISK_BYTES": "256MiB",
    "FLOTTA_COORDINATOR_DISK_PERCENT_MAX": "95",  # whatever else fills this machine's disk
    "FLOTTA_ADMIN_ARCHIVE": "archive",
}


def without_numbers(reason):
    """So that similar reasons count as one."""
    return re.sub("[0-9]+", "N", reason)[:300]


class BankCounts(Counter):
    def fail(self, what, why):
        self[f"failed {what}: {without_numbers(why)}"] += 1

    @contextmanager
    def attempt(self, what):
        """Counts a request, or why it has failed."""
        try:
            yield
        except (*NOT_DONE, OutcomeUnknownError) as error:
            self.fail(what, f"{type(error).__name__}: {error}")
        else:
            self[what] += 1


async def transfer(client, history, amounts):
    request = history.begin(writes=True)
    try:
        await client.transact(partial(add_to_balances, request=request, amounts=amounts))
    except NOT_DONE:
        request.succeeded = False
        raise
    history.succeed(request)


async def get(client, history, place):
    request = history.begin(writes=False)
    request.reads = reads_of({place: Account.of((await client.table(place[0]).get(place[1])).value)})
    history.succeed(request)


async def customer(client, history, counter, counts, stop):
    """Each transfer also increments the customer's counter. A plain get of an account follows it."""
    random = Random(counter[1])
    while not stop.is_set():
        amount, (source, target) = random.randrange(1, 9), random.sample(ACCOUNTS, 2)
        with counts.attempt("transfers"):
            await transfer(client, history, {source: -amount, target: amount, counter: 1})
        with counts.attempt("gets"):
            await get(client, history, random.choice((source, target)))
        await asyncio.sleep(random.uniform(0, 0.1))


async def audit(client, history):
    async def read_all(t):
        found = [await t.table(table).get_many([key for of, key in ACCOUNTS if of == table]) for table in TABLES]
        return dict(zip(ACCOUNTS, (Account.of(entry.value) for some in found for entry in some), strict=True))

    request = history.begin(writes=False)
    accounts = await client.transact(read_all)
    check_sum(accounts)
    request.reads = reads_of(accounts)
    history.succeed(request)


def is_excused(faults, began_s, ended_s):
    """`faults`: the start and the end of each, in order. One must overlap the audit, and leave it no calm period."""
    met = [(start_s, end_s + RECOVERY_S) for start_s, end_s in faults if end_s + RECOVERY_S > began_s]
    edges = [began_s, *(edge for fault in met for edge in fault), ended_s]
    return bool(met) and all(until - since < CALM_S for since, until in zip(edges[::2], edges[1::2], strict=True))


async def auditor(client, history, counts, faults, stop):
    """An audit may fail only if faults have left it no calm period that is long enough."""
    while not stop.is_set():
        began_s, audits = time.monotonic(), counts["audits"]
        with counts.attempt("audits"):
            await audit(client, history)
        ended_s = time.monotonic()
        if counts["audits"] == audits and not is_excused(faults, began_s, ended_s):
            counts["audits that failed outside a fault"] += 1
        await asyncio.sleep(0.2)


async def cause(cluster, fault, random):
    """Returns what was done."""
    name = random.choice(TABLES)
    shards = (await cluster.admin("GET", f"/admin/tables/{name}"))[1]["shards"]
    shard, (action, _, kind) = random.choice(shards), fault.partition(" ")
    victim = random.choice(("gateway", "gateway-2")) if kind == "gateway" else shard["leader"] or "node-1"
    if action == "kill":
        cluster.kill(victim)
        await asyncio.sleep(random.uniform(0, 2))
        await cluster.command("start", victim)
        return fault
    if action == "pause":
        os.kill(cluster.pid(victim), signal.SIGSTOP)
        await asyncio.sleep(random.uniform(0.5, 3))
        os.kill(cluster.pid(victim), signal.SIGCONT)
        return fault
    if action == "reshard":
        fault, shard_count = ("split", 4) if len(shards) == 2 else ("merge", 2)
        path, body = f"/admin/tables/{name}/shards", {"num_shards": shard_count}
    else:
        other = next((f"node-{n}" for n in range(1, 5) if f"node-{n}" not in shard["replicas"]), victim)
        path, body = f"/admin/shards/{shard['id']}/move", {"from_node_id": victim, "to_node_id": other}
    for _ in range(ORDERS_MAX):
        status, answer = await cluster.admin("POST", path, body)
        if status < 300:
            return fault
        await asyncio.sleep(0.25)
    return f"refused {fault}: {without_numbers(answer['message'])}"


async def open_bank(cluster, client):
    for table in TABLES:
        await client.create_table(table, shards=2)
        balances = {**dict.fromkeys(ACCOUNTS, START), **dict.fromkeys(COUNTERS, 0)}
        await client.table(table).put_many({key: str(Account(n)) for (of, key), n in balances.items() if of == table})

    async def is_restorable():
        status, found = await cluster.admin("GET", "/admin/archive/tables")
        return status == 200 and {one["name"] for one in found["tables"] if not one["problem"]} >= {*TABLES}

    await until(is_restorable, "the archive has the tables")


async def last_rows(client, history, counts):
    """A last transfer over all rows waits for the open ones, and those of unknown outcome cannot commit after it."""

    async def is_closed():
        with counts.attempt("last transfers"):
            await transfer(client, history, dict.fromkeys([*ACCOUNTS, *COUNTERS], 0))
            await audit(client, history)
        return counts["last transfers"]

    await until(is_closed, "the bank is closed")
    return await rows_of(client)


@pytest.mark.timeout(SECONDS + 420)
async def test_total_is_constant_and_each_transfer_applies_once(tmp_path):
    backups, history, counts = tmp_path / "backups", BankHistory(), BankCounts()
    stop, random = asyncio.Event(), Random(int(os.environ.get("BANK_SEED", "7")))
    backups.mkdir()
    settings = {**SETTINGS, "FLOTTA_ADMIN_BACKUP_DIR": str(backups)}
    try:
        async with (
            running(tmp_path, nodes=4, shards=1, gateways=2, settings=settings) as cluster,
            AsyncClient(cluster.gateway_address(1), cluster.gateway_address(2), timeout_ms=10_000) as client,
        ):
            await open_bank(cluster, client)
            began_s, faults = time.time(), []
            async with asyncio.TaskGroup() as tasks:
                for counter in COUNTERS:
                    tasks.create_task(customer(client, history, counter, counts, stop))
                tasks.create_task(auditor(client, history, counts, faults, stop))
                tasks.create_task(back_up(cluster, backups, history, counts, stop))
                for fault in fault_rounds(FAULTS, random):
                    faults.append([time.monotonic(), math.inf])
                    counts[await cause(cluster, fault, random)] += 1
                    faults[-1][1] = time.monotonic() + (RESHARD_S if fault == "reshard" else 0)
                    await asyncio.sleep(random.uniform(1, 4))
                stop.set()
            rows = await last_rows(client, history, counts)
            await check_restores(cluster, client, history, counts, began_s, RESTORES, random)
        counts["requests in serial order"] = history.check_order(rows)
    finally:
        print(*(f"{number:8} {what}" for what, number in sorted(counts.items())), sep="\n")
    history.check_planted_anomalies(rows)
    assert all(Account.of(rows[counter]).balance for counter in COUNTERS)
    assert counts["split"] and (counts["merge"] or SECONDS < 600)
    assert counts["audits"] and counts["backups"] and not counts["unexplained failures"]
    assert not counts["audits that failed outside a fault"]
