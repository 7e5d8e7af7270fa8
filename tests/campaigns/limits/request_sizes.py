"""Limits of requests, transactions, functions and watches."""

import json
import os
import time
from contextlib import AsyncExitStack
from datetime import timedelta

import grpc
from flotta import (
    AnyOf,
    CompactedError,
    FlottaError,
    IndexField,
    PayloadTooLargeError,
    PreconditionFailedError,
    Put,
    RateLimitedError,
)
from flotta_proto.flotta.kv_pb2 import ScanRequest
from flotta_proto.flotta.kv_pb2_grpc import KvStub
from flotta_proto.kvdb import gateway_pb2 as kvdb
from flotta_storage.core.rows import HEADER_BYTES

from tests.campaigns.limits.limit_checks import MIB, Layout, check, for_each, make_rows, read_all, refused
from tests.harness.cluster.process_cluster import Client

ENCODING_BYTES = 5  # at most, of a large `bytes` result


@check("key")
async def key(target, shortest, longest):
    table = await target.new_table()
    for size in (shortest, longest):
        await table.put(b"k" * size, b"v")
    with refused("Key cannot be empty"):
        await table.put(b"k" * (shortest - 1), b"v")
    with refused(longest):
        await table.put(b"k" * (longest + 1), b"v")
    assert list(map(len, await read_all(table))) == [shortest, longest]
    return "as stated"


@check("value")
async def value(target, size):
    table, data = await target.new_table(), os.urandom(size)
    async with table.watch() as changes:
        await table.put(b"k", data)
        assert (await anext(changes)).rows == [(b"k", data)]
    with refused(size, PayloadTooLargeError):
        await table.put(b"k", data + b"x")
    assert (await table.get(b"k")).value == data and await read_all(table) == {b"k": data}
    return "as stated: put, get, scan, watch"


@check("indexes per table")
async def indexes(target, count):
    table = await target.new_table()
    await table.put("k", "{}")
    for number in range(count):
        index = await table.create_index(f"i{number}", [IndexField(f"f{number}", int, number)])
        assert await index.count(number) == 1
    with refused(count, PreconditionFailedError):
        await table.create_index("more", ["$created"])
    return "as stated"


@check("fields per index")
async def index_fields(target, count):
    table, fields = await target.new_table(), [IndexField(f"f{number}", int, number) for number in range(count + 1)]
    index = await table.create_index("wide", fields[:count])
    await table.put("k", "{}")
    assert await index.count(*range(count)) == 1
    with refused(count):
        await table.create_index("wider", fields)
    return "as stated"


@check("indexed fields of a row")
async def indexed_bytes(target, size):
    table, text = await target.new_table(), "x" * (size - len("s:#"))
    index = await table.create_index("text", [IndexField("text", str)], unique=True)
    await table.put("k" * 1_024, f'{{"text": "{text}"}}')
    assert await index.count(text) == 1
    with refused(size):
        await table.put("k", f'{{"text": "{text}x"}}')
    return "as stated"


@check("nesting of an indexed row")
async def indexed_nesting(target, levels):
    table = await target.new_table()
    index = await table.create_index("n", [IndexField("n", int)])
    lists = "[" * (levels - 1) + "]" * (levels - 1)
    await table.put("k", f'{{"n": 1, "lists": {lists}}}')
    assert await index.count(1) == 1
    with refused("JSON"):
        await table.put("k", f'{{"n": 1, "lists": [{lists}]}}')
    return "as stated"


@check("list fields per index")
async def list_fields(target, count):
    table = await target.new_table()
    fields = [IndexField(f"f{number}", int, is_list=True) for number in range(count + 1)]
    await table.create_index("lists", fields[:count])
    with refused("several lists"):
        await table.create_index("more", fields)
    return "as stated"


@check("distinct items in a row's list field")
async def list_items(target, count):
    table = await target.new_table()
    index = await table.create_index("items", [IndexField("items", int, is_list=True)], strict=True)
    await table.put("k", json.dumps({"items": list(range(count))}))
    assert await index.count() == count
    with refused("does not fit index 'items'"):
        await table.put("k", json.dumps({"items": list(range(count + 1))}))
    return "as stated"


