"""Checks the shop's tables after its programs have stopped: on the cluster, at the mirror, and in a restore."""

import hashlib
import time
from bisect import bisect_left
from datetime import UTC, datetime

from flotta import AsyncClient
from flotta_backup.pitr.as_of import ENDS_EARLIER
from flotta_backup.pitr.plan import NEAR_MS

from tests.campaigns.endurance.profile_rewrites import PROFILES
from tests.campaigns.endurance.shop_rows import (
    FREIGHT,
    IMPORTED,
    LEDGER,
    ORDERS,
    PLACED,
    QUEUES,
    SHIPMENT,
    SHIPPING,
    TICK,
    Order,
    check_complete,
    check_order,
    check_shipments,
    check_ticks,
)
from tests.campaigns.transactions.appending_bank import TABLES
from tests.campaigns.transactions.bank_copies import CLOCK_MARGIN_S
from tests.harness.cluster.process_cluster import until

RESTORED = "restored-"
ALL_TABLES = (*TABLES, ORDERS, LEDGER, QUEUES, PROFILES)
PAGE_MS = 60_000
LONG_S = 1_800  # for work that grows with the data


async def check_shop(client, shop, before_s, prefix=""):
    """The tables with this prefix have all that was acknowledged before that time. Returns the placed orders' keys."""
    orders = client.table(prefix + ORDERS, Order)
    ledger = client.table(prefix + LEDGER, int)
    keys = {}
    for kind in (PLACED, IMPORTED):
        keys[kind] = set()
        async for entry in orders.scan(kind, timeout_ms=PAGE_MS):
            check_order(entry.key.decode(), entry.value)
            keys[kind].add(entry.key.decode())
        required = {name: bisect_left(times_s, before_s) for name, times_s in shop.acknowledged_s[kind].items()}
        check_complete(keys[kind], required)
    indexed = await orders.index("by_customer").count(timeout_ms=PAGE_MS)
    assert indexed == len(keys[PLACED]) + len(keys[IMPORTED]), f"the index has {indexed} orders"

    shipments = {entry.key.decode(): entry.value async for entry in ledger.scan(SHIPMENT, timeout_ms=PAGE_MS)}
    check_shipments(keys[PLACED], shipments, await jobs_left(client, prefix))
    ticks = {int(entry.key[len(TICK) :]): entry.value async for entry in ledger.scan(TICK, timeout_ms=PAGE_MS)}
    check_ticks(ticks, until_ms=1000 * min(before_s, shop.unscheduled_s))
    return keys[PLACED]


async def jobs_left(client, prefix=""):
    jobs = 0
    for name in (SHIPPING, FREIGHT):
        stats = await client.queue(name, table=prefix + QUEUES).stats(timeout_ms=PAGE_MS)
        assert not stats.partial and not stats.dead, stats
        jobs += stats.ready + stats.delayed + stats.running + stats.blocked
    return jobs


async def check_mirror(client, mirror_address):
    async def digest_of(table):
        digest = hashlib.sha256()
        async for entry in table.scan(timeout_ms=PAGE_MS):
            digest.update(entry.key + entry.value)
        return digest.hexdigest()

    expected = await digest_of(client.table(ORDERS))

    async def is_equal():
        return await digest_of(remote.table(ORDERS)) == expected

    async with AsyncClient(mirror_address) as remote:
        await until(is_equal, "the mirror has all orders", LONG_S)


async def restore_tables(cluster, time_s):
    """Restores all tables to that time. Returns the time before which they must have every acknowledged write."""
    ended_ms = time.time() * 1000

    async def is_archived():
        _, archive = await cluster.admin("GET", "/admin/archive")
        return (archive["until_ms"] or 0) > ended_ms

    await until(is_archived, "the archive has the whole run", LONG_S)
    request = {
        "directory": "archive",
        "until": datetime.fromtimestamp(time_s, UTC).isoformat(timespec="milliseconds"),
        "tables": list(ALL_TABLES),
        "names": {table: RESTORED + table for table in ALL_TABLES},
    }
    status, answer = await cluster.admin("POST", "/admin/restores", request)
    assert status == 200, answer

    async def ended_operation():
        status, operation = await cluster.admin("GET", f"/admin/ops/{answer['operation']['id']}")
        return operation if status == 200 and operation["status"] != "RUNNING" else None

    operation = await until(ended_operation, "the restore ends", LONG_S)
    assert operation["status"] == "DONE" and "PARTIAL" not in operation["outcome"], operation
    before_s = time_s - CLOCK_MARGIN_S
    if ENDS_EARLIER in operation["outcome"]:
        before_s -= NEAR_MS / 1000
    return before_s
