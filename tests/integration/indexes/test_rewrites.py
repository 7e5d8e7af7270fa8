"""`Table.rewrite` and `flotta rewrite` on a cluster. The simulated world `rewrites` adds faults."""

import json
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import flotta
import pytest
from flotta import DecodeError, DuplicateError, IndexField, InvalidArgumentError, PayloadTooLargeError, RewriteError

from tests.campaigns.frameworks.pages import text_of
from tests.harness.cluster.whole_cluster import running_in_thread

GUIDE = text_of("how-to/modelling/change-a-model.md#backfill-or-migrate-all-existing-rows")


@dataclass
class User:
    name: str
    plan: str = "free"


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("rewrites"), nodes=1, backup_dir=None) as (loop, whole):
        loop.run(whole.create(1, 1))
        yield f"127.0.0.1:{whole.gateway.port}"


@pytest.fixture
def client(address):
    with flotta.Client(address, timeout_ms=40_000) as client:
        client.delete_range(everything=True, count=False)
        yield client


def values_of(table):
    return {entry.key.decode(): entry.value for entry in table.scan()}


def counts_of(progress):
    return progress.scanned, progress.changed, progress.failed


def test_keeps_expiry_and_skips_queues_and_unchanged_rows(client):
    table = client.table(client.create_table("mixed", shards=4, tags=True).name)
    table.put_many({f"row-{number}": "a" for number in range(1_500)})
    table.put_many({"expires": "a", "same": "A"}, ttl_ms=600_000)
    client.queue("mail", table="mixed").put("job")
    before = list(table.scan())
    assert counts_of(table.rewrite(bytes.upper, dry_run=True)) == (1_502, 1_501, 0)
    assert list(table.scan()) == before
    assert counts_of(table.rewrite(bytes.upper)) == (1_502, 1_501, 0)
    for old, new in zip(before, table.scan(), strict=True):
        if old.value == b"a":
            assert (new.value, new.expire_time_ms, new.create_time_ms) == (b"A", old.expire_time_ms, old.create_time_ms)
        else:
            assert new == old


def test_table_without_tags_has_no_queue_rows(client):
    client.put("!q{mail}b/1", "a")
    assert client.rewrite(bytes.upper).changed == 1


def test_concurrent_writes_survive(client):
    client.put_many(dict.fromkeys(("deleted", "hot", "quiet", "touched"), "a") | {"hot": "h"})

    def convert(value):
        if value == b"h":
            client.delete("deleted")
            client.touch("touched", ttl_ms=600_000)
        if value in (b"h", b"hh", b"hhh"):
            client.put("hot", value + b"h")
        return value.upper()

    assert counts_of(client.rewrite(convert)) == (4, 3, 0)
    assert values_of(client) == {"hot": b"HHHH", "quiet": b"A", "touched": b"A"}
    assert client.get("touched").expire_time_ms


def test_class_stores_defaults_and_keeps_unknown_fields(client):
    client.put_many({"ann": '{"name": "ann", "age": 3}', "bob": '{"plan": "paid", "name": "bob"}'})
    assert counts_of(client.table("default", User).rewrite(lambda user: user)) == (2, 1, 0)
    assert json.loads(client.get("ann").value) == {"name": "ann", "age": 3, "plan": "free"}


def test_equal_value_of_another_type_is_a_change(client):
    client.put("ann", '{"active":1}')
    client.table("default", dict).rewrite(lambda user: {"active": True})
    assert client.get("ann").value == b'{"active":true}'


def test_untouched_numbers_keep_their_digits(client):
    numbers = ["12345678901234567.89", "1e400", "[-0.1234567890123456789]", "0.10000000000000001", "1" * 30]
    client.put_many({number: f'{{"name": "ann", "sum": {number}}}' for number in numbers})
    users = client.table("default", dict)
    assert users.rewrite(lambda user: user | {"age": 1}).changed == len(numbers)
    assert client.table("default", User).rewrite(lambda user: user).changed == len(numbers)
    for number in numbers:
        assert users.update(number, lambda user: user | {"age": 2})["age"] == 2
        assert f'"sum":{number}'.encode() in client.get(number).value


