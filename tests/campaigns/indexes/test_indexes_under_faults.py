"""Secondary indexes on real processes, while leaders are killed.

This is a campaign for `make indexes-test`. In CI, the simulated world `indexes` covers the same faults.
"""

import asyncio
import itertools
import json
import os
import sqlite3
import time
from collections import Counter
from contextlib import AsyncExitStack, closing
from datetime import UTC, date, datetime
from decimal import Decimal
from random import Random
from uuid import UUID

import pytest
from flotta import AnyOf, AsyncClient, DuplicateError, IndexField, OutcomeUnknownError

from tests.harness.cluster.process_cluster import QUICK_PLANS, check_agrees, operation_ends, running, until
from tests.harness.storage.index_oracle import (
    CITY,
    DAY,
    LOCAL,
    MISFIT,
    NAME,
    OWNER,
    PAID,
    PRICE,
    RANK,
    SCORE,
    SEEN,
    TAGS,
    IndexRules,
    choices_of,
    complete,
    draw_any_of,
    draw_document,
    draw_query,
    extract,
)

SECONDS = int(os.environ.get("INDEXES_SECONDS", "20"))
SEED = int(os.environ.get("INDEXES_SEED", "7"))
TIMEOUT_MS = 60_000  # outlasts every fault, so each write with a request id has a known outcome
SETTINGS = {**QUICK_PLANS, "FLOTTA_COORDINATOR_DISK_PERCENT_MAX": "95"}  # whatever else fills this machine's disk
CLIENTS = 30
KEYS = [b"{t%d}%d" % (tag, number) for tag in range(40) for number in range(10)]
UNIQUE = "code"
INDEXES = {
    UNIQUE: IndexRules((IndexField("$tag"), IndexField("code", "int"))),
    "name": IndexRules((NAME, RANK)),
    "seen": IndexRules((SEEN,)),
    "wide": IndexRules((PAID, SCORE, DAY, OWNER)),
    "city": IndexRules((CITY, PRICE, LOCAL)),
    "tags": IndexRules((PAID, TAGS, RANK)),
}

pytestmark = pytest.mark.timeout(SECONDS + 420)


def to_sql(value):
    if isinstance(value, datetime):
        return (value.astimezone(UTC) if value.tzinfo else value).isoformat(timespec="microseconds")
    if isinstance(value, Decimal):
        return f"{int(value.scaleb(24)) + 10**27:028}"  # SQLite's numbers have too few digits
    if value is MISFIT:
        return None
    return str(value) if isinstance(value, date | UUID) else value


class SqliteRows:
    """The same rows, and a table of entries for each index. `fitting` is the number of an entry's fields that fit."""

    def __init__(self):
        self.db = sqlite3.connect(":memory:")
        self.db.execute("PRAGMA foreign_keys = ON")
        self.db.execute("CREATE TABLE t (key PRIMARY KEY, value)")
        self._columns = {name: [f"f{at}" for at in range(len(rules.fields))] for name, rules in INDEXES.items()}
        for name, columns in self._columns.items():
            self.db.execute(f"CREATE TABLE {name} (key REFERENCES t ON DELETE CASCADE, fitting, {', '.join(columns)})")
            self.db.execute(f"CREATE {'UNIQUE' * (name == UNIQUE)} INDEX by_{name} ON {name} ({', '.join(columns)})")

    def put_many(self, rows):
        with self.db:
            self.db.executemany("DELETE FROM t WHERE key = ?", [(key,) for key in rows])
            self.db.executemany("INSERT INTO t VALUES (?, ?)", rows.items())
            for (key, value), (name, rules) in itertools.product(rows.items(), INDEXES.items()):
                for entry in extract(rules, key, value):
                    values = entry or (MISFIT,) * len(rules.fields)
                    cells = [key, len(values) - values.count(MISFIT), *map(to_sql, values)]
                    self.db.execute(f"INSERT INTO {name} VALUES ({', '.join('?' * len(cells))})", cells)

    def delete_range(self, start, end):
        with self.db:
            self.db.execute("DELETE FROM t WHERE key >= ? AND key < ?", (start, end))

    def scan(self, name, query, limit=0, offset=0):
        fixed = len(query.values)
        terms = []
        parameters = []
        for at, choices in enumerate(map(choices_of, query.values)):
            terms.append(f"(FALSE{f' OR f{at} IS ?' * len(choices)})")
            parameters += choices
        bounds = {f"f{fixed} >= ?": query.start, f"f{fixed} < ?": query.end}
        if query.prefix is not None:
            bounds = {f"f{fixed} >= ?": query.prefix, f"f{fixed} < ?": query.prefix + "\U0010ffff"}
        bounds = {term: value for term, value in bounds.items() if value is not None}
        where = " AND ".join([f"fitting >= {max(fixed, 1)}", *terms, *bounds])
        order = [term for at, column in enumerate(self._columns[name]) for term in (f"fitting > {at}", column)]
        order = [*order[2 * fixed :], "key"]
        order_by = ", ".join(term + " DESC" * query.reverse for term in order)
        sql = f"SELECT key, value FROM {name} JOIN t USING (key) WHERE {where} GROUP BY {', '.join(order)}"
        sql += f" ORDER BY {order_by} LIMIT {limit or -1} OFFSET {offset}"
        return self.db.execute(sql, [*map(to_sql, (*parameters, *bounds.values()))]).fetchall()

    def scan_keys(self, reverse, limit, offset):
        sql = f"SELECT key FROM t ORDER BY key {'DESC' * reverse} LIMIT {limit} OFFSET {offset}"
        return [key for (key,) in self.db.execute(sql)]

    def invalid(self, name):
        sql = f"SELECT key, value FROM {name} JOIN t USING (key) WHERE fitting = 0 ORDER BY key"
        return self.db.execute(sql).fetchall()


