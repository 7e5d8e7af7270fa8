"""Tests of `flotta server check`, and of the reports of a server about its starts."""

from __future__ import annotations

import asyncio
import errno
import json
import os
import re
import shutil
import socket
import tomllib
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
from click.testing import CliRunner
from flotta.local_cluster import publish
from flotta_consensus.levels import LEVEL
from flotta_proto.flotta.gateways_pb2 import ProcessReport
from flotta_runtime.errors import StartupError
from flotta_server import inspection, local_checks, own_addresses, stale_copies, start_reports, supervisor
from flotta_server.app import run_machine
from flotta_server.cluster_client import ClusterClient
from flotta_server.command import group
from flotta_server.data_directory import DataDirectory, write
from flotta_server.health import listen_checks, machine_reports, name_checks
from flotta_server.keyrings import generate_secrets
from flotta_server.local_checks import prepare_services
from flotta_server.move import at_new_address
from flotta_server.options import Options, new_machine, updated_machine
from flotta_server.records import Archive, Keyring, Machine
from flotta_server.service_settings import ServiceSettings
from flotta_server.supervisor import Supervisor

from scripts.free_ports import free_base_port
from tests.harness.waiting import until

KEYRING = Keyring(current=generate_secrets(with_ca=True))


@pytest.fixture(scope="module")
def port():
    return free_base_port()


@pytest.fixture
def directory(tmp_path, port):
    """The directory of a founded machine that is stopped."""
    directory = DataDirectory(tmp_path / "data")
    machine = new_machine(Options(directory.root, host="127.0.0.1", port=port), None, {})
    machine = machine.model_copy(update={"cluster_id": "ours"})
    write(directory.machine, machine.encode())
    write(directory.keyring, KEYRING.encode())
    write(directory.coordinator / "log", b"")
    write(directory.storage / "identity.json", b"")
    prepare_services(directory, ServiceSettings(directory, directory.settings, {}, ()), machine, KEYRING)
    return directory


def files_of(directory):
    return {path: path.read_bytes() for path in directory.root.rglob("*") if path.is_file()}


def change_machine(directory, **changes):
    write(directory.machine, Machine.read(directory.machine).model_copy(update=changes).encode())


async def problems_of(directory):
    before = files_of(directory)
    check = await inspection.check(directory.root, {})
    assert files_of(directory) == before
    return {problem.subject: str(problem.error) for problem in check.problems}


async def start(options):
    async with AsyncExitStack() as cleanup:
        await run_machine(options, {}, cleanup)


@pytest.mark.parametrize(
    ("name", "content", "subject", "reason"),
    [
        ("settings.toml", "[", "settings", "not valid TOML"),
        ("settings.toml", "admin.archive_keep = inf", "settings", "in [admin], a value is infinite"),
        ("settings.toml", "storage.memory_byte = 1", "settings", "did you mean 'memory_bytes'"),
        ("settings.toml", "storage.zone.name = 'a'", "settings", "zone must be a value, not a table"),
        ("settings.toml", "storage.memory_bytes = 'much'", "settings", "settings.toml"),
        ("settings.toml", "admin.tls_mode = 'allow'", "settings", "is set by `flotta server`"),
        ("settings.toml", "gateway.listen = '127.0.0.1:0'", "ports", "listen must have the port"),
        ("settings.toml", "gateway.http_listen = '192.0.2.1:1'", "ports", "an address that this machine has"),
        ("keyring", "", "files", "is corrupt"),
        ("coordinator/older-copy", "", "files", "is an older copy"),
    ],
)
async def test_check_finds_what_stops_the_start(directory, monkeypatch, name, content, subject, reason):
    monkeypatch.setattr(ClusterClient, "report", AsyncMock())
    assert await problems_of(directory) == {}
    (directory.root / name).write_text(content)
    problems = await problems_of(directory)
    assert problems.keys() == {subject}
    assert reason in problems[subject]
    with pytest.raises(StartupError) as refusal:
        await start(Options(directory.root))
    assert str(refusal.value) == problems[subject]


async def test_running_server_finds_a_listen_address_that_the_machine_lacks(directory, port):
    directory.settings.write_text(f"gateway.listen = '192.0.2.1:{port}'")
    with publish(directory.root, {}):
        assert "cannot listen on 192.0.2.1 for gateway" in (await problems_of(directory))["ports"]


