"""Commands that use the admin service: requests, output and exit codes."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest
from click.testing import CliRunner
from flotta.command_line.commands import init
from flotta.command_line.commands import operations as cli_orders

from tests.harness.client.built_command_line import command_line
from tests.harness.client.fake_admin import KEY, FakeAdmin

UNREACHABLE = "http://127.0.0.1:1"
OF_A_RESHARD = "; `flotta ops 7 --cancel` works while a split is being prepared, or a merge has not sealed a source"
Run = Callable[..., Any]


def operation(status: str = "RUNNING", done: int = 1, **changes: Any) -> dict[str, Any]:
    return {
        "id": 7,
        "operation": "drain",
        "subject": "node-2",
        "text": "empty node-2",
        "status": status,
        "begun_ms": 1,
        "ended_ms": None if status == "RUNNING" else 2,
        "by": "",
        "steps_total": 4,
        "steps_done": done,
        "outcome": None if status == "RUNNING" else f"it is {status}",
        **changes,
    }


def order(found: dict[str, Any] | None) -> dict[str, Any]:
    return {"message": "node-2 is being emptied", "map_version": 12, "operation": found}


@pytest.fixture
def admin() -> Iterator[FakeAdmin]:
    with FakeAdmin() as admin:
        yield admin


@pytest.fixture
def flotta_cli(admin: FakeAdmin, tmp_path: Path) -> Run:
    def run(*arguments: str, **changes: Any) -> Any:
        environ = {
            "FLOTTA_ADMIN": admin.url,
            "FLOTTA_ADMIN_API_KEY": KEY,
            "FLOTTA_DATA": str(tmp_path),
            "FLOTTA_CONFIG": "",
            "XDG_CONFIG_HOME": str(tmp_path),
            "TERM": "dumb",
        }
        stdin = changes.pop("stdin", None)
        return CliRunner(env=environ | changes).invoke(command_line(), list(arguments), input=stdin)

    return run


@pytest.mark.parametrize("shard_id", ["shard-1", "t10012-1", "g10012-1"])
def test_why_explains_a_shard(flotta_cli: Run, admin: FakeAdmin, shard_id: str) -> None:
    explanation = {
        "shard_id": shard_id,
        "health": "DEGRADED",
        "now": ["node-2 is [DEAD]"],
        "next": ["in 4 minutes it is replaced"],
    }
    decided = {
        "number": 3,
        "time_ms": 1000,
        "map_version": 9,
        "kind": "node-dead",
        "subject": shard_id,
        "reason": "silent",
        "by": "credential ann",
    }
    lost = {"kind": "quorum-lost", "subject": "default", "text": "2 shards lost the quorum", "is_problem": True}
    admin.answers = {
        f"GET /admin/shards/{shard_id}/explain": explanation,
        "GET /admin/decisions": {"decisions": [decided]},
        "GET /admin/cluster/findings": {"findings": [lost]},
    }
    ended = flotta_cli("why", shard_id)
    assert ended.exit_code == 0
    for words in (
        f"{shard_id} is DEGRADED",
        "now: node-2 is [DEAD]",
        "next: in 4 minutes it is replaced",
        "silent  credential ann",
        "! 2 shards lost",
    ):
        assert words in ended.stdout
    assert admin.asked[1][1] == f"/admin/decisions?subject={shard_id}&limit=10"
    assert admin.asked[2][1] == f"/admin/cluster/findings?about={shard_id}"
    expected = explanation | {"decisions": [decided], "findings": [lost]}
    assert json.loads(flotta_cli("why", shard_id, "--json").stdout) == expected


def test_why_explains_a_node(flotta_cli: Run, admin: FakeAdmin) -> None:
    admin.answers = {
        "GET /admin/cluster/findings": {"findings": []},
        "GET /admin/nodes/node-2": {"node_id": "node-2", "status": "ALIVE", "address": "h:1"},
        "GET /admin/decisions": {"decisions": []},
    }
    assert flotta_cli("why", "node-2").stdout == "node-2 is ALIVE at h:1\n"


def test_commands_report_the_operation_they_started(flotta_cli: Run, admin: FakeAdmin) -> None:
    admin.answers = {
        "POST /admin/shards/shard-1/move": order(operation()),
        "POST /admin/nodes/node-2/drain": order(operation()),
        "DELETE /admin/nodes/node-2/drain": order(operation("CANCELLED")),
        "POST /admin/nodes/node-2/decommission": order(operation()),
        "POST /admin/cluster/rebalance": order(None),
        "POST /admin/shards/shard-1/leader": {"leader": "node-1"},
        "POST /admin/ops/7/cancel": order(operation("CANCELLED")),
    }
    moved = flotta_cli("move", "shard-1", "node-1", "node-2")
    assert moved.exit_code == 0
    assert "node-2 is being emptied\noperation 7: follow it with `flotta ops 7 --wait`" in moved.stdout
    assert json.loads(flotta_cli("drain", "node-2", "--json").stdout)["operation"]["id"] == 7
    assert flotta_cli("drain", "node-2", "--cancel").stdout == "node-2 is being emptied\n"
    assert flotta_cli("drain", "node-2", "--remove", "--yes").exit_code == 0
    assert flotta_cli("rebalance").stdout == "node-2 is being emptied\n"
    assert "current leader: node-1" in flotta_cli("transfer", "shard-1", "node-3").stdout
    assert flotta_cli("ops", "7", "--cancel").exit_code == 0
    assert admin.asked == [
        ("POST", "/admin/shards/shard-1/move", '{"from_node_id": "node-1", "to_node_id": "node-2"}'),
        ("POST", "/admin/nodes/node-2/drain", ""),
        ("DELETE", "/admin/nodes/node-2/drain", ""),
        ("POST", "/admin/nodes/node-2/decommission", ""),
        ("POST", "/admin/cluster/rebalance", ""),
        ("POST", "/admin/shards/shard-1/leader", "node-3"),
        ("POST", "/admin/ops/7/cancel", ""),
    ]


def test_a_reshard_says_when_it_can_be_cancelled(flotta_cli: Run, admin: FakeAdmin) -> None:
    admin.answers = {"POST /admin/tables/default/shards": order(operation() | {"operation": "shard-count"})}
    output = flotta_cli("reshard", "8").stdout
    assert output.endswith(f"operation 7: follow it with `flotta ops 7 --wait`{OF_A_RESHARD}\n")
    assert admin.asked == [("POST", "/admin/tables/default/shards", '{"num_shards": 8}')]
    assert flotta_cli("reshard", "0").exit_code == 2


@pytest.mark.parametrize(
    ("kind", "words"),
    [
        ("drain", "follow it with `flotta ops 7 --wait`, cancel it with `flotta ops 7 --cancel`"),
        ("shard-count", f"follow it with `flotta ops 7 --wait`{OF_A_RESHARD}"),
        ("recover", "follow it with `flotta ops 7 --wait`; it cannot be cancelled"),
    ],
)
def test_an_interrupted_wait_says_what_can_be_done(
    flotta_cli: Run, admin: FakeAdmin, monkeypatch: pytest.MonkeyPatch, kind: str, words: str
) -> None:
    """No way to cancel is shown where there is none."""
    clock = SimpleNamespace(monotonic=time.monotonic, sleep=mock.Mock(side_effect=KeyboardInterrupt))
    monkeypatch.setattr(cli_orders, "time", clock)
    admin.answers = {"GET /admin/ops/7": operation(operation=kind)}
    ended = flotta_cli("ops", "7", "--wait")
    assert ended.exit_code == 5 and "operation 7 is still running" in ended.stderr
    assert words in " ".join(ended.stderr.split())


def test_removing_a_node_needs_confirmation(flotta_cli: Run, admin: FakeAdmin) -> None:
    admin.answers = {"POST /admin/nodes/node-2/decommission": order(operation())}
    assert flotta_cli("drain", "node-2", "--remove", stdin="n\n").exit_code == 1
    assert not admin.asked
    assert flotta_cli("drain", "node-2", "--remove", stdin="y\n").exit_code == 0


@pytest.mark.parametrize(("status", "exit_code"), [("DONE", 0), ("FAILED", 6), ("CANCELLED", 3)])
def test_wait_exit_code_follows_the_operation(
    flotta_cli: Run, admin: FakeAdmin, monkeypatch: pytest.MonkeyPatch, status: str, exit_code: int
) -> None:
    monkeypatch.setattr(cli_orders, "POLL_S", 0.01)
    busy = (503, {"error": "UNAVAILABLE", "message": "no leader"})
    admin.answers = {
        "POST /admin/nodes/node-2/drain": order(operation()),
        "GET /admin/ops/7": [operation(), busy, operation(done=3), operation(status, 4)],
    }
    ended = flotta_cli("drain", "node-2", "--wait")
    assert ended.exit_code == exit_code
    assert ended.stdout.endswith(f"operation 7 is {status}: it is {status}\n")
    assert len(admin.asked) == 5
    assert json.loads(flotta_cli("ops", "7", "--wait", "--json").stdout)["status"] == status


def test_wait_survives_a_rate_limit(flotta_cli: Run, admin: FakeAdmin, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cli_orders, "POLL_S", 0.01)
    admin.answers["GET /admin/ops/7"] = [(429, b"Rate limit exceeded"), operation("DONE", 4)]
    assert flotta_cli("ops", "7", "--wait").stdout == "operation 7 is DONE: it is DONE\n"
    monkeypatch.setattr(cli_orders, "SILENCE_S", 0.05)
    admin.answers = {
        "POST /admin/nodes/node-2/drain": order(operation()),
        "GET /admin/ops/7": (429, b"Rate limit exceeded"),
    }
    ended = flotta_cli("drain", "node-2", "--wait")
    assert (ended.exit_code, "try again later" in ended.stderr) == (4, True)
    assert "nothing was done" not in ended.stderr


def test_waiting_for_an_unknown_operation_is_explained(flotta_cli: Run, admin: FakeAdmin) -> None:
    ended = flotta_cli("ops", "999", "--wait")
    assert (ended.exit_code, len(admin.asked)) == (1, 1)
    assert "`flotta ops` list what exists" in ended.stderr


def test_blocked_operation_says_how_to_unblock_it(
    flotta_cli: Run, admin: FakeAdmin, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Once, however long it is waited for."""
    monkeypatch.setattr(cli_orders, "POLL_S", 0.01)
    stuck = operation(waits_for="no other node can take its replicas: add a node")
    admin.answers = {
        "POST /admin/nodes/node-2/drain": order(operation()),
        "GET /admin/ops/7": [operation(), stuck, stuck, stuck, operation("DONE", 4)],
        "GET /admin/ops": {"operations": [stuck]},
    }
    text = "operation 7 is blocked: no other node can take its replicas: add a node"
    waited = flotta_cli("drain", "node-2", "--wait")
    assert (waited.exit_code, waited.stderr.count(text)) == (0, 1)
    assert flotta_cli("ops").stdout.splitlines()[-1] == f"! {text}"


