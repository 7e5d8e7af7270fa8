"""The operators' guides work as written, from empty machines on, with TLS and required tokens.

The clusters have their default timeouts. While one waits for a timeout, the tests follow other guides.
"""

from __future__ import annotations

import json
import ssl
import time

import flotta
import pytest

from tests.harness.docs.guides import settings, steps
from tests.harness.docs.machines import network
from tests.harness.waiting import wait_until
from tests.system.docs.installation import ORDER, Installation, require_tokens, share_operator_token

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]
BACKUPS = "/var/lib/flotta/backups"
KEEP_HISTORY, START_ARCHIVE, CHECK_ARCHIVE = steps("back-up/continuous-backup")


def node_ids(machine):
    return [node["node_id"] for node in json.loads(machine.run("flotta nodes --json"))]


def now_ms():
    return time.time_ns() // 1_000_000


def start_archive(machine):
    machine.do(START_ARCHIVE)
    machine.wait_for("flotta ops")  # the step restarts the admin service


def test_guides_to_running_a_cluster(tmp_path):
    with network(tmp_path) as machines:
        site = Installation(machines)
        db1, db2, db3 = three = site.install_three()
        site.start_with_systemd(three)
        start_archive(db1)
        db4 = add_node(site, db1)
        find_shards, move, rebalance = steps("operate/rebalance")
        db1.do(find_shards, move.replace("shard-0", movable_shard(db1)))
        require_tokens(db1, db2, db3)
        manage_tables(db1)
        troubleshoot(db1)
        rotate_secrets(site, db1, db2)
        db1.do(rebalance)
        remove_node(db1, db4)
        db1.follow("operate/restart-node")
        db1.follow("operate/upgrade")
        replace_machine(site, db1, db2)


def add_node(site, member):
    db4 = site.install("db4", member)
    of_node, of_gateway = settings("operate/add-node")
    db4.edit("/etc/flotta/storage.toml", of_node)
    db4.edit("/etc/flotta/gateway.toml", of_gateway)
    db4.follow("operate/add-node")
    return db4


def manage_tables(machine):
    list_zones, prefer_zone = steps("deploy/use-zones")
    machine.do(list_zones, prefer_zone.replace("east", "rack-1"))
    machine.follow("operate/export-table")
    assert machine.run(f"{ORDER}-copy") == "paid\n"
    _, tables_left = machine.follow("operate/manage-tables").split("orders-copy is dropped\n")
    assert "orders " in tables_left and "orders-copy" not in tables_left
    machine.follow("operate/reshard")
    machine.run("flotta table create old-logs --replicas 1")
    change, *rest = steps("operate/replication-factor")
    assert "every shard of old-logs has 3 replicas" in machine.do(change.replace("orders", "old-logs"), *rest)


def troubleshoot(machine):
    token = machine.path("billing-token").read_text().strip()
    tls = flotta.TlsFiles(ca_file=machine.path("/etc/flotta/ca.pem"))
    with (
        flotta.Client(machine.actual("db1:7000"), token=token, tls=tls, timeout_ms=30_000) as client,
        client.queue("mail").consume() as consumer,
    ):
        consumer.bury(consumer.take(), error="no such address")
    assert "mail" in machine.follow("troubleshoot/stalled-queue")
    assert "HEALTHY" in machine.follow("troubleshoot/troubleshooting")
    assert "orders" in machine.follow("troubleshoot/slow-requests")
    assert "https://db1:8089/" in machine.follow("operate/open-console")
    machine.follow("operate/monitoring")
    machine.follow("troubleshoot/check-replicas")
    machine.follow("troubleshoot/free-disk-space")


def rotate_secrets(site, db1, db2):
    db1.follow("secure/throttle-client")
    assert db1.run(f"FLOTTA_TOKEN_FILE=billing-token {ORDER}") == "paid\n"
    db1.follow("secure/rotate-token")
    db1.wait_for(f"! FLOTTA_TOKEN_FILE=billing-token {ORDER}")

    generate, revoke, check = steps("secure/rotate-admin-key")
    db1.copy("/etc/flotta/admin-key", db1, "old-key")
    db1.do(generate)
    db1.copy("/etc/flotta/admin-key-new", db2)
    db2.do(revoke)
    db1.do(revoke, check)
    db1.wait_for("! flotta ops --admin-key-file old-key")
    assert db1.path("/etc/flotta/admin-key").stat().st_mode & 0o777 == 0o640

    site.issue_certificate(db1)
    renewed = db1.path("flotta-tls/cert.pem").read_text()
    db1.follow("secure/rotate-certificates")
    host, port = db1.actual("db1:7000").split(":")
    wait_until(lambda: ssl.get_server_certificate((host, int(port)), timeout=10) == renewed, max_pause_s=1)
    assert db1.path("/etc/flotta/key.pem").stat().st_mode & 0o777 == 0o640


