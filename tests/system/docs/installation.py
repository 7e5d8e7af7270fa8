"""Sets up clusters with TLS and required tokens, by following the guide to deploying separate services."""

from __future__ import annotations

from tests.harness.docs.guides import Step, steps
from tests.harness.docs.machines import Machine, Network

SECRETS = ("/etc/flotta/token", "/etc/flotta/admin-key")
ORDER = "flotta get web:1 --table orders"
DEPLOY = "deploy/separate-services"

INSTALL, GENERATE_SECRETS, SHARE_SECRETS = steps(f"{DEPLOY}#install")
(CREATE_CONFIG,) = steps(f"{DEPLOY}#configure-the-command-line")
CREATE_CA, ISSUE, INSTALL_TLS, CONFIGURE_TLS, COMMAND_LINE_TLS = steps(f"{DEPLOY}#enable-tls")
START, START_ADMIN = steps(f"{DEPLOY}#start")
CREATE_SHARDS = steps(f"{DEPLOY}#create-the-shards")
CREATE_OPERATOR, CLOSE_CLUSTER = steps(f"{DEPLOY}#close-an-open-cluster")
GENERATE_BY_HAND, EXPORT_TLS, START_BY_HAND = steps(f"{DEPLOY}#start-without-systemd")


class Installation:
    def __init__(self, network: Network) -> None:
        self.network = network
        self.workstation = network.add("db9")
        self.workstation.do(CREATE_CA)

    def issue_certificate(self, machine: Machine) -> None:
        self.workstation.do(ISSUE.replace("db1 db2 db3", machine.name))
        self.workstation.copy(f"flotta-ca/{machine.name}", machine, "flotta-tls")

    def install(self, name: str, secrets_from: Machine | None = None) -> Machine:
        """A machine with the systemd units, none of which is started."""
        machine = self.network.add(name)
        machine.do(INSTALL)
        if secrets_from is None:
            machine.do(GENERATE_SECRETS)
        else:
            for secret in SECRETS:
                secrets_from.copy(secret, machine)
        machine.do(SHARE_SECRETS, CREATE_CONFIG)
        self.issue_certificate(machine)
        machine.do(INSTALL_TLS, CONFIGURE_TLS, COMMAND_LINE_TLS)
        return machine

    def install_member(self, name: str, secrets_from: Machine | None = None) -> Machine:
        """With its own ids, addresses and zone."""
        machine = self.install(name, secrets_from)
        number = name.removeprefix("db")
        machine.edit("/etc/flotta/coordinator.toml", f'node_id = "coordinator-{number}"')
        machine.edit("/etc/flotta/gateway.toml", f'advertise = "{name}:7000"')
        node = f'node_id = "node-{number}"\nadvertise = "{name}:8001"\nzone = "rack-{number}"'
        machine.edit("/etc/flotta/storage.toml", node)
        return machine

    def install_three(self) -> list[Machine]:
        first = self.install_member("db1")
        return [first, self.install_member("db2", first), self.install_member("db3", first)]

    def start_with_systemd(self, machines: list[Machine]) -> None:
        for machine in machines:
            machine.do(START)
        for machine in machines[:2]:
            machine.do(START_ADMIN)
        _create_shards(machines[0])

    def start_by_hand(self) -> list[Machine]:
        """Three machines, of which the first writes an archive."""
        first, *others = machines = [self.network.add(name) for name in ("db1", "db2", "db3")]
        first.do(GENERATE_BY_HAND)
        for machine in others:
            first.copy("/etc/flotta", machine)
        for number, machine in enumerate(machines, 1):
            machine.run("ln -s /opt/flotta/bin/* /usr/local/bin")  # what installing Flotta does
            self.issue_certificate(machine)
            machine.do(CREATE_CONFIG, INSTALL_TLS, COMMAND_LINE_TLS)
            start = START_BY_HAND
            for flag in ("--node-id coordinator-", "--node-id node-", "--advertise db"):
                start = start.replace(f"{flag}1", f"{flag}{number}")
            script = start.script if machine is first else start.script.partition("flotta-admin")[0]
            machine.do(Step(f"export FLOTTA_ADMIN_ARCHIVE=archive\n{EXPORT_TLS.script}{script}"))
        for step in (EXPORT_TLS, START_BY_HAND):  # they ran as one, because they need the same shell
            step.record()
        _create_shards(first)
        return machines


def _create_shards(machine: Machine) -> None:
    wait, create, check = CREATE_SHARDS
    machine.do(wait, create.replace("8", "2"), check)  # fewer shards are cheaper


def require_tokens(machine: Machine, *others: Machine) -> None:
    """Also creates the table `orders`, which the guides take as their example."""
    machine.run("flotta table create orders; flotta put web:1 paid --table orders")
    grant, *_ = steps("secure/require-tokens#grant-access-to-a-table")
    machine.do(grant)
    for other in others:
        other.wait_for(f"({ORDER} || true) 2>&1 | grep 'needs a token'")
        share_operator_token(machine, other)
    machine.do(CREATE_OPERATOR, CLOSE_CLUSTER)  # in a closed cluster, they keep the token and the configuration


def share_operator_token(source: Machine, target: Machine) -> None:
    source.copy(".config/flotta/operator-token", target)
    target.run(CREATE_OPERATOR.script.splitlines()[-1])
