"""Sizes and rates of a whole cluster, in the admin API, the command line, the console and metrics."""

from __future__ import annotations

import asyncio
import json
import os

import pytest
from click.testing import CliRunner
from flotta import AsyncClient, PreconditionFailedError

from tests.harness.client.built_command_line import command_line
from tests.harness.cluster.whole_cluster import KEY, running
from tests.harness.waiting import until

SAME_SITE = {"sec-fetch-site": "same-origin"}
ROWS = {b"order:%d" % number: bytes(number % 9) for number in range(300)}
BYTES = sum(len(key + value) for key, value in ROWS.items())


async def flotta(cluster, *words):
    hidden = dict.fromkeys(name for name in os.environ if name.startswith(("FLOTTA_", "KVDB_")))
    variables = {**hidden, "FLOTTA_CONFIG": str(cluster.folder / "config.toml")}
    result = await asyncio.to_thread(CliRunner(env=variables).invoke, command_line(), words, catch_exceptions=False)
    assert result.exit_code == 0, result.stderr
    return result


async def test_sizes_are_shown_everywhere_and_track_splits_and_merges(tmp_path):
    async with running(tmp_path, nodes=1, backup_dir=None, of_nodes={"report_ms": 250}, dead_after_ms=8_000) as cluster:
        web, gateway = cluster.web, ("--gateway", f"127.0.0.1:{cluster.gateway.port}")
        (tmp_path / "config.toml").touch()
        await cluster.create(1, 1)
        await flotta(cluster, "table", "create", "orders", "--replicas", "1", *gateway)
        orders = cluster.client.table("orders")
        await orders.put_many(ROWS)

        async def sizes():
            return (await web.get("/admin/sizes", params={"table": "orders"})).json()

        async def counted(shards):
            answer = await sizes()
            table = answer["tables"]["orders"]
            found = table["rows"], table["bytes"], table["partial"], len(answer["shards"])
            return found == (len(ROWS), BYTES, False, shards)

        async def busy():
            await orders.put(b"order:0", b"")
            await orders.get(b"order:0")
            table = (await sizes())["tables"]["orders"]
            return table["reads_per_second"] and table["writes_per_second"]

        await until(lambda: counted(1))
        await until(busy)
        node = (await sizes())["nodes"]["node-1"]
        assert 0 < node["disk_free_bytes"] <= node["disk_bytes"] and 0 < node["busy"] <= 1
        assert (await web.get("/admin/sizes", params={"table": "missing"})).status_code == 404

        listed = json.loads((await flotta(cluster, "table", "list", "--json", *gateway)).stdout)
        assert {one["name"]: one["size"]["rows"] for one in listed} == {"default": 0, "orders": 300}

        async def estimated():
            tables = (await web.get("/admin/sizes")).json()["tables"]
            return [tables[name]["reclaimable_bytes"] for name in ("default", "orders")] == [0, None]

        await until(estimated)
        assert "300  3.7 KiB" in (await flotta(cluster, "table", "list", *gateway)).stdout
        assert "300  3.7 KiB" in (await flotta(cluster, "table", "show", "orders", *gateway)).stdout
        assert "300  3.7 KiB" in (await flotta(cluster, "shards", "-c", cluster.coordinator, *gateway)).stdout
        alone = await flotta(cluster, "shards", "-c", cluster.coordinator, "--json")
        assert [one["size"]["rows"] for one in json.loads(alone.stdout)] == [None, None]
        assert "sizes are unknown: specify a gateway" in alone.stderr

        await web.post("/console/sign-in", data={"secret": KEY}, headers=SAME_SITE)
        for page in ("tables", "table?name=orders"):

            async def is_shown(page=page):
                return '>300</td><td class="number">3.7 KiB<' in (await web.get(f"/console/{page}")).text

            await until(is_shown)
        assert b'flotta_coordinator_table_rows{table="orders"} 300.0' in await cluster.leader.metrics.scraped()

        for shards in (2, 1):
            await cluster.ended(await cluster.order("/admin/tables/orders/shards", num_shards=shards))
            await until(lambda shards=shards: counted(shards))


async def test_options_can_be_set_by_cli_api_and_console(tmp_path):
    async with running(tmp_path, nodes=1, backup_dir=None) as cluster:
        web, gateway = cluster.web, ("--gateway", f"127.0.0.1:{cluster.gateway.port}")
        (tmp_path / "config.toml").touch()
        await cluster.create(1, 1)
        await web.post("/console/sign-in", data={"secret": KEY}, headers=SAME_SITE)

        async def grows(name):
            return (await web.get(f"/admin/tables/{name}")).json()["grow"]

        await flotta(cluster, "table", "create", "a", "--grow", *gateway)
        await web.post("/admin/tables", json={"name": "b", "grow": True})
        await web.post("/console/create-table", data={"name": "c", "shards": "1", "grow": "on"}, headers=SAME_SITE)
        assert [await grows(name) for name in "abc"] == [True] * 3
        await flotta(cluster, "table", "set", "a", "--no-grow", *gateway)
        await web.patch("/admin/tables/b", json={"grow": False})
        await web.patch("/admin/tables/c", json={"default_ttl_ms": 90 * 86_400_000})
        await web.post("/console/table-options", data={"name": "c", "was_grow": "on"}, headers=SAME_SITE)
        assert [await grows(name) for name in "abc"] == [False] * 3
        for page in ("tables", "table?name=c"):
            assert "default TTL 90d" in (await web.get(f"/console/{page}")).text
        await flotta(cluster, "table", "set", "a", "--grow", *gateway)
        assert await grows("a")

        async with AsyncClient(gateway[1]) as client:
            zone = (await web.get("/admin/nodes")).json()[0]["zone"]

            async def options():
                return [(table.leader_zone, table.grow) for table in await client.tables() if table.name in "xyz"]

            await flotta(cluster, "table", "create", "x", "--leader-zone", zone, *gateway)
            created = await web.post("/admin/tables", json={"name": "y", "leader_zone": zone})
            assert created.json()["leader_zone"] == zone
            assert (await client.create_table("z", tags=True, grow=True, leader_zone=zone, exist_ok=True)).tags
            await client.set_table_options("x", read_only=True)
            assert await options() == [(zone, False), (zone, False), (zone, True)]
            assert f"leader zone {zone}" in (await flotta(cluster, "table", "show", "x", *gateway)).stdout
            with pytest.raises(PreconditionFailedError, match="no storage node is in zone"):
                await client.set_table_options("x", leader_zone="misspelled")
            await flotta(cluster, "table", "set", "x", "--no-leader-zone", *gateway)
            await web.patch("/admin/tables/y", json={"leader_zone": "", "grow": True})
            await client.set_table_options("z", leader_zone="")
            assert await options() == [("", False), ("", True), ("", True)]


async def test_size_of_a_node_is_unknown_until_it_reports(cluster, web):
    await web.post("/admin/nodes", json={"node_id": "node-1", "address": "node-1:1"})
    answer = await web.get("/admin/sizes")
    assert (answer.status_code, answer.json()["nodes"]) == (200, {"node-1": None})