@pytest.mark.parametrize(("allowed", "is_warned"), [("10.0.0.0/8", True), ("self", False), ("127.0.0.0/8", False)])
async def test_allowed_ips_without_this_machine_are_a_warning(directory, allowed, is_warned):
    directory.settings.write_text(f"admin.allowed_ips = ['{allowed}']")
    check = await inspection.check(directory.root, {})
    assert not check.problems
    assert ['add "self"' in str(warning.error) for warning in check.warnings] == [True] * is_warned


def test_check_works_before_the_first_start(tmp_path, port):
    data = tmp_path / "new"

    def check(*flags):
        return CliRunner().invoke(group, ["check", "--data", str(data), *flags])

    first_start = ("--host", "127.0.0.1", "--port", str(port))
    assert "give the --host" in check().output
    assert check(*first_start).stdout == "This machine can start.\n"
    with socket.create_server(("127.0.0.1", port)):
        assert "the port is in use" in check(*first_start).stdout
    assert not data.exists()
    write(data / "settings.toml", b"storage.memory_byte = 1")
    refused = check(*first_start)
    assert refused.exit_code == 1
    assert "did you mean 'memory_bytes'" in refused.stdout
    assert os.listdir(data) == ["settings.toml"]


async def test_check_refuses_another_host_for_an_existing_machine(directory):
    with pytest.raises(StartupError, match="Only a cluster of one machine can move"):
        await inspection.check(directory.root, {}, host="127.0.0.2")


async def test_start_says_which_extra_names_it_adds_and_removes(directory, monkeypatch, capsys):
    monkeypatch.setattr(Supervisor, "run", AsyncMock())
    change_machine(directory, extra_names=("old", "kept"))
    await start(Options(directory.root, extra_names=("kept,new",)))
    assert capsys.readouterr().out.startswith("Added extra names: new. Removed extra names: old.")
    await start(Options(directory.root))
    assert not capsys.readouterr().out


@pytest.mark.parametrize(("informed", "roles"), [(set(), ["node", "coordinator"]), ({"storage"}, ["coordinator"])])
async def test_any_error_of_a_running_server_is_reported(directory, monkeypatch, informed, roles):
    error = ExceptionGroup("tasks", [OSError(errno.EMFILE, "Too many open files", "/data/raft")])
    monkeypatch.setattr(Supervisor, "run", AsyncMock(side_effect=error))
    monkeypatch.setattr(Supervisor, "announce_failure", announce := Mock(return_value=informed))
    monkeypatch.setattr(ClusterClient, "report", report := AsyncMock())
    with pytest.raises(ExceptionGroup):
        await start(Options(directory.root))
    (reason,) = announce.call_args.args
    assert reason.startswith("OSError (Too many open files) in /data/raft")
    sent = [call.args[0] for call in report.call_args_list]
    assert [(report.role, report.error) for report in sent] == [(role, reason) for role in roles]
    assert json.loads(directory.state.read_text())["notices"] == [{"kind": "server-down", "text": reason}]


async def test_files_that_a_start_writes_again_are_no_problem(directory):
    for path in (directory.certificate, directory.ca, directory.admin_key):
        path.unlink()
    assert await problems_of(directory) == {}


async def test_lost_storage_directory_is_a_problem_once_the_machine_has_run(directory):
    shutil.rmtree(directory.storage)
    assert await problems_of(directory) == {}
    publish(directory.root, {}).close()
    assert "lacks the data of the storage node" in (await problems_of(directory))["files"]


async def test_last_move_only_rises_and_survives_a_rewritten_machine_file(directory):
    directory.record_move(1_000)
    directory.record_move(500)
    change_machine(directory)
    admin, _ = (await inspection.effective_settings(directory.root, {}))["admin"]
    assert admin.moved_ms == 1_001


async def test_deleted_raft_log_is_a_problem(directory):
    log = directory.storage / "raft" / "0000000000000001.log"
    write(log, b"")
    assert await problems_of(directory) == {}
    log.unlink()
    assert await problems_of(directory) == {"files": f"the files of the Raft log in {log.parent} were deleted"}


async def test_file_of_another_user_is_a_problem(directory, monkeypatch):
    foreign = directory.storage / "db" / "CURRENT"
    write(foreign, b"")
    monkeypatch.setattr(os, "access", lambda path, _mode: path != foreign)  # root may access everything
    assert (await problems_of(directory))["files"].startswith(f"this user cannot use {foreign}")
    foreign = directory.storage / "lost+found"
    foreign.mkdir()
    assert await problems_of(directory) == {}