def draw_value(random, code):
    return json.dumps(draw_document(random) | {"code": code}).encode()


async def write_both(table, reference, random):
    """Returns what happened."""
    if random.random() < 0.1:
        start = random.choice(KEYS)
        end = start[:-1] + bytes([start[-1] + random.randint(1, 4)])
        reference.delete_range(start, end)
        count = random.random() < 0.5
        try:
            await table.delete_range(start=start, end=end, count=count)
        except OutcomeUnknownError:
            assert not count, "only an uncounted deletion has no request id, and leaves the retry to its caller"
            await table.delete_range(start=start, end=end, count=False)
        return "deletes"
    keys = random.sample(KEYS, random.choice((1, 1, 5)))
    rows = {key: draw_value(random, random.choice((None, random.randrange(12)))) for key in keys}
    write = table.put_many(rows) if len(keys) > 1 else table.put(keys[0], rows[keys[0]])
    try:
        reference.put_many(rows)
    except sqlite3.IntegrityError:
        with pytest.raises(DuplicateError):
            await write
        return "duplicates"
    await write
    return "writes"


async def query_both(table, reference, random):
    """Returns counts of what was compared."""
    name = random.choice(list(INDEXES))
    rows = [(random.choice(KEYS), draw_value(random, code)) for code in range(12)]
    samples = [values for row in rows for values in complete(extract(INDEXES[name], *row))]
    query = draw_query(random, samples)
    query = query._replace(values=draw_any_of(random, query.values, samples))
    total = len(reference.scan(name, query))
    offset = random.choice((0, random.randint(0, total + 1)))
    count_limit = random.randint(1, 2 * total + 1)
    values, bounds = query.arguments(INDEXES[name].fields)
    limit = random.choice((0, 9))
    index = table.index(name)
    page_size = random.choice((0, 1 + total // 4))
    scan = index.scan(*values, **bounds, reverse=query.reverse, limit=limit or None, offset=offset, page_size=page_size)
    rows = [(entry.key, entry.value) async for entry in scan]
    assert rows == reference.scan(name, query, limit, offset), (name, query, offset)
    assert await index.count(*values, **bounds) == total, (name, query)
    assert await index.count(*values, **bounds, limit=count_limit) == min(total, count_limit), (name, query)
    paging = {"reverse": query.reverse, "limit": 3, "offset": offset}
    assert [entry.key async for entry in table.scan(**paging)] == reference.scan_keys(**paging), paging
    assert [(entry.key, entry.value) async for entry in index.invalid()] == reference.invalid(name)
    has_any_of = any(isinstance(value, AnyOf) for value in values)
    return {"queries": 1, "rows": len(rows), "with AnyOf": int(has_any_of), "with an offset": int(offset > 0)}


async def leader_of(cluster, table, random):
    async def leader():
        return random.choice((await cluster.admin("GET", f"/admin/tables/{table}"))[1]["shards"])["leader"]

    return await until(leader, f"{table} has a leader")


async def reshard_and_kill(cluster, random, counts):
    """A leader dies during each change. There are at least two splits and a merge."""
    end_s = time.monotonic() + SECONDS
    for shards in itertools.cycle((2, 4, 1)):

        async def accepted(shards=shards):
            answer = await cluster.admin("POST", "/admin/tables/rows/shards", {"num_shards": shards})
            return answer[0] == 200 and answer

        victim = await leader_of(cluster, "rows", random)
        answer = await until(accepted, f"the table changes to {shards} shards")
        await asyncio.sleep(random.uniform(0, 0.6))
        cluster.kill(victim)
        await asyncio.sleep(random.uniform(0, 2))
        await cluster.command("start", victim)
        assert (await operation_ends(cluster, answer))["status"] == "DONE"
        counts.update(["kills", "merges" if shards == 1 else "splits"])
        await asyncio.sleep(1)
        if counts["merges"] and time.monotonic() > end_s:
            return


async def test_queries_match_sqlite_through_kills_and_splits(tmp_path):
    random, counts, reference = Random(SEED), Counter(), SqliteRows()
    with closing(reference.db):
        async with (
            running(tmp_path, coordinators=1, shards=1, gateways=1, settings=SETTINGS) as cluster,
            AsyncClient(cluster.gateway_address(), timeout_ms=TIMEOUT_MS) as client,
        ):
            await client.create_table("rows", tags=True)
            table, rows = client.table("rows"), {key: draw_value(random, int(key[-1:])) for key in KEYS}
            reference.put_many(rows)
            await table.put_many(rows)
            for name, rules in INDEXES.items():
                is_unique = name == UNIQUE
                await table.create_index(name, list(rules.fields), unique=is_unique, strict=is_unique)
            async with asyncio.TaskGroup() as tasks:
                faults = tasks.create_task(reshard_and_kill(cluster, Random(SEED), counts))
                while not faults.done():
                    counts[await write_both(table, reference, random)] += 1
                    counts.update(await query_both(table, reference, random))
            await check_agrees(cluster)
    print("equal to SQLite:", ", ".join(f"{number} {what}" for what, number in sorted(counts.items())))
    assert counts["rows"] and counts["duplicates"] and counts["deletes"]
    assert counts["with AnyOf"] and counts["with an offset"]


async def register(client, user, email, delay_s):
    await asyncio.sleep(delay_s)
    try:
        await client.table("users", dict).put(user, {"email": email})
    except DuplicateError:
        return None
    return user.encode()


async def test_one_of_thirty_registrations_succeeds_through_failover(tmp_path):
    random, winners = Random(SEED), []
    async with running(tmp_path, coordinators=1, shards=1, settings=SETTINGS) as cluster, AsyncExitStack() as stack:
        addresses = [cluster.gateway_address(1 + number % 2) for number in range(CLIENTS)]
        clients = [await stack.enter_async_context(AsyncClient(one, timeout_ms=TIMEOUT_MS)) for one in addresses]
        await clients[0].create_table("users")
        users = clients[0].table("users", dict)
        index = await users.create_index("email", [IndexField("email", str)], unique=True)
        await asyncio.gather(*(client.ping() for client in clients))
        end_s = time.monotonic() + SECONDS / 4
        while len(winners) < 3 or time.monotonic() < end_s:
            email, victim = f"ann{len(winners)}@example.com", await leader_of(cluster, "users", random)
            # The leader dies while the first puts are in flight, and before the last ones are sent.
            calls = (register(client, f"{len(winners)}/{n}", email, n // 10 * 0.01) for n, client in enumerate(clients))
            outcomes = asyncio.gather(*calls)
            await asyncio.sleep(random.uniform(0, 0.008))
            cluster.kill(victim)
            (winner,) = filter(None, await outcomes)
            assert (await index.get(email)).key == winner
            winners.append(winner)
            await cluster.command("start", victim)
            await check_agrees(cluster)
        assert [entry.key async for entry in users.scan()] == sorted(winners)
    print(f"{len(winners)} failovers, each with one registration of {CLIENTS}")
