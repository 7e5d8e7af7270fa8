"""What a running server finds out about its machine, and how that reaches `flotta status`."""

import asyncio
import json
import os
import pwd
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from unittest.mock import Mock

import click
import pytest
from flotta.command_line import endpoints, local_server
from flotta.command_line.commands import status
from flotta.local_cluster import no_cluster, publish
from flotta_proto.kvdb.coordinator_pb2 import NodeNotice
from flotta_runtime.network import dialing
from flotta_server import own_addresses
from flotta_server.data_directory import DataDirectory
from flotta_server.health import machine_reports, name_checks
from flotta_server.health.machine_reports import MachineReports
from flotta_server.health.name_checks import NameChecks, lost_address_text
from flotta_server.health.rotation_state import rotation_notices
from flotta_server.health.service_exits import RECENT_S, ServiceExit, describe_exit, exit_notices
from flotta_server.keyrings import generate_secrets
from flotta_server.records import Keyring
from flotta_server.service_process import ServiceProcess

from tests.harness.waiting import until

KILLS = [ServiceExit(time_s, 20, "was killed", is_killed=True) for time_s in (20, 40, 60)]


def kinds_after(exits, uptime_s):
    return [notice.kind for notice in exit_notices("storage", exits, uptime_s, exits[-1].time_s + uptime_s)]


def test_repeated_kills_are_a_problem_until_a_run_outlasts_them():
    assert kinds_after(KILLS[:2], 1) == ["service-restarted"]
    assert kinds_after(KILLS, 44) == ["service-failing"]
    assert kinds_after(KILLS, 45) == ["service-restarted"]
    assert kinds_after(KILLS, RECENT_S) == []


def test_failed_starts_are_forgotten_soon_after_the_repair():
    exits = [ServiceExit(time_s, 1, "exited") for time_s in (1, 2, 3)]
    assert kinds_after(exits[:1], 0) == ["service-restarted"]
    assert kinds_after(exits, 0) == ["service-failing"]
    assert kinds_after(exits, 7) == []


@pytest.mark.parametrize(
    ("code", "error", "has_oom_killer_run", "start"),
    [
        (-signal.SIGKILL, "", False, "was killed by SIGKILL: look for an OOM killer"),
        (-signal.SIGKILL, "", True, "was killed by SIGKILL, and the kernel's OOM killer has run"),
        (-signal.SIGSEGV, "", True, "was killed by SIGSEGV (Segmentation fault"),
        (1, "the port is taken", False, "exited with: the port is taken"),
        (1, "", False, "exited with code 1"),
        (0, "", False, "was asked to stop by another program"),
    ],
)
def test_exit_names_its_signal_or_error(code, error, has_oom_killer_run, start):
    assert describe_exit(code, error, has_oom_killer_run=has_oom_killer_run).startswith(start)


def test_supervisor_counts_real_kills():
    def spawn(_exit_code):
        process = subprocess.Popen(["sh", "-c", "kill -9 $$"])
        process.wait()
        return process

    service = ServiceProcess("gateway", spawn, stop_s=1)
    service.start()
    now_s = time.monotonic()
    for _ in range(5):
        now_s += 5
        service.check(now_s)
    (notice,) = service.notices(now_s)
    assert notice.text.startswith(
        "keeps restarting its gateway service (3 exits in 10 min), which last was killed by SIGKILL"
    )