def test_the_progress_of_a_split_is_shown(flotta_cli: Run, admin: FakeAdmin) -> None:
    admin.answers = {"GET /admin/ops": {"operations": [operation(progress="1 of 3 replicas are ready")]}}
    assert flotta_cli("ops").stdout.splitlines()[-1] == "operation 7: 1 of 3 replicas are ready"


def test_operations_are_listed(flotta_cli: Run, admin: FakeAdmin) -> None:
    admin.answers = {
        "GET /admin/ops": {"operations": [operation(), operation("DONE", 4, id=6, by="credential ann")]},
        "GET /admin/ops/6": operation("DONE", 4, id=6),
    }
    listed = flotta_cli("ops").stdout.splitlines()
    assert listed[1].split() == ["7", "drain", "RUNNING", "1/4", "empty", "node-2"]
    assert listed[2].split() == ["6", "drain", "DONE", "4/4", "it", "is", "DONE", "credential", "ann"]
    assert len(json.loads(flotta_cli("ops", "--json").stdout)) == 2
    assert json.loads(flotta_cli("ops", "6", "--json").stdout)["id"] == 6


def test_key_is_normalised_and_never_shown(flotta_cli: Run, admin: FakeAdmin, tmp_path: Path) -> None:
    admin.answers = {"GET /admin/ops": {"operations": [operation()]}}
    file = tmp_path / "mine.toml"
    file.write_text(f'admin_key = "{KEY}\\r\\n"')
    ended = flotta_cli("ops", FLOTTA_ADMIN_API_KEY="", FLOTTA_CONFIG=str(file))
    assert ended.exit_code == 0, ended.output
    ended = flotta_cli("ops", FLOTTA_ADMIN_API_KEY="two\nlines")
    assert ended.exit_code == 2
    assert "the admin key cannot be sent: it has several lines" in ended.stderr
    assert "two" not in ended.output


