"""`flotta backup`, `restore` and `check`: requests, output and exit codes."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from flotta.command_line.commands import backups
from flotta.command_line.commands import operations as cli_orders

from tests.harness.backups.made_archive import MadeArchive, MadeTable
from tests.harness.client.built_command_line import command_line
from tests.harness.client.fake_admin import KEY, FakeAdmin

Run = Callable[..., Any]


def copying(status: str = "RUNNING") -> dict[str, Any]:
    return {
        "id": 4,
        "operation": "backup",
        "text": "the backup to b",
        "status": status,
        "steps_total": 8,
        "steps_done": 2,
        "outcome": None if status == "RUNNING" else f"it is {status}",
    }


@pytest.fixture
def admin() -> Iterator[FakeAdmin]:
    with FakeAdmin() as admin:
        yield admin


@pytest.fixture
def run(admin: FakeAdmin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    monkeypatch.setattr(cli_orders, "POLL_S", 0.01)
    environ = {"FLOTTA_ADMIN": admin.url, "FLOTTA_ADMIN_API_KEY": KEY, "FLOTTA_CONFIG": "", "TERM": "dumb"}
    environ |= {"FLOTTA_DATA": str(tmp_path), "XDG_CONFIG_HOME": str(tmp_path), "COLUMNS": "300"}
    return lambda *arguments: CliRunner(env=environ).invoke(command_line(), list(arguments))


def test_backup_is_requested_and_awaited(run: Run, admin: FakeAdmin) -> None:
    admin.answers = {
        "POST /admin/backups": {"message": "it has begun", "map_version": 3, "operation": copying()},
        "GET /admin/ops/4": [copying(), copying("DONE")],
    }
    begun = run("backup", "b")
    assert begun.exit_code == 0 and "flotta ops 4 --wait" in begun.stdout
    assert run("backup", "b", "--wait").stdout.endswith("operation 4 is DONE: it is DONE\n")
    assert admin.asked[0] == ("POST", "/admin/backups", '{"directory": "b"}')


def test_retention_requires_support_from_the_service(run: Run, admin: FakeAdmin) -> None:
    admin.answers = {"POST /admin/backups": {"message": "it has begun", "map_version": 3, "operation": copying()}}
    assert run("backup", "b", "--keep", "7d").exit_code == 0
    assert json.loads(admin.asked[0][2]) == {"directory": "b", "keep_ms": 604_800_000}
    admin.answers = {"POST /admin/backups": (400, {"message": "keep_ms: Extra inputs are not permitted"})}
    refused = run("backup", "b", "--keep", "7d")
    assert refused.exit_code == 2 and "keep_ms: Extra inputs are not permitted" in refused.stderr


def test_short_retention_needs_confirmation(run: Run, admin: FakeAdmin) -> None:
    admin.answers = {"POST /admin/backups": {"message": "it has begun", "map_version": 3, "operation": copying()}}
    refused = run("backup", "b", "--confirm-keep")
    assert refused.exit_code == 2 and "--confirm-keep needs --keep" in refused.stderr
    assert run("backup", "b", "--keep", "12m", "--confirm-keep").exit_code == 0
    assert json.loads(admin.asked[0][2]) == {"directory": "b", "keep_ms": 720_000, "confirm_keep": True}


def test_a_number_without_a_unit_removes_nothing(run: Run, admin: FakeAdmin) -> None:
    refused = run("backup", "b", "--keep", "7")
    assert refused.exit_code == 2 and "--keep '7' needs a unit" in refused.stderr
    assert not admin.asked


@pytest.mark.parametrize(
    ("keep", "problem"),
    [("0d", "must be greater than 0"), ("a week", "is not a duration"), ("-1d", "is not a duration")],
)
def test_unparsable_retention_removes_nothing(run: Run, admin: FakeAdmin, keep: str, problem: str) -> None:
    refused = run("backup", "b", f"--keep={keep}")
    assert refused.exit_code == 2 and f"--keep {keep!r} {problem}" in refused.stderr
    assert admin.asked == []


@pytest.mark.parametrize(("status", "exit_code"), [("DONE", 0), ("FAILED", 6), ("CANCELLED", 3)])
def test_restore_exit_code_follows_its_operation(run: Run, admin: FakeAdmin, status: str, exit_code: int) -> None:
    admin.answers = {
        "POST /admin/restores": {"message": "it has begun", "map_version": 3, "operation": copying()},
        "GET /admin/ops/4": [copying(), copying(status)],
    }
    ended = run("restore", "b", "--shards", "16", "--wait", "--json")
    assert ended.exit_code == exit_code and json.loads(ended.stdout)["status"] == status
    body = {"directory": "b", "num_shards": 16, "replication_factor": None}
    assert admin.asked[0] == ("POST", "/admin/restores", json.dumps(body))


@pytest.mark.parametrize(("status", "exit_code"), [(400, 2), (404, 1), (409, 3), (412, 3), (503, 4), (504, 5)])
def test_rejection_shows_the_service_message(run: Run, admin: FakeAdmin, status: int, exit_code: int) -> None:
    refused = (status, {"message": "directory: the reason"})
    admin.answers = {"POST /admin/backups": refused, "POST /admin/restores": refused}
    for verb in ("backup", "restore"):
        ended = run(verb, "b")
        assert ended.exit_code == exit_code and "directory: the reason" in ended.stderr
        assert "flotta dev" not in ended.stderr, "a service that answers need not be started"


@pytest.fixture
def berlin(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("TZ", "Europe/Berlin")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


@pytest.mark.usefixtures("berlin")
@pytest.mark.parametrize(
    ("until", "sent"),
    [
        ("2026-12-24 09:30", "2026-12-24T09:30:00+01:00"),
        ("2026-07-24 09:30:05.25", "2026-07-24T09:30:05.250+02:00"),
        ("2026-12-24T08:30:00Z", "2026-12-24T08:30:00Z"),
        ("2026-12-24 08:30:00 UTC", "2026-12-24T08:30:00Z"),
        ("2026-10-25 02:30:00.250 UTC+01:00", "2026-10-25T02:30:00.250+01:00"),
        ("1798104600250", "2026-12-24T09:30:00.250Z"),
        ("2026-10-25 02:30+02:00", "2026-10-25T02:30:00+02:00"),
    ],
)
def test_restore_time_uses_the_local_time_zone(run: Run, admin: FakeAdmin, until: str, sent: str) -> None:
    admin.answers = {"POST /admin/restores": {"message": "it has begun", "map_version": 3, "operation": copying()}}
    assert run("restore", "archive", "--until", until).exit_code == 0
    assert json.loads(admin.asked[0][2])["until"] == sent


def test_restore_accepts_a_relative_time(run: Run, admin: FakeAdmin) -> None:
    admin.answers = {"POST /admin/restores": {"message": "it has begun", "map_version": 3, "operation": copying()}}
    before = datetime.now(UTC)
    assert run("restore", "archive", "--until", "10m ago").exit_code == 0
    sent = datetime.fromisoformat(json.loads(admin.asked[0][2])["until"])
    assert before - timedelta(minutes=10, milliseconds=1) <= sent <= datetime.now(UTC) - timedelta(minutes=10)


@pytest.mark.usefixtures("berlin")
@pytest.mark.parametrize(
    ("until", "words"),
    [
        ("yesterday", "--until 'yesterday' is not a time"),
        ("2026-13-24 09:30", "is not a time"),
        ("ten minutes ago", "is not a time"),
        ("10x ago", "is not a duration"),
        ("9999999999d ago", "is too long ago"),
        ("2026-10-25 02:30", "occurs twice in this time zone"),
        ("2026-03-29 02:30", "does not exist in this time zone"),
    ],
)
def test_unparsable_time_is_rejected_locally(run: Run, admin: FakeAdmin, until: str, words: str) -> None:
    refused = run("restore", "archive", "--until", until)
    assert refused.exit_code == 2 and words in refused.stderr
    assert admin.asked == []


def checked(state: str, problems: list[str]) -> dict[str, Any]:
    replica = {"node_id": "node-1", "applied_index": 9, "keys": 5, "sha256": "00", "wrong": ""}
    silent = {**replica, "node_id": "node-2", "wrong": "it does not answer"}
    shard = {"shard_id": "shard-0", "state": state, "text": "what there is to say", "replicas": [replica, silent]}
    return {"map_version": 12, "problems": problems, "shards": [shard | {"table": "default"}]}


@pytest.mark.parametrize(
    ("state", "problems", "exit_code", "words"),
    [
        ("AGREE", [], 0, "map version 12: nothing is wrong"),
        ("BUSY", [], 0, "nothing is wrong"),
        ("DIFFER", ["shard-0: replicas differ"], 1, "problem: shard-0: replicas differ"),
        ("AGREE", ["node-2 is DEAD"], 1, "problem: node-2 is DEAD"),
    ],
)
def test_check_exit_code_follows_its_findings(
    run: Run, admin: FakeAdmin, state: str, problems: list[str], exit_code: int, words: str
) -> None:
    admin.answers = {"GET /admin/check": checked(state, problems)}
    ended = run("check")
    assert ended.exit_code == exit_code
    for part in (state, "node-1, node-2", "what there is to say", words):
        assert part in ended.stdout
    as_json = run("check", "--json")
    assert as_json.exit_code == exit_code and json.loads(as_json.stdout)["problems"] == problems


def test_directory_without_a_backup_is_reported(run: Run, tmp_path: Path) -> None:
    ended = run("check", str(tmp_path))
    assert ended.exit_code == 1 and "there is no complete backup" in ended.stderr


@pytest.mark.parametrize("name", ["backup.tar", "backup.tar/monday"])
@pytest.mark.parametrize("options", [(), ("--restore",)])
def test_file_instead_of_a_directory_is_reported(run: Run, tmp_path: Path, name: str, options: tuple[str, ...]) -> None:
    (tmp_path / "backup.tar").touch()
    ended = run("check", str(tmp_path / name), *options)
    assert (ended.exit_code, f"{name} is not a directory" in ended.stderr) == (1, True), ended.output


def test_unreadable_path_is_reported(run: Run, tmp_path: Path) -> None:
    ended = run("check", str(tmp_path / ("n" * 300)))
    assert ended.exit_code != 0 and "File name too long" in ended.stderr


def test_an_archive_is_checked(run: Run, tmp_path: Path) -> None:
    table = MadeTable("orders", "t10009")
    archive = MadeArchive(tmp_path / "archive", [table])
    archive.save(1_798_104_600_000, 1_798_104_600_100)
    table.put(1_798_104_601_000, b"key", b"value")
    path = archive.end_round(1_798_104_602_000)
    ended = run("check", str(archive.folder))
    assert ended.exit_code == 0, ended.stdout
    assert "an archive from 2026-12-24 09:30:02 UTC to 2026-12-24 09:30:02 UTC: nothing is wrong" in ended.stdout
    table.put(1_798_104_603_000, b"key", b"other")
    middle = archive.end_round(1_798_104_604_000)
    table.put(1_798_104_605_000, b"key", b"last")
    archive.end_round(1_798_104_606_000)
    middle.unlink()
    found = run("check", str(archive.folder))
    lost = "orders lacks changes from 2026-12-24 09:30:02 UTC on: a file is missing"
    assert found.exit_code == 1 and lost in found.stdout
    path.write_bytes(path.read_bytes()[:-1])
    (archive.folder / "notes.txt").write_text("not of the archive")
    (archive.folder / ".DS_Store").touch()
    found = run("check", str(archive.folder), "--json")
    wrong = [f"{path.name}: it ends too early", "notes.txt does not belong to the backup", lost]
    *problems, newest = json.loads(found.stdout)["problems"]
    assert (found.exit_code, problems) == (1, wrong)
    assert newest.startswith("orders cannot be restored to its newest state: ")


def test_abandon_applies_to_the_whole_restore(run: Run, admin: FakeAdmin) -> None:
    done = {"message": "the restore of default is abandoned", "map_version": 3, "operation": None}
    admin.answers = {"POST /admin/restores": done}
    for arguments in (["--table", "orders"], ["--shards", "3"], ["--replicas", "1"], ["--credentials"]):
        refused = run("restore", "b", "--abandon", *arguments)
        assert refused.exit_code == 2 and "--abandon applies to the whole restore" in refused.stderr
    assert admin.asked == []
    assert run("restore", "b", "--abandon").stdout == "the restore of default is abandoned\n"
    assert admin.asked == [("POST", "/admin/restores", '{"directory": "b", "abandon": true}')]


def test_an_archive_is_described(run: Run, admin: FakeAdmin, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()
    found: dict[str, Any] = {
        "archive": "/b/archive",
        "from_ms": 1_798_104_600_000,
        "until_ms": 1_798_108_200_000,
        "lag_ms": 2_900,
        "gaps": [
            {"table": "orders", "from_ms": 1_798_104_660_000, "until_ms": 1_798_104_670_000, "why": "it split"},
            {"table": "users", "from_ms": 1_798_108_200_000, "until_ms": None, "why": "it is forgotten"},
        ],
        "waiting": ["users"],
        "bytes": 1_503_238_553,
        "problem": None,
    }
    admin.answers = {"GET /admin/archive": found}
    shown = run("archive")
    assert (shown.exit_code, shown.stdout.splitlines()) == (
        0,
        [
            "/b/archive, 1.4 GiB",
            "tables can be restored to any point from 2026-12-24 09:30:00 UTC to 2026-12-24 10:30:00 UTC, 3 s ago",
            "except orders from 2026-12-24 09:31:00 UTC to 2026-12-24 09:31:10 UTC: it split",
            "except users from 2026-12-24 10:30:00 UTC onwards: it is forgotten",
            "not complete yet: the full backup of users",
        ],
    )
    admin.answers = {"GET /admin/archive": found | {"from_ms": None, "bytes": 9, "problem": "the disk is full"}}
    shown = run("archive")
    first, second, *_, last = shown.stdout.splitlines()
    assert (shown.exit_code, first, last) == (1, "/b/archive, 9 bytes", "the disk is full")
    assert second == "nothing can be restored"


def test_empty_token_file_fails_only_commands_that_send_the_token(run: Run, admin: FakeAdmin, tmp_path: Path) -> None:
    folder = tmp_path / "flotta"
    folder.mkdir()
    (folder / "config.toml").write_text('token_file = "token"\n')
    (folder / "token").touch()
    admin.answers = {"POST /admin/credentials/operator/token": {"message": "it is rotated", "token": "new"}}
    rotated = run("credential", "rotate", "operator")
    assert (rotated.exit_code, rotated.stdout) == (0, "new\n")
    for command in (("get", "key"), ("scan",), ("table", "list")):
        refused = run(*command, "--gateway", admin.url.removeprefix("http://"))
        assert refused.exit_code == 2 and "token is empty" in refused.stderr


def test_directory_without_a_last_name_is_refused(run: Run, admin: FakeAdmin) -> None:
    admin.answers = {"POST /admin/backups": {"message": "it has begun", "map_version": 3, "operation": copying()}}
    for directory in ("daily/", "daily/."):
        refused = run("backup", directory, "--keep", "7d")
        assert refused.exit_code == 2 and "does not end in a name" in refused.stderr
    assert run("backup", "daily/monday", "--keep", "7d").stderr == ""


def test_full_backup_is_awaited_until_it_can_be_restored(
    run: Run, admin: FakeAdmin, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backups, "POLL_S", 0)
    saved = {"archive": "a", "bytes": 9, "lag_ms": 0, "gaps": [], "problem": None, "full_backup_ms": 5_000}
    saved["is_stalled"] = False
    saved |= {"from_ms": None, "until_ms": 4_000, "waiting": ["orders"]}
    restorable = saved | {"from_ms": 5_000, "until_ms": 7_000, "waiting": []}
    admin.answers = {"POST /admin/archive/full-backups": {"requested_ms": 4_500}}
    admin.answers["GET /admin/archive"] = [saved, restorable | {"until_ms": 5_500}, restorable]
    _, window, last = run("archive", "--full-backup", "--wait").stdout.splitlines()
    assert window.startswith("tables can be restored") and last == "the full backup is complete"

    admin.answers["GET /admin/archive"] = saved
    shown = run("archive", "--full-backup", "--wait").stdout
    assert "are being archived" in shown and "not complete" not in shown


def test_ending_no_archive_succeeds(run: Run, admin: FakeAdmin) -> None:
    admin.answers = {"POST /admin/archive/end": {"archives": []}}
    ended = run("archive", "--end")
    assert (ended.exit_code, ended.stdout) == (0, "the cluster expects no archive\n")
