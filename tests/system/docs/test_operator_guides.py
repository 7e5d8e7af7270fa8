"""The commands of the operators' guides do what the guides say."""

from __future__ import annotations

import json
import re
import shutil
import ssl
import textwrap
import time
from contextlib import asynccontextmanager

import pytest

from tests.harness.cluster.process_cluster import QUICK_PLANS, running, until
from tests.harness.docs.guides import GUIDES, Reader
from tests.harness.network.certificates import Authority

pytestmark = [pytest.mark.system, pytest.mark.timeout(400)]
SETTINGS = {
    **QUICK_PLANS,
    "ZONES": "east",
    "FLOTTA_COORDINATOR_SETTLE_MS": "500",
    "FLOTTA_COORDINATOR_DEAD_AFTER_MS": "5000",
    "FLOTTA_COORDINATOR_RECOVER_AFTER_MS": "1000",
}
ORDER = "flotta get web:1 --table orders"


@asynccontextmanager
async def cluster_with_an_order(folder, *, nodes=1, coordinators=1, settings=SETTINGS):
    sizes = {"nodes": nodes, "coordinators": coordinators, "shards": 1, "gateways": 1}
    async with running(folder, settings=settings, **sizes) as cluster:
        reader = Reader(cluster)
        await reader.run(f"flotta table create orders --replicas {nodes}; flotta put web:1 paid --table orders")
        yield reader


async def node_ids(reader):
    return [node["node_id"] for node in json.loads(await reader.run("flotta nodes --json"))]


async def test_guides_to_daily_work_and_access(tmp_path):
    async with cluster_with_an_order(tmp_path) as reader:
        await reader.run("flotta table create old-logs --replicas 1; flotta queue put mail hello")
        await reader.wait_for("flotta status && curl --fail http://db1:18001/readyz")
        assert "flotta_ready 1" in await reader.follow("operate/monitoring")
        assert "HEALTHY" in await reader.follow("troubleshoot/troubleshooting", {"journalctl": None})
        assert "orders" in await reader.follow("troubleshoot/slow-requests")
        assert "mail" in await reader.follow("troubleshoot/stalled-queue")
        assert f":{reader.cluster.admin_port}/" in await reader.follow("operate/open-console")
        await reader.follow("troubleshoot/check-replicas")
        await reader.follow("troubleshoot/free-disk-space")
        await reader.follow("deploy/use-zones")
        await reader.follow("operate/reshard")
        await reader.follow("operate/export-table")
        assert await reader.run(f"{ORDER}-copy") == "paid\n"
        await reader.follow("operate/manage-tables")

        await reader.follow("secure/require-tokens")
        await reader.wait_for(f"! {ORDER}")
        await reader.follow("secure/throttle-client")
        assert await reader.run(f"FLOTTA_TOKEN_FILE=billing-token {ORDER}") == "paid\n"
        await reader.follow("secure/rotate-token")
        await reader.wait_for(f"! FLOTTA_TOKEN_FILE=billing-token {ORDER}")

        # test_admin_key_change.py covers how the service reads these files.
        key = reader.etc / "admin-key"
        key.chmod(0o640)
        old_key = key.read_text()
        await reader.follow("secure/rotate-admin-key")
        assert key.read_text() != old_key
        assert key.stat().st_mode & 0o777 == 0o640