@pytest.mark.parametrize(
    ("status", "exit_code", "words"),
    [
        (400, 2, "the reason"),
        (403, 2, "allowed_ips"),
        (404, 1, "`flotta nodes`"),
        (409, 3, "the reason"),
        (412, 3, "the reason"),
        (503, 4, "the admin service is running; see `flotta status`"),
        (504, 5, "check `flotta ops`"),
        (500, 6, "the reason"),
    ],
)
def test_refusals_become_exit_codes(flotta_cli: Run, admin: FakeAdmin, status: int, exit_code: int, words: str) -> None:
    admin.answers = {"POST /admin/cluster/rebalance": (status, {"error": "X", "message": "the reason"})}
    ended = flotta_cli("rebalance")
    assert (ended.exit_code, ended.stdout) == (exit_code, "")
    assert words in ended.stderr


def test_a_missing_or_wrong_key_says_where_to_put_it(flotta_cli: Run, tmp_path: Path) -> None:
    for key, words in (("", "requires a key"), ("wrong", "rejected this key")):
        ended = flotta_cli("rebalance", FLOTTA_ADMIN_API_KEY=key)
        assert ended.exit_code == 2
        assert words in ended.stderr
        assert "FLOTTA_ADMIN_API_KEY" in ended.stderr
    missing = flotta_cli("rebalance", "--admin-key-file", str(tmp_path / "absent"))
    assert missing.exit_code == 2
    assert "--admin-key-file" in missing.stderr


