"""The guide to adding and removing coordinators works as written, with TLS."""

from __future__ import annotations

import pytest

from tests.harness.docs.guides import settings, steps
from tests.harness.docs.machines import network
from tests.system.docs.installation import START, START_ADMIN, Installation

pytestmark = [pytest.mark.system, pytest.mark.timeout(300)]
GUIDE = "operate/change-coordinators"


def test_services_outlive_the_only_coordinator_in_their_settings(tmp_path):
    start, add, remove, disable, show = steps(GUIDE)
    with network(tmp_path) as machines:
        db1, db2, db3 = Installation(machines).install_three()
        db1.run("sed -i '/^peers.coordinator-[23]/d' /etc/flotta/coordinator.toml")
        for service in ("storage", "gateway", "admin"):
            db1.edit(f"/etc/flotta/{service}.toml", 'coordinators = ["db1:9001"]')
        db1.do(START, START_ADMIN)
        for machine in (db2, db3):
            machine.edit("/etc/flotta/coordinator.toml", *settings(GUIDE))
            machine.do(start)
        db1.wait_for("flotta init --shards 1 --replicas 1")
        db1.wait_for(add)
        db1.wait_for("flotta status --coordinators db1:9001 --gateway db1:7000")
        db1.do(remove)
        for machine in (db3, db1):
            machine.wait_for("journalctl -u flotta-coordinator -n 20 | grep 'was removed from the coordinators'")
            machine.do(disable)
        assert "coordinator-1" not in db1.do(show)
        db1.run("flotta coordinator cancel 2>&1 | grep 'no change of the coordinators is in progress'")
        db1.run("systemctl restart flotta-storage")
        db1.wait_for("flotta status --coordinators db2:9001 --gateway db1:7000")
        db1.run("flotta table create orders --replicas 1; flotta put web:1 paid --table orders")
