"""Limits of the embedded database. The target of these checks is one of three nodes."""

import asyncio
import os
import tempfile
from contextlib import AsyncExitStack, asynccontextmanager
from functools import reduce
from pathlib import Path

from flotta_embedded import AsyncDatabase, CommandError

from scripts.free_ports import free_base_port
from tests.campaigns.limits.limit_checks import EMBEDDED, check, refused
from tests.campaigns.limits.limit_functions import registry
from tests.campaigns.limits.limits_page import numbers_in, stated_limits
from tests.campaigns.limits.request_sizes import ENCODING_BYTES


def make_peers(count):
    base = free_base_port()
    return {f"node-{number}": f"127.0.0.1:{base + number}" for number in range(count)}


@asynccontextmanager
async def open_databases(folder, peers, **options):
    async with AsyncExitStack() as stack:
        nodes = [AsyncDatabase(folder / name, node=name, peers=peers, registry=registry, **options) for name in peers]
        yield await asyncio.gather(*map(stack.enter_async_context, nodes))


async def get(database, key):
    async with database.read("linearizable") as view:
        return view.get(key)


@check("Embedded: key, value", EMBEDDED)
async def embedded_row(database):
    key, value = (os.urandom(numbers_in(stated_limits()[item])[-1]) for item in ("key", "value"))
    await database.put(key, value)
    with refused(len(key), ValueError):
        await database.put(key + b"x", b"")
    with refused(len(value), CommandError):
        await database.put(key, value + b"x")
    assert await get(database, key) == value
    return "as stated"


@check("Embedded: nodes", EMBEDDED)
async def embedded_nodes(_, count):
    peers = make_peers(count + 1)
    excess = peers.popitem()
    with tempfile.TemporaryDirectory() as folder:
        async with open_databases(Path(folder), peers) as nodes:
            for name, node in zip(peers, nodes, strict=True):
                await node.put(b"k", name.encode())
                assert [await get(reader, b"k") for reader in nodes] == [name.encode()] * count
            with refused(count, CommandError):
                await nodes[0].add_member(*excess)
    return "as stated, in one process"


@check("Embedded: writes per command", EMBEDDED)
async def embedded_writes(database, size, rows):
    await database.command("write", 1024, size // 1024 - 16)
    with refused(size >> 20, CommandError):
        await database.command("write", 1024, size // 1024 - 7)
    assert len(await get(database, b"k%07d" % 1023)) == size // 1024 - 16
    with tempfile.TemporaryDirectory() as folder:
        async with open_databases(Path(folder), make_peers(1), command_limit_ms=30_000) as (single,):
            await single.command("write", rows, 1, timeout_ms=60_000)
            with refused(rows, CommandError):
                await single.command("write", rows + 1, 2, timeout_ms=60_000)
            assert await get(single, b"k%07d" % (rows - 1)) == b"v"
    return "as stated, with 8 bytes per row left for encoding; the rows on one node, with longer time limits"


@check("Embedded: command arguments", EMBEDDED)
async def embedded_arguments(database, size):
    half = bytes(size // 2 - 64)
    await database.put_many({b"first": half, b"second": half})
    with refused(size, ValueError):
        await database.put_many({b"first": half, b"second": half + bytes(128)})
    assert await get(database, b"second") == half
    return "as stated, with 128 bytes left for keys and encoding"


@check("Embedded: command result", EMBEDDED)
async def embedded_result(database, size):
    assert await database.command("reply", size - ENCODING_BYTES) == bytes(size - ENCODING_BYTES)
    with refused(size, CommandError):
        await database.command("reply", size - ENCODING_BYTES + 1)
    return "as stated"


@check("Embedded: nesting of arguments and results", EMBEDDED, gap="the exact limit is that of msgpack")
async def embedded_nesting(database, depth):
    def nested(levels):
        return reduce(lambda inner, _: [inner], range(levels), 0)

    assert await database.command("echo", nested(depth)) == nested(depth)
    with refused(depth, ValueError):
        await database.command("echo", nested(3 * depth))
    return f"{depth} levels; {3 * depth} are refused"


@check("Embedded: command run time", EMBEDDED, gap="scheduling needs a margin")
async def embedded_time(database, seconds):
    await database.command("wait", 800 * seconds)
    with refused(seconds * 1000, CommandError):
        await database.command("wait", 1500 * seconds)
    assert int(await get(database, b"waited")) == 800 * seconds
    return f"{0.8 * seconds} s; {1.5 * seconds} s is aborted"


@check("Embedded: commands per command_many", EMBEDDED)
async def embedded_commands(database, count):
    assert await database.command_many([("write", 1, 7)] * count) == [None] * count
    with refused(count, ValueError):
        await database.command_many([("write", 1, 8)] * (count + 1))
    assert len(await get(database, b"k%07d" % 0)) == 7
    return "as stated"