async def undo_a_bad_deployment(reader):
    guide = "back-up/point-in-time-restore"
    await reader.run("flotta put web:2 sent --table orders")
    reader.replacements["2026-12-24 09:30:05"] = str(time.time_ns() // 1_000_000)
    for change in ("put web:1 lost", "del web:2", "put web:3 bogus"):
        await reader.run(f"flotta {change} --table orders")
    stopped_ms = time.time_ns() // 1_000_000 + 1
    reader.replacements["2026-12-24 09:42:00"] = str(stopped_ms)
    await reader.wait_for(f"flotta archive --tables --at {stopped_ms}")
    await reader.run("flotta put web:4 new --table orders; flotta credential revoke anonymous --all-tables")
    await reader.wait_for(f"! {ORDER}")
    output = await reader.follow(guide)
    documented = re.findall(r"(?ms)```text\n(.*?)^ *```", (GUIDES / f"{guide}.md").read_text("utf-8"))
    assert [textwrap.dedent(block) in output for block in documented] == [True, True], output
    await reader.run("flotta credential grant anonymous admin --all-tables")
    await reader.wait_for(ORDER)
    assert await reader.run("flotta scan --table orders") == "web:1\tpaid\nweb:2\tsent\nweb:4\tnew\n"


async def test_guides_to_backups(tmp_path):
    settings = {**SETTINGS, "FLOTTA_ADMIN_ARCHIVE": "archive"}
    async with cluster_with_an_order(tmp_path / "old", settings=settings) as old:
        await old.follow("back-up/back-up")
        await old.run("flotta archive --full-backup --wait")
        await old.follow("back-up/continuous-backup")
        await undo_a_bad_deployment(old)
        await old.run("flotta credential create billing; flotta archive --full-backup --wait")
        await old.wait_for(f"flotta archive --tables --at {time.time_ns() // 1_000_000}")

    for guide in ("back-up/restore", "recover/rebuild-cluster"):
        async with running(tmp_path / guide, nodes=1, coordinators=1, shards=1, gateways=1) as cluster:
            new = Reader(cluster)
            shutil.copytree(old.backups, new.backups, dirs_exist_ok=True)
            await new.follow(guide)
            assert await new.run(ORDER) == "paid\n"


async def test_guide_to_certificates(tmp_path):
    authority = Authority(tmp_path / "ca", days=365)
    old = authority.sign("old")
    new = authority.sign("new", ends=365)
    tls = authority.files(old)
    async with running(tmp_path, nodes=1, coordinators=1, shards=1, gateways=1, tls=tls) as cluster:
        reader = Reader(cluster)
        for name, file in {"ca.pem": authority.cert, "cert.pem": old.cert, "key.pem": old.key}.items():
            (reader.etc / name).symlink_to(file)
        reader.replacements |= {"new-cert.pem": str(new.cert), "new-key.pem": str(new.key)}
        await reader.wait_for("flotta status")
        await reader.follow("secure/rotate-certificates")

        async def serves_the_new_one():
            return ssl.get_server_certificate(("127.0.0.1", cluster.gateway_port), timeout=10) == new.cert.read_text()

        await until(serves_the_new_one, "the gateway presents the new certificate")


async def test_guides_to_nodes(tmp_path):
    async with cluster_with_an_order(tmp_path, nodes=3) as reader:
        cluster = reader.cluster

        async def restart():
            await cluster.command("stop", "node-1")
            await cluster.command("start", "node-1")
            await reader.wait_for("flotta status")

        await reader.follow("operate/restart-node", {"systemctl": restart})
        await reader.follow("operate/upgrade", {"systemctl": restart})
        await reader.run("flotta backup monday --wait")

        await reader.follow("operate/add-node", {"flotta-storage": cluster.add_node, "flotta-gateway": None})
        await reader.wait_for("flotta shards --node node-4 | grep STABLE")
        await reader.run("flotta rebalance --wait")
        replicas = (await cluster.shards())["shard-0"]["replicas"]
        (free,) = set(await node_ids(reader)) - set(replicas)
        reader.replacements["transfer shard-0 node-4"] = f"transfer shard-0 {free}"
        reader.replacements["move shard-0 node-1 node-4"] = f"move shard-0 {replicas[0]} {free}"
        await reader.follow("operate/rebalance")
        await reader.follow("operate/remove-node", {"systemctl": lambda: cluster.command("stop", "node-4")})
        cluster.kill("node-3")
        await reader.follow("recover/replace-node", {"flotta-storage": cluster.add_node})
        assert await node_ids(reader) == ["node-1", "node-2", "node-5"]

        await reader.run("flotta put greeting hello")
        await reader.wait_for("flotta check")
        cluster.kill("node-2", "node-5")
        reader.replacements["node-3"] = "node-5"
        await reader.wait_for("flotta recover shard-0 --dry-run")
        await reader.follow("recover/restore-lost-table")
        await reader.follow("recover/recover-shard")
        assert await reader.run(f"flotta get greeting; {ORDER}") == "hello\npaid\n"


async def test_guides_to_coordinators(tmp_path):
    async with cluster_with_an_order(tmp_path, coordinators=3) as reader:
        cluster = reader.cluster

        async def start_empty():
            shutil.rmtree(tmp_path / "data/coordinator-3")
            await cluster.command("start", "coordinator-3")

        async def all_vote():
            report = json.loads(await reader.run("flotta recover coordinators --json || true"))
            return len(report["voters"]) == 3

        cluster.kill("coordinator-3")
        await reader.wait_for("flotta recover coordinators --replace coordinator-3")
        await reader.follow("recover/replace-coordinator", {"systemctl": start_empty})
        await until(all_vote, "the new coordinator votes")
        cluster.kill("coordinator-2", "coordinator-3")
        await reader.wait_for("flotta recover coordinators --gone coordinator-2 --gone coordinator-3")
        assert "done:" in await reader.follow("recover/recover-coordinators")
        await reader.wait_for("flotta ops")
        assert "RUNNING" in await reader.follow("operate/replication-factor")
