"""`flotta dev` as a person uses it: real processes, the command line, kill -9, a second start."""

from __future__ import annotations

import json
import os
import signal
import socket
import stat
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from flotta import AsyncClient, Client
from flotta.local_cluster import look
from flotta_coordinator.settings import CoordinatorSettings
from flotta_dev import app
from flotta_dev.settings import DevSettings
from flotta_runtime.config.addresses import split_address
from flotta_runtime.errors import RestartNeeded, StartupError
from flotta_runtime.process.tasks import TaskFailed

from tests.harness.client.built_command_line import command_line
from tests.harness.cluster.dev_process import Dev, dev
from tests.harness.network.web_proxy import web_proxy
from tests.harness.processes import forks


def admin(run: Dev, path: str, key: str | None) -> tuple[int, Any]:
    headers = {} if key is None else {"X-Admin-Api-Key": key}
    try:
        with urllib.request.urlopen(urllib.request.Request(run.endpoints()["admin"] + path, headers=headers)) as answer:
            return answer.status, json.load(answer)
    except urllib.error.HTTPError as refusal:
        with refusal:
            return refusal.code, None


def flotta(run: Dev, *arguments: str, **variables: str) -> Any:
    """A command in this process, with what `run.cli` gives it: for tests of which a process of its own is no part."""
    strange = {name: None for name in os.environ if name.startswith(("FLOTTA_", "KVDB_"))}
    return CliRunner(env={**strange, **run.environ, **variables}).invoke(command_line(), list(arguments))


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Dev, str]]:
    """One run for all tests that leave it serving, and what it said; in a directory whose name needs quotes, with more
    memory than usual, behind a proxy for the web that refuses everybody, without the developer's configuration."""
    folder = tmp_path_factory.mktemp("shared")
    variables = {"FLOTTA_STORAGE_MEMORY_BYTES": "100MiB", "XDG_CONFIG_HOME": str(folder)}
    with web_proxy() as proxy, dev(folder / "my data", "--shards", "2", **variables, **proxy) as run:
        yield run, run.announced()


async def test_data_survives_any_kind_of_exit(tmp_path: Path) -> None:
    rows = {b"plain": b"v", b"with space": b"a\nb\0\xff", b"\xff\0": b"x" * 100_000}
    versions: dict[bytes, int] = {}
    for shards, end in ((3, signal.SIGINT), (5, signal.SIGTERM), (5, signal.SIGKILL), (5, signal.SIGKILL)):
        with dev(tmp_path / "data", "--shards", str(shards)) as run:
            assert "3 shards" in run.announced()
            async with AsyncClient(run.endpoints()["gateway"]) as client:
                assert await client.get(b"empty") is None
                for key in rows:
                    before = versions.get(key)
                    if before is not None:
                        entry = await client.get(key)
                        assert entry is not None
                        assert (entry.value, entry.version) == (rows[key], before)
                    rows[key] += b"+"
                    versions[key] = await client.put(key, rows[key], if_version=before)
                    assert versions[key] > (before or 0)
                await client.put(b"empty", b"")
                assert await client.delete(b"empty") is not None
            assert run.end(end) == (-9 if end is signal.SIGKILL else 0)
            assert look(run.data).missing == "its cluster is stopped"


class Silent:
    """Stands in for an unreachable coordinator: its port is held, and refuses all connections."""

    def __init__(self, port: int) -> None:
        self._held = socket.socket()
        self._held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # as the coordinator's listener does
        self._held.bind(("127.0.0.1", port))

    async def wait(self) -> None: ...

    async def stop(self) -> None:
        self._held.close()


async def test_service_error_determines_how_the_process_exits(tmp_path: Path) -> None:
    class Refused:
        async def wait(self) -> None:
            raise TaskFailed("storage", RestartNeeded("a file is corrupt"))

        async def stop(self) -> None:
            return

    cluster = app.DevCluster(DevSettings(data_dir=tmp_path))
    cluster._running = [Refused()]
    with pytest.raises(TaskFailed, match="a file is corrupt") as failed:
        await cluster.wait()
    assert isinstance(failed.value.__cause__, RestartNeeded)