async def test_names_that_are_slow_stale_or_gone(monkeypatch):
    records = {"db1": ["10.0.0.1"], "db2": ["10.0.0.2"]}
    answered = asyncio.Event()
    answered.set()
    moves = []

    async def resolve(host):
        if host not in records:
            raise dialing.UnresolvedError(host, "unknown")
        if host == "db2":
            await answered.wait()
        return records[host]

    monkeypatch.setattr(dialing, "resolve", resolve)
    monkeypatch.setattr(own_addresses, "is_local", lambda ip: ip == "10.0.0.1")
    monkeypatch.setattr(own_addresses, "source_ip", lambda _ip, _port: "10.0.0.1")
    checks = NameChecks("db1:7000", ["db2:9001"], lambda: moves.append(records["db1"]))
    await checks.check()
    assert list(checks.notices()) == []

    records["db1"] = ["10.0.0.9"]
    del records["db2"]
    await checks.check()
    stale, gone = checks.notices()
    assert (stale.kind, gone.kind) == ("address-lost", "name-unresolved")
    assert stale.text.startswith("does not have the IP address 10.0.0.9, to which db1 resolves, but 10.0.0.1: correct")
    assert gone.text.startswith("cannot resolve db2,")
    assert moves == [["10.0.0.9"]]

    records.update(db1=["10.0.0.1"], db2=["10.0.0.2"])
    await checks.check()
    monkeypatch.setattr(name_checks, "SLOW_S", 0.05)
    answered.clear()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(checks.check())
        await until(lambda: list(checks.notices()))
        answered.set()
    assert [notice.kind for notice in checks.notices()] == ["name-lookups-slow"]


@pytest.mark.parametrize(("error", "kinds"), [(None, []), (TimeoutError(), ["address-lost"])])
async def test_foreign_address_is_accepted_only_while_it_answers(monkeypatch, error, kinds):
    async def connection_error(_address, _timeout_s):
        return error

    monkeypatch.setattr(dialing, "connection_error", connection_error)
    monkeypatch.setattr(own_addresses, "is_local", lambda _ip: False)
    checks = NameChecks("127.0.0.1:7000", [], list)
    await checks.check()
    assert [notice.kind for notice in checks.notices()] == kinds


def test_machine_without_a_route_gets_no_advice_about_names():
    text = lost_address_text("db1", ["10.0.0.1"], "")
    assert text.endswith("has no route to that network: check its interface, cable and DHCP (ip address)")


@pytest.fixture
def directory(tmp_path):
    directory = DataDirectory(tmp_path)
    directory.machine.touch()
    directory.run.mkdir()
    return directory


async def test_notices_reach_the_command_line_although_sending_hangs(directory, monkeypatch):
    monkeypatch.setattr(machine_reports, "POLL_S", 0.01)
    notices = [NodeNotice(kind="service-restarted", text="has restarted it")]
    sent = []

    async def send(report):
        sent.append(report)
        await asyncio.Event().wait()

    def shown():
        return [(finding.text, finding.is_problem) for finding in local_server.local_findings(directory.root)]

    with publish(directory.root, {"gateway": "db1:7000"}):
        async with asyncio.TaskGroup() as tasks:
            reporting = tasks.create_task(MachineReports("db1", directory.state, lambda: notices, send).run())
            await until(lambda: shown() == [("machine db1 has restarted it", False)])
            notices.clear()
            await until(lambda: shown() == [])
            reporting.cancel()
    assert [(len(report.notices), len(report.advice)) for report in sent] == [(0, 1)]


def test_note_of_another_release_does_not_become_a_problem(directory):
    notices = [{"kind": "interface-flapped", "text": "flapped"}, {"kind": "name-unresolved", "text": "has no DNS"}]
    directory.state.write_text(json.dumps({"notices": notices}))
    with publish(directory.root, {"gateway": "db1:7000"}):
        assert [finding.kind for finding in local_server.local_findings(directory.root)] == ["name-unresolved"]


def test_stopped_server_is_explained(directory, monkeypatch):
    def reason():
        (finding,) = local_server.local_findings(directory.root, check_s=120)
        assert (finding.kind, finding.subject) == ("server-down", "db1")
        return finding.text.removeprefix("`flotta server` is not running on db1")

    publish(directory.root, {"gateway": "db1:7000"}).close()
    assert reason().startswith(f", and cannot start: {directory.machine}")
    monkeypatch.setattr(local_server, "_start_problems", lambda *_: [])
    assert reason().startswith(": start it")
    directory.state.write_text(json.dumps({"notices": []}))
    assert reason().startswith(", and did not shut down cleanly")
    machine_reports.save_failure(directory.state, "/data/raft: Too many open files")
    assert reason().startswith(", because it failed: /data/raft: Too many open files")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can start a process as another user")
