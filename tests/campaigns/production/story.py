"""An operator follows the guides while an application runs. Only the machines' names are replaced.

Each chapter begins with the machines that it needs, so it can also run alone.
"""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Sequence

from tests.campaigns.production import backups, daily_work, mirroring, recovery
from tests.campaigns.production.containers import OTHER_RELEASE, THIS_RELEASE, Site
from tests.campaigns.production.deployment import (
    CONNECT,
    CONNECT_TO_THREE,
    CREATE_TOKEN,
    FAULT_TOLERANT,
    FETCH_JOIN_FILE,
    HEALTHY,
    INSTALL,
    JOIN,
    RESTART,
    RESTARTED,
    STOP,
    Deployment,
)
from tests.campaigns.production.ledger import Ledger
from tests.campaigns.production.network import DB_HOSTS
from tests.harness.cluster.other_release import can_hold_upgrade, python_of
from tests.harness.docs.guides import Step, steps
from tests.harness.waiting import wait_until

BACK_UP_DEV, *RESTORE_DEV = steps("production/one-machine#move-the-data-of-flotta-dev-to-production")
(FOREGROUND,) = steps("production/one-machine#without-systemd-or-root")
RETIRE, REPLACED = steps("recover/replace-node#replace-a-machine")
PACK, UNPACK, MOVED = steps("recover/replace-node#move-a-single-machine")
FIVE_COORDINATORS, FIVE_REPLICAS, TWO_MAY_FAIL = steps("production/three-machines#grow-from-three-to-five")
THREE_REPLICAS, SHRINK, ONE_MAY_FAIL = steps("production/three-machines#shrink-from-five-to-three")
BACK_UP, HOLD, START, UPGRADED, FINISH_UPGRADE = steps("production/upgrade-machines#upgrade-to-a-new-release")
CREATE_SECRETS, FETCH_SECRETS, TRUST, COPY_CA, SWITCH, FINISH_ROTATION = steps(
    "secure/rotate-certificates#rotate-the-ca-and-the-clusters-secrets"
)
SHOW_ARCHIVE, *REBUILD = steps("back-up/restore#restore-a-lost-cluster-from-its-archive")
LATE_DISK = """
sudo systemctl stop flotta-server
sudo mv /var/lib/flotta /disk
sudo mkdir /var/lib/flotta
cd /etc/systemd/system
printf '[Service]\\nType=oneshot\\nExecStart=test -e /disk-is-ready\\n' | sudo tee disk.service
printf '[Unit]\\nDefaultDependencies=no\\nRequires=disk.service\\nAfter=disk.service\\n' | sudo tee var-lib-flotta.mount
printf '[Mount]\\nWhat=/disk\\nWhere=/var/lib/flotta\\nOptions=bind\\n' | sudo tee -a var-lib-flotta.mount
"""
IS_HELD = Step("sudo flotta status --json | grep upgrade-held")
IS_NOT_HELD = Step("sudo flotta status --json > status.json; ! grep upgrade-held status.json")
RESTART_TIMEOUT_MS = 120_000
BOOT_INTERVAL_S = 15  # so that the first machine runs for a while without a quorum


