"""A cluster of one machine moves to another address, and a machine that cannot start says why. Real processes."""

from __future__ import annotations

import json
import shutil
import socket
from contextlib import ExitStack

import pytest

from tests.harness.waiting import wait_until
from tests.integration.server.loopback_machine import TIMEOUT_S, LoopbackMachine

pytestmark = pytest.mark.timeout(400)


@pytest.fixture
def machines(tmp_path):
    created = [LoopbackMachine(tmp_path, number) for number in (1, 2, 3)]
    with ExitStack() as cleanup:
        for machine in created:
            cleanup.callback(machine.kill)
        yield created


def stop(machine):
    machine.process.terminate()
    assert machine.process.wait(TIMEOUT_S) == 0


def copy_data(source, target):
    shutil.rmtree(target.data)
    shutil.copytree(source.data, target.data)


def files_of(machine):
    return {path: path.read_bytes() for path in machine.data.rglob("*") if path.is_file()}


def test_only_machine_moves_and_grows_but_one_of_two_does_not_move(machines):
    old, new, other = machines
    old.start("--init", *old.flags, "--shards", "1", "--zone", "east")
    old.wait_until_running()
    token = old.output("credential", "create", "app").strip()
    old.output("credential", "grant", "app", "admin", "--all-tables")
    old.output("put", "key", "value")
    stop(old)
    copy_data(old, new)
    assert "with --moved" in new.output("server", *new.flags, code=1)
    old.start()
    old.wait_until_running()
    assert f"still runs on {old.host}" in new.output("server", "--moved", *new.flags, code=1)
    stop(old)

    new.output("server", "--moved", *new.flags, "--setup-only")
    new.start("--log-level", "debug", "--log-format", "json")
    new.wait_until_running()
    assert (new.data / "ca.pem").read_bytes() == (old.data / "ca.pem").read_bytes()
    with new.client(token) as client:
        assert client.get("key").value == b"value"
        client.put("key", b"moved")
    wait_until(lambda: new.run("status").returncode == 0, "the moved cluster is healthy", TIMEOUT_S)
    assert f"{old.host}:" not in new.output("status")
    assert "east" in new.output("nodes")
    assert {"debug", "info"} <= {json.loads(line)["level"] for line in new.log.read_text().splitlines() if "{" in line}
    check_typo_blocks_the_restart(new, f"node-{old.host}")

    other.start("--join", new.join_file, *other.flags)
    other.wait_until_running()
    assert other.output("get", "key", "--raw") == "moved"
    check_failed_start_is_explained(other, new)
    stop(new)
    copy_data(new, old)
    before = files_of(old)
    assert f"also has {other.host}" in old.output("server", "--moved", *old.flags, code=1)
    assert files_of(old) == before
    check_retirement_blocks_no_restart(other, new)


def check_typo_blocks_the_restart(machine, node):
    def verdict():
        return machine.run("may-restart", node)

    settings = machine.data / "settings.toml"
    correct = settings.read_text()
    assert machine.output("server", "check") == "This machine can start.\n"
    settings.write_text(f"{correct}storage.memory_byte = 1\n")
    assert machine.run("server", "check").returncode == 1
    wait_until(lambda: "memory_byte is invalid" in verdict().stdout, "the restart is refused", TIMEOUT_S)
    assert "would fail at its next start" in machine.run("status").stdout
    settings.write_text(correct)
    wait_until(lambda: verdict().returncode == 0, "the restart is allowed", TIMEOUT_S)


def check_failed_start_is_explained(failing, observer):
    stop(failing)
    with socket.create_server((failing.host, failing.port)):
        assert "the port is in use" in failing.output("server", code=1)
    wait_until(lambda: "the port is in use" in observer.run("status").stdout, "status names the cause", TIMEOUT_S)


def check_retirement_blocks_no_restart(leaving, staying):
    for machine in (staying, leaving):
        machine.start()
        machine.wait_until_running()
    staying.output("server", "retire", leaving.host, "--wait")
    assert leaving.process.wait(TIMEOUT_S) == 0
    assert "next start" not in staying.run("status").stdout