def test_failed_rows_are_named_and_others_written(client):
    table = client.table(client.create_table("unique").name, dict)
    client.set_table_options("unique", value_bytes_max=2_000)
    table.create_index("name", [IndexField("name", str)], unique=True)
    names = {"duplicate": "taken", "good": "new", "large": "large", "misfit": 1, "taken": "taken"}
    table.put_many({name: {"name": name} for name in (*names, "raises")})
    before = values_of(table)

    def convert(user):
        return {"name": names[user["name"]]} | ({"bio": "x" * 3_000} if user["name"] == "large" else {})

    with pytest.raises(RewriteError, match=r"4 of 6 rows failed, such as b'raises' \(KeyError\)") as raised:
        client.table("unique", dict).rewrite(convert)
    assert {key: type(error) for key, error in raised.value.failures.items()} == {
        b"duplicate": DuplicateError,
        b"large": PayloadTooLargeError,
        b"misfit": InvalidArgumentError,
        b"raises": KeyError,
    }
    assert values_of(table) == before | {"good": {"name": "new"}}
    client.set_table_options("unique", read_only=True)
    with pytest.raises(flotta.PreconditionFailedError):
        table.rewrite(lambda user: user | {"age": 1})


def test_on_error_takes_the_failures(client):
    client.put_many({"ann": '{"name": "ann"}', "old": "{}"})
    errors = {}
    assert client.table("default", User).rewrite(lambda user: None, on_error=errors.__setitem__).failed == 2
    assert "function returned None" in str(errors[b"ann"])
    assert isinstance(errors[b"old"], DecodeError)


def test_resumes_after_the_longest_key(client):
    client.put_many({letter * 1_024: "a" for letter in "abc"})
    next_key = client.rewrite(bytes.upper, end="b").next_key
    assert counts_of(client.rewrite(bytes.upper, start=next_key)) == (2, 2, 0)


def test_page_may_outgrow_one_transaction(client):
    client.put_many({str(number): "a" for number in range(20)})
    assert client.rewrite(lambda value: value.ljust(1_000_000)).changed == 20


@pytest.mark.parametrize("name", ["function", "rate", "dry_run", "on_error", "on_progress", "prefix", "timeout_ms"])
def test_invalid_argument_changes_nothing(client, name):
    client.put("row", "a")
    with pytest.raises(InvalidArgumentError, match=f"^{name} is -1"):
        client.rewrite(**{"function": bytes.upper, name: -1})
    assert values_of(client) == {"row": b"a"}


@pytest.fixture
def run_command(address, tmp_path):
    def run(line):
        command = [Path(sys.executable).with_name("flotta"), *line.split(), "--gateway", address]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100)

    return run


def test_command_resumes_and_lists_failures(client, run_command, tmp_path):
    source = "def pad(value):\n if value == b'stop': raise KeyboardInterrupt\n return b'%02d' % int(value)"
    (tmp_path / "steps.py").write_text(source)
    client.put_many({"a": "1", "b": "bad", "c": "stop"})
    interrupted = run_command("rewrite steps:pad --raw --rate 10")
    assert interrupted.returncode == 5, interrupted.stderr
    client.put("c", "3")
    (flag,) = re.findall(r"--resume=\S+", interrupted.stderr)
    for other in ("steps:pad --table other", "steps:pad --prefix b", "builtins:bytes"):
        assert "not a token of a rewrite" in run_command(f"rewrite {other} --raw {flag}").stderr
    resumed = run_command(f"rewrite steps:pad --raw --json {flag}")
    assert json.loads(resumed.stdout) == {"scanned": 2, "changed": 1, "failed": 1}
    assert resumed.returncode == 6 and "row b'b': ValueError" in resumed.stderr
    assert values_of(client) == {"a": b"01", "b": b"bad", "c": b"03"}
    assert "cannot import steps:absent" in run_command("rewrite steps:absent").stderr


def test_examples_of_the_manual(client, run_command, tmp_path):
    users = client.table(client.create_table("users").name, dict)
    rows = {"ann": {}, "bob": {"plan": "paid"}}
    converted = rows | {"ann": {"plan": "free"}}
    module, call = re.findall(r"```python\n(.*?)```", GUIDE, re.DOTALL)
    (tmp_path / "migrations.py").write_text(module)
    users.put_many(rows)
    for line, output in re.findall(r"\$ flotta (.*)\n(.*\n)", GUIDE):
        assert run_command(line).stdout == output
    assert values_of(users) == converted
    users.put_many(rows)
    exec(module + call, {"client": client})
    assert values_of(users) == converted