def test_root_checks_as_the_owner_and_passes_on_nothing_of_its_own(monkeypatch):
    nobody = pwd.getpwnam("nobody")
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:  # pytest's folders are private
        os.chown(folder, nobody.pw_uid, 0)
        program = Path(folder, "python")
        program.write_text(
            """#!/bin/sh
            printf '{"problems": [{"text": "%s"}, {"text": "%s"}, {"text": "%s"}]}' \\
                "$(id -u)" "$(id -G)" "$HOME$FLOTTA_TOKEN"
            """
        )
        program.chmod(0o755)
        monkeypatch.setattr(sys, "executable", str(program))
        monkeypatch.setenv("FLOTTA_TOKEN", "secret")
        user, groups, variables = local_server._start_problems(Path(folder))
        assert local_server._as_owner(Path(folder))["start_new_session"]
    assert (user, variables) == (str(nobody.pw_uid), nobody.pw_dir)
    assert set(map(int, groups.split())) == set(os.getgrouplist("nobody", nobody.pw_gid))


def test_check_that_hangs_on_a_disk_is_not_waited_for(directory, monkeypatch):
    def communicate(timeout):
        raise subprocess.TimeoutExpired("check", timeout)

    unkillable = Mock(spec=["communicate", "kill"], communicate=communicate)
    monkeypatch.setattr(subprocess, "Popen", Mock(return_value=unkillable))
    assert local_server._start_problems(directory.root) is None
    unkillable.kill.assert_called_once()


def test_empty_directory_may_be_an_unmounted_disk(tmp_path):
    text = no_cluster(tmp_path, "no cluster has started there", "--gateway")
    assert "check that its disk is mounted" in text
    assert "flotta dev" not in text


def test_start_check_that_hangs_is_given_up(directory, monkeypatch, tmp_path):
    program = tmp_path / "python"
    program.write_text("#!/bin/sh\nexec sleep 3600\n")
    program.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(program))
    publish(directory.root, {"gateway": "db1:7000"}).close()
    (finding,) = local_server.local_findings(directory.root, 0.05)
    assert finding.text.endswith(f"cannot start: its keyring {directory.keyring} is missing")
    directory.keyring.touch()
    (finding,) = local_server.local_findings(directory.root, 0.05)
    assert "`flotta server check` did not finish within 0.05 s" in finding.text


def test_crash_under_a_memory_limit_names_the_limit():
    text = describe_exit(-signal.SIGSEGV, "", has_oom_killer_run=False, memory_limits="70 MiB (RLIMIT_DATA)")
    assert text.endswith("; its memory is limited to 70 MiB (RLIMIT_DATA), which may be too little")


def test_unfinished_rotation_names_its_next_step():
    secrets = generate_secrets(with_ca=False)
    assert list(rotation_notices(Keyring(current=secrets))) == []
    for other, step in (("upcoming", "switch"), ("previous", "finish")):
        (notice,) = rotation_notices(Keyring(current=secrets, **{other: secrets}))
        assert notice.text.endswith(f"then `flotta server rotate {step}`")


def test_status_without_its_ca_file_still_explains_the_stopped_server(directory, monkeypatch, capsys):
    addresses = {"gateway": "127.0.0.1:1", "coordinators": "127.0.0.1:1,127.0.0.1:2", "keyring": "1"}
    publish(directory.root, {**addresses, "tls_ca": str(directory.root / "ca.pem")}).close()
    monkeypatch.setattr(os, "environ", {"FLOTTA_DATA": str(directory.root)})
    monkeypatch.setattr(status, "find", lambda **_: endpoints.find(endpoints.Flags(), os.environ))
    monkeypatch.setattr(local_server, "_start_problems", lambda *_: ["the reason"])
    with pytest.raises(SystemExit), click.Context(click.Command("status")):
        status.status()
    errors = capsys.readouterr().err
    assert "tls_ca_file" in errors
    assert "cannot start: the reason" in errors