def test_unreachable_and_wrong_services_are_distinguished(flotta_cli: Run, admin: FakeAdmin) -> None:
    gone = flotta_cli("rebalance", "--admin", UNREACHABLE)
    assert gone.exit_code == 4
    assert UNREACHABLE in gone.stderr and "from --admin" in gone.stderr
    admin.answers = {"POST /admin/cluster/rebalance": (200, b"<html>")}
    other = flotta_cli("rebalance")
    assert other.exit_code == 6
    assert "not the admin service" in other.stderr


def test_proxy_failure_leaves_the_request_in_doubt(flotta_cli: Run, admin: FakeAdmin) -> None:
    page = (502, b"<html>Bad Gateway</html>")
    admin.answers = {"POST /admin/cluster/rebalance": page, "GET /admin/ops": page}
    order, question = flotta_cli("rebalance"), flotta_cli("ops")
    assert (order.exit_code, question.exit_code) == (5, 4)
    assert "check `flotta ops`" in order.stderr
    for ended in (order, question):
        assert "no response from the admin service (HTTP 502)" in " ".join(ended.stderr.split())


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("drain", "node-2", "--cancel", "--wait"), "--cancel stops a drain immediately"),
        (("ops", "--wait"), "need an operation number"),
        (("ops", "7", "--wait", "--cancel"), "nothing to --wait for"),
        (("rebalance", "--admin", "localhost:8089"), "is not a URL; write http://host:port"),
        (("rebalance", "--admin", "http://localhost:99999"), "is not a URL"),
        (("rebalance", "--timeout", "x"), "is not a duration"),
    ],
)
def test_usage_errors_are_explained(flotta_cli: Run, admin: FakeAdmin, arguments: tuple[str, ...], words: str) -> None:
    ended = flotta_cli(*arguments)
    assert ended.exit_code == 2
    assert words in ended.stderr
    assert not admin.asked


