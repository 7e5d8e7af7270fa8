"""What `flotta server` stores and refuses before any service starts."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import socket
from contextlib import AsyncExitStack
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from click.testing import CliRunner
from flotta.local_cluster import SERVER_KEYRING, publish
from flotta_backup.stores.store import StoredFile
from flotta_proto.flotta.machines_pb2 import Machine as Listed
from flotta_proto.flotta.machines_pb2 import MachineList
from flotta_runtime.errors import StartupError
from flotta_server.app import run_machine
from flotta_server.command import group
from flotta_server.data_directory import DataDirectory
from flotta_server.first_start import claim_directory
from flotta_server.host_names import host_warning
from flotta_server.join_checks import check_clock, choose_name
from flotta_server.keyrings import generate_secrets
from flotta_server.local_checks import connect, prepare_services, require_reachable
from flotta_server.options import Options, new_machine, updated_machine
from flotta_server.records import CertificateFiles, JoinFile, Keyring, Machine
from flotta_server.service_settings import ServiceSettings
from flotta_server.start_check import check_start

from scripts.free_ports import free_base_port

KEYRING = Keyring(current=generate_secrets(with_ca=True))
S3 = {"AWS_ENDPOINT_URL": "http://127.0.0.1:1", "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "stored"}


@pytest.fixture(scope="module")
def port() -> int:
    return free_base_port()


@pytest.fixture
def options(tmp_path: Path, port: int) -> Options:
    (tmp_path / "data").mkdir()
    return Options(data=tmp_path / "data", init=True, host="127.0.0.1", port=port, setup_only=True)


async def assert_refused(options: Options, reason: str) -> None:
    before = sorted(os.listdir(options.data))
    with pytest.raises(StartupError, match=reason):
        async with AsyncExitStack() as cleanup:
            await run_machine(options, {}, cleanup)
    assert sorted(os.listdir(options.data)) == before


def join_file_of(machine: Machine, cluster_id: str = "ours") -> JoinFile:
    return JoinFile(cluster_id=cluster_id, coordinators=machine.coordinators, keyring=KEYRING, archive=machine.archive)


def settings_of(options: Options, machine: Machine, environ: dict[str, str]):
    directory = DataDirectory(options.data)
    return prepare_services(directory, ServiceSettings(directory, directory.settings, environ, ()), machine, KEYRING)


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        ({"init": False}, "has no Flotta server"),
        ({"host": None}, "--host is required"),
        ({"host": ""}, "must be a host name"),
        ({"host": "0"}, "must be a host name"),
        ({"host": "db1:7000"}, "without a port"),
        ({"host": "0.0.0.0"}, "is a wildcard"),
        ({"host": "db-.example"}, "ends in a hyphen"),
        ({"host": "db-"}, "ends in a hyphen"),
        ({"extra_names": ("db.1st",)}, "begins with a digit"),
        ({"host": "fe80::1%eth0"}, "scope"),
        ({"extra_names": ("",)}, "--extra-name '' must be a host name"),
        ({"extra_names": ("load_balancer",)}, "--extra-name load_balancer: .* underscore"),
        ({"extra_names": ("public", "off")}, "give no other"),
        ({"extra_names": ("public,off",)}, "give no other"),
        ({"extra_names": ("public,",)}, "--extra-name '' must be a host name"),
        ({"extra_names": ("*.example.com",)}, "is a wildcard: give each name"),
        ({"extra_names": ("public",) * 33}, "the limit is 32"),
        ({"archive": ""}, "must be an absolute path"),
        ({"archive": "/no/such/mount"}, "missing or not writable"),
        ({"archive": "s3://bucket"}, "must name a folder"),
        ({"archive": "s3://bucket/folder"}, "s3_region is missing"),
    ],
)
async def test_bad_flag_is_refused(options, flags, reason):
    await assert_refused(replace(options, **flags), reason)


@pytest.mark.parametrize(
    ("name", "content", "reason"),
    [
        ("node-1", "", r"has other data \(node-1\)"),
        ("keyring", "", "has other data"),
        ("flotta-machine", "", "is corrupt"),
        ("settings.toml", "[", "not valid TOML"),
        ("settings.toml", "zone = 'a'", "'zone' is not one of the tables"),
        ("settings.toml", "storage.zome = 'a'", r"\[storage\] \S+/settings.toml: unknown key 'zome'"),
        ("settings.toml", "gateway.tls_mode = 'allow'", "tls_mode is set by `flotta server`"),
        ("settings.toml", "gateway.listen = '127.0.0.1:0'", "listen must have the port"),
    ],
)
async def test_bad_file_is_refused(options, name, content, reason):
    (options.data / name).write_text(content)
    await assert_refused(options, reason)


@pytest.mark.parametrize("offset", [3, 10_001])
async def test_busy_port_is_refused(options, port, offset):
    with socket.create_server(("127.0.0.1", port + offset)):
        await assert_refused(options, f"{port + offset}: the port is in use")


async def test_own_certificate_must_have_the_extra_names(options, tmp_path):
    issuer = DataDirectory(tmp_path / "issuer")
    issuer.write_certificates(new_machine(options, None, {}), KEYRING, datetime.now(UTC))
    own = CertificateFiles(cert=issuer.certificate, key=issuer.certificate, ca=issuer.ca)
    await assert_refused(replace(options, own_certificate=own, extra_names=("public",)), "not valid for public")


async def test_second_supervisor_is_refused(options):
    with DataDirectory(options.data).locked():
        await assert_refused(options, "already runs")


async def test_init_refuses_a_used_archive(options, tmp_path):
    (tmp_path / "archive" / "full").mkdir(parents=True)
    await assert_refused(replace(options, archive=str(tmp_path)), "archive of another cluster")


async def test_corrupt_or_outdated_join_file_is_refused(options, tmp_path):
    joining = replace(options, init=False, join=tmp_path / "join-file")
    text = join_file_of(new_machine(options, None, {})).encode()
    for corrupt in (b"", text[:-5], text[:600] + text[600:640].swapcase() + text[640:], KEYRING.encode()):
        joining.join.write_bytes(corrupt)
        await assert_refused(joining, "is corrupt, or is not a join file$")
    joining.join.write_bytes(text[:80] + b"\r\n" + text[80:])
    await assert_refused(joining, "no coordinator in the join file responds.*any running machine")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_join_file_can_be_pasted_and_saved_on_windows(options, tmp_path, encoding):
    join_file = join_file_of(new_machine(options, None, {}))
    line = join_file.encode().decode()
    path = tmp_path / "join-file"
    path.write_text(f" {line[:80]}\N{NO-BREAK SPACE}\r\n{line[80:]}", encoding=encoding)
    assert JoinFile.read(path) == join_file


async def test_setup_can_be_repeated_after_a_crash_at_each_sync(options, tmp_path, monkeypatch):
    images: list[Path] = []
    monkeypatch.setattr(
        os, "fsync", lambda _: images.append(shutil.copytree(options.data, tmp_path / str(len(images))))
    )
    await claim_directory(DataDirectory(options.data), options, {})
    monkeypatch.setattr(os, "fsync", lambda _: None)
    directories = [DataDirectory(image) for image in images]
    stages = {(directory.keyring.exists(), directory.machine.exists()) for directory in directories}
    assert stages == {(False, False), (True, False), (True, True)}
    for directory in directories:
        if not directory.machine.exists():
            await claim_directory(directory, options, {})
        directory.discard_staging()
        assert sorted(os.listdir(directory.root)) == ["flotta-machine", "keyring"]
        assert Machine.read(directory.machine).cluster_id is None


async def test_retired_machine_points_out_its_backups(options):
    directory = DataDirectory(options.data)
    directory.machine.write_bytes(new_machine(options, None, {}).model_copy(update={"is_retired": True}).encode())
    await assert_refused(options, r"was retired .* secrets\.$")
    (directory.backups / "before-upgrade").mkdir(parents=True)
    await assert_refused(options, "First save the backups")


async def test_retired_machine_fails_only_if_asked_to_set_up(options, tmp_path, capsys):
    retired = new_machine(options, None, {}).model_copy(update={"is_retired": True})
    DataDirectory(options.data).machine.write_bytes(retired.encode())
    start = Options(data=options.data)
    await assert_refused(replace(start, init=True), "was retired")
    await assert_refused(replace(start, join=tmp_path / "join-file"), "was retired")
    async with AsyncExitStack() as cleanup:
        await run_machine(start, {}, cleanup)
    assert "was retired" in capsys.readouterr().out


async def test_only_coordinator_does_not_start_without_its_data(options):
    directory = DataDirectory(options.data)
    founder = new_machine(options, None, {}).model_copy(update={"cluster_id": "ours"})
    directory.machine.write_bytes(founder.encode())
    await assert_refused(options, "only coordinator")
    directory.coordinator.mkdir()
    await assert_refused(options, "only coordinator")
    for changes in ({"cluster_id": None}, {"coordinators": (*founder.coordinators, "db2:9001")}):
        directory.require_sole_coordinator(founder.model_copy(update=changes))


async def test_older_copy_starts_no_service(options):
    directory = DataDirectory(options.data)
    await claim_directory(directory, options, {})
    directory.coordinator.mkdir()
    (directory.coordinator / "older-copy").touch()
    await assert_refused(options, "is an older copy")


def test_every_coordinator_directory_that_was_given_up_is_kept(tmp_path):
    directory = DataDirectory(tmp_path)
    for content in ("first", "second", "third"):
        directory.coordinator.mkdir()
        (directory.coordinator / "log").write_text(content)
        directory.set_coordinator_aside()
    directory.set_coordinator_aside()
    kept = {path.parent.name: path.read_text() for path in tmp_path.glob("*/log")}
    assert kept == {"coordinator.old.1": "first", "coordinator.old.2": "second", "coordinator.old": "third"}


def test_flags_with_existing_data(options, tmp_path):
    machine = new_machine(options, None, {}).model_copy(update={"cluster_id": "ours"})
    joining = replace(options, init=False, join=tmp_path / "join-file")
    assert updated_machine(machine, options, {}) == updated_machine(machine, joining, {}) == machine
    joining.join.write_bytes(join_file_of(machine).model_copy(update={"coordinators": ("db4:9001",)}).encode())
    assert updated_machine(machine, joining, {}).coordinators == (*machine.coordinators, "db4:9001")
    joining.join.write_bytes(join_file_of(machine, "theirs").encode())
    with pytest.raises(StartupError, match="another cluster"):
        updated_machine(machine, joining, {})
    for changed in (replace(options, host="db2"), replace(options, port=1)):
        with pytest.raises(StartupError, match="--moved"):
            updated_machine(machine, changed, {})


def test_only_an_unfinished_init_may_found_a_cluster(options):
    founder = new_machine(options, None, {})
    assert not settings_of(options, founder, {})["coordinator"].join
    founded = founder.model_copy(update={"cluster_id": "ours"})
    assert settings_of(options, founded, {"FLOTTA_COORDINATOR_JOIN": ""})["coordinator"].join == founder.coordinators


def test_environment_overrides_the_file_but_not_managed_settings(options):
    (options.data / "settings.toml").write_text("[storage]\nzone = 'file'\ntick_ms = 70")
    environ = {"FLOTTA_STORAGE_ZONE": "variable", "FLOTTA_ADMIN_API_KEY": "other", "FLOTTA_TLS_MODE": "allow"}
    loaded = settings_of(options, new_machine(options, None, {}), environ)
    assert (loaded["storage"].zone, loaded["storage"].tick_ms) == ("variable", 70)
    assert loaded["admin"].key() == KEYRING.current.admin_key
    assert {settings.tls_mode for settings in loaded.values()} == {"require"}


def test_joining_machine_inherits_the_archive_and_its_key(options, tmp_path):
    founder = new_machine(replace(options, archive="s3://bucket/folder"), None, S3 | {"AWS_SESSION_TOKEN": "session"})
    joined = new_machine(options, join_file_of(founder), {})
    loaded = settings_of(options, joined, {})
    assert (loaded["admin"].archive, loaded["admin"].s3_key()) == ("s3://bucket/folder", ("id", "stored", "session"))
    assert loaded["storage"].history_disk_bytes == 16 << 30
    assert settings_of(options, joined, S3 | {"AWS_SECRET_ACCESS_KEY": "new"})["admin"].s3_key() == ("id", "new", None)
    assert updated_machine(joined, replace(options, archive="off"), {}).archive is None


def test_repeated_archive_flag_keeps_the_s3_settings_that_are_not_given(options):
    options = replace(options, archive="s3://bucket/folder")
    founder = new_machine(options, None, S3 | {"AWS_SESSION_TOKEN": "session"})
    assert new_machine(options, join_file_of(founder), {}).archive == founder.archive
    region = {"AWS_REGION": "region"}
    stored = founder.archive.s3_settings
    assert updated_machine(founder, options, region).archive.s3_settings == stored | {"s3_region": "region"}
    new_key = region | {"AWS_ACCESS_KEY_ID": "new id", "AWS_SECRET_ACCESS_KEY": "new"}
    admin = settings_of(options, updated_machine(founder, options, new_key), {})["admin"]
    assert (admin.s3_endpoint, admin.s3_key()) == (S3["AWS_ENDPOINT_URL"], ("new id", "new", None))
    assert updated_machine(founder, replace(options, archive="s3://other/folder"), {}).archive.s3_settings == {}


def test_host_is_reused_only_after_retirement_and_under_a_new_name(options):
    machine = new_machine(replace(options, host="DB1"), None, {})
    retired = Listed(name="db1", host="db1", state=Listed.RETIRED)
    assert choose_name(machine, []) == "db1"
    assert choose_name(machine, [retired, Listed(name="db1-2", host="db1", state=Listed.RETIRING)]) == "db1-3"
    for state, alive in ((Listed.ACTIVE, False), (Listed.RETIRING, True)):
        with pytest.raises(StartupError, match="is taken"):
            choose_name(machine, [Listed(name="db1", host="db1", state=state, alive=alive)])
    with pytest.raises(StartupError, match="loopback"):
        choose_name(machine, [Listed(name="localhost", host="localhost", state=Listed.ACTIVE)])


def test_wrong_clock_is_refused_but_a_slow_response_is_not():
    check_clock(0, 4_000, 8_000, 500)
    with pytest.raises(StartupError, match=r"0\.6 s ahead of"):
        check_clock(600, 0, 700, 500)
    with pytest.raises(StartupError, match=r"60\.0 s behind"):
        check_clock(0, 60_100, 100, 500)


@pytest.mark.parametrize(("error", "reason"), [("timed out", r"cannot reach .*\(timed out\)"), ("", "another one")])
async def test_unreachable_host_is_refused(options, port, monkeypatch, error, reason):
    async def probe(_address: str) -> str:
        return error

    monkeypatch.setattr("flotta_server.local_checks.CONNECT_S", 0.01)
    with pytest.raises(StartupError, match=reason):
        await require_reachable(new_machine(options, None, {}), port, probe)


def test_data_flag_before_a_command_names_the_variable(tmp_path):
    result = CliRunner().invoke(group, ["--data", str(tmp_path), "list"])
    assert result.exit_code == 2
    assert "set FLOTTA_DATA" in result.stderr


def joined_directory(options: Options) -> DataDirectory:
    directory = DataDirectory(options.data)
    changes = {"cluster_id": "ours", "coordinators": ("127.0.0.1:1",)}
    directory.machine.write_bytes(new_machine(options, None, {}).model_copy(update=changes).encode())
    directory.keyring.write_bytes(KEYRING.encode())
    return directory


@pytest.mark.parametrize("host", ["1db", "10.0.0.1", "a-1.2.b--c", "xn--bcher-kva.example", "::ffff:10.0.0.1"])
def test_usual_hosts_are_accepted(options, host):
    assert new_machine(replace(options, host=host), None, {}).host


@pytest.mark.parametrize("host", ["db_1", "db.1st"])
def test_new_host_that_only_java_refuses_is_accepted_with_a_warning(options, host):
    machine = new_machine(replace(options, host=host), None, {})
    assert machine.host == host
    assert "Java's" in host_warning(machine.host)


async def test_machine_with_a_name_that_java_refuses_starts_with_a_warning(options, monkeypatch, capsys):
    directory = joined_directory(options)
    directory.machine.write_bytes(Machine.read(directory.machine).model_copy(update={"host": "db_1"}).encode())
    monkeypatch.setattr("flotta_runtime.network.dialing.resolve", AsyncMock(return_value=["127.0.0.1"]))
    monkeypatch.setattr("flotta_server.supervisor.Supervisor.run", run := AsyncMock())
    async with AsyncExitStack() as cleanup:
        await run_machine(replace(options, host="db_1"), {}, cleanup)
    run.assert_awaited()
    assert "db_1: Java's TLS clients refuse" in capsys.readouterr().err
    check = await check_start(directory, {}, is_running=False)
    assert ([warning.subject for warning in check.warnings], check.problems) == (["host"], [])


@pytest.mark.system  # `make test` does not require IPv6 on loopback
@pytest.mark.parametrize("ip", ["127.0.0.1", "::1"])
async def test_name_with_an_address_of_either_family_is_reachable(options, port, monkeypatch, ip):
    monkeypatch.setattr("flotta_runtime.network.dialing.resolve", AsyncMock(return_value=[ip]))
    await require_reachable(new_machine(replace(options, host="db1"), None, {}), port, connect)


async def test_start_asks_briefly_whether_the_machine_was_retired(options, monkeypatch, capsys):
    directory = joined_directory(options)
    machines = AsyncMock(side_effect=asyncio.Event().wait)
    monkeypatch.setattr("flotta_server.supervisor.ClusterClient.machines", machines)
    monkeypatch.setattr("flotta_server.supervisor.FIRST_ANSWER_S", 0)
    monkeypatch.setattr("flotta_server.supervisor.start_service", Mock(side_effect=RuntimeError("a service starts")))
    with pytest.raises(RuntimeError, match="a service starts"):
        async with AsyncExitStack() as cleanup:
            await run_machine(Options(data=options.data), {}, cleanup)

    retired = Listed(name=options.host, state=Listed.RETIRED)
    machines.side_effect = [MachineList(machines=[retired], coordinators=["127.0.0.1:1"])]
    async with AsyncExitStack() as cleanup:
        await run_machine(Options(data=options.data), {}, cleanup)
    assert "was retired" in capsys.readouterr().out
    assert Machine.read(directory.machine).is_retired


@pytest.mark.parametrize(
    ("is_new", "listing", "warning"),
    [
        (True, [], ""),
        (True, [StoredFile("full", 1)], "needs a new folder"),
        (False, [StoredFile("full", 1)], ""),
        (False, OSError(0, "wrong key"), "cannot be read: wrong key"),
    ],
)
async def test_setup_warns_of_an_unusable_s3_archive(options, monkeypatch, capsys, is_new, listing, warning):
    if not is_new:
        joined_directory(options)
    monkeypatch.setattr("flotta_backup.stores.s3_store.S3Store.files", Mock(side_effect=[listing]))
    monkeypatch.setattr("flotta_server.supervisor.Supervisor.run", AsyncMock())
    async with AsyncExitStack() as cleanup:
        await run_machine(replace(options, archive="s3://bucket/folder"), S3, cleanup)
    printed = capsys.readouterr().err
    assert warning in printed
    assert bool(printed) == bool(warning)


async def test_mistyped_join_file_is_named_before_other_data(options, tmp_path):
    (options.data / "join-file").touch()
    await assert_refused(replace(options, init=False, join=tmp_path / "db1"), "db1 cannot be read")


def test_rotate_prints_json_and_gives_up_after_its_timeout(options, tmp_path):
    directory = joined_directory(options)
    flags = ["--data", str(options.data), "--secrets", str(tmp_path / "secrets"), "--json"]
    created = json.loads(CliRunner().invoke(group, ["rotate", "create", *flags]).stdout)
    assert (created["host"], created["step"]) == (options.host, "create")
    with publish(options.data, {SERVER_KEYRING: "an earlier version"}):
        result = CliRunner().invoke(group, ["rotate", "trust", *flags, "--timeout", "10ms"])
    assert result.exit_code == 1
    assert "gave up after 0.01 s" in result.output
    assert Keyring.read(directory.keyring) == KEYRING
