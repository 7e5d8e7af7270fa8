"""An operator follows docs/how-to/production while an application runs. Only the machines' names are replaced."""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from contextlib import AbstractContextManager

from tests.campaigns.production.containers import Container, Site
from tests.campaigns.production.ledger import Ledger
from tests.harness.docs.guides import Step, steps
from tests.harness.waiting import wait_until

INSTALL, INIT, HEALTHY, CREATE_TOKEN, CONNECT, FOREGROUND = steps("production/one-machine")
FETCH_JOIN_FILE, JOIN, FAULT_TOLERANT, CONNECT_TO_THREE = steps("production/three-machines")
BOOT_INTERVAL_S = 15  # so that the first machine runs for a while without a quorum


class Story:
    def __init__(self, site: Site) -> None:
        """Sets up the first machine."""
        self._site = site
        db1 = site.add("db1")
        db1.do(INSTALL, INIT, HEALTHY)
        db1.wait_for(Step("sudo flotta ops"))  # the status does not depend on the admin service
        db1.do(CREATE_TOKEN, CONNECT)
        self._token = (db1.home / "app-token").read_text().strip()
        self._ca = db1.home / "ca.pem"
        self._check_anonymous_is_refused(db1, "default")
        self.ledger = Ledger(self._urls()[0])

    def serve(self) -> None:
        with self._load("one machine"):
            self._machines[0].do(HEALTHY)

    def bring_dev_data(self) -> None:
        (db1,) = self._machines
        db1.start("echo $BASHPID > dev.pid; exec flotta dev --data flotta-data --gateway-port 0 --admin-port 0")
        db1.wait_for(Step("test -e flotta-data/endpoints.json"))
        db1.run("export FLOTTA_DATA=flotta-data; flotta table create notes; flotta put origin dev --table notes")
        back_up, *restore = steps("production/dev-data")
        db1.do(back_up)
        db1.run("kill $(cat dev.pid); tail --pid=$(cat dev.pid) -f /dev/null")
        db1.do(*restore)
        db1.do(Step("sudo flotta get origin --table notes", "dev"))
        self._check_anonymous_is_refused(db1, "notes")

    def grow(self) -> None:
        (db1,) = self._machines
        with self._load("growing"):
            self._join("db2")
            self._join("db3").do(FAULT_TOLERANT)
        db1.run(f"echo {self._token} > app-token")
        db1.do(CONNECT_TO_THREE)

    def replace(self, victim: str) -> None:
        retire, check = steps("production/replace-machine")
        with self._load(f"losing and replacing {victim}"):
            self._site.running[victim].power_off()
            self._machines[0].wait_for(Step("sudo flotta nodes | grep DEAD"))
            self._join("db4")
            self._machines[0].do(retire.replace("db1", victim), check)

    def cut_power(self, order: Sequence[str]) -> None:
        machines = [self._site.running[name] for name in order]
        for machine in machines:
            machine.power_off()
        for machine in machines:
            machine.power_on()
            time.sleep(BOOT_INTERVAL_S)
        machines[-1].do(FAULT_TOLERANT)
        self.ledger.check(self._urls()[0])

    def upgrade(self) -> None:
        """To the same build."""
        back_up, stop, start, check = steps("production/upgrade-machines")
        with self._load("upgrading"):
            self._machines[0].do(back_up)
            for machine in self._machines:
                machine.do(stop.replace("db1", machine.name), start, check)

    def rotate(self, unused_host: str) -> None:
        create, fetch, trust, copy_ca, switch, finish = steps("production/rotate-secrets")
        first, *others = self._machines
        latecomer = self._site.add(unused_host)
        latecomer.do(INSTALL, FETCH_JOIN_FILE.replace("db1", first.name))
        latecomer.power_off()
        with self._load("trusting new secrets"):
            first.do(create)
            for machine in others:
                machine.do(fetch.replace("db1", first.name))
            for machine in self._machines:
                machine.do(trust)
        first.do(copy_ca)
        self._ca = first.home / "ca.pem"
        with self._load("switching secrets"):
            for step in (switch, finish):
                for machine in self._machines:
                    machine.do(step)
        first.do(copy_ca, FAULT_TOLERANT)
        self.ledger.check(self._urls()[0])
        latecomer.power_on()
        refusal = latecomer.attempt(JOIN.replace("db2", unused_host).script)
        assert refusal.returncode == 1 and "secrets were rotated" in refusal.stderr, refusal
        latecomer.power_off()

    def restore(self) -> None:
        show_archive, *rebuild = steps("production/restore-archive")
        first = self._machines[0]
        first.run("sudo flotta queue put pending unfinished")
        last_write_ms = time.time() * 1000
        first.do(show_archive)

        def is_archived() -> bool:
            archive = json.loads(first.run("sudo flotta archive --json"))
            return (archive["until_ms"] or 0) > last_write_ms and not archive["waiting"]

        wait_until(is_archived, "the archive has the last write", max_pause_s=3)
        for machine in self._machines:
            machine.power_off()
        db1 = self._site.add("db1")
        db1.do(INSTALL, *rebuild)
        self._ca = db1.home / "ca.pem"
        self.ledger.check(self._urls()[0])
        assert "unfinished" in db1.run("sudo flotta queue peek pending")
        self._check_anonymous_is_refused(db1, "ledger")

    def start_over_without_root(self) -> None:
        for machine in self._machines:
            machine.power_off()
        (self._site.backups / "archive").rename(self._site.backups / "second-archive")
        db1 = self._site.add("db1")
        activate = "PATH=/opt/flotta/bin:$PATH\n"
        db1.start(activate + FOREGROUND.script)
        export = FOREGROUND.script.splitlines(keepends=True)[0]
        db1.wait_for(Step(activate + export + HEALTHY.replace("sudo ", "").script))
        create_token = CREATE_TOKEN.replace("sudo ", "").replace("/var/lib/flotta", "$FLOTTA_DATA")
        db1.run(activate + export + create_token.script)
        db1.run(activate + CONNECT.script)

    @property
    def _machines(self) -> list[Container]:
        return list(self._site.running.values())

    def _urls(self) -> list[str]:
        """Each lists all machines, and begins with a different one."""
        gateways = [f"{name}:7000" for name in self._site.running]
        orders = [gateways[first:] + gateways[:first] for first in range(len(gateways))]
        return [f"flottas://{self._token}@{','.join(order)}?ca={self._ca}" for order in orders]

    def _load(self, phase: str) -> AbstractContextManager[None]:
        return self.ledger.load(phase, self._urls())

    def _join(self, name: str) -> Container:
        source = self._machines[0]
        machine = self._site.add(name)
        machine.do(INSTALL, FETCH_JOIN_FILE.replace("db1", source.name), JOIN.replace("db2", name))
        return machine

    def _check_anonymous_is_refused(self, machine: Container, table: str) -> None:
        refusal = machine.attempt(f"FLOTTA_URL='flottas://db1:7000?ca=ca.pem' flotta get origin --table {table}")
        assert refusal.returncode and "needs a token" in refusal.stderr, refusal