async def test_stalled_start_fails_with_the_reason(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def start(settings: CoordinatorSettings) -> Silent:
        return Silent(split_address(settings.listen)[1])

    monkeypatch.setattr(app, "start_coordinator", start)
    settings = DevSettings(data_dir=tmp_path, gateway_port=0, admin_port=0, ready_timeout_ms=200)
    with pytest.raises(StartupError, match=r"did not come up in time: 127\.0\.0\.1:\d+ cannot be reached"):
        await app.DevCluster(settings).start()


async def test_check_period_reaches_the_coordinator(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def start(settings: CoordinatorSettings) -> Silent:
        raise StartupError(f"period {settings.check_every}")

    monkeypatch.setattr(app, "start_coordinator", start)
    with pytest.raises(StartupError, match="period 5000"):
        await app.DevCluster(DevSettings(data_dir=tmp_path, gateway_port=0, admin_port=0, check_every="5s")).start()
    with pytest.raises(ValueError, match="check_every must be 0 or at least 1s, not 5ms"):
        DevSettings(check_every="5ms")


async def test_armada_port_taken_during_startup_is_handled(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        other.listen()
        looks = iter((False, True))
        monkeypatch.setattr(app.ports, "is_taken", lambda host, port: port != 0 and next(looks))
        settings = DevSettings(
            data_dir=tmp_path, gateway_port=0, admin_port=0, shards=1, regatta_port=other.getsockname()[1]
        )
        cluster = app.DevCluster(settings)
        await cluster.start()
        assert cluster.regatta.endswith("is taken: clients of Armada and Regatta are not served")
        async with AsyncClient(cluster.gateway_address) as client:
            await client.put(b"a", b"1")
        await cluster.stop()


def test_command_line_works_with_dev_mode(shared: tuple[Dev, str]) -> None:
    run, _ = shared
    assert run.cli("put", "bytes", "--file", "-", stdin=b"a\nb\0\xff").returncode == 0
    assert run.cli("get", "bytes", "--raw").stdout == b"a\nb\0\xff"
    assert run.cli("put", "bytes", "other", "--if-absent").returncode == 3
    assert run.cli("del", "bytes").returncode == 0
    assert run.cli("get", "bytes").returncode == 1


@pytest.mark.system
def test_git_ignores_only_the_data(shared: tuple[Dev, str], tmp_path: Path) -> None:
    run, _ = shared
    git = ["git", "-C", str(run.data), f"--git-dir={tmp_path}", "--work-tree=."]  # the data folder is shared
    subprocess.run([*git, "init", "-q"], check=True)
    (run.data / "mine.txt").touch(0o600)
    git_status = subprocess.run([*git, "status", "--short"], capture_output=True, check=True)
    assert git_status.stdout == b"?? mine.txt\n"


def test_status_secrets_and_admin_api_work(shared: tuple[Dev, str]) -> None:
    run, output = shared
    endpoints = run.endpoints()
    assert endpoints["gateway"] in output
    assert f"{endpoints['admin']}/console/sign-in?code=" in output
    assert endpoints["metrics"].replace(",", " ") in output
    pages = [urllib.request.urlopen(url).read() for url in endpoints["metrics"].split(",")]
    assert [b"flotta_build_info" in page for page in pages] == [True] * 3
    for name in ("internal-grpc-token", "admin-api-key"):
        assert stat.S_IMODE((run.data / name).stat().st_mode) == 0o600
    for path in run.data.rglob("*"):
        assert stat.S_IMODE(path.stat().st_mode) & 0o077 == 0, path
    status = flotta(run, "status", "--json")
    assert status.exit_code == 0, status.output
    overview = json.loads(status.stdout)
    assert overview["healthy"] is True
    texts = {
        kind: {process["release"] for process in overview[kind]}
        for kind in ("coordinators", "gateways", "nodes", "admins")
    }
    assert texts == {kind: {version("flotta")} for kind in texts}
    assert [shard["leader"] for shard in overview["shards"]] == ["node-1", "node-1"]
    assert "shard-1" in flotta(run, "status").stdout
    key = (run.data / "admin-api-key").read_text().strip()
    assert admin(run, "/admin/nodes", None)[0] == 401
    code, nodes = admin(run, "/admin/nodes", key)
    assert (code, [node["status"] for node in nodes]) == (200, ["ALIVE"])
    for address in (endpoints["gateway"], endpoints["coordinators"]):
        assert address.startswith("127.0.0.1:")


def test_printed_commands_work_in_any_terminal_and_directory(shared: tuple[Dev, str], tmp_path: Path) -> None:
    _, output = shared
    pasted = [line.strip() for line in output.splitlines() if line.strip().startswith(("export ", "flotta "))]
    assert len(pasted) == 3
    more = [f"flotta {verb} >/dev/null" for verb in ("shards", "nodes", "ops", "why shard-0")]
    clean = {name: value for name, value in os.environ.items() if not name.startswith(("FLOTTA_", "KVDB_"))}
    clean |= {"PATH": forks.path(), "XDG_CONFIG_HOME": str(tmp_path)}
    script = " && ".join([*pasted, *more])
    done = subprocess.run(["sh", "-c", script], cwd="/", env=clean, capture_output=True, timeout=90)
    assert done.returncode == 0, done.stderr
    assert b"\nworld\n" in done.stdout and b"shard-1" in done.stdout


def test_tables_have_one_replica_and_are_healthy(shared: tuple[Dev, str]) -> None:
    run, _ = shared
    client = Client(run.endpoints()["gateway"], timeout_ms=30_000)
    try:
        assert client.create_table("by-default").replicas == 1
        assert client.create_table("as-ordered", replicas=3).replicas == 3
        for command in ("status", "check"):
            ended = flotta(run, command)
            assert ended.exit_code == 0, ended.output
    finally:
        for table in ("by-default", "as-ordered"):
            client.drop_table(table)
        client.close()


def test_operator_commands_find_dev_mode_automatically(shared: tuple[Dev, str]) -> None:
    run, _ = shared

    def run_json(*arguments: str) -> Any:
        done = flotta(run, *arguments, "--json")
        assert done.exit_code == 0, done.output
        return json.loads(done.stdout)

    cluster = run_json("cluster")
    assert (cluster["num_shards"], cluster["nodes"]) == (2, {"ALIVE": 1})
    assert [node["shards_led"] for node in run_json("nodes")] == [2]
    assert [shard["shard_id"] for shard in run_json("shards", "--node", "node-1")] == ["shard-0", "shard-1"]
    assert run_json("why", "shard-1")["health"] == "HEALTHY"
    assert run_json("why", "node-1")["status"] == "ALIVE"
    assert flotta(run, "rebalance").exit_code == 0
    number = run_json("drain", "node-1")["operation"]["id"]  # nothing can leave it: under way until it is cancelled
    assert number in [operation["id"] for operation in run_json("ops")]
    assert run_json("ops", str(number), "--cancel")["operation"]["status"] == "CANCELLED"
    assert flotta(run, "ops", str(number), "--wait").exit_code == 3
    assert flotta(run, "transfer", "shard-0", "node-1").exit_code == 0
    unknown = flotta(run, "drain", "node-9")
    assert unknown.exit_code == 1
    assert "node-9" in unknown.stderr and "flotta nodes" in unknown.stderr
    assert flotta(run, "move", "shard-0", "node-1", "node-1").exit_code in (2, 3)
    assert flotta(run, "why", "shard-7").exit_code == 1


def test_second_process_on_the_same_data_exits_with_one_sentence(shared: tuple[Dev, str]) -> None:
    run, _ = shared
    with dev(run.data) as second:
        assert second.announced() == ""
        assert second.process.wait(timeout=90) == 1
        assert second.process.stderr is not None
        assert b"in use by another process" in second.process.stderr.read()
    assert run.cli("put", "still", "works").returncode == 0


def test_memory_is_set_as_for_a_storage_node(shared: tuple[Dev, str]) -> None:
    run, _ = shared
    newest = max((run.data / "node-1" / "rocks").glob("OPTIONS-*[0-9]"))
    assert f"db_write_buffer_size={60 << 20}\n" in newest.read_text()


def test_a_taken_port_is_named(tmp_path: Path) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        with dev(tmp_path, "--gateway-port", str(port)) as run:
            assert run.announced() == ""
            assert run.process.wait(timeout=90) == 1
            assert run.process.stderr is not None
            message = run.process.stderr.read().decode()
            assert f"cannot listen on 127.0.0.1:{port}" in message and "another port with --gateway-port" in message


async def test_host_applies_only_to_the_public_ports(tmp_path: Path) -> None:
    settings = DevSettings(data_dir=tmp_path, host="127.0.0.2", gateway_port=0, admin_port=0, regatta_port=0, shards=1)
    printed: list[str] = []
    cluster = await app.start(settings, printed.append)
    try:
        async with AsyncClient(cluster.gateway_address) as client:
            assert await client.put("a", "1") > 0
    finally:
        await cluster.stop()
    assert printed[0].count("127.0.0.2:") == 4 and "Warning" not in printed[0]
    assert {split_address(cluster.coordinator_address)[0], split_address(cluster.storage_address)[0]} == {"127.0.0.1"}


def test_a_secret_that_others_can_read_stops_the_start(tmp_path: Path) -> None:
    (tmp_path / "admin-api-key").write_text("known-to-all\n")
    (tmp_path / "admin-api-key").chmod(0o644)
    with dev(tmp_path) as run:
        assert run.announced() == ""
        assert run.process.wait(timeout=90) == 1
        assert run.process.stderr is not None
        assert b"chmod 600" in run.process.stderr.read()
    assert not (tmp_path / "coordinator-1").exists()


def test_dev_mode_archives_like_an_admin_service(tmp_path: Path) -> None:
    variables = {"FLOTTA_ADMIN_ARCHIVE": "archive", "FLOTTA_ADMIN_ARCHIVE_KEEP": "2h"}
    with dev(tmp_path / "data", "--shards", "1", **variables) as run:
        run.announced()
        with Client(run.endpoints()["gateway"]) as client:
            client.put("a", "1")
        found = {"from_ms": None}
        for _ in range(150):
            if found["from_ms"] and not found["waiting"]:
                break
            time.sleep(0.4)
            found = json.loads(flotta(run, "archive", "--json").stdout)
        assert found["archive"] == str(tmp_path / "data" / "backups" / "archive")
        assert (found["problem"], found["waiting"]) == (None, [])


def test_an_archive_outside_of_the_backups_is_refused(tmp_path: Path) -> None:
    with dev(tmp_path / "data", FLOTTA_ADMIN_ARCHIVE="../archive") as run:
        assert run.announced() == ""
        assert run.process.wait(timeout=90) != 0
        assert run.process.stderr is not None
        assert b"must be the name of a folder below backup_dir" in run.process.stderr.read()


async def test_the_coordinators_port_is_reserved_until_it_listens(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = app.DevCluster(DevSettings(data_dir=tmp_path, gateway_port=0, admin_port=0))

    async def take_the_port(settings: object) -> None:
        with socket.socket() as other, pytest.raises(OSError, match="in use"):
            other.bind(("127.0.0.1", int(cluster.coordinator_address.rpartition(":")[2])))
        raise RuntimeError("the port was reserved")

    monkeypatch.setattr(app, "start_coordinator", take_the_port)
    with pytest.raises(RuntimeError, match="the port was reserved"):
        await cluster.start()
