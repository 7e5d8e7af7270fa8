"""Limits of clusters."""

import asyncio
import socket
import time
from functools import partial

from flotta import AsyncClient, PermissionDeniedError, PreconditionFailedError
from flotta_cluster.requests.request_limits import MESSAGE_BYTES_MAX
from flotta_cluster.shard_map import ShardMap
from flotta_coordinator.core.commands.table_commands import CreateTable
from flotta_coordinator.wire import MapScope, StateMessages

from tests.campaigns.limits.limit_checks import Layout, check, for_each, make_rows, read_all, refused
from tests.campaigns.limits.limits_page import numbers_in, stated_limits
from tests.harness.cluster.planner_world import World
from tests.harness.cluster.process_cluster import until

(REPLICAS_PER_NODE,) = numbers_in(stated_limits()["replicas per node"])
REGISTERED = Layout()
NODES_MAX = 6  # the test cluster has no ports for more


async def post(target, path, **body):
    status, reply = await target.cluster.admin("POST", f"/admin/{path}", body)
    if status != 200:
        raise (ValueError if status < 500 else RuntimeError)(reply)
    return reply


async def write_and_read(table, count):
    """Returns the puts per second."""
    rows, began = make_rows(count), time.monotonic()
    await for_each(lambda row: table.put(*row), rows.items())
    rate = count / (time.monotonic() - began)
    assert rows.items() <= (await read_all(table)).items()
    return rate


async def put_and_get(client, name):
    await client.table(name).put("k", name)
    assert (await client.table(name).get("k")).value == name.encode()


def reserve_address(stack):
    """The coordinators connect to registered addresses, so each is a port that this process holds."""
    holder = stack.enter_context(socket.socket())
    holder.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{holder.getsockname()[1]}"


@check("replicas per node", Layout(nodes=3, shards=REPLICAS_PER_NODE, memory=f"{512 * REPLICAS_PER_NODE}KiB"))
async def replicas_per_node(target, count):
    rate = await write_and_read(target.client, 20 * count)
    digests = await target.cluster.digests()
    assert [len(replicas) for replicas in digests.values()] == [3] * count
    return f"{count} on each of 3 nodes, with 512 KiB of memory each: {rate:,.0f} puts/s"


@check("replicas per shard", gap="the cluster has 3 nodes")
async def replicas_per_shard(target, count):
    with refused(count):
        await target.client.create_table("replicated", replicas=count + 1)
    await target.client.create_table("replicated", replicas=count)
    await write_and_read(target.client.table("replicated"), 100)
    return f"{count} requested, 3 placed"


@check("table name")
async def table_name(target, length):
    with refused(length):
        await target.client.create_table("n" * (length + 1))
    await target.client.create_table("n" * length)
    await write_and_read(target.client.table("n" * length), 100)
    return "as stated"


@check("machine", REGISTERED)
async def machine(target, length):
    cluster = target.cluster
    cluster.environment["FLOTTA_STORAGE_MACHINE"] = "m" * (length + 1)
    with refused(f"machine.*{length}", RuntimeError):
        await cluster.add_node()
    cluster.environment["FLOTTA_STORAGE_MACHINE"] = "m" * length
    await cluster.command("start", "node-2")

    async def has_joined():
        return (await cluster.admin("GET", "/admin/nodes/node-2"))[1].get("status") == "ALIVE"

    await until(has_joined, "the node joins")
    return "as stated"


@check("node id, zone", REGISTERED)
async def node_names(target, length):
    node = {"node_id": "n" * length, "zone": "z" * length, "address": reserve_address(target.resources)}
    for field in ("node_id", "zone"):
        with refused(length, ValueError):
            await post(target, "nodes", **node | {field: "x" * (length + 1)})
    assert node.items() <= (await post(target, "nodes", **node)).items()
    return "as stated, in a registration"


@check("storage nodes", REGISTERED, gap="so many processes do not fit on one machine")
async def storage_nodes(target, count):
    async def register(number):
        await post(target, "nodes", node_id=f"absent-{number}", address=reserve_address(target.resources))

    _, present = await target.cluster.admin("GET", "/admin/nodes")
    await for_each(register, range(len(present), count))
    with refused(count, ValueError):
        await register(count)
    await write_and_read(await target.new_table(), 100)
    return f"{count:,} registered, {target.cluster.nodes} running"


@check("credentials", Layout())
async def credentials(target, count):
    tokens = {}

    async def create(number):
        tokens[number] = (await post(target, "credentials", name=f"user-{number:05}"))["token"]

    await target.client.create_table("private")
    await for_each(create, range(count))
    with refused(count, ValueError):
        await create(count)
    await post(target, f"credentials/user-{count - 1:05}/grants", scope="table", table="private", right="write")
    await post(target, "credentials/anonymous/grants", scope="table", table="private", right="none")
    address = target.cluster.gateway_address()
    async with AsyncClient(address, token=tokens[0]) as other, AsyncClient(address, token=tokens[count - 1]) as owner:

        async def is_closed():
            try:
                await other.table("private").get("k")
            except PermissionDeniedError:
                return True
            return False

        await until(is_closed, "the gateway applies the grants")
        await write_and_read(owner.table("private"), 100)
    return "as stated; a grant to the last one is enforced"


@check("shards per table", Layout(nodes=NODES_MAX))
async def shards_per_table(target, count):
    with refused(count):
        await target.new_table(count + 1)
    began = time.monotonic()
    await target.client.create_table("wide", shards=count, replicas=1, timeout_ms=60_000)
    seconds = time.monotonic() - began
    await write_and_read(target.client.table("wide"), count)
    return f"as stated, with one replica each on {NODES_MAX} nodes; created in {seconds:.0f} s, with a longer timeout"


@check("shards in total", gap="so many replicas need 120 nodes")
async def shards_in_total(_, count):
    await asyncio.to_thread(route_to_all_shards, count)
    return f"{count:,} with 3 replicas each in the coordinator's state and the gateway's map, without processes"


def route_to_all_shards(count):
    world = World()
    for number in range(3 * count // REPLICAS_PER_NODE):
        world.join(f"node-{number}")
    for left in range(count, 0, -4_000):
        world.do(CreateTable(f"table-{left}", min(left, 4_000), 3, ""))
    assert str(count) in world.submit(CreateTable("excess", 1, 3, "")).message
    message = StateMessages().of(world.state, MapScope.ALL)
    assert message.ByteSize() <= MESSAGE_BYTES_MAX
    routes = [route for table in ShardMap().with_state(message).others.values() for route in table.routes]
    assert [len(route.replicas) for route in routes] == [3] * count


@check("tables", Layout(nodes=3))
async def tables(target, count):
    client, names = target.client, [f"table-{number}" for number in range(1, count)]  # `default` counts, too
    await for_each(partial(client.create_table, replicas=1), names, concurrency=64)
    with refused(count, PreconditionFailedError):
        await client.create_table("excess")
    await for_each(partial(put_and_get, client), names)
    assert len(await client.tables()) == count
    await client.drop_table(names[0])
    await client.create_table("excess")
    return "as stated, with one replica each on 3 nodes; each written and read"
