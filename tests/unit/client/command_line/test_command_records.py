"""`flotta load --key` and `flotta export --records`, run from the command line."""

from __future__ import annotations

import errno
import json
import shlex
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest
from flotta import IndexField, IndexInfo, Scan, Table, UnavailableError, key
from flotta.bulk import plan
from flotta.bulk.records.spool import ChunkSpool
from flotta_proto.kvdb import gateway_pb2 as gw

from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.client.gateway_shell import Shell
from tests.harness.loop_thread import LoopThread

CITIES = "id,country,zip,people\n1,NO,0150,709037\n2,NA,9000,NA\n3,NO,5003,291940\n"


@pytest.fixture
def gateway() -> Iterator[FakeGateway]:
    with LoopThread() as loop:
        gateway = loop.run(FakeGateway(knows_commits=True).start())
        yield gateway
        loop.run(gateway.kill())


@pytest.fixture
def shell(gateway: FakeGateway, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Shell:
    monkeypatch.chdir(tmp_path)
    Path("cities.csv").write_text(CITIES)
    return Shell(gateway, tmp_path)


def stored(gateway: FakeGateway, table: str) -> dict[bytes, bytes]:
    assert gateway.tables is not None
    return {row_key: row.value for row_key, row in gateway.tables.rows[table].rows.items()}


@pytest.mark.parametrize("key_fields", ["user.id", "user.id,user.since,visits"])
def test_csv_export_with_a_nested_key_loads_again(shell: Shell, gateway: FakeGateway, key_fields: str) -> None:
    records = [{"user": {"id": name, "since": 2020}, "visits": 3} for name in ("ann", "007")]
    Path("events.jsonl").write_text("".join(json.dumps(record, separators=(",", ":")) + "\n" for record in records))
    shell.run("load", "events.jsonl", "--table", "events", "--key", key_fields)
    flags = shlex.split(shell.run("export", "events.csv", "--table", "events", "--records").stderr.partition("add ")[2])
    shell.run("load", "events.csv", "--table", "copy", "--key", key_fields, *flags)
    assert stored(gateway, "copy") == stored(gateway, "events")
    refused = shell.run("load", "events.csv", "--table", "copy", "--key", "user.name", *flags, code=2)
    assert "line 2, record 1: there is no field 'user.name'" in refused.stderr


def test_load_prints_the_types_and_creates_the_table(shell: Shell, gateway: FakeGateway) -> None:
    result = shell.run("load", "cities.csv", "--table", "cities", "--key", "country,id")
    assert result.stdout.splitlines() == [
        "id       int",
        "country  str  NA is text in 1 row; see --null",
        "zip      str  text, because line 2 has '0150'; see --type and --null",
        "people   int  1 null",
        "3 rows",
    ]
    assert result.stderr == "flotta: created the table cities\n"
    assert stored(gateway, "cities")[key("NA", 2)] == b'{"id":2,"country":"NA","zip":"9000","people":null}'
    again = shell.run("load", "-", "--table", "cities", "--key", "country,id", "--json", stdin=CITIES.encode())
    assert again.stderr == ""
    assert json.loads(again.stdout)["columns"][3] == {"name": "people", "type": "int", "nulls": 1, "note": ""}


ZIP_INDEX = IndexInfo("by_zip", (IndexField("zip", "int"),), False, "ready", shards=1, shards_ready=1, rows=0, error="")


@pytest.mark.parametrize(
    ("listing", "warning"),
    [([ZIP_INDEX], "does not fit index by_zip"), (UnavailableError("down"), "were not compared")],
)
def test_columns_are_compared_with_the_indexes_if_possible(shell: Shell, listing: object, warning: str) -> None:
    with mock.patch.object(Table, "indexes", side_effect=[listing, listing]):
        assert warning in shell.run("load", "cities.csv", "--key", "id", "--check").stderr
        result = shell.run("load", "cities.csv", "--key", "id")
    assert warning in result.stderr
    assert result.stdout.endswith("3 rows\n")


def test_check_needs_no_cluster(shell: Shell) -> None:
    with mock.patch.object(Scan, "__iter__", side_effect=UnavailableError("down")):
        assert "not compared with the table: down" in shell.run("load", "cities.csv", "--key", "id", "--check").stderr


def test_second_numbered_file_can_be_appended(shell: Shell, gateway: FakeGateway) -> None:
    load = ("load", "cities.csv", "--table", "t", "--key", "$row")
    shell.run(*load)
    assert "will skip 3 records" in shell.run(*load, "--if-absent").stderr
    before = stored(gateway, "t")
    Path("cities.csv").write_text(CITIES.replace("NO", "SE"))
    refused = shell.run(*load, code=2).stderr
    assert "a different value for 2 keys" in refused and "--first-row 4;" in refused
    assert stored(gateway, "t") == before
    assert shell.run(*load, "--first-row", "4").stderr == ""
    assert sorted(stored(gateway, "t")) == [key(number) for number in range(1, 7)]


def test_only_white_space_between_tokens_leaves_a_record_equal(shell: Shell) -> None:
    shell.run("put", "1", '{"id": 1, "name": "a b"}')
    shell.run("load", "-", "--key", "id", stdin=b"id,name\n1,a b\n")
    assert "--replace" in shell.run("load", "-", "--key", "id", stdin=b"id,name\n1,ab\n", code=2).stderr


def test_inferred_key_type_does_not_double_rows(shell: Shell, gateway: FakeGateway) -> None:
    load = ("load", "-", "--table", "t", "--key", "store,sku")
    shell.run(*load, stdin=b"store,sku\n1,100\n1,30B\n")
    second = b"store,sku\n1,100\n1,200\n"
    assert "1 record would be stored twice; pass --type sku=str" in shell.run(*load, stdin=second, code=2).stderr
    difference = "keys are flotta.key(int, int), but the table has flotta.key(int, str)"
    assert difference in shell.run(*load, "--check", "--type", "sku=int", stdin=second).stderr
    assert difference in shell.run(*load, "--check", stdin=b"store,sku\n1,200\n").stderr
    shell.run(*load, "--type", "sku=str", stdin=second)
    assert sorted(stored(gateway, "t")) == [key(1, "100"), key(1, "200"), key(1, "30B")]


def test_fields_are_compared_with_the_table(shell: Shell) -> None:
    shell.run("load", "cities.csv", "--key", "id")
    result = shell.run("load", "-", "--key", "id", "--check", "--json", stdin=b"id,land,zip,people\n4,NO,7010,\n")
    assert json.loads(result.stdout)["warnings"] == [
        "the table's rows have fields that the file lacks: 'country'",
        "the file has fields that the table's rows lack: 'land'",
        "'zip' is a number in the file, but text in the table",
    ]


def test_only_records_are_escaped(shell: Shell) -> None:
    shell.run("put", "=k", '{"a": "=1"}')
    assert shell.run("export", "--csv", "--records").stdout.split() == ["a", "'=1"]
    assert shell.run("export", "--csv", "--records", "--raw").stdout.split() == ["a", "=1"]
    exact = shell.run("export", "--csv")
    assert "\n=k," in exact.stdout and "1 row as a formula" in exact.stderr


def test_format_without_a_month_gets_a_warning(shell: Shell) -> None:
    result = shell.run("load", "-", "--key", "day", "--type", "day=date:%d/%M/%Y", stdin=b"day\n05/03/2026\n")
    assert "has no month (%m)" in result.stderr


def test_skipped_lines_are_reported_also_with_as_is(shell: Shell) -> None:
    Path("names.csv").write_text("name\nAnn\nSmith,John\n Bo\n")
    stderr = shell.run("load", "names.csv", "--key", "Smith", "--as-is", "--check").stderr
    (warning,) = stderr.splitlines()
    assert "line 1: skipped, because the header is line 3" in warning


@pytest.mark.parametrize(("words", "code"), [(["--key", "country"], 2), (["--key", "id", "--check"], 0)])
def test_invalid_or_checked_file_changes_nothing(
    shell: Shell, gateway: FakeGateway, words: list[str], code: int
) -> None:
    shell.run("load", "cities.csv", "--table", "cities", *words, code=code)
    assert gateway.tables is not None and not gateway.tables.made
    assert [path.name for path in shell.folder.iterdir()] == ["cities.csv"]


@pytest.mark.parametrize("text", [CITIES, '{"zip": 1, "id": 2}\n', '[{"zip": 1, "id": 2}]'])
def test_missing_key_shows_a_command_that_works(shell: Shell, gateway: FakeGateway, text: str) -> None:
    Path("my file").write_text(text)
    command = shell.run("load", "my file", "--table", "t", code=2).stderr.rpartition(": flotta ")[2]
    assert command == "load 'my file' --table t --key id\n"
    shell.run(*shlex.split(command))
    assert b"2" in stored(gateway, "t")


@pytest.mark.parametrize("name", ["out.csv", "out.jsonl", "out.json", "out.csv.gz"])
def test_round_trip(shell: Shell, gateway: FakeGateway, name: str) -> None:
    shell.run("load", "cities.csv", "--table", "first", "--key", "country,id")
    exported = shell.run("export", name, "--table", "first", "--records")
    assert (exported.stdout, exported.stderr) == ("3 rows\n", "")
    shell.run("load", name, "--table", "second", "--key", "country,id")
    assert stored(gateway, "second") == stored(gateway, "first")


def test_tags(shell: Shell, gateway: FakeGateway) -> None:
    shell.run("load", "cities.csv", "--table", "cities", "--tag", "country", "--key", "id")
    assert key(3, tag="NO") in stored(gateway, "cities")
    shell.run("put", "!q{mail}r/1", "{}", "--table", "cities")
    exported = shell.run("export", "--records", "--table", "cities")
    assert [json.loads(line)["id"] for line in exported.stdout.splitlines()] == [2, 1, 3]
    assert "the export omits 1 row" in exported.stderr
    shell.run("load", "cities.csv", "--table", "plain", "--key", "id")
    refused = shell.run("load", "cities.csv", "--table", "plain", "--tag", "country", "--key", "id", code=2)
    assert "--tag needs a table with tags" in refused.stderr


def test_load_of_records_resumes(shell: Shell, gateway: FakeGateway, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plan, "LOAD_BATCH_ROWS_MAX", 2)
    gateway.commits.script = [None, gw.Status(code=gw.Status.PAYLOAD_TOO_LARGE, message="too long")]
    assert "line 4: too long" in shell.run("load", "cities.csv", "--key", "id", code=2).stderr
    assert shell.run("load", "cities.csv", "--key", "id").stdout.endswith("3 rows, 2 of them loaded earlier\n")
    assert gateway.version == 3


def test_full_temporary_directory(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    def on_full_disk(spool: ChunkSpool, chunk: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(ChunkSpool, "append", on_full_disk)
    assert "set TMPDIR" in shell.run("load", "cities.csv", "--key", "id", code=6).stderr


def test_control_characters_in_names_do_not_reach_the_terminal(shell: Shell) -> None:
    result = shell.run("load", "-", "--key", "id", stdin=b"id,\x1b[2Jx\n1,2\n")
    assert "[2Jx" in result.stdout and "\x1b" not in result.stdout


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--type", "zip=str"], "apply only to records"),
        (["--skip-last", "1"], "apply only to records: --skip-last"),
        (["--key", "id", "--type", "zip=datetime:%d/%m/%Y %H:%m"], "the same directive twice"),
        (["--key", "id", "--type", "zip=date:%Q"], "has an invalid format"),
        (["--key", "id", "--zone", "Oslo"], "--zone 'Oslo' is unknown"),
        (["--key", "id", "--columns", "id,a"], "line 1 has 4 cells, but --columns has 2"),
        (["--key", "id", "--first-row", "5"], "only to a key with $row"),
        (["--key", "id,"], "has an empty name"),
        (["--key", "id", "--type", "zip=text"], "the types are str, int"),
        (["--key", "id", "--type", "zap=str"], "there is no column 'zap'"),
        (["--key", "id", "--separator", ";;"], "pass one character"),
        (["--key", "id", "--decimal", "x"], "pass a point or a comma"),
    ],
)
def test_usage_errors(shell: Shell, words: list[str], message: str) -> None:
    assert message in shell.run("load", "cities.csv", *words, code=2).stderr


DAY_MS = 86_400_000
LATER_MS = 3_786_912_000_000  # the start of 2090


@pytest.mark.parametrize(
    ("old", "new", "flags"),
    [
        ("2020-01-01T00:00:00Z", "2090-01-01T01:00:00+01:00", []),
        ("2020-01-01", "2090-01-01", ["--zone", "UTC"]),
        ("01/01/2020", "01/01/2090", ["--zone", "UTC", "--type", "at=date:%d/%m/%Y"]),
        ("1577836800", str(LATER_MS // 1000), []),
        ("1577836800000", str(LATER_MS), []),
        ("1501011012345", str(LATER_MS), ["--zone", "UTC", "--type", "at=str"]),
    ],
)
def test_records_expire_after_their_own_time(
    shell: Shell, gateway: FakeGateway, old: str, new: str, flags: list[str]
) -> None:
    Path("events.csv").write_text(f"id,at\n1,{old}\n2,{new}\n")
    command = ["load", "events.csv", "--table", "events", "--key", "id", "--expire-from", "at", "--ttl", "90d"]
    assert shell.run(*command, *flags).stdout.endswith("2 rows; 1 skipped as already expired\n")
    assert [(put.key, put.expire_at_ms) for put in gateway.commits.puts] == [(b"2", LATER_MS + 90 * DAY_MS)]


@pytest.mark.parametrize(
    ("cell", "problem"),
    [
        (None, "is missing or null"),
        ("soon", "is 'soon', which is not a time"),
        ("2090-01-01T00:00:00", "is '2090-01-01T00:00:00', which has no time zone"),
        (20900101, "is 20900101, which is not seconds or milliseconds"),
        ("2200-01-01T00:00:00Z", "gives an expiry time after 2109"),
    ],
)
def test_record_without_a_valid_time_stops_the_load(
    shell: Shell, gateway: FakeGateway, cell: object, problem: str
) -> None:
    Path("events.jsonl").write_text(f'{{"id": 1, "at": {LATER_MS}}}\n' + json.dumps({"id": 2, "at": cell}))
    refused = shell.run("load", "events.jsonl", "--table", "events", "--key", "id", "--expire-from", "at", code=2)
    assert f"line 2: 'at' of --expire-from {problem}" in refused.stderr
    assert gateway.tables is not None
    assert "events" not in gateway.tables.rows
