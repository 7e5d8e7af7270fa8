"""The guides to separate services work as written, from empty machines on, with TLS and required tokens.

The clusters have their default timeouts. While one waits for a timeout, the tests follow other sections.
"""

from __future__ import annotations

import json
import time

import pytest

from tests.harness.docs.guides import Step, settings, steps
from tests.harness.docs.machines import network
from tests.system.docs.installation import (
    DEPLOY,
    ORDER,
    START,
    START_ADMIN,
    Installation,
    require_tokens,
    share_operator_token,
)

pytestmark = pytest.mark.system
OPERATE = "deploy/operate-services"
KEEP_HISTORY, START_ARCHIVE = steps(f"{OPERATE}#write-an-archive")
START_COORDINATOR, ADD_COORDINATORS = steps(f"{OPERATE}#add-coordinators")


def with_own_names(section):
    """The steps of a guide to `flotta server`, whose `node-db1` is `node-1` here."""
    return [Step(*(text.replace("-db", "-") for text in (step.script, step.output))) for step in steps(section)]


def node_ids(machine):
    return [node["node_id"] for node in json.loads(machine.run("flotta nodes --json"))]


def test_services_are_deployed_and_operated(tmp_path):
    with network(tmp_path) as machines:
        site = Installation(machines)
        db1, db2, db3 = three = site.install_three()
        for machine in three:
            machine.do(KEEP_HISTORY)
        site.start_with_systemd(three)
        db1.do(START_ARCHIVE)
        db1.wait_for("flotta ops")  # the step restarts the admin service
        db4 = add_node(site, db1)
        require_tokens(db1, db2, db3)
        rotate_admin_key(db1, db2)
        remove_node(db1, db4)
        db1.follow(f"{DEPLOY}#working-with-the-units")
        db1.follow(f"{OPERATE}#upgrade")
        db1.follow(f"{OPERATE}#restart-a-process")
        db1.wait_for("flotta status")
        replace_machine(site, db1, db2)


def add_node(site, member):
    db4 = site.install("db4", member)
    share_operator_token(member, db4)  # for `flotta nodes`
    for service, section in {"storage": "add-a-node", "gateway": "add-a-gateway"}.items():
        db4.edit(f"/etc/flotta/{service}.toml", *settings(f"{OPERATE}#{section}"))
        db4.follow(f"{OPERATE}#{section}")
    return db4


def rotate_admin_key(db1, db2):
    generate, revoke, check = steps(f"{OPERATE}#rotate-the-admin-key")
    db1.copy("/etc/flotta/admin-key", db1, "old-key")
    db1.do(generate)
    db1.copy("/etc/flotta/admin-key-new", db2)
    db2.do(revoke)
    db1.do(revoke, check)
    db1.wait_for("! flotta ops --admin-key-file old-key")
    assert db1.path("/etc/flotta/admin-key").stat().st_mode & 0o777 == 0o640


def remove_node(operator, db4):
    operator.run("flotta rebalance --wait")  # so that the node has replicas
    *drain, stop = steps(f"{OPERATE}#remove-a-node")
    operator.do(*drain)
    db4.do(stop)
    operator.wait_for("flotta status")
    assert node_ids(operator) == ["node-1", "node-2", "node-3"]


def replace_machine(site, db1, db2):
    """The machine with the command line's admin service and the archive is lost."""
    use_other_admin, remove = steps(f"{OPERATE}#replace-a-failed-node")
    _, preview, replace, _, check = with_own_names(
        "recover/replace-coordinator#replace-a-coordinator-that-lost-its-data"
    )
    db1.destroy()
    db2.do(use_other_admin)
    new = site.install("db1", db2)
    new.edit("/etc/flotta/storage.toml", 'node_id = "node-5"')
    new.run("systemctl enable --now flotta-storage flotta-gateway")
    db2.wait_for("flotta nodes | grep 'node-5 .*ALIVE' && flotta nodes | grep 'node-1 .*DEAD'")
    db2.do(remove, START_ARCHIVE)
    db2.wait_for("flotta archive")
    db2.do(preview, replace)
    new.do(START_COORDINATOR)
    db2.do(check)
    assert node_ids(db2) == ["node-2", "node-3", "node-5"]
    assert db2.run(ORDER) == "paid\n"


