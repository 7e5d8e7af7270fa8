"""A program that gives two running machines of `flotta server` other addresses behind their names.

It has a network and an /etc/hosts of its own. The addresses are not private ones, which the admin service would accept
anyway.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

from bench.harness.hosts import enter_sandbox
from tests.harness.waiting import wait_until
from tests.integration.server.loopback_machine import TIMEOUT_S, LoopbackMachine


def assign(hosts_file: Path, prefix: str) -> None:
    """The former addresses are gone, so their connections break without notice."""
    subprocess.run(["ip", "address", "flush", "dev", "lo", "scope", "global"], check=True)
    for number in (1, 2):
        subprocess.run(["ip", "address", "add", f"{prefix}{number}", "dev", "lo", "scope", "global"], check=True)
    hosts_file.write_text(f"127.0.0.1 localhost\n{prefix}1 db1\n{prefix}2 db2\n")


def check_serves(machine: LoopbackMachine) -> None:
    for command in (("put", "key", machine.host), ("server", "list"), ("status",)):
        try:
            wait_until(lambda command=command: machine.run(*command).returncode == 0, " ".join(command), TIMEOUT_S)
        except AssertionError as error:
            error.add_note(f"{machine.run(*command)}\n{machine.log.read_text()}")
            raise


def main() -> None:
    folder = enter_sandbox()
    hosts_file = folder / "hosts"
    assign(hosts_file, "198.51.100.")
    subprocess.run(["mount", "--bind", hosts_file, "/etc/hosts"], check=True)
    first, second = (LoopbackMachine(folder, number) for number in (1, 2))
    for machine, source in ((first, ["--init", "--shards", "1"]), (second, ["--join", first.join_file])):
        machine.host = machine.data.name
        machine.start(*source, "--host", machine.host, "--port", str(machine.port))
        machine.wait_until_running()
    check_serves(second)
    assign(hosts_file, "2001:db8::")
    check_serves(first)
    check_serves(second)


if __name__ == "__main__":
    main()
