"""`flotta load` and `flotta export`, run from the command line."""

from __future__ import annotations

import errno
import gzip
import json
import os
import signal
import stat
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from flotta import Client, UnavailableError
from flotta.bulk import journal, plan
from flotta.command_line.commands.rows import export
from flotta_proto.kvdb import gateway_pb2 as gw

from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.client.gateway_shell import Shell
from tests.harness.loop_thread import LoopThread

pytestmark = pytest.mark.slow

ROWS = {b"user:%d" % number: b"v%d\xff" % number for number in range(5)}


@pytest.fixture
def gateway() -> Iterator[FakeGateway]:
    with LoopThread() as loop:
        gateway = loop.run(FakeGateway(knows_commits=True).start())
        for number, (key, value) in enumerate(ROWS.items(), start=1):
            gateway.rows[key] = gw.KeyValue(key=key, value=value, version=number)
        gateway.version, gateway.page_rows = 5, 2
        yield gateway
        loop.run(gateway.kill())


@pytest.fixture
def shell(gateway: FakeGateway, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Shell:
    monkeypatch.chdir(tmp_path)
    return Shell(gateway, tmp_path)


@pytest.mark.parametrize("name", ["rows.jsonl", "rows.csv", "rows.csv.gz"])
def test_exported_rows_can_be_loaded(shell: Shell, gateway: FakeGateway, name: str) -> None:
    assert shell.run("export", name).stdout == "5 rows\n"
    gateway.rows.clear()
    assert json.loads(shell.run("load", name, "--json").stdout) == {"rows": 5, "before": 0, "expired": 0}
    assert {key: row.value for key, row in gateway.rows.items()} == ROWS
    assert [path.name for path in shell.folder.iterdir()] == [name]


def test_terminated_export_leaves_no_file(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    def terminate(*_: object) -> None:
        assert signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL
        signal.raise_signal(signal.SIGTERM)

    monkeypatch.setattr(export, "write_rows", terminate)
    shell.run("export", "rows.csv", code=128 + signal.SIGTERM)
    assert not list(shell.folder.iterdir())


def test_export_writes_never_if_the_default_ttl_is_unknown(shell: Shell) -> None:
    assert "expire_time_ms" not in shell.run("export").stdout
    with mock.patch.object(Client, "tables", side_effect=UnavailableError("no coordinator")):
        ended = shell.run("export")
    assert [json.loads(line)["expire_time_ms"] for line in ended.stdout.splitlines()] == [0] * len(ROWS)
    assert "default TTL cannot be read" in ended.stderr


def test_pipes(shell: Shell, gateway: FakeGateway) -> None:
    out = shell.run("export", "--prefix", "user:", "--start", "user:1", "--end", "user:3", "--csv").stdout
    assert out.splitlines()[0] == "key,value,key_base64,value_base64,expire_time_ms"
    assert len(out.splitlines()) == 3
    gateway.rows.clear()
    assert shell.run("load", "-", stdin=out.encode()).stdout == "2 rows\n"
    assert gateway.rows[b"user:2"].value == b"v2\xff"


def test_if_absent_brings_back_only_missing_keys(shell: Shell, gateway: FakeGateway) -> None:
    exported = shell.run("export").stdout.encode()
    del gateway.rows[b"user:1"]
    gateway.rows[b"user:2"].value = b"newer"
    assert shell.run("load", "-", "--if-absent", "--check", stdin=exported).stdout == "5 rows, no problems found\n"
    assert shell.run("load", "-", "--if-absent", stdin=exported).stdout == "5 rows; 4 skipped because the key exists\n"
    assert {key: row.value for key, row in gateway.rows.items()} == ROWS | {b"user:2": b"newer"}
    assert json.loads(shell.run("load", "-", "--if-absent", "--json", stdin=exported).stdout)["skipped"] == 5


def test_old_export_replaces_newer_values_only_on_request(shell: Shell, gateway: FakeGateway) -> None:
    exported = shell.run("export").stdout.encode()
    assert (shell.run("load", "-", stdin=exported).stdout, gateway.version) == ("5 rows\n", 5)
    del gateway.rows[b"user:1"]
    gateway.rows[b"user:2"].value = b"newer"
    for words in ([], ["--check"]):
        refused = shell.run("load", "-", *words, stdin=exported, code=2).stderr
        assert "a different value for 1 key, as for 'user:2' in line 3; pass --replace" in refused
    shell.run("load", "-", "--replace", "--if-absent", stdin=exported, code=2)
    assert gateway.version == 5
    shell.run("load", "-", "--replace", stdin=exported)
    assert {key: row.value for key, row in gateway.rows.items()} == ROWS


def test_last_row_of_a_key_wins_across_batches(
    shell: Shell, gateway: FakeGateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(plan, "LOAD_BATCH_ROWS_MAX", 2)
    gateway.rows.clear()
    joined = b"key,value,expire_time_ms\na,1,\nb,1,\nc,1,\na,2,1500000000000\nb,2,\n"
    for _ in range(2):
        assert shell.run("load", "-", stdin=joined).stdout == "3 rows; 1 skipped as already expired\n"
        assert {key: row.value for key, row in gateway.rows.items()} == {b"b": b"2", b"c": b"1"}


@pytest.mark.parametrize(
    ("key", "printed"),
    [
        (b"a\\nb", r"a\nb"),
        (b"a\nb", r"$'a\nb'"),
        (b"\xff'\\", r"$'\xff\'\\'"),
        (b"$'a'", r"$'$\'a\''"),
        (b"a\0b", r"b'a\x00b'"),
    ],
)
def test_scan_tells_all_keys_apart(shell: Shell, gateway: FakeGateway, key: bytes, printed: str) -> None:
    gateway.rows.clear()
    gateway.rows[key] = gw.KeyValue(key=key, version=1)
    assert shell.run("scan", "--keys-only").stdout == f"{printed}\n"


def test_partial_export_does_not_look_complete(shell: Shell, gateway: FakeGateway) -> None:
    (shell.folder / "rows.jsonl").write_text("yesterday's")
    gateway.script = [None, gw.Status(code=gw.Status.INVALID_ARGUMENT, message="no")]
    shell.run("export", "rows.jsonl", code=2)
    assert [path.name for path in shell.folder.iterdir()] == ["rows.jsonl"]
    assert (shell.folder / "rows.jsonl").read_text() == "yesterday's"
    gateway.script = [None, gw.Status(code=gw.Status.INVALID_ARGUMENT, message="no")]
    out = shell.run("export", code=2).stdout
    assert out.count("\n") == 2
    assert "line 3 is not a JSON object" in shell.run("load", "-", "--check", stdin=out.encode(), code=2).stderr


def test_name_selects_the_format(shell: Shell) -> None:
    shell.run("export", "rows.csv.gz")
    assert gzip.decompress(Path("rows.csv.gz").read_bytes()).decode() == shell.run("export", "--csv").stdout
    for words in (("rows.zip",), ("rows.tsv.gz",), ("rows.jsonl", "--csv")):
        assert "use a name that ends in" in shell.run("export", *words, code=2).stderr
        assert not Path(words[0]).exists()


@pytest.mark.parametrize("mode", [0o600, 0o640, 0o666])
def test_replaced_file_keeps_its_mode_and_owner(shell: Shell, mode: int) -> None:
    path = Path("rows.jsonl")
    path.touch()
    path.chmod(mode)
    owner = (4_321, 4_321) if os.geteuid() == 0 else (os.geteuid(), os.getegid())
    os.chown(path, *owner)
    shell.run("export", path.name)
    status = path.stat()
    assert (stat.S_IMODE(status.st_mode), status.st_uid, status.st_gid) == (mode, *owner)
    assert status.st_size


def test_another_group_gets_no_access(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError

    path = Path("rows.jsonl")
    path.touch()
    path.chmod(0o660)
    monkeypatch.setattr(os, "chown", refuse)
    shell.run("export", path.name)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_open_descriptor_is_written_where_it_stands(shell: Shell) -> None:
    rows = shell.run("export").stdout
    assert shell.run("export", "/dev/stdout").stdout == rows
    Path("all.jsonl").write_text("earlier\n")
    with open("all.jsonl", "ab") as file:
        shell.run("export", f"/dev/fd/{file.fileno()}")
    assert Path("all.jsonl").read_text() == "earlier\n" + rows


def test_snapshot_is_read_while_the_output_is_blocked(
    shell: Shell, gateway: FakeGateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_rows = export.write_rows
    scan = gateway._scan
    was_read = threading.Event()

    def note_read(request: Any) -> Any:
        was_read.set()
        return scan(request)

    def write_late(*arguments: Any) -> int:
        assert was_read.wait(60)
        return write_rows(*arguments)

    monkeypatch.setattr(gateway, "_scan", note_read)
    monkeypatch.setattr(export, "write_rows", write_late)
    monkeypatch.setattr(export, "KEEP_OPEN_EVERY_MS", 10)
    assert shell.run("export", "rows.jsonl").stdout == "5 rows\n"


def test_lost_snapshot_fails_the_export(shell: Shell, gateway: FakeGateway) -> None:
    gateway.script = [None, gw.Status(code=gw.Status.PRECONDITION_FAILED, message="the snapshot no longer exists")]
    ended = shell.run("export", code=3)
    assert "--eventual" in ended.stderr and ended.stdout.endswith('{"incomplete')
    assert '{"incomplete' in shell.run("export", "--table", "missing", code=1).stdout


def test_file_with_a_bad_line_writes_nothing(shell: Shell, gateway: FakeGateway) -> None:
    path = shell.folder / "rows.csv"
    path.write_text("key,value\na,1\nb\n")
    output = shell.run("load", "--check", "rows.csv", code=2).stderr
    assert "line 3 has 1 cell," in output and "nothing was written" in output
    assert not gateway.seen
    output = shell.run("load", "rows.csv", code=2).stderr
    assert "line 3 has 1 cell," in output and "nothing was written" in output
    assert not gateway.seen
    path.write_text("key,value\na,1\nb,2\n")
    assert shell.run("load", "rows.csv").stdout == "2 rows\n"


def test_progress_is_reported_however_the_load_fails(
    shell: Shell, gateway: FakeGateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(plan, "LOAD_BATCH_ROWS_MAX", 2)
    (shell.folder / "rows.csv").write_text("key,value\na,1\nb,2\nc,3\n")
    busy = gw.Status(code=gw.Status.RATE_LIMITED, message="busy", retry_after_ms=60_000)
    gateway.commits.script = [None, *[busy] * 100]
    said = shell.run("load", "rows.csv", "--replace", "--timeout", "1s", code=4).stderr
    assert "2 rows are loaded" in said and "try again later" in said and "nothing was done" not in said
    gateway.commits.script = []
    assert shell.run("load", "rows.csv").stdout == "3 rows, 2 of them loaded earlier\n"


def test_a_full_disk_in_the_middle_of_a_load(
    shell: Shell, gateway: FakeGateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(plan, "LOAD_BATCH_ROWS_MAX", 2)
    (shell.folder / "rows.csv").write_text("key,value\na,1\nb,2\nc,3\n")
    files = iter([journal.atomic_file])

    def on_full_disk(path: Path) -> Any:
        if (found := next(files, None)) is None:
            raise OSError(errno.ENOSPC, "No space left on device")
        return found(path)

    with monkeypatch.context() as patched:
        patched.setattr(journal, "atomic_file", on_full_disk)
        said = shell.run("load", "rows.csv", code=2).stderr
    assert "No space left on device; move it elsewhere and pass the new path with --state" in said
    assert "2 rows are loaded; once the file is writable, rerun the same command to resume" in said
    version = gateway.version
    (shell.folder / "rows.csv.loading").rename(shell.folder / "elsewhere")
    assert shell.run("load", "rows.csv", "--state", "elsewhere").stdout == "3 rows\n"
    assert gateway.version == version + 1, "a row was written twice"


def test_as_is_accepts_keys_that_look_rounded(shell: Shell, gateway: FakeGateway) -> None:
    (shell.folder / "rows.csv").write_text("key,value\n3E+10,tea\n4E+10,5E+12\n")
    assert "key is '3E+10'" in shell.run("load", "rows.csv", code=2).stderr
    ended = shell.run("load", "rows.csv", "--as-is")
    assert (ended.stdout, ended.stderr) == ("2 rows\n", "")


def test_each_kind_of_warning_is_printed_once(shell: Shell, gateway: FakeGateway) -> None:
    rows = "".join(f"k{number} ,1,\ns{number}, 1,1500000000000\n" for number in range(50))
    (shell.folder / "rows.csv").write_text(f"key,value,expire_time_ms\n{rows}")
    checked, loaded = shell.run("load", "rows.csv", "--check"), shell.run("load", "rows.csv")
    assert checked.stdout == "100 rows, 2 warnings, 50 already expired and would be skipped\n"
    assert loaded.stdout == "100 rows; 50 skipped as already expired\n"
    assert checked.stderr == loaded.stderr
    spaces, values = loaded.stderr.splitlines()
    assert spaces.startswith("flotta: warning: line 2: key 'k0 '") and spaces.endswith("(and 49 more like it)")
    assert values.startswith("flotta: warning: line 3: value ' 1'")
    assert b"k49 " in gateway.rows
    report = json.loads(shell.run("load", "rows.csv", "--check", "--json").stdout)
    assert (report["rows"], report["expired"], len(report["warnings"])) == (100, 50, 2)


def test_check_counts_rows_that_have_expired_since_the_export(shell: Shell) -> None:
    ended = shell.run("load", "-", "--check", stdin=b"key,value,expire_time_ms\na,1,1500000000000\n")
    assert (ended.stdout, ended.stderr) == ("1 row, 1 already expired and would be skipped\n", "")


@pytest.mark.parametrize("text", ["key,value,Notes\na,1,x\n", "key,value\na\n", "{}\n"])
def test_a_load_that_fails_before_its_first_row_leaves_nothing(shell: Shell, text: str) -> None:
    (shell.folder / "rows").write_text(text)
    assert " nothing was written\n" in shell.run("load", "rows", code=2).stderr
    assert [path.name for path in shell.folder.iterdir()] == ["rows"]


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("load", "nothing.csv"), "nothing.csv cannot be read: No such file"),
        (("load", "-", "--encoding", "klingon"), "--encoding 'klingon' is unknown"),
        (("load", "-", "--encoding", "base64"), "--encoding 'base64' is unknown"),
        (("load", "-", "--state", "no/where"), "no/where cannot be written: No such file or directory; choose another"),
        (("export", "--start", "b", "--end", "a"), "start comes after end"),
    ],
)
def test_usage_errors_are_explained(shell: Shell, words: tuple[str, ...], said: str) -> None:
    assert said in shell.run(*words, stdin=b"key,value\na,1\n", code=2).stderr


def test_a_device_is_written_to_and_not_replaced(shell: Shell) -> None:
    assert "cannot be written: No space left" in shell.run("export", "/dev/full", code=6).stderr
    assert Path("/dev/full").is_char_device()