def test_unusual_names_stay_one_path_segment(flotta_cli: Run, admin: FakeAdmin) -> None:
    assert flotta_cli("drain", "a/b?c").exit_code == 1
    assert admin.asked[0][1] == "/admin/nodes/a%2Fb%3Fc/drain"


def test_compact(flotta_cli: Run, admin: FakeAdmin) -> None:
    admin.answers = {"POST /admin/ops/compact": {}, "GET /admin/ops/7": operation(operation="compact")}
    ended = flotta_cli("compact")
    assert (ended.exit_code, ended.stdout) == (0, "there are no replicas to compact\n")
    admin.operations = {"POST /admin/ops/compact": 7}
    ended = flotta_cli("compact", "shard-1", "--node", "node-1", "--node", "node-2")
    assert ended.exit_code == 0
    assert "operation 7: follow it with `flotta ops 7 --wait`" in ended.stdout
    requests = [json.loads(body) for method, _, body in admin.asked if method == "POST"]
    assert requests == [
        {"target_shards": [], "target_nodes": []},
        {"target_shards": ["shard-1"], "target_nodes": ["node-1", "node-2"]},
    ]
    admin.answers["GET /admin/ops/7"] = [operation(), operation("DONE", 4)]
    assert flotta_cli("compact", "--wait").exit_code == 0


def test_rate_limit_is_reported(flotta_cli: Run, admin: FakeAdmin) -> None:
    """The admin service answers it as KvDB does, with a text."""
    admin.answers["POST /admin/ops/compact"] = 429, b"Rate limit exceeded"
    ended = flotta_cli("compact")
    assert ended.exit_code == 4 and "is rate limiting this address" in ended.stderr


MADE = {"code": "abc", "path": "console/sign-in?code=abc"}


@pytest.mark.parametrize("path", ["", "/ops/flotta"])
def test_console_prints_its_address(flotta_cli: Run, admin: FakeAdmin, path: str) -> None:
    admin.answers[f"POST {path}/admin/console/codes"] = MADE
    address = f"{admin.url}{path}/console/sign-in?code=abc"
    assert flotta_cli("console", "--admin", f"{admin.url}{path}/").stdout == f"{address}\n"
    assert json.loads(flotta_cli("console", "--admin", f"{admin.url}{path}", "--json").stdout) == {"address": address}


@pytest.mark.parametrize(("opens", "code"), [(True, 0), (False, 6)])
def test_the_console_is_opened_in_a_browser(flotta_cli: Run, admin: FakeAdmin, opens: bool, code: int) -> None:
    admin.answers["POST /admin/console/codes"] = MADE
    with mock.patch("webbrowser.open", return_value=opens) as browser:
        ended = flotta_cli("console", "--open")
    browser.assert_called_once_with(f"{admin.url}/console/sign-in?code=abc")
    assert (ended.exit_code, "open the link manually" in ended.stderr) == (code, not opens)
    assert ended.stdout.startswith(admin.url)


def test_replicas_sets_the_replication_factor(flotta_cli: Run, admin: FakeAdmin) -> None:
    admin.answers = {"POST /admin/tables/orders/replication-factor": order(operation())}
    assert flotta_cli("table", "replicas", "orders", "0").exit_code == 2
    assert "flotta ops 7 --wait" in flotta_cli("table", "replicas", "orders", "5").stdout
    assert [json.loads(body) for _, _, body in admin.asked] == [{"replication_factor": 5}]


def test_dry_run_of_dropping_a_lost_table_confirms_nothing(flotta_cli: Run, admin: FakeAdmin) -> None:
    admin.answers = {"POST /admin/tables/orders/drop-lost": order(None)}
    ended = flotta_cli("table", "drop", "orders", "--lost", "--dry-run", "--yes", "--gateway", "127.0.0.1:1")
    assert (ended.exit_code, ended.stdout) == (0, f"would delete all rows of orders: {order(None)['message']}\n")
    assert [json.loads(body) for _, _, body in admin.asked] == [{"dry_run": True}]


NODE_2_IS_DEAD = [
    {"node_id": "node-1", "address": "127.0.0.1:8001", "status": "ALIVE", "last_heartbeat_ms": 5},
    {"node_id": "node-2", "address": "127.0.0.1:8002", "status": "DEAD", "last_heartbeat_ms": 5},
]


