"""The command line: output, exit codes, and how it finds a cluster."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from flotta import cli
from flotta.command_line import app as cli_app
from flotta.command_line import endpoints
from flotta.command_line.config import EndpointError
from flotta.command_line.endpoints import Flags
from flotta_cluster.health.connection_failures import ConnectionFailure, Stage
from flotta_cluster.health.health_call import NOT_READY, REMARK
from flotta_cluster.health.process_queries import COORDINATOR_SERVICE, GATEWAY_SERVICE
from flotta_proto.flotta import cluster_pb2
from flotta_proto.kvdb import coordinator_pb2 as cp
from flotta_proto.kvdb import coordinator_pb2_grpc as cp_grpc
from flotta_proto.kvdb import gateway_pb2 as gw
from flotta_proto.kvdb import gateway_pb2_grpc as gw_grpc
from flotta_runtime.rpc.server import GrpcServer, build_server
from flotta_runtime.security.method_access import RULES, Access

from tests.harness.client.built_command_line import command_line
from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.gateway.fake_cluster import FakeCluster, FakeCoordinator

pytestmark = pytest.mark.slow

UNREACHABLE = "127.0.0.1:1"
Run = Callable[..., Awaitable[Any]]


@pytest.fixture
def flotta_cli(tmp_path: Path) -> Run:
    """Run a command in a thread: it has an event loop of its own."""

    async def run(*arguments: str, stdin: bytes = b"", **environ: str) -> Any:
        clean = {"FLOTTA_GATEWAY": "", "FLOTTA_COORDINATORS": "", "FLOTTA_DATA": str(tmp_path), "TERM": "dumb"}
        clean |= {"FLOTTA_CONFIG": "", "XDG_CONFIG_HOME": str(tmp_path), "COLUMNS": "200"}
        runner = CliRunner(env=clean | environ)
        return await asyncio.to_thread(runner.invoke, command_line(), list(arguments), input=stdin)

    return run


@pytest.fixture
def on_gateway(flotta_cli: Run, gateway: FakeGateway) -> Run:
    async def run(*arguments: str, **how: Any) -> Any:
        return await flotta_cli(*arguments, FLOTTA_GATEWAY=gateway.address, **how)

    return run


async def test_put_get_del(on_gateway: Run, gateway: FakeGateway) -> None:
    put = await on_gateway("put", "hello", "world")
    assert (put.exit_code, put.stdout) == (0, "version 1\n")
    got = await on_gateway("get", "hello")
    assert (got.exit_code, got.stdout) == (0, "world\n")
    deleted = await on_gateway("del", "hello")
    assert (deleted.exit_code, deleted.stdout) == (0, "deleted\n")
    for command in ("get", "del"):
        gone = await on_gateway(command, "hello")
        assert (gone.exit_code, gone.stdout) == (1, "")
        assert "there is no key 'hello'" in gone.stderr
    assert [type(request) for request in gateway.seen[:2]] == [gw.PutRequest, gw.GetRequest]


async def test_arbitrary_bytes_round_trip(on_gateway: Run, gateway: FakeGateway, tmp_path: Path) -> None:
    value = bytes(range(256))
    assert (await on_gateway("put", "piped", stdin=value)).exit_code == 0
    path = tmp_path / "value"
    path.write_bytes(value)
    assert (await on_gateway("put", "from file", "--file", str(path))).exit_code == 0
    assert (await on_gateway("put", "dash", "--file", "-", stdin=value)).exit_code == 0
    for key in ("piped", "from file", "dash"):
        assert gateway.rows[key.encode()].value == value
        assert (await on_gateway("get", key, "--raw")).stdout_bytes == value
    assert (await on_gateway("put", "byte\udcff", "v")).exit_code == 0
    assert b"byte\xff" in gateway.rows
    assert (await on_gateway("get", "piped")).stdout_bytes == value + b"\n"
    assert (await on_gateway("put", "empty", "")).exit_code == 0
    assert (await on_gateway("get", "empty", "--raw")).stdout_bytes == b""


async def test_json_output_is_machine_readable(on_gateway: Run) -> None:
    put = json.loads((await on_gateway("put", "k", "v", "--json", "--ttl", "90s")).stdout)
    assert put == {"key": "k", "key_base64": "aw==", "version": 1}
    assert json.loads((await on_gateway("get", "k", "--json")).stdout) == {
        "key": "k",
        "key_base64": "aw==",
        "value": "v",
        "value_base64": "dg==",
        "version": 1,
        "create_time_ms": 1000,
        "update_time_ms": 1001,
        "expire_time_ms": 5000,
    }
    head = await on_gateway("get", "k", "--head")
    assert "version         1\n" in head.stdout
    assert json.loads((await on_gateway("del", "k", "--json")).stdout)["deleted"] is True


async def test_flags_become_options(on_gateway: Run, gateway: FakeGateway) -> None:
    await on_gateway("put", "k", "v", "--ttl", "2m", "--if-version", "7")
    await on_gateway("put", "k", "v", "--if-absent")
    await on_gateway("get", "k", "--eventual")
    await on_gateway("del", "k", "--if-version", "3")
    conditional, create, get, delete = gateway.seen
    assert (conditional.options.ttl_ms, conditional.options.if_version_equals) == (120_000, 7)
    assert create.options.if_not_exists
    assert get.options.consistency == gw.EVENTUAL
    assert delete.options.if_version_equals == 3


async def test_version_0_means_the_key_is_absent(on_gateway: Run, gateway: FakeGateway) -> None:
    assert (await on_gateway("put", "k", "1", "--if-version", "0")).exit_code == 0
    for words in (("put", "k", "2"), ("del", "k")):
        refused = await on_gateway(*words, "--if-version", "0")
        assert (refused.exit_code, refused.stderr.startswith("flotta: if_version is 0, but ")) == (3, True)
    assert gateway.rows[b"k"].value == b"1"


@pytest.mark.parametrize(
    ("code", "exit_code", "words"),
    [
        (gw.Status.INVALID_ARGUMENT, 2, "the reason"),
        (gw.Status.PAYLOAD_TOO_LARGE, 2, "the reason"),
        (gw.Status.VERSION_MISMATCH, 3, "the reason"),
        (gw.Status.ALREADY_EXISTS, 3, "the reason"),
        (gw.Status.UNAVAILABLE, 4, "flotta status"),
        (gw.Status.TIMEOUT, 5, "read the key before retrying"),
        (gw.Status.INTERNAL, 6, "the reason"),
    ],
)
async def test_exit_codes(on_gateway: Run, gateway: FakeGateway, code: int, exit_code: int, words: str) -> None:
    gateway.script = [gw.Status(code=code, message="the reason")]  # type: ignore[arg-type]
    ended = await on_gateway("put", "k", "v")
    assert ended.exit_code == exit_code
    assert "the reason" in ended.stderr
    assert words in ended.stderr
    assert ended.stdout == ""


async def test_get_timeout_does_not_mention_a_write(on_gateway: Run, gateway: FakeGateway) -> None:
    gateway.script = [gw.Status(code=gw.Status.TIMEOUT, message="the reason")]
    ended = await on_gateway("get", "k")
    assert ended.exit_code == 5
    assert ended.stderr.splitlines() == ["flotta: the reason", "        the value was not read; try again"]


async def test_oversized_value_is_rejected_from_any_source(
    on_gateway: Run, gateway: FakeGateway, tmp_path: Path
) -> None:
    value, path = b"v" * 16_777_217, tmp_path / "value"
    path.write_bytes(value)
    for ended in (await on_gateway("put", "k", "--file", str(path)), await on_gateway("put", "k", stdin=value)):
        assert ended.exit_code == 2
        assert ended.stderr.splitlines()[0] == "flotta: value is longer than 16777216 bytes, which is the limit"
    assert not gateway.seen


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("put", "k", "v", "--file", "x"), "not both"),
        (("put", "k", "--file", "/no/such/file"), "/no/such/file: No such file"),
        (("put", "k", "v", "--ttl", "soon"), "'soon' is not a duration"),
        (("put", "k", "v", "--ttl", "0"), "'0' must be greater than 0"),
        (("put", "k", "v", "--ttl", "90"), "--ttl '90' needs a unit"),
        (("put", "k", "v", "--if-absent", "--if-version", "1"), "mutually exclusive"),
        (("get", "k", "--raw", "--json"), "--raw prints only the value"),
        (("get", "k", "--gateway", "localhost:x"), "--gateway: 'localhost:x' is not an address; write"),
        (("get", "k", "--gateway", "localhost:99999"), "is not an address"),
        (("get", "k", "--timeout", "x"), "--timeout 'x' is not a duration"),
    ],
)
async def test_usage_errors_are_explained(
    on_gateway: Run, gateway: FakeGateway, arguments: tuple[str, ...], words: str
) -> None:
    ended = await on_gateway(*arguments)
    assert ended.exit_code == 2
    assert words in ended.stderr
    assert not gateway.seen


async def test_unreachable_gateway_error_names_the_address(flotta_cli: Run) -> None:
    ended = await flotta_cli("get", "k", "--timeout", "200ms", FLOTTA_GATEWAY=UNREACHABLE)
    assert ended.exit_code == 4
    assert UNREACHABLE in ended.stderr
    assert "from FLOTTA_GATEWAY" in ended.stderr
    assert "flotta dev" in ended.stderr


async def test_status_of_a_cluster(flotta_cli: Run) -> None:
    cluster = await FakeCluster().start(nodes=3, shards=3)
    gateway = await FakeGateway().start()
    try:
        where = {"FLOTTA_COORDINATORS": cluster.coordinator.address, "FLOTTA_GATEWAY": gateway.address}
        # The fake gateway has no health service, and that is part of the picture.
        ended = await flotta_cli("status", "--json", **where)
        overview = json.loads(ended.stdout)
        assert ended.exit_code == 1
        assert overview["gateways"][0]["state"].startswith("UNIMPLEMENTED")
        assert overview["coordinators"][0] | {"address": ""} == {
            "address": "",
            "state": "leader",
            "node_id": "coordinator-1",
            "term": 7,
            "release": "unknown",  # it reports none
            "why": "",
            "failure_stage": "",
            "failure": "",
            "member_id": "coordinator-1",
        }
        assert [node["shards_led"] for node in overview["nodes"]] == [1, 1, 1]
        assert overview["shards"][2]["leader"] == "node-3"
        cluster.state.nodes["node-2"].status = cp.DEAD
        cluster.state.shards["shard-1"].leader = ""
        ended = await flotta_cli("status", **where)
        assert "node node-2 is DEAD" in ended.stdout
        assert "shard-1 has no leader" in ended.stdout
    finally:
        await cluster.stop()
        await gateway.kill()


async def shards_of_other_tables_count(cluster: FakeCluster, flotta_cli: Run, where: dict[str, str]) -> None:
    """Each by the replicas that its own table is to have, as far as there are nodes."""
    record = cp.ShardRecord(shard_id="t10012-0", leader="node-1", replicas=["node-1", "node-2"])
    record.detail.table = "t10012"
    cluster.state.shards["t10012-0"].CopyFrom(record)
    table = cluster.state.tables.add(table_id="t10012", name="orders", num_shards=1, replication_factor=3)
    ended = await flotta_cli("status", **where)
    assert ended.exit_code == 0 and "t10012-0" in ended.stdout
    counted = "3 shards; table default has 2 of them, with replication factor 2"
    assert counted in " ".join(ended.stdout.split())
    cluster.state.shards["t10012-0"].replicas.pop()
    assert "t10012-0 has fewer than 2 replicas: 1" in (await flotta_cli("status", **where)).stdout
    table.replication_factor = 1
    assert (await flotta_cli("status", **where)).exit_code == 0
    cluster.state.shards["t10012-0"].leader = ""
    assert "t10012-0 has no leader" in (await flotta_cli("status", **where)).stdout
    del cluster.state.shards["t10012-0"], cluster.state.tables[:]


async def test_status_prints_node_problems_verbatim(flotta_cli: Run) -> None:
    cluster = await FakeCluster().start(nodes=2, shards=2)
    gateway = build_server([], listen="127.0.0.1:0", token="t")  # it has a health service
    where = {"FLOTTA_COORDINATORS": cluster.coordinator.address}
    where["FLOTTA_GATEWAY"] = f"127.0.0.1:{await gateway.start()}"
    try:
        assert (await flotta_cli("status", **where)).exit_code == 0
        text = "node-2: [bold]5 %[/x] of a :floppy_disk: at [fe80::1]:9 is free"
        cluster.state.partitioning.replication_factor += 1
        ended = await flotta_cli("status", **where)
        assert ended.exit_code == 1
        thin = "! 2 shards have fewer than 3 replicas; shard-0 has 2; see `flotta why shard-0`"
        assert " ".join(ended.stdout.split()).endswith(thin)
        cluster.state.partitioning.replication_factor -= 1
        await shards_of_other_tables_count(cluster, flotta_cli, where)
        notice = cluster.state.nodes["node-2"].detail.notices.add(kind="disk", text=text)
        ended = await flotta_cli("status", **where)
        assert (ended.exit_code, ended.stdout.splitlines()[-1]) == (1, f"! {text}")
        notice.text = "node-2: \x1b[2Jclean"
        ended = await flotta_cli("status", **where)
        assert (ended.exit_code, ended.stdout.splitlines()[-1]) == (1, "! node-2: \\x1b[2Jclean")
        ended = await flotta_cli("status", "--json", **where)
        overview = json.loads(ended.stdout)
        assert (ended.exit_code, overview["healthy"], overview["problems"]) == (1, False, [notice.text])
        assert [node["notices"] for node in overview["nodes"]] == [[], [{"kind": "disk", "text": notice.text}]]
    finally:
        await cluster.stop()
        await gateway.stop(0)


async def test_status_fits_problems_and_advice_on_one_screen(flotta_cli: Run) -> None:
    cluster = await FakeCluster().start(nodes=3, shards=100)
    gateway = build_server([], listen="127.0.0.1:0", token="t")
    where = {"FLOTTA_COORDINATORS": cluster.coordinator.address}
    where["FLOTTA_GATEWAY"] = f"127.0.0.1:{await gateway.start()}"
    try:
        ended = await flotta_cli("status", **where)
        tolerance = "note: no machine may fail without an outage; limited by "
        assert ended.exit_code == 0
        assert ended.stdout.splitlines()[-2:] == [
            "100 more shards: `flotta shards` lists them",
            f"{tolerance}the coordinators (1 member)",
        ]
        cluster.coordinator.notices.append(cp.NodeNotice(kind="disk-filling", text="coordinator-1: the disk fills up"))
        cluster.state.nodes["node-2"].MergeFrom(cp.NodeRecord(status=cp.DEAD, address="127.0.0.1:1"))
        for number in (7, 8):
            cluster.state.shards[f"shard-{number}"].leader = ""
        ended = await flotta_cli("status", **where)
        assert ended.exit_code == 1
        lines = ended.stdout.splitlines()
        assert [line.split()[0] for line in lines if line.startswith("shard-")] == ["shard-7", "shard-8"]
        assert lines[-6:] == [
            "98 more shards: `flotta shards` lists them",
            f"{tolerance}table default (3 replicas, 2 available) and the coordinators (1 member)",
            "! coordinator-1: the disk fills up",
            "! node node-2 is DEAD and holds 100 replicas: check its log, then restart it with its data directory",
            f"  - node-2 at 127.0.0.1:1, from here: {ConnectionFailure(Stage.REFUSED).text}",
            "! 2 shards have no leader, so writes are blocked; see `flotta why shard-7`",
        ]
    finally:
        await cluster.stop()
        await gateway.stop(0)


async def test_running_split_is_not_a_problem(flotta_cli: Run) -> None:
    cluster = await FakeCluster().start(nodes=1, shards=2)
    gateway = build_server([], listen="127.0.0.1:0", token="t")
    where = {"FLOTTA_COORDINATORS": cluster.coordinator.address}
    where["FLOTTA_GATEWAY"] = f"127.0.0.1:{await gateway.start()}"
    try:
        child = cluster.state.shards["shard-1"]
        child.leader, child.detail.parent, child.detail.phase = "", "shard-0", cp.ShardDetail.AWAITED
        assert (await flotta_cli("status", **where)).exit_code == 0
        child.detail.phase = cp.ShardDetail.ACTIVE
        ended = await flotta_cli("status", **where)
        assert (ended.exit_code, "shard-1 has no leader" in ended.stdout) == (1, True)
    finally:
        await cluster.stop()
        await gateway.stop(0)


@pytest.fixture
async def ready_gateway() -> AsyncIterator[GrpcServer]:
    """It has a service that clients ask about, as gateways do."""
    service = (gw_grpc.add_KvGatewayServicer_to_server, gw_grpc.KvGatewayServicer(), GATEWAY_SERVICE)
    access = Access("t", rules={**RULES, GATEWAY_SERVICE: {}})
    server = build_server([service], listen="127.0.0.1:0", token=access)
    await server.start()
    yield server
    await server.stop(0)


async def test_status_reflects_readiness(flotta_cli: Run, ready_gateway: GrpcServer) -> None:
    cluster = await FakeCluster().start(nodes=1, shards=1)
    address = f"127.0.0.1:{ready_gateway.port}"
    where = {"FLOTTA_COORDINATORS": cluster.coordinator.address, "FLOTTA_GATEWAY": address}
    try:
        assert (await flotta_cli("status", **where)).exit_code == 0
        await ready_gateway.set_serving(GATEWAY_SERVICE, serving=False)
        ready_gateway.report(NOT_READY, "no shard map received from a coordinator yet")
        ended = await flotta_cli("status", **where)
        text = f"! gateway {address}: not ready: no shard map received from a coordinator yet"
        assert (ended.exit_code, ended.stdout.splitlines()[-1]) == (1, text)
    finally:
        await cluster.stop()


async def test_lost_quorum_is_not_reported_as_an_empty_cluster(flotta_cli: Run, ready_gateway: GrpcServer) -> None:
    cluster = await FakeCluster().start(nodes=1, shards=1)
    here = cluster.coordinator
    where = {
        "FLOTTA_GATEWAY": f"127.0.0.1:{ready_gateway.port}",
        "FLOTTA_COORDINATORS": f"{here.address},{UNREACHABLE}",
    }
    where["FLOTTA_COORDINATORS"] += ",127.0.0.1:2"
    here.peers = where["FLOTTA_COORDINATORS"].split(",")
    try:
        here.leads = False
        ended = await flotta_cli("status", **where)
        (output,) = [line for line in ended.stdout.splitlines() if line.startswith("!")]
        assert ended.exit_code == 1 and "empty" not in ended.stdout and "map version" not in ended.stdout
        assert output.startswith("! the coordinators lost quorum: 1 of 3 responds; a shard serves data only while most")
        here.leads = True
        cluster.state.Clear()
        ended = await flotta_cli("status", **where)
        assert "! the cluster is empty: register storage nodes, then run `flotta init`" in ended.stdout
    finally:
        await cluster.stop()


async def test_wrong_service_is_not_reported_as_lost_quorum(flotta_cli: Run, ready_gateway: GrpcServer) -> None:
    address = f"127.0.0.1:{ready_gateway.port}"
    ended = await flotta_cli("status", FLOTTA_GATEWAY=address, FLOTTA_COORDINATORS=address)
    (output,) = [line for line in ended.stdout.splitlines() if line.startswith("!")]
    assert ended.exit_code == 1 and output.startswith(f"! the service at {address} is not a coordinator: correct")


async def test_status_shows_a_coordinator_that_peers_cannot_reach(flotta_cli: Run, ready_gateway: GrpcServer) -> None:
    cluster = await FakeCluster().start(nodes=1, shards=1)
    alone = FakeCoordinator(cluster.state)
    alone.leads = False
    service = (cp_grpc.add_CoordinatorServicer_to_server, alone, COORDINATOR_SERVICE)
    server = build_server([service], listen="127.0.0.1:0", token="t")
    address = f"127.0.0.1:{await server.start(waiting=(COORDINATOR_SERVICE,))}"
    server.report(NOT_READY, "no leader is known")
    where = {"FLOTTA_COORDINATORS": f"{cluster.coordinator.address},{address}"}
    where["FLOTTA_GATEWAY"] = f"127.0.0.1:{ready_gateway.port}"
    try:
        ended = await flotta_cli("status", **where)
        text = f"! coordinator {address} is not participating: no leader is known; check that the others can reach it"
        assert (ended.exit_code, ended.stdout.splitlines()[-1]) == (1, text)
    finally:
        await cluster.stop()
        await server.stop(0)


async def test_status_shows_coordinator_notes(flotta_cli: Run, ready_gateway: GrpcServer) -> None:
    """Every other test here has a coordinator of an earlier release, which reports no notes."""
    cluster = await FakeCluster().start(nodes=1, shards=1)
    where = {"FLOTTA_COORDINATORS": cluster.coordinator.address}
    where["FLOTTA_GATEWAY"] = f"127.0.0.1:{ready_gateway.port}"
    notes = cluster.coordinator.notes
    try:
        notes.append(cluster_pb2.Note(kind="node-drained", subject="node-1", text="node-1 is drained"))
        ended = await flotta_cli("status", **where)
        assert (ended.exit_code, ended.stdout.splitlines()[-1]) == (0, "note: node-1 is drained")
        notes.append(cluster_pb2.Note(kind="of-a-later-release", subject="node-1", text="node-1 needs something"))
        ended = await flotta_cli("status", **where)
        assert (ended.exit_code, ended.stdout.splitlines()[-1]) == (1, "! node-1 needs something")
        assert json.loads((await flotta_cli("status", "--json", **where)).stdout)["findings"][-1] == {
            "kind": "of-a-later-release",
            "subject": "node-1",
            "text": "node-1 needs something",
            "is_problem": True,
        }
    finally:
        await cluster.stop()


async def test_status_shows_gateway_notes(flotta_cli: Run) -> None:
    cluster = await FakeCluster().start(nodes=2, shards=2)
    gateway = build_server([], listen="127.0.0.1:0", token="t")
    gateway.report(REMARK, "it may have missed revocations")
    address = f"127.0.0.1:{await gateway.start()}"
    try:
        ended = await flotta_cli("status", FLOTTA_COORDINATORS=cluster.coordinator.address, FLOTTA_GATEWAY=address)
        note = f"note: gateway {address}: it may have missed revocations"
        assert (ended.exit_code, ended.stdout.splitlines()[-1]) == (0, note)
    finally:
        await cluster.stop()
        await gateway.stop(0)


async def test_status_reports_an_unreachable_cluster(flotta_cli: Run) -> None:
    ended = await flotta_cli("status", "--timeout", "300ms", "--gateway", UNREACHABLE, "--coordinators", UNREACHABLE)
    assert ended.exit_code == 4
    assert f"no response from gateway {UNREACHABLE} (from --gateway)" in ended.stderr


def test_addresses_come_from_flag_environment_file_or_default(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    environ = {"XDG_CONFIG_HOME": str(tmp_path), "COLUMNS": "200"}
    assert endpoints.find(Flags(), environ).gateway == ("localhost:7000",)
    assert len(endpoints.find(Flags(), environ).coordinators) == 3
    environ["FLOTTA_DATA"] = str(tmp_path)
    (tmp_path / "endpoints.json").write_text('{"gateway": "127.0.0.1:7007", "coordinators": "127.0.0.1:9999"}')
    endpoint = endpoints.find(Flags(), environ)
    assert (endpoint.gateway, endpoint.coordinators) == (("127.0.0.1:7007",), ("127.0.0.1:9999",))
    assert endpoint.gateway_from == str(tmp_path / "endpoints.json")
    environ |= {"FLOTTA_GATEWAY": "a:1, b:2"}
    assert endpoints.find(Flags(), environ).gateway == ("a:1", "b:2")
    assert endpoints.find(Flags(gateway="c:3"), environ).gateway == ("c:3",)
    (tmp_path / "endpoints.json").write_text("not json")
    with pytest.raises(EndpointError, match="is not JSON"):
        endpoints.find(Flags(), environ)


def test_help_lists_commands_including_the_dev_entry_point() -> None:
    shown = CliRunner(env={"TERM": "dumb"}).invoke(command_line(), ["--help"])
    assert shown.exit_code == 0
    verbs = ["put", "get", "del", "status", "cluster", "nodes", "shards", "watch-map", "why", "move", "transfer"]
    for command in (*verbs, "load", "export", "drain", "rebalance", "reshard", "ops", "dev"):
        assert command in shown.stdout
    version = CliRunner().invoke(command_line(), ["--version"])
    assert (version.exit_code, version.stdout.startswith("flotta ")) == (0, True)


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["--gateway", UNREACHABLE, "get", "a"], "write flotta COMMAND --gateway ADDRESS"),
        ([f"--admin=http://{UNREACHABLE}", "ops"], "write flotta COMMAND --admin ADDRESS"),
        (["scan", "user:"], "--prefix TEXT"),
    ],
)
def test_misplaced_argument_error_shows_the_correct_position(
    words: list[str], said: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        cli._check_places(words)
    assert ended.value.code == 2 and said in capsys.readouterr().err


def test_a_command_whose_package_is_missing_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    from importlib.metadata import EntryPoint

    absent = EntryPoint("dev", "no_such_package.command:dev", "flotta.commands")
    monkeypatch.setattr(cli_app, "entry_points", lambda group: [absent])
    ended = CliRunner().invoke(cli.build(), ["dev", "--data", "x"])
    assert ended.exit_code == 2
    assert "no_such_package" in ended.stderr
    assert "install them with: " in ended.stderr


def test_the_bare_install_is_enough_for_everything_but_dev() -> None:
    program = """
import sys

class Absent:
    names = {"structlog", "uvloop", "prometheus_client", "uvicorn", "fastapi",
             "grpc_health", "grpc_reflection", "tenacity", "rocksdict", "flotta_native", "httptools"}
    def find_spec(self, name, path=None, target=None):
        if name.partition(".")[0] in self.names:
            raise ImportError(f"No module named {name!r}")

sys.meta_path.insert(0, Absent())
import flotta
import flotta_cluster
from importlib import import_module
from pkgutil import walk_packages

for package in (flotta, flotta_cluster):
    for module in walk_packages(package.__path__, package.__name__ + "."):
        if not module.name.endswith("__main__") and "django_tasks" not in module.name:  # it needs Django 6
            import_module(module.name)
from flotta.cli import main
for word in ("--help", "dev"):
    sys.argv = ["flotta", word]
    try:
        main()
    except SystemExit as ended:
        print(word, "exits with", ended.code, file=sys.stderr)
"""
    errors = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60).stderr
    assert errors.startswith("--help exits with 0\n") and errors.endswith("dev exits with 2\n"), errors
    assert "install them with: " in errors
