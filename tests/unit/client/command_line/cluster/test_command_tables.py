"""`flotta table`, and `--table` of the commands for keys."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from flotta.bulk import plan
from flotta_proto.kvdb import gateway_pb2 as gw

from tests.harness.client.built_command_line import command_line
from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.loop_thread import LoopThread


@pytest.fixture
def gateway() -> Iterator[FakeGateway]:
    with LoopThread() as loop:
        gateway = loop.run(FakeGateway(knows_commits=True).start())
        yield gateway
        loop.run(gateway.kill())


PLAIN = {"read_only": False, "value_bytes_max": 0, "tags": False, "mirror": False, "grow": False, "leader_zone": ""}
PLAIN |= {"default_ttl_ms": 0}


class Shell:
    def __init__(self, gateway: FakeGateway, folder: Path) -> None:
        environ = {"FLOTTA_GATEWAY": gateway.address, "FLOTTA_CONFIG": "", "XDG_CONFIG_HOME": str(folder)}
        self._runner = CliRunner(env=environ | {"TERM": "dumb", "COLUMNS": "200"})

    def run(self, line: str, code: int = 0, stdin: str = "") -> Any:
        ended = self._runner.invoke(command_line(), line.split(), input=stdin)
        assert ended.exit_code == code, ended.output
        return ended


@pytest.fixture
def shell(gateway: FakeGateway, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Shell:
    monkeypatch.chdir(tmp_path)
    return Shell(gateway, tmp_path)


def test_create_says_what_was_done(shell: Shell) -> None:
    output = shell.run("table create orders --shards 4").stdout
    assert output == "orders is created with 2 replicas, because there are only 2 nodes\n"
    output = json.loads(shell.run("table create events --replicas 1 --json").stdout)
    assert output.pop("message").startswith("events is created")
    assert output == {"name": "events", "table_id": "t10002", "shards": 1, "replicas": 1, "replicas_now": 1, **PLAIN}
    taken = shell.run("table create orders", code=3)
    assert "table 'orders' already exists" in taken.stderr and "flotta table list" in taken.stderr


def test_list_and_show(shell: Shell) -> None:
    shell.run("table create orders --shards 4 --replicas 2")
    listed = shell.run("table list")  # this gateway lacks sizes, like one of an earlier release
    assert [line.split() for line in listed.stdout.splitlines()] == [
        ["table", "id", "shards", "replicas", "rows", "size", "age", "reads/s", "writes/s", "reclaimable", "options"],
        ["orders", "t10001", "4", "2", *"??????"],
    ]
    assert "sizes are unknown" in listed.stderr and "sizes of tables" in listed.stderr
    orders = {"name": "orders", "table_id": "t10001", "shards": 4, "replicas": 2, "replicas_now": 2, **PLAIN}
    (document,) = json.loads(shell.run("table list --json").stdout)
    assert (document.pop("size")["rows"], document) == (None, orders)
    assert shell.run("table show orders").stdout.splitlines()[1].split()[3:6] == ["node-1", "node-1,", "node-2"]
    (shard,) = json.loads(shell.run("table show orders --json").stdout)["placement"]
    assert (shard["shard_id"], shard["leader"], shard["replicas"]) == ("t10001-0", "node-1", ["node-1", "node-2"])
    assert "there is no table 'nothing'" in shell.run("table show nothing", code=1).stderr


def test_list_reports_replicas_without_a_node(shell: Shell) -> None:
    shell.run("table create orders --replicas 9")
    assert shell.run("table list").stdout.splitlines()[1].split()[:6] == ["orders", "t10001", "1", "2", "of", "9"]


def test_set_changes_only_the_given_options(shell: Shell) -> None:
    shell.run("table create orders")
    assert shell.run("table set orders --read-only").stdout == "orders is as it should be\n"
    shell.run("table set orders --value-bytes-max 100")
    assert "read-only, values up to 100 bytes" in shell.run("table list").stdout
    assert shell.run("table show orders").stdout.startswith("orders: read-only, values up to 100 bytes\n")
    document = json.loads(shell.run("table set orders --writable --json").stdout)
    assert (document["read_only"], document["value_bytes_max"]) == (False, 100)
    assert "use --no-value-bytes-max" in shell.run("table set orders --value-bytes-max 0", code=2).stderr
    assert json.loads(shell.run("table set orders --no-value-bytes-max --json").stdout)["value_bytes_max"] == 0
    assert "lists the options" in shell.run("table set orders", code=2).stderr
    assert "there is no table 'nothing'" in shell.run("table set nothing --read-only", code=1).stderr


def test_making_a_moved_table_writable_needs_confirmation(
    shell: Shell, gateway: FakeGateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing merges them with those at the new place."""
    shell.run("table create orders")
    assert gateway.tables is not None
    options = gateway.tables._records["orders"].options
    options.read_only, options.moved_to = True, "paris"
    assert "read-only, moved to cluster paris" in shell.run("table list").stdout
    output = shell.run("table set orders --writable", code=2, stdin="y\n").stderr
    assert "orders has moved to cluster paris, and the two tables cannot be merged, so nothing was done" in output
    assert "add --yes" in output
    monkeypatch.setattr("flotta.command_line.commands.tables.is_terminal", lambda: True)
    assert "has been abandoned. Continue?" in shell.run("table set orders --writable", code=1, stdin="n\n").stderr
    shell.run("table set orders --value-bytes-max 5")
    assert options.read_only
    options.moved_to = "paris"
    shell.run("table set orders --writable --yes")
    assert not options.read_only