@check("a row's entries in one index: its key and fields, once for each item")
async def entry_bytes(target, size):
    table = await target.new_table()
    index = await table.create_index("items", [IndexField("items", int, is_list=True)], strict=True)
    key = "k" * (1_024 - len("i:c100#"))
    items = list(range(100, 100 + size // 1_024))
    await table.put(key, json.dumps({"items": items}))
    assert await index.count() == len(items)
    with refused("does not fit index 'items'"):
        await table.put(key, json.dumps({"items": [*items, 999]}))
    return "as stated"


@check("TTL")
async def ttl(target, years):
    table, year = await target.new_table(), timedelta(days=365.25)
    await table.put("k", "v", ttl_ms=years * year)
    with refused("ttl_ms"):
        await table.put("k", "v", ttl_ms=(years + 1) * year)
    entry = await table.get("k")
    assert timedelta(milliseconds=entry.expire_time_ms - entry.update_time_ms) == years * year
    return "as stated"


@check("request id, tenant, principal")
async def request_context(target, size):
    client = Client(target.cluster.gateway_address())  # the SDK sends no tenant or principal
    try:
        for field in ("request_id", "tenant_id", "principal"):
            for length, code in ((size, kvdb.Status.OK), (size + 1, kvdb.Status.INVALID_ARGUMENT)):
                reply = await client.stub.Put(kvdb.PutRequest(ctx={field: "x" * length}, key=b"k"), timeout=5)
                assert reply.status.code == code, reply
            assert field in reply.status.message and str(size) in reply.status.message, reply
    finally:
        await client.close()
    return "as stated"


@check("batch")
async def batch(target, items, size):
    table, rows = await target.new_table(), make_rows(items, size - 72 * items)
    await table.batch([Put(*row) for row in rows.items()])
    for limit, excess in ((items, make_rows(items + 1)), (size, make_rows(items, size + 1))):
        with refused(limit, FlottaError):
            await table.batch([Put(*row) for row in excess.items()])
    assert await read_all(table) == rows
    return "as stated, both at once, with 72 bytes per item left for encoding"


@check("scan page")
async def scan_page(target, count, size):
    table = await target.new_table()
    await table.put_many(make_rows(count))
    pages = [len(page.entries) async for page in table.scan(page_size=count).pages()]
    assert pages[0] == count, pages
    with refused(count):
        await anext(table.scan(page_size=count + 1).pages())
    await target.client.batch([Put(*row) for row in make_rows(1000, 2 * size).items()])
    async with grpc.aio.insecure_channel(
        target.cluster.gateway_address(), [("grpc.max_receive_message_length", -1)]
    ) as channel:
        scan = KvStub(channel).Scan  # the SDK always asks for the default number of bytes
        page = await scan(ScanRequest(prefix=b"k", limit=count, limit_bytes=size), timeout=5)
        assert 0.98 * size < sum(len(entry.key) + len(entry.value) for entry in page.entries) <= size
        status = (await scan(ScanRequest(limit_bytes=size + 1), timeout=5)).status
        assert status.code == kvdb.Status.INVALID_ARGUMENT and str(size) in status.message, status
    return "as stated, one at a time"


@check("open watches at a gateway", Layout())
async def watches(target, count):
    table, opened = await target.new_table(), {}
    async with AsyncExitStack() as stack:

        async def watch(key):
            opened[key] = await stack.enter_async_context(table.watch(key))

        rows = make_rows(count)
        await for_each(watch, rows)
        with refused(count, RateLimitedError):
            await watch(b"excess")

        async def write(key):
            await table.put(key, rows[key])
            assert (await anext(opened[key])).rows == [(key, rows[key])]

        await for_each(write, rows)
    return "as stated; each received a write to its own prefix"


@check("watch history per storage node", Layout(), gap="the history also holds overhead and other writes")
async def watch_history(target, size):
    table, count = await target.new_table(), size // MIB - 2
    async with table.watch() as changes:
        token = changes.token
    versions = [await table.put("k", os.urandom(MIB)) for _ in range(count)]
    async with table.watch(after=token) as changes:
        assert [(await anext(changes)).revision for _ in versions] == versions
    for _ in range(3):
        await table.put("k", os.urandom(MIB))
    with refused(".", CompactedError):
        async with table.watch(after=token) as changes:
            await anext(changes)
    return f"resumed after {count} MiB, but not after {count + 3}"


@check("unread messages per watch", Layout())  # the changes of other checks would crowd its own out of the history
async def unread_messages(target, size):
    table = await target.new_table()
    async with table.watch() as changes:
        versions = [await table.put("k", os.urandom(size // 4)) for _ in range(128)]
        assert [(await anext(changes)).revision for _ in versions] == versions
    return "32 times as much left unread, then all received in order"


async def transact_puts(table, rows, **options):
    async def write(txn):
        for row in rows.items():
            txn.put(*row)

    await table.transact(write, **options)


@check("conditions and steps per transaction")
async def transaction_steps(target, steps, ranges):
    table = await target.new_table()

    async def commit(range_count, rows):
        txn = table.conditional()
        for number in range(range_count):
            txn = txn.if_empty(f"range{number}:")
        for row in rows.items():
            txn = txn.put(*row)
        assert (await txn.commit()).succeeded

    rows = make_rows(steps - ranges)
    await commit(ranges, rows)
    with refused(steps):
        await commit(ranges, make_rows(steps - ranges + 1))
    with refused(ranges):
        await commit(ranges + 1, make_rows(1))
    assert await read_all(table) == rows
    rewritten = make_rows(steps // 2)

    async def rewrite(txn):
        await txn.get_many(list(rewritten))
        for row in rewritten.items():
            txn.put(*row)

    await table.transact(rewrite)
    assert await read_all(table) == rows | rewritten
    return "as stated, by conditional commit and by transact"


@check("data read by its ranges")
async def transaction_reads(target, count, size):
    table = await target.new_table()

    async def fill(total_bytes):
        rows = list(make_rows(count, total_bytes).items())
        for start in range(0, count, 500):
            await table.put_many(dict(rows[start : start + 500]))

    async def count_rows(txn):
        txn.put("count", str(len(await txn.scan("k"))))

    await fill(0)
    await table.put("k-excess", "")
    with refused(count, PreconditionFailedError):
        await table.transact(count_rows)
    await table.delete("k-excess")
    await fill(size - HEADER_BYTES * count)
    began = time.monotonic()
    await table.transact(count_rows, timeout_ms=30_000)
    seconds = time.monotonic() - began
    assert int((await table.get("count")).value) == count
    await table.put(b"k%07d" % 0, bytes(MIB))
    with refused(f"{size}|{size // MIB} MiB", PreconditionFailedError):
        await table.transact(count_rows, timeout_ms=30_000)
    return f"as stated, both at once, counting {HEADER_BYTES} bytes more per row; {seconds:.1f} s with a longer timeout"


@check("transaction size, including keys and encoding")
async def transaction_size(target, size, value_bytes):
    table, rows = await target.new_table(), make_rows(10_000, value_bytes + 8 * 10_000)
    began = time.monotonic()
    await transact_puts(table, rows, timeout_ms=60_000)
    seconds = time.monotonic() - began
    with refused(size, PayloadTooLargeError):
        await transact_puts(table, make_rows(10_000, size + 1))
    assert await read_all(table) == rows
    return f"{value_bytes // MIB} MiB of values in {len(rows):,} puts; {seconds:.1f} s with a longer timeout"


@check("rows returned by a conditional commit")
async def transaction_results(target, size, size_if_writing):
    table = await target.new_table()
    for limit, begin in ((size, table.conditional), (size_if_writing, lambda: table.conditional().put("other", ""))):
        await table.put("k", bytes(limit - 1))
        assert len((await begin().get("k").commit()).results[-1].value) == limit - 1
        await table.put("k", bytes(limit))
        with refused(f"{limit // MIB} MiB", PreconditionFailedError):
            await begin().get("k").commit()
    return "as stated"


@check("transaction across shards")
async def cross_shard(target, shards, steps, size):
    table, rows = await target.new_table(shards), make_rows(steps, size - 12 * steps)
    await transact_puts(table, rows)
    with refused(steps):
        await transact_puts(table, make_rows(steps + 1))
    with refused(size, PayloadTooLargeError):
        await transact_puts(table, make_rows(steps, size + 1))
    with refused(shards):
        await transact_puts(await target.new_table(shards + 1), make_rows(steps))
    assert await read_all(table) == rows
    assert len({entry.shard_id for entry in await table.get_many(list(rows))}) == shards
    return "as stated, all at once, with 12 bytes per put left for encoding"


@check("index queries per transaction")
async def transaction_queries(target, queries, row_count):
    table = await target.new_table(2)
    await table.create_index("by_number", [IndexField("number", int)])
    for start in range(0, row_count, 1_000):
        await table.put_many({f"k{at}": json.dumps({"number": at % queries}) for at in range(start, start + 1_000)})

    async def count_rows(txn, numbers):
        counts = [await txn.index("by_number").count(number) for number in range(numbers)]
        txn.put("count", json.dumps({"count": sum(counts)}))

    await table.transact(lambda txn: count_rows(txn, queries), timeout_ms=60_000)
    assert json.loads((await table.get("count")).value) == {"count": row_count}
    with refused(queries):
        await table.transact(lambda txn: count_rows(txn, queries + 1), timeout_ms=60_000)
    await table.put("excess", json.dumps({"number": 0}))
    with refused(row_count):
        await table.transact(lambda txn: txn.index("by_number").count(start=0), timeout_ms=60_000)
    return "as stated, both at once, with a longer timeout"


@check("distinct values in an AnyOf, or combinations if a query has several")
async def any_of(target, count):
    table = await target.new_table(2)
    index = await table.create_index("by_name", [IndexField("name", str)])
    names = [f"{number:0500}" for number in range(count + 1)]
    await table.put_many({name[-5:]: json.dumps({"name": name}) for name in names})
    keys = [entry.key.decode() async for entry in index.scan(AnyOf(names[:count]))]
    assert keys == [name[-5:] for name in names[:count]]
    assert await index.count(AnyOf(names[:count])) == count
    with refused(count):
        await index.count(AnyOf(names))
    return "as stated, with values of 500 bytes"


@check("groups of a group_by")
async def groups(target, count):
    table = await target.new_table(2)
    index = await table.create_index("by_number", [IndexField("number", int)])
    await table.put_many({str(number): json.dumps({"number": number}) for number in range(count + 1)})
    assert await index.sum("number", end=count, group_by="number") == {number: number for number in range(count)}
    with refused(count):
        await index.count(group_by="number")
    return "as stated"


@check("keys per atomic put_many")
async def put_many(target, count, count_if_absent):
    for limit, if_absent in ((count, False), (count_if_absent, True)):
        table, rows = await target.new_table(), make_rows(limit)
        with refused(limit):
            await table.put_many(make_rows(limit + 1), if_absent=if_absent)
        await table.put_many(rows, if_absent=if_absent)
        assert await read_all(table) == rows
    return "as stated"


@check("function run time", gap="scheduling needs a margin")
async def function_time(target, seconds):
    table = await target.new_table()
    await table.call("wait", 800 * seconds)
    with refused(seconds * 1000, FlottaError):
        await table.call("wait", 1500 * seconds)
    assert int((await table.get("waited")).value) == 800 * seconds
    return f"{0.8 * seconds} s; {1.5 * seconds} s is aborted"


@check("data per function call")
async def function_data(target, keys, written, returned):
    table = await target.new_table()
    await table.call("write", keys, 1)
    assert await table.call("read", keys) == keys
    await table.call("write", 1024, written // 1024 - 8)
    assert await table.call("reply", returned - ENCODING_BYTES) == bytes(returned - ENCODING_BYTES)
    for limit, *call in (
        (keys, "write", keys + 1, 1),
        (keys, "read", keys + 1),
        (written, "write", 1024, written // 1024 - 7),
        (returned, "reply", returned + 1),
    ):
        with refused(limit, FlottaError):
            await table.call(*call)
    assert sum(map(len, (await read_all(table)).values())) == written - 8 * 1024 + keys - 1024
    return "as stated, one at a time"