class Story:
    def __init__(self, site: Site) -> None:
        self._site = site
        self._cluster: Deployment | None = None  # the one that the next chapter may continue with
        self.ledgers: list[Ledger] = []

    def serve(self) -> None:
        cluster = self._one_machine()
        with cluster.load("one machine"):
            cluster.machines[0].do(HEALTHY)

    def operate(self) -> None:
        daily_work.operate(self._found())

    def back_up(self) -> None:
        backups.back_up_and_restore(self._one_machine())
        self._cluster = None

    def rebalance(self) -> None:
        cluster = self._three_machines()
        with cluster.load("rebalancing"):
            daily_work.rebalance(cluster)

    def recover(self) -> None:
        if not self._site.running.keys().isdisjoint({"db4", "db5"}):  # the guides name the first three
            self._cluster = None
        cluster = self._three_machines()
        self._cluster = None
        with cluster.load("replacing a coordinator"):
            recovery.replace_coordinator(cluster)
        recovery.lose_two_machines(cluster)

    def bring_dev_data(self) -> None:
        cluster = self._one_machine()
        (db1,) = cluster.machines
        db1.start("echo $BASHPID > dev.pid; exec flotta dev --data flotta-data --gateway-port 0 --admin-port 0")
        db1.wait_for(Step("test -e flotta-data/endpoints.json"))
        db1.run("export FLOTTA_DATA=flotta-data; flotta table create notes; flotta put origin dev --table notes")
        db1.do(BACK_UP_DEV)
        db1.run("kill $(cat dev.pid); tail --pid=$(cat dev.pid) -f /dev/null")
        db1.do(*RESTORE_DEV)
        db1.do(Step("sudo flotta get origin --table notes", "dev"))
        cluster.check_anonymous_is_refused(db1, "notes")

    def mount_late(self) -> None:
        """The data directory is a mount, which fails at boot."""
        cluster = self._one_machine()
        (db1,) = cluster.machines
        db1.run(LATE_DISK)
        db1.power_off()
        db1.power_on()
        db1.wait_for(Step("sudo journalctl -b -u flotta-server | grep 'check that its disk is mounted'"))
        db1.run("sudo touch /disk-is-ready; sudo systemctl start var-lib-flotta.mount")
        db1.do(HEALTHY)
        cluster.check_ledger()
        self._cluster = None  # its disk needs an operator at each boot

    def move(self) -> None:
        cluster = self._one_machine()
        (db1,) = cluster.machines
        with cluster.load("before the move"):
            db2 = self._site.add("db2")
            db2.do(INSTALL)
        db1.do(PACK)
        subprocess.run(["cp", "--archive", db1.home / "flotta-data.tar", db2.home], check=True)
        db1.power_off()
        db2.do(UNPACK, MOVED)
        with cluster.load("after the move"):
            db2.do(SHOW_ARCHIVE)
        self._cluster = None  # other chapters begin with db1

    def grow(self) -> None:
        cluster = self._one_machine()
        (db1,) = cluster.machines
        with cluster.load("growing"):
            cluster.grow_to_three()
        db1.do(CONNECT_TO_THREE)

    def replace(self, victim: str) -> None:
        cluster = self._three_machines()
        with cluster.load(f"losing and replacing {victim}"):
            self._site.running[victim].power_off()
            cluster.machines[0].wait_for(Step("sudo flotta nodes | grep DEAD"))
            cluster.join("db4")
            cluster.machines[0].do(RETIRE.replace("db1", victim), REPLACED)

    def cut_power(self, order: Sequence[str]) -> None:
        cluster = self._three_machines()
        machines = sorted(cluster.machines, key=lambda machine: order.index(machine.name))
        for machine in machines:
            machine.power_off()
        for machine in machines:
            machine.power_on()
            time.sleep(BOOT_INTERVAL_S)
        machines[-1].do(FAULT_TOLERANT)
        cluster.check_ledger()

    def restart(self) -> None:
        cluster = self._three_machines()
        with cluster.load("restarting"):
            for machine in cluster.machines:
                machine.do(STOP.replace("db1", machine.name), RESTART, RESTARTED)

    def upgrade_and_go_back(self, machines: int) -> None:
        """From the other release, back to it, and forward again. Calls to a single machine wait for its restarts."""
        cluster = self._found(OTHER_RELEASE)
        self._cluster = None
        if machines > 1:
            cluster.grow_to_three()
        db1 = cluster.machines[0]
        timeout_ms = RESTART_TIMEOUT_MS if machines == 1 else None
        can_hold = can_hold_upgrade(python_of(self._site.checkouts[OTHER_RELEASE]))
        is_held = IS_HELD if can_hold else IS_NOT_HELD
        with cluster.load("upgrading with a hold, and going back", timeout_ms=timeout_ms):
            db1.do(BACK_UP)
            _install_everywhere(cluster, THIS_RELEASE, HOLD)
            db1.wait_for(is_held)
            db1.run("sudo flotta table create during-hold; sudo flotta put release new --table during-hold")
            _install_everywhere(cluster, OTHER_RELEASE)
            db1.do(Step("sudo flotta get release --table during-hold", "new"), SHOW_ARCHIVE)
        with cluster.load("upgrading again, and finishing", timeout_ms=timeout_ms):
            _install_everywhere(cluster, THIS_RELEASE, HOLD)
            db1.wait_for(is_held)
            db1.do(FINISH_UPGRADE, UPGRADED)
        db1.wait_for(IS_NOT_HELD)

    def mirror(self) -> None:
        cluster = self._three_machines()
        self._cluster = None
        mirroring.mirror_fail_over_and_back(cluster)

    def rotate(self) -> None:
        cluster = self._three_machines()
        first, *others = cluster.machines
        latecomer = self._site.add("db5")
        latecomer.do(INSTALL, FETCH_JOIN_FILE.replace("db1", first.name))
        latecomer.power_off()
        with cluster.load("trusting new secrets"):
            first.do(CREATE_SECRETS)
            for machine in others:
                machine.do(FETCH_SECRETS.replace("db1", first.name))
            for machine in cluster.machines:
                machine.do(TRUST)
        first.do(COPY_CA)
        cluster.ca = first.home / "ca.pem"
        with cluster.load("switching secrets"):
            for step in (SWITCH, FINISH_ROTATION):
                for machine in cluster.machines:
                    machine.do(step)
        first.do(COPY_CA, FAULT_TOLERANT)
        cluster.check_ledger()
        latecomer.power_on()
        refusal = latecomer.attempt(JOIN.replace("db2", latecomer.name).script)
        assert refusal.returncode == 1 and "secrets were rotated" in refusal.stderr, refusal
        latecomer.power_off()

    def restore(self) -> None:
        cluster = self._three_machines()
        first = cluster.machines[0]
        first.run("sudo flotta queue put pending unfinished")
        last_write_ms = time.time() * 1000
        first.do(SHOW_ARCHIVE)

        def is_archived() -> bool:
            archive = json.loads(first.run("sudo flotta archive --json"))
            return (archive["until_ms"] or 0) > last_write_ms and not archive["waiting"]

        wait_until(is_archived, "the archive has the last write", max_pause_s=3)
        for machine in cluster.machines:
            machine.power_off()
        db1 = self._site.add("db1")
        db1.do(INSTALL, *REBUILD)
        cluster.ca = db1.home / "ca.pem"
        cluster.check_ledger()
        assert "unfinished" in db1.run("sudo flotta queue peek pending")
        cluster.check_anonymous_is_refused(db1, "ledger")

    def grow_and_shrink(self) -> None:
        """The application lists all five hosts throughout."""
        cluster = self._one_machine()
        (db1,) = cluster.machines
        with cluster.load("from one machine to five, and back to three", DB_HOSTS):
            cluster.grow_to_three()
            leaving = [cluster.join("db4"), cluster.join("db5")]
            db1.wait_for(Step("sudo flotta server list | grep -c 'ACTIVE  *yes'", "5"))
            db1.do(FIVE_COORDINATORS, FIVE_REPLICAS, TWO_MAY_FAIL)
            refusal = db1.attempt(SHRINK.script)
            assert refusal.returncode and "too few for the replicas" in refusal.stderr, refusal
            db1.do(THREE_REPLICAS, Step(SHRINK.script.splitlines()[0]))
            leaving[0].wait_for(Step("sudo test -d /var/lib/flotta/coordinator.old"))
            status = db1.attempt(HEALTHY.script).stdout
            assert "db1:9001" in status and "failed" not in status, f"a planned exit shows as a failure:\n{status}"
            db1.do(SHRINK, ONE_MAY_FAIL)
            for machine in leaving:
                machine.wait_for(Step("systemctl show --value -p ActiveState flotta-server", "inactive"))
                machine.power_off()
            db1.do(ONE_MAY_FAIL)

    def start_without_root(self) -> None:
        self._cluster = None
        self._site.erase()
        db1 = self._site.add("db1")
        activate = "PATH=/opt/flotta/bin:$PATH\n"
        db1.start(activate + FOREGROUND.script)
        export = FOREGROUND.script.splitlines(keepends=True)[0]
        db1.wait_for(Step(activate + export + HEALTHY.replace("sudo ", "").script))
        FOREGROUND.record()  # its server runs, so the script has not ended
        create_token = CREATE_TOKEN.replace("sudo ", "").replace("/var/lib/flotta", "$FLOTTA_DATA")
        db1.run(activate + export + create_token.script)
        db1.run(activate + CONNECT.script)

    def _found(self, release: str = THIS_RELEASE) -> Deployment:
        self._cluster = Deployment(self._site, release)
        self.ledgers.append(self._cluster.ledger)
        return self._cluster

    def _one_machine(self) -> Deployment:
        if self._cluster is not None and len(self._cluster.machines) == 1:
            return self._cluster
        return self._found()

    def _three_machines(self) -> Deployment:
        cluster = self._cluster or self._found()
        if len(cluster.machines) == 1:
            cluster.grow_to_three()
        return cluster


def _install_everywhere(cluster: Deployment, release: str, *before_start: Step) -> None:
    for machine in cluster.machines:
        machine.do(STOP.replace("db1", machine.name))
        machine.install(release)
        machine.do(*before_start, START, UPGRADED)
