"""What operators see of transactions across shards: blocked keys, unsafe recovery, and an outdated admin service."""

import asyncio
import os

import pytest
from click.testing import CliRunner
from flotta import OutcomeUnknownError, UnavailableError
from flotta_gateway.cross_shard.attempt_driver import AttemptDriver

from tests.harness.client.built_command_line import command_line
from tests.harness.cluster.whole_cluster import KEY, WholeCluster
from tests.harness.waiting import until


async def flotta(cluster, *arguments, stdin=None):
    variables = dict.fromkeys(name for name in os.environ if name.startswith("FLOTTA_")) | {
        "FLOTTA_CONFIG": "",
        "FLOTTA_DATA": str(cluster.folder),
        "FLOTTA_GATEWAY": f"127.0.0.1:{cluster.gateway.port}",
        "FLOTTA_COORDINATORS": cluster.coordinator,
        "FLOTTA_ADMIN": f"http://127.0.0.1:{cluster.admin.port}",
        "FLOTTA_ADMIN_API_KEY": KEY,
        "COLUMNS": "500",
    }
    runner = CliRunner(env=variables)
    return await asyncio.to_thread(runner.invoke, command_line(), arguments, input=stdin, catch_exceptions=False)


async def status_with(cluster, text):
    results = []

    async def shows():
        results.append(await flotta(cluster, "status"))
        return text in results[-1].stdout

    await until(shows)
    return results[-1]


async def shard_of_orders(cluster):
    shards = (await cluster.web.get("/admin/shards", params={"all_tables": "true"})).json()
    return next(shard for shard in shards if shard["shard_id"] != "shard-0")


@pytest.fixture
async def cluster(tmp_path):
    cluster = WholeCluster(tmp_path, None)
    cluster.dead_after_ms = 2_000
    cluster.of_coordinator = {"recover_after_ms": 200}
    await cluster.start(2)
    yield cluster
    await cluster.close()


async def test_status_names_blocked_keys_and_unsafe_recovery_of_the_home_unlocks_them(cluster, monkeypatch):
    async def stop_after_prepare(commit, *arguments):
        verdicts = await prepare(commit, *arguments)
        await cluster.nodes.pop(lost).stop()
        return verdicts

    async def pay(t):
        t.put("ann", "70")
        t.table("orders").put("7", "paid")

    async def is_recovered():
        results.append(await flotta(cluster, "recover", "--unsafe", "shard-0", "--wait", stdin="shard-0\n"))
        return results[-1].exit_code == 0

    prepare, results = AttemptDriver._prepare, []
    await cluster.create(1, 2)
    await cluster.client.create_table("orders", replicas=1)
    orders, part = cluster.client.table("orders"), await shard_of_orders(cluster)
    (lost,) = set(cluster.nodes) - set(part["replicas"])
    monkeypatch.setattr("flotta_storage.cross_shard.recovery.REPORT_AFTER_MS", 500)
    monkeypatch.setattr(AttemptDriver, "_prepare", stop_after_prepare)
    with pytest.raises((OutcomeUnknownError, UnavailableError)):
        await cluster.client.transact(pay, timeout_ms=2_000)

    status = await status_with(cluster, "are locked")
    assert f"keys of table orders in {part['shard_id']}, such as '7', are locked and wait for shard-0" in status.stdout
    assert status.exit_code != 0
    await orders.put("8", "other keys are served")

    await until(is_recovered)
    assert "transactions across shards may be left half done" in results[-1].output
    values = [await cluster.client.get("ann"), await orders.get("7")]
    assert [entry and entry.value for entry in values] in ([None, None], [b"70", b"paid"])


@pytest.mark.parametrize("flags", [("--lost",), ()])
async def test_a_lost_table_is_dropped_only_after_a_confirmation(cluster, monkeypatch, flags):
    async def is_lost():
        return (await cluster.web.post("/admin/tables/orders/drop-lost", json={"dry_run": True})).status_code == 200

    monkeypatch.setattr("flotta.command_line.commands.tables.is_terminal", lambda: True)
    await cluster.client.create_table("orders", replicas=1)
    (node,) = (await shard_of_orders(cluster))["replicas"]
    await cluster.nodes.pop(node).stop()
    await until(is_lost)
    assert "`flotta table drop orders --lost`" in (await flotta(cluster, "table", "drop", "orders", "--yes")).stderr
    assert (await cluster.web.post("/admin/tables/orders/drop-lost", json={})).status_code == 400
    if not flags:
        assert (await flotta(cluster, "drain", node, "--remove", "--yes")).exit_code == 0
    assert "nothing was done" in (await flotta(cluster, "table", "drop", "orders", *flags, stdin="y\ny\n")).stderr
    assert (await flotta(cluster, "table", "drop", "orders", *flags, stdin="y\norders\n")).exit_code == 0
    await cluster.client.create_table("orders", replicas=1)