def shards_led_by(leader: str) -> list[dict[str, Any]]:
    return [{"shard_id": "shard-0", "leader": leader, "replicas": ["node-1", "node-2"]}]


def test_init_waits_for_leaders_and_warns_of_missing_replicas(
    flotta_cli: Run, admin: FakeAdmin, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(init, "POLL_S", 0.01)
    admin.answers = {
        "POST /admin/config/shard-init": {"success": True},
        "GET /admin/shards": [[], shards_led_by(""), shards_led_by("node-2"), shards_led_by("node-1")],
        "GET /admin/nodes": (200, NODE_2_IS_DEAD),
    }
    ended = flotta_cli("init", "--shards", "1")
    assert (ended.exit_code, ended.stdout) == (0, "default has 1 shard with replication factor 3\n")
    assert "only 2 of 3 replicas" in ended.stderr
    assert json.loads(admin.asked[1][2]) == {"num_shards": 1, "replication_factor": 3}
    assert sum(path.endswith("/shards") for _, path, _ in admin.asked) == 4
    assert flotta_cli("init", "--replicas", "2").stderr == ""


def test_init_changes_no_permissions_of_a_cluster_that_has_shards(flotta_cli: Run, admin: FakeAdmin) -> None:
    admin.answers = {
        "POST /admin/config/shard-init": {"success": True},
        "GET /admin/shards": (200, shards_led_by("node-1")),
        "GET /admin/nodes": (200, [node | {"address": "db1:8001"} for node in NODE_2_IS_DEAD]),
    }
    assert flotta_cli("init").exit_code == 0
    assert not any("credentials" in path for _, path, _ in admin.asked)


def test_init_keeps_a_token_file_that_exists(flotta_cli: Run, admin: FakeAdmin, tmp_path) -> None:
    admin.answers = {"GET /admin/shards": (200, []), "GET /admin/credentials": (200, [])}
    file = tmp_path / "token"
    file.write_text("of another cluster")
    assert flotta_cli("init", "--token-file", str(file)).exit_code == 2
    assert file.read_text() == "of another cluster"
    assert {method for method, _, _ in admin.asked} == {"GET"}


def test_init_refuses_a_token_file_that_it_would_not_write(flotta_cli: Run, admin: FakeAdmin, tmp_path) -> None:
    admin.answers = {
        "POST /admin/config/shard-init": {"success": True},
        "GET /admin/shards": (200, shards_led_by("node-1")),
        "GET /admin/nodes": (200, NODE_2_IS_DEAD),
    }
    file = tmp_path / "token"
    ended = flotta_cli("init", "--token-file", str(file))
    assert ended.exit_code == 2
    assert "no new token for --token-file" in ended.stderr
    assert {method for method, _, _ in admin.asked} == {"GET"}
    file.write_text("of the first run")
    assert flotta_cli("init", "--token-file", str(file)).exit_code == 0


def test_init_gives_up_on_shards_without_a_leader(flotta_cli: Run, admin: FakeAdmin) -> None:
    admin.answers = {
        "POST /admin/config/shard-init": {"success": True},
        "GET /admin/shards": [shards_led_by("node-2")],
        "GET /admin/nodes": (200, NODE_2_IS_DEAD),
    }
    ended = flotta_cli("init", "--wait-max", "1ms")
    assert (ended.exit_code, ended.stdout) == (4, "")
    assert "some have no leader yet" in ended.stderr


@pytest.mark.parametrize("status", [400, 404])
def test_refusal_of_an_unsupported_admin_service_names_its_release(flotta_cli: Run, admin: FakeAdmin, status) -> None:
    admin.answers["POST /admin/upgrade/finish"] = (status, {"message": "not known here"})
    assert "not known here" in flotta_cli("upgrade", "finish").stderr
    admin.release = "0.9.0"
    ended = flotta_cli("upgrade", "finish")
    assert ended.exit_code == 3
    assert f"the admin service at {admin.url} cannot be used: it runs Flotta 0.9.0" in ended.stderr