def test_cluster_without_systemd_is_rebuilt_and_recovered(tmp_path):
    with network(tmp_path / "first") as machines:
        site = Installation(machines)
        db1, *lost = site.start_by_hand()
        require_tokens(db1)
        db1.run("flotta put greeting hello; flotta backup monday --wait")
        db1.wait_for(f"flotta archive --tables --at {time.time_ns() // 1_000_000}")
        db1.copy("/var/lib/flotta/backups/archive", db1, "old-archive")
        for machine in lost:
            machine.destroy()
        recover_coordinators(site, db1)
        with network(tmp_path / "rebuilt") as others:  # meanwhile, the lost nodes are DEAD for a minute
            rebuild_cluster(Installation(others), db1)
        db1.follow("recover/recover-shard#restore-a-table-that-lost-all-replicas-of-a-shard")
        *recover, _retire = with_own_names("recover/recover-shard#continue-from-a-surviving-replica")
        db1.do(*recover)
        assert db1.run(f"flotta get greeting; {ORDER}") == "hello\npaid\n"


def recover_coordinators(site, survivor):
    preview, recover, check = with_own_names("recover/recover-coordinators")
    assert "done:" in survivor.do(preview, recover)
    for name in ("db2", "db3"):
        site.install_member(name, survivor).do(START_COORDINATOR)
    survivor.do(check)


def rebuild_cluster(site, old):
    start, start_admin, restore, start_gateway = steps(f"{OPERATE}#rebuild-a-cluster")
    first, *_ = three = site.install_three()
    for machine in three:
        machine.do(start)
    first.do(start_admin)
    first.wait_for("test $(flotta nodes | grep -c ALIVE) = 3")
    old.copy("old-archive", first)
    first.do(restore)
    for machine in three:
        machine.do(start_gateway)
    share_operator_token(old, first)
    first.wait_for("flotta status && flotta table list | grep orders")
    old.copy("billing-token", first)
    assert first.run(f"FLOTTA_TOKEN_FILE=billing-token {ORDER}") == "paid\n"


def test_services_outlive_the_only_coordinator_in_their_settings(tmp_path):
    remove, disable = steps(f"{OPERATE}#remove-coordinators")
    with network(tmp_path) as machines:
        db1, db2, db3 = Installation(machines).install_three()
        db1.run("sed -i '/^peers.coordinator-[23]/d' /etc/flotta/coordinator.toml")
        for service in ("storage", "gateway", "admin"):
            db1.edit(f"/etc/flotta/{service}.toml", 'coordinators = ["db1:9001"]')
        db1.do(START, START_ADMIN)
        for machine in (db2, db3):
            machine.edit("/etc/flotta/coordinator.toml", *settings(f"{OPERATE}#add-coordinators"))
            machine.do(START_COORDINATOR)
        db1.wait_for("flotta init --shards 1 --replicas 1 --allow-anonymous")
        db1.wait_for(ADD_COORDINATORS)
        assert db1.run("flotta coordinator list | grep -c 'MEMBER  *yes'") == "3\n"
        db1.wait_for("flotta status --coordinators db1:9001 --gateway db1:7000")
        db1.do(remove)
        for machine in (db3, db1):
            machine.wait_for("journalctl -u flotta-coordinator -n 20 | grep 'was removed from the coordinators'")
            machine.do(disable)
        assert db1.run("flotta coordinator list | grep -o 'coordinator-.'") == "coordinator-2\n"
        db1.run("flotta coordinator cancel 2>&1 | grep 'no change of the coordinators is in progress'")
        db1.run("systemctl restart flotta-storage")
        db1.wait_for("flotta status --coordinators db2:9001 --gateway db1:7000")
        db1.run("flotta table create orders --replicas 1; flotta put web:1 paid --table orders")