async def test_unexpected_error_of_a_check_is_a_problem(directory, monkeypatch):
    monkeypatch.setattr(ServiceSettings, "load", Mock(side_effect=RecursionError("secret")))
    problems = await problems_of(directory)
    assert list(problems) == ["settings"]
    expected = r"the check of the settings failed with: RecursionError in \w+ \(mock.py:\d+\); its log has the details"
    assert re.fullmatch(expected, problems["settings"])


async def test_running_server_holds_only_its_own_ports(directory, port):
    with socket.create_server(("127.0.0.1", port)), socket.create_server(("127.0.0.1", port + 9)):
        assert f"{port}: the port is in use" in (await problems_of(directory))["ports"]
        with publish(directory.root, {}):
            assert await problems_of(directory) == {}
            directory.settings.write_text(f"gateway.http_listen = '127.0.0.1:{port + 9}'")
            assert f"{port + 9}: the port is in use" in (await problems_of(directory))["ports"]


@pytest.mark.parametrize("host", ["127.0.0.1", "0.0.0.0"])
async def test_two_services_on_one_port_are_a_problem(directory, port, host):
    directory.settings.write_text(f"gateway.http_listen = '{host}:{port + 1}'")
    expected = {"ports": f"[storage] and [gateway] both use the port {port + 1}: change `http_listen`"}
    assert await problems_of(directory) == expected
    with publish(directory.root, {}):
        assert await problems_of(directory) == expected
    directory.settings.write_text(f"gateway.http_listen = '127.0.0.2:{port + 1}'")
    assert await problems_of(directory) == {}


def test_check_exits_with_1_for_a_problem_but_not_for_a_warning(directory):
    change_machine(directory, archive=Archive(location="/no/such/mount"))
    words = ["check", "--data", str(directory.root)]
    warned = CliRunner().invoke(group, [*words, "--json"])
    answer = json.loads(warned.stdout)
    assert (warned.exit_code, answer["can_start"], answer["warnings"][0]["subject"]) == (0, True, "archive")
    directory.settings.write_text("[")
    refused = CliRunner().invoke(group, words)
    assert (refused.exit_code, refused.stdout.splitlines()[-1]) == (1, "This machine cannot start.")


async def test_effective_settings_name_their_source_and_no_secret(directory):
    directory.settings.write_text("storage.log_level = 'debug'")
    change_machine(directory, zone="east")
    effective = await inspection.effective_settings(directory.root, {"FLOTTA_GATEWAY_LOG_LEVEL": "error"})
    text = inspection.settings_text(effective)
    as_json = inspection.settings_json(effective)
    assert json.loads(as_json)["storage"]["zone"] == {"value": "east", "source": "flotta server"}
    assert f'log_level = "debug"  # {directory.settings}\n' in text
    assert 'log_level = "error"  # environment variable FLOTTA_GATEWAY_LOG_LEVEL\n' in text
    assert text.count('zone = "east"  # flotta server\n') == 2
    assert tomllib.loads(text).keys() == {"coordinator", "storage", "gateway", "admin"}
    assert KEYRING.current.internal_token not in text + as_json


def test_zone_is_remembered_until_it_is_cleared(directory):
    options = Options(directory.root)
    machine = updated_machine(Machine.read(directory.machine), replace(options, zone="east"), {})
    assert updated_machine(machine, options, {}).zone == "east"
    assert updated_machine(machine, replace(options, zone=""), {}).zone == ""
    with pytest.raises(StartupError, match="--zone must be printable text of at most 128"):
        updated_machine(machine, replace(options, zone="a\n"), {})


async def test_failed_start_is_reported_without_the_value(directory, monkeypatch, port):
    monkeypatch.setattr(ClusterClient, "report", report := AsyncMock())
    directory.settings.write_text("storage.log_format = 'hunter2'")
    with pytest.raises(StartupError, match="hunter2"):
        await start(Options(directory.root, setup_only=True))
    report.assert_not_called()
    with pytest.raises(StartupError, match="hunter2"):
        await start(Options(directory.root))
    reports = [call.args[0] for call in report.call_args_list]
    assert [sent.name for sent in reports] == ["node-127.0.0.1", f"127.0.0.1:{port + 2}"]
    for sent in reports:
        assert sent.stage == ProcessReport.FAILED
        assert sent.error.startswith("[storage] log_format is invalid or unknown")
        assert "hunter2" not in sent.error
        assert sent.level == LEVEL  # without one, the coordinators would blame an outdated release