def test_drop_needs_confirmation_on_a_terminal_or_yes(
    shell: Shell, gateway: FakeGateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    shell.run("table create orders")
    assert "add --yes" in shell.run("table drop orders", code=2, stdin="y\n").stderr
    monkeypatch.setattr("flotta.command_line.commands.tables.is_terminal", lambda: True)
    assert "permanently deletes" in shell.run("table drop orders", code=1, stdin="n\n").stderr
    assert gateway.tables is not None and "orders" in gateway.tables.rows
    assert shell.run("table drop orders", stdin="y\n").stdout == "orders is dropped\n"
    assert "there is no table 'orders'" in shell.run("table drop orders --yes", code=1).stderr


def test_dry_run_of_a_drop_keeps_the_table(shell: Shell) -> None:
    shell.run("table create orders --shards 4")
    assert (
        shell.run("table drop orders --dry-run --yes").stdout == "would drop orders with 4 shards (rows: ?, size: ?)\n"
    )
    assert json.loads(shell.run("table drop orders --dry-run --json").stdout)["dropped"] is False
    assert "orders" in shell.run("table list").stdout
    assert "there is no table 'nothing'" in shell.run("table drop nothing --dry-run", code=1).stderr


def test_commands_for_keys_take_a_table(shell: Shell, gateway: FakeGateway, tmp_path: Path) -> None:
    shell.run("table create orders")
    assert shell.run("put k v --table orders").stdout == "version 1\n"
    shell.run("get k", code=1)
    assert shell.run("get k --table orders").stdout == "v\n"
    assert shell.run("scan --table orders").stdout == "k\tv\n"
    assert shell.run("scan --table orders --count").stdout == "1\n"
    assert shell.run("export rows.csv --table orders").stdout == "1 row\n"
    assert shell.run("del k --table orders").stdout == "deleted\n"
    assert shell.run("load rows.csv --table orders").stdout == "1 row\n"
    assert gateway.tables is not None and b"k" in gateway.tables.rows["orders"].rows and not gateway.rows
    for line in ("put k v", "get k", "del k", "scan", "scan --count", "export", "load rows.csv"):
        output = shell.run(f"{line} --table nothing", code=1).stderr
        assert "there is no table 'nothing'" in output and "flotta table list" in output, line


def test_load_cannot_resume_in_another_table(shell: Shell, gateway: FakeGateway, tmp_path: Path, monkeypatch) -> None:
    """It would leave out what the first one has."""
    shell.run("table create orders")
    shell.run("table create events")
    monkeypatch.setattr(plan, "LOAD_BATCH_ROWS_MAX", 2)
    (tmp_path / "rows.csv").write_text("key,value\na,1\nb,2\nc,3\n")
    gateway.commits.script = [None, gw.Status(code=gw.Status.PAYLOAD_TOO_LARGE, message="long")]
    assert "line 4: long" in shell.run("load rows.csv --table orders --replace", code=2).stderr
    for line in ("load rows.csv", "load rows.csv --table events", "load rows.csv --table ordres --key key"):
        assert "another table, or one that has been dropped" in shell.run(line, code=2).stderr
    assert "ordres" not in shell.run("table list").stdout
    assert shell.run("load rows.csv --table orders").stdout == "3 rows, 2 of them loaded earlier\n"


def test_name_with_invalid_encoding_is_rejected(shell: Shell) -> None:
    for line in ("put k v", "scan", "export", "load -", "table show", "table create", "table drop --yes"):
        flag = "" if line.startswith("table") else "--table"
        assert "name holds a lone surrogate" in shell.run(f"{line} {flag} \udcff", code=2, stdin="key,value\n").stderr


def test_write_to_moved_table_points_to_its_new_cluster(shell: Shell, gateway: FakeGateway) -> None:
    """Making the old table writable instead would let the two tables diverge."""
    shell.run("table create orders")
    refusal = gw.Status(code=gw.Status.PRECONDITION_FAILED, message="table orders is read-only")
    gateway.tables.rows["orders"].script = [refusal]
    output = shell.run("put 8 open --table orders", code=3).stderr
    assert "table orders is read-only\n" in output
    assert (
        "if the table has moved to another cluster, write there, because the two cannot be merged; otherwise" in output
    )
