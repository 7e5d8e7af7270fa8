"""A cluster of one machine moves to another address, and a machine that cannot start says why. Real processes."""

from __future__ import annotations

import json
import shutil
import socket
import time

import pytest
from flotta.command_line.support import Exit
from flotta_backup.pitr.reading import ArchiveReader
from flotta_backup.stores.store import FolderStore

from tests.harness.waiting import wait_until
from tests.integration.server.loopback_machine import TIMEOUT_S


def stop(machine):
    machine.process.terminate()
    assert machine.process.wait(TIMEOUT_S) == 0


def copy_data(source, target):
    shutil.rmtree(target.data)
    shutil.copytree(source.data, target.data)


def files_of(machine):
    return {path: path.read_bytes() for path in machine.data.rglob("*") if path.is_file()}


@pytest.mark.nightly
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
    assert "rolled back" not in new.output("status")
    assert f"has moved to {new.host}" in new.output("server", "retire", old.host, code=Exit.CONDITION)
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


def test_stale_copy_moves_only_with_unsafe_and_is_reported(machines, tmp_path):
    old, hot, early = machines
    backups = tmp_path / "backups"
    backups.mkdir(mode=0o700)

    def refusal(machine):
        before = files_of(machine)
        text = machine.output("server", "--moved", *machine.flags, "--setup-only", code=1)
        assert files_of(machine) == before
        assert "copy its data again" in text and "add --unsafe" in text
        return text

    def run_until_archived(machine, value):
        machine.start()
        machine.wait_until_running()
        machine.output("put", "key", value)
        written_ms = time.time() * 1000
        reader = ArchiveReader(FolderStore(backups / "archive"))
        wait_until(lambda: reader.survey().until_ms > written_ms, "the write is archived", TIMEOUT_S)

    old.output("server", "--init", *old.flags, "--shards", "1", "--archive", backups, "--setup-only")
    run_until_archived(old, "first")
    stop(old)
    copy_data(old, early)
    run_until_archived(old, "second")
    old.kill()  # leaves the files as they are in a snapshot of a running server
    copy_data(old, hot)
    assert f"copied while the server ran on {old.host}" in refusal(hot)
    assert "the archive shows that the cluster ran until" in refusal(early)
    copy_data(early, hot)

    early.start("--moved", "--unsafe", *early.flags)
    early.wait_until_running()
    assert early.output("get", "key", "--raw") == "first"
    wait_until(lambda: "data-rolled-back" in early.run("status", "--json").stdout, "status reports it", TIMEOUT_S)
    wait_until(lambda: any(backups.glob("archive/moved-*")), "the move is in the archive", TIMEOUT_S)
    stop(early)
    assert "no record of a clean stop" in refusal(old)
    assert "another copy has run since a move" in refusal(hot)
    copy_data(early, hot)
    assert "may lack" not in hot.run("server", "--moved", *hot.flags, "--setup-only").stderr
    assert hot.output("server", "settings").count(f'advertise = "{hot.host}:') == 3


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
