"""A large rewrite on real processes, for `make nightly`. In CI, the simulated world `rewrites` covers the faults."""

import asyncio
import time
from collections import Counter
from dataclasses import dataclass
from random import Random

import pytest
from flotta import AsyncClient

from tests.harness.cluster.process_cluster import running

ROWS = 100_000
BATCH_ROWS = 1_000
WRITERS = 8
TIMEOUT_MS = 60_000  # outlasts the failover, so each update has a known outcome
SETTINGS = {"FLOTTA_COORDINATOR_DISK_PERCENT_MAX": "95"}  # whatever else fills this machine's disk

pytestmark = pytest.mark.timeout(900)


@dataclass
class OldUser:
    name: str
    visits: int


@dataclass
class User(OldUser):
    plan: str = "free"


def key_of(number):
    return b"user-%06d" % number


def add_plan(user):
    return user | {"plan": "free"}


async def fill(table, kind):
    """Half of the rows expire."""
    for batch, first in enumerate(range(0, ROWS, BATCH_ROWS)):
        rows = {key_of(number): kind(name=f"User {number}", visits=0) for number in range(first, first + BATCH_ROWS)}
        await table.put_many(rows, ttl_ms=3_600_000 if batch % 2 else None)


@pytest.fixture
async def cluster(tmp_path):
    async with running(tmp_path, coordinators=1, shards=1, gateways=1, settings=SETTINGS) as cluster:
        yield cluster


@pytest.fixture
async def client(cluster):
    async with AsyncClient(cluster.gateway_address(), timeout_ms=TIMEOUT_MS) as client:
        yield client


async def test_no_update_is_lost_through_a_failover(cluster, client):
    await client.create_table("users", shards=2)
    users = client.table("users", dict)
    await fill(users, dict)
    expiries = {entry.key: entry.expire_time_ms async for entry in users.scan()}
    random = Random(7)
    visits = Counter()
    halfway = asyncio.Event()
    scanned = 0
    conversions = 0

    def convert(user):
        nonlocal conversions
        conversions += 1
        return add_plan(user)

    def note_progress(progress):
        nonlocal scanned
        scanned = progress.scanned
        if scanned >= ROWS // 2:
            halfway.set()

    async def write():
        """Aims near the page that is being rewritten."""
        while not rewrite.done():
            key = key_of((scanned + random.randrange(5 * BATCH_ROWS)) % ROWS)
            await users.update(key, lambda user: user | {"visits": user["visits"] + 1})
            visits[key] += 1

    async with asyncio.TaskGroup() as tasks:
        rewrite = tasks.create_task(users.rewrite(convert, on_progress=note_progress))
        for _ in range(WRITERS):
            tasks.create_task(write())
        await halfway.wait()
        _, table = await cluster.admin("GET", "/admin/tables/users")
        cluster.kill(table["shards"][0]["leader"])
        assert not rewrite.done()
    entries = [entry async for entry in users.scan()]
    assert [entry.key for entry in entries if entry.value["visits"] != visits[entry.key]] == []
    assert {entry.key: entry.expire_time_ms for entry in entries} == expiries
    assert sum("plan" in entry.value for entry in entries) == rewrite.result().changed == ROWS
    assert conversions > ROWS, "no update has raced with the rewrite"
    print(f"\nrewrite of {ROWS} rows: none of {visits.total()} updates lost, {conversions - ROWS} conflicts")


async def test_rate_compared_with_put_many(client):
    for old, new, function in ((dict, dict, add_plan), (OldUser, User, lambda user: user)):
        name = (await client.create_table(new.__name__.lower())).name
        began_s = time.monotonic()
        await fill(client.table(name, old), old)
        put_s = time.monotonic() - began_s
        began_s = time.monotonic()
        assert (await client.table(name, new).rewrite(function)).changed == ROWS
        rewrite_s = time.monotonic() - began_s
        print(f"\nrewrite of {new.__name__}: {ROWS / rewrite_s:.0f} rows/s, {put_s / rewrite_s:.2f} of put_many")