def movable_shard(machine):
    shards = json.loads(machine.run("flotta shards --json"))
    return next(one["shard_id"] for one in shards if "node-1" in one["replicas"] and "node-4" not in one["replicas"])


def remove_node(operator, db4):
    *drain, stop, check = steps("operate/remove-node")
    operator.do(*drain)
    db4.do(stop)
    operator.do(check)
    assert node_ids(operator) == ["node-1", "node-2", "node-3"]


def replace_machine(site, db1, db2):
    """The machine with the command line's admin service and the archive is lost."""
    use_other_admin, start, *remove, check = steps("recover/replace-node")
    preview, replace, start_coordinator, check_coordinator = steps("recover/replace-coordinator")
    db1.destroy()
    db2.do(use_other_admin)
    new = site.install("db1", db2)
    new.edit("/etc/flotta/storage.toml", *settings("recover/replace-node"))
    new.do(start)
    db2.do(*remove, START_ARCHIVE, CHECK_ARCHIVE, preview, replace)
    new.do(start_coordinator)
    db2.do(check_coordinator, check)
    assert node_ids(db2) == ["node-2", "node-3", "node-5"]
    assert db2.run(ORDER) == "paid\n"


def test_guides_to_backups_and_disasters(tmp_path):
    with network(tmp_path / "first") as machines:
        site = Installation(machines)
        db1, db2, db3 = three = site.install_three()
        for machine in three:
            machine.do(KEEP_HISTORY)
        site.start_with_systemd(three)
        start_archive(db1)
        require_tokens(db1, db2)
        db1.run("flotta put greeting hello")
        db1.follow("back-up/back-up")
        db1.do(CHECK_ARCHIVE)
        db1.wait_for(f"flotta archive --tables --at {now_ms()}")
        db1.copy(BACKUPS, site.workstation, "off-site")

        db2.destroy()
        db3.destroy()
        recover_coordinators(site, db1)
        # The lost nodes must be DEAD for a minute.
        with network(tmp_path / "restored") as others:
            restore_backup(Installation(others), site.workstation)
        with network(tmp_path / "rebuilt") as others:
            undo_a_bad_deployment(rebuild_cluster(Installation(others), site.workstation, db1))
        db1.follow("recover/restore-lost-table")
        db1.follow("recover/recover-shard")
        assert db1.run(f"flotta get greeting; {ORDER}") == "hello\npaid\n"


def recover_coordinators(site, survivor):
    preview, recover, start, check = steps("recover/recover-coordinators")
    assert "done:" in survivor.do(preview, recover)
    for name in ("db2", "db3"):
        site.install_member(name, survivor).do(start)
    survivor.do(check)


def restore_backup(site, off_site):
    machine = site.start_by_hand()
    operator, *_, close, _review = steps("secure/require-tokens")
    machine.do(operator, close)
    off_site.copy("off-site/monday", machine, f"{BACKUPS}/monday")
    machine.follow("back-up/restore")
    assert machine.run(f"{ORDER}; {ORDER}-on-monday") == "paid\npaid\n"


def rebuild_cluster(site, off_site, old):
    """Returns the first machine of the new cluster."""
    start, *restore, start_gateway, check = steps("recover/rebuild-cluster")
    first, *_ = three = site.install_three()
    for machine in three:
        machine.do(start)
    off_site.copy("off-site/archive", first, "old-archive")
    first.do(*restore)
    for machine in three:
        machine.do(start_gateway)
    share_operator_token(old, first)
    first.do(check)
    old.copy("billing-token", first)
    assert first.run(f"FLOTTA_TOKEN_FILE=billing-token {ORDER}") == "paid\n"
    return first


def undo_a_bad_deployment(machine):
    machine.run("flotta put web:2 sent --table orders")
    machine.wait_for("flotta archive --full-backup --wait")
    deployed_ms = now_ms()
    for change in ("put web:1 lost", "del web:2", "put web:3 bogus"):
        machine.run(f"flotta {change} --table orders")
    stopped_ms = now_ms() + 1
    machine.wait_for(f"flotta archive --tables --at {stopped_ms}")
    machine.run("flotta put web:4 new --table orders")
    restore, *undo = steps("back-up/point-in-time-restore")
    restore = restore.replace("2026-12-24 09:30:05", str(deployed_ms)).replace("2026-12-24 09:42:00", str(stopped_ms))
    machine.do(restore.replace("restore archive", "restore archive-2"), *undo)
    assert machine.run("flotta scan --table orders --prefix web:") == "web:1\tpaid\nweb:2\tsent\nweb:4\tnew\n"