async def test_running_server_reports_a_broken_edit_and_its_repair(directory, monkeypatch):
    monkeypatch.setattr(start_reports, "POLL_S", 0.01)
    monkeypatch.setattr(start_reports, "BLOCKED_CHECK_S", 3600)
    next_start = start_reports.NextStart(directory, {})

    def edit(text):
        write(directory.settings, text.encode())

    async with asyncio.TaskGroup() as tasks:
        watching = tasks.create_task(next_start.run())
        edit("storage.memory_byte = 1")
        await until(lambda: next_start.notices)
        (notice,) = next_start.notices
        assert notice.kind == "restart-blocked"
        assert "[storage] memory_byte is invalid or unknown" in notice.text
        edit("")
        await until(lambda: not next_start.notices)
        watching.cancel()


@asynccontextmanager
async def watched_machine(directory, monkeypatch):
    """A supervisor that runs its checks but no services, and a function that returns the kinds in its last report."""
    monkeypatch.setattr(ClusterClient, "report", report := AsyncMock())
    monkeypatch.setattr(machine_reports, "POLL_S", 0.01)
    settings = ServiceSettings(directory, directory.settings, {}, ())
    running = Supervisor(directory, Machine.read(directory.machine), KEYRING, settings, {}, {})

    def reported_kinds():
        return [notice.kind for notice in report.call_args.args[0].notices] if report.called else []

    try:
        async with asyncio.TaskGroup() as tasks:
            watching = tasks.create_task(running._watch_machine())
            yield running, reported_kinds
            watching.cancel()
    finally:
        await running.stop()


async def test_files_that_cannot_be_updated_are_reported_until_they_can(directory, monkeypatch):
    async with watched_machine(directory, monkeypatch) as (running, reported_kinds):
        directory.join_file.mkdir()
        with pytest.raises(IsADirectoryError):
            await running._update_files()
        await until(lambda: "files-not-updated" in reported_kinds())
        directory.join_file.rmdir()
        await running._update_files()
        await until(lambda: "files-not-updated" not in reported_kinds())


async def test_failing_check_is_restarted_and_does_not_end_the_server(directory, monkeypatch):
    monkeypatch.setattr(supervisor, "WATCH_RESTART_S", 0.01)
    check = AsyncMock(side_effect=[RuntimeError("can't start new thread"), None])
    monkeypatch.setattr(name_checks.NameChecks, "check", check)
    async with watched_machine(directory, monkeypatch):
        await until(lambda: check.call_count == 2)


async def test_disk_error_during_a_check_is_reported(directory, monkeypatch):
    failure = Mock(side_effect=OSError(errno.EIO, "Input/output error"))
    monkeypatch.setattr(start_reports, "lost_logs", failure)
    monkeypatch.setattr("flotta_server.start_check.lost_logs", failure)
    async with watched_machine(directory, monkeypatch) as (_, reported_kinds):
        await until(lambda: "restart-blocked" in reported_kinds())


@pytest.mark.parametrize(
    ("stored", "flags", "reason"),
    [
        ({}, {}, "--moved needs --host"),
        ({}, {"host": "db2:7000"}, "without a port"),
        ({"cluster_id": None}, {"host": "127.0.0.2"}, "never finished"),
        ({"coordinators": ("127.0.0.1:1", "127.0.0.3:1")}, {"host": "127.0.0.2"}, "this one has several"),
    ],
)
async def test_refused_move_changes_nothing(directory, stored, flags, reason):
    change_machine(directory, **stored)
    before = files_of(directory)
    with pytest.raises(StartupError, match=reason):
        await start(Options(directory.root, moved=True, **flags))
    assert files_of(directory) == before


def stop_with_files(directory):
    write(directory.storage / "raft" / "0000000000000002.log", b"entries")
    write(directory.coordinator / "state" / "000025.sst", b"rows")
    publish(directory.root, stale_copies.stop_record(directory, 1_000)).close()


async def staleness_of(directory, host="127.0.0.2"):
    before = Machine.read(directory.machine)
    moved = at_new_address(before, Options(directory.root, host=host))
    admin, _ = (await inspection.effective_settings(directory.root, {}))["admin"]
    return stale_copies.why_stale(directory, before, moved, admin)


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("storage/raft/0000000000000002.log", b"ent"),
        ("storage/raft/0000000000000002.log", None),
        ("coordinator/state/000025.sst", None),
        ("storage/raft/0000000000000003.log", b"of another copy"),
    ],
)
async def test_move_detects_an_incomplete_or_mixed_copy(directory, name, content):
    stop_with_files(directory)
    if content is None:
        (directory.root / name).unlink()
    else:
        write(directory.root / name, content)
    assert "incomplete, or mixed" in await staleness_of(directory)


@pytest.mark.parametrize("host", ["127.0.0.1", "127.0.0.2"], ids=["same address", "new address"])
async def test_move_needs_the_record_of_a_clean_stop(directory, host):
    assert "no record of a clean stop" in await staleness_of(directory, host)
    publish(directory.root, {"pid": "1"}).close()
    assert "no record of a clean stop" in await staleness_of(directory, host)
    stop_with_files(directory)
    assert await staleness_of(directory, host) == ""


async def test_move_accepts_a_complete_copy_on_another_disk_and_with_a_hold(directory, tmp_path):
    stop_with_files(directory)
    copy = DataDirectory(shutil.copytree(directory.root, tmp_path / "copy"))
    write(copy.storage / "lost+found" / "#12", b"")
    write(copy.storage / "identity.json", b"with a hold")
    assert await staleness_of(copy) == ""


@pytest.fixture
def elsewhere(monkeypatch):
    """Makes this a machine that lacks the address of the directory's host."""
    monkeypatch.setattr(own_addresses, "is_local", lambda _ip: False)
    monkeypatch.setattr(ClusterClient, "report", AsyncMock())
    monkeypatch.setattr(Supervisor, "run", AsyncMock())


@pytest.mark.parametrize("connection_error", ["", "timed out"], ids=["original runs", "original is off"])
async def test_copy_does_not_start_without_moved(directory, elsewhere, monkeypatch, connection_error):
    monkeypatch.setattr(local_checks, "CONNECT_S", 0.01)
    monkeypatch.setattr(local_checks, "connect", AsyncMock(return_value=connection_error))
    stop_with_files(directory)
    problems = await problems_of(directory)
    assert "--host NEW --moved" in problems["host"]
    before = files_of(directory)
    with pytest.raises(StartupError) as refusal:
        await start(Options(directory.root))
    assert str(refusal.value) == problems["host"]
    assert files_of(directory) == before


async def test_machine_starts_behind_an_address_that_leads_back_to_it(directory, elsewhere):
    await start(Options(directory.root))
    Supervisor.run.assert_awaited_once()


async def test_one_of_several_machines_starts_with_a_stale_name(directory, elsewhere, monkeypatch):
    monkeypatch.setattr(local_checks, "connect", AsyncMock(return_value="timed out"))
    change_machine(directory, coordinators=("127.0.0.1:1", "127.0.0.3:1"))
    await start(Options(directory.root))
    Supervisor.run.assert_awaited_once()


async def test_listen_address_that_the_host_does_not_lead_to_is_a_warning(directory, port):
    directory.settings.write_text(f"gateway.listen = '127.0.0.2:{port}'")
    check = await inspection.check(directory.root, {})
    assert not check.problems
    (warning,) = check.warnings
    assert warning.subject == "listen"
    assert "`listen` of [gateway] is only 127.0.0.2, but" in str(warning.error)


@pytest.mark.parametrize(("is_running_so", "is_named"), [(True, False), (False, True)])
async def test_answer_at_the_host_proves_a_proxy_only_with_the_same_listen(directory, port, is_running_so, is_named):
    planned = {"gateway": f"127.0.0.2:{port}"}
    running = planned if is_running_so else {"gateway": f"0.0.0.0:{port}"}
    with socket.create_server(("127.0.0.1", port)):
        mismatch = await listen_checks.listen_mismatch(Machine.read(directory.machine), ["127.0.0.1"], planned, running)
    assert bool(mismatch) == is_named


@pytest.mark.parametrize(
    ("bound", "own", "is_behind_nat", "is_reached"),
    [
        ("127.0.0.1", "10.0.0.1", False, False),
        ("10.0.0.2", "10.0.0.1", False, False),
        ("10.0.0.1", "10.0.0.1", False, True),
        ("0.0.0.0", "10.0.0.1", False, True),
        ("0.0.0.0", "fd00::1", False, False),
        ("::", "10.0.0.1", False, True),
        ("10.0.0.1", "192.0.2.1", True, True),
        ("127.0.0.1", "192.0.2.1", True, False),
    ],
)
def test_which_bound_addresses_are_reached(bound, own, is_behind_nat, is_reached):
    assert listen_checks.is_reached([bound], [own], is_behind_nat=is_behind_nat) == is_reached


async def test_lack_of_ephemeral_ports_is_not_blamed_on_a_setting(directory, monkeypatch):
    monkeypatch.setattr(socket.socket, "bind", Mock(side_effect=OSError(errno.EADDRINUSE, "Address already in use")))
    assert (await problems_of(directory))["ports"].endswith("or widen net.ipv4.ip_local_port_range")
