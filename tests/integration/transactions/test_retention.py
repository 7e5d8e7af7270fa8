"""Expiry times, kept expiries and default TTLs, through the SDK and a real cluster."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from flotta import InvalidArgumentError, PreconditionFailedError, Put, VersionMismatchError
from flotta.contrib._tables import SharedTable
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.queue_rows import QUEUE_PREFIX

from tests.harness.client.built_command_line import command_line
from tests.harness.client.gateway_shell import Shell
from tests.integration.transactions.transact_cluster import (  # noqa: F401 - fixtures
    ACROSS,
    ONE_SHARD,
    client_fixture,
    commits_of,
    served_fixture,
)

DAY_MS = 86_400_000
LATER = datetime(2090, 1, 1, tzinfo=UTC)
LATER_MS = 3_786_912_000_000
PAST = datetime(2020, 1, 1, tzinfo=UTC)


def in_transaction(method):
    """The call, with a write to another shard of the table `default`."""

    def write(table, key, **expiry):
        def function(t):
            t.table("default").put("a", "other")
            t.table("default").put("b", "other")
            method(t, key, **expiry)

        table.transact(function)

    return write


def add_and_read(t, key, **expiry):
    t.add(key, 7, **expiry)
    t.get(key)


PUTS = {
    "put": lambda table, key, **expiry: table.put(key, "7", **expiry),
    "batch": lambda table, key, **expiry: raise_first(table.batch([Put(key, "7", **expiry)], return_errors=True)),
    "put_many": lambda table, key, **expiry: table.put_many({key: "7"}, **expiry),
    "conditional": lambda table, key, **expiry: table.conditional().put(key, "7", **expiry).commit(),
    "t.put": lambda table, key, **expiry: table.transact(lambda t: t.put(key, "7", **expiry)),
    "t.put across": in_transaction(lambda t, key, **expiry: t.put(key, "7", **expiry)),
}
WRITES = PUTS | {
    "update": lambda table, key, **expiry: table.update(key, lambda _: b"7", default=b"", **expiry),
    "increment": lambda table, key, **expiry: table.increment(key, 7, **expiry),
    "bounded increment": lambda table, key, **expiry: table.increment(key, 7, min=0, **expiry),
    "t.increment": in_transaction(lambda t, key, **expiry: t.increment(key, 7, **expiry)),
    "t.add": in_transaction(lambda t, key, **expiry: t.add(key, 7, **expiry)),
    "t.add and read": in_transaction(add_and_read),
}


def raise_first(results):
    if isinstance(results[0], Exception):
        raise results[0]


def ttl_of(table, key):
    entry = table.get(key)
    return entry.expire_time_ms and entry.expire_time_ms - entry.update_time_ms


@pytest.fixture(name="events")
def events_fixture(client):
    client.create_table("events", shards=2, default_ttl_ms=timedelta(days=1), exist_ok=True)
    events = client.table("events")
    events.delete_range(everything=True)
    return events


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_new_row_expires_as_asked(client, events, write):
    write(events, "default")
    write(events, "ttl", ttl_ms=2 * DAY_MS)
    write(events, "never", persist=True)
    write(events, "time", expire_at=LATER)
    write(client.table("orders"), "no default")
    assert [ttl_of(events, key) for key in ("default", "ttl", "never")] == [DAY_MS, 2 * DAY_MS, 0]
    assert (events.get("time").value, events.get("time").expire_time_ms) == (b"7", LATER_MS)
    assert ttl_of(client.table("orders"), "no default") == 0


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_passed_time_names_the_key_and_writes_nothing(client, events, write):
    with pytest.raises(PreconditionFailedError, match="late") as refused:
        write(events, "late", expire_at=PAST)
    assert refused.value.reason == ErrorReason.EXPIRY_PASSED
    assert (events.get("late"), client.get("a").value, client.get("b").value) == (None, b"100", b"100")


@pytest.mark.parametrize("put", PUTS.values(), ids=PUTS)
def test_put_keeps_the_expiry_if_asked(events, put):
    events.put_many(
        {"time": "1", "never": "1", "replaced": "1"},
        expire_at={"time": LATER, "never": None, "replaced": LATER},
        persist=True,
    )
    for key in ("time", "never", "new"):
        put(events, key, keep_expiry=True)
    put(events, "replaced")
    assert (events.get("time").value, events.get("time").expire_time_ms) == (b"7", LATER_MS)
    assert [ttl_of(events, key) for key in ("never", "new", "replaced")] == [0, DAY_MS, DAY_MS]


def test_changes_of_a_row_that_never_expires_ignore_the_default(events):
    events.put("n", "1", persist=True)
    events.increment("n")
    events.update("n", lambda value: value + b"0")
    events.transact(lambda t: t.add("n"))
    events.rewrite(lambda _: b"5")
    assert (events.get("n").value, ttl_of(events, "n")) == (b"5", 0)


def test_transaction_keeps_the_expiry_of_its_own_writes(events):
    events.put("deleted", "1", expire_at=LATER)

    def write(t):
        t.put("time", "1", expire_at=LATER)
        t.increment("time")
        t.put("default", "1")
        t.put("replaced", "1", expire_at=PAST)
        t.put("replaced", "1", persist=True)
        t.delete("deleted")
        for key in ("time", "default", "replaced", "deleted"):
            t.put(key, t.get(key).value if key == "time" else "2", keep_expiry=True)

    events.transact(write)
    assert (events.get("time").value, events.get("time").expire_time_ms) == (b"2", LATER_MS)
    assert [ttl_of(events, key) for key in ("default", "replaced", "deleted")] == [DAY_MS, 0, DAY_MS]


def test_touch_sets_an_expiry_time(events):
    events.put("k", "1")
    assert (events.touch("k", expire_at=LATER_MS), events.touch("missing", expire_at=LATER)) == (True, False)
    with pytest.raises(PreconditionFailedError, match="'k'"):
        events.conditional().touch("k", expire_at=PAST).commit()
    assert events.get("k").expire_time_ms == LATER_MS


def test_conditions_and_watches_see_puts_with_expiry_times(events):
    with events.watch() as changes:
        version = events.put("k", "1", expire_at=LATER, if_absent=True)
        with pytest.raises(VersionMismatchError):
            events.put("k", "2", keep_expiry=True, if_version=version + 1)
        events.put("k", "3", keep_expiry=True, if_version=version)
        seen = [entry for _ in range(2) for entry in next(iter(changes)).entries]
    assert [(entry.value, entry.expire_time_ms) for entry in seen] == [(b"1", LATER_MS), (b"3", LATER_MS)]


def test_default_leaves_jobs_adapters_and_values_alone(client, served):
    client.create_table("mixed", tags=True, default_ttl_ms=DAY_MS)
    table = client.table("mixed")
    queue = client.queue("mail", table="mixed")

    def write(t):
        t.put("row", "1")
        t.put("like the flag", b"\x78\x01", persist=True)
        t.enqueue(queue, "job")

    table.transact(write)
    adapter = SharedTable(f"flotta://127.0.0.1:{served[1].gateway.port}/mixed", 30_000)
    with adapter.client:
        adapter.table.put("cached", "1")
        adapter.table.increment("hits")
    assert table.get("like the flag").value == b"\x78\x01"
    rows = list(table.scan(QUEUE_PREFIX))
    assert rows
    assert [row.key for row in [*rows, *table.scan()] if row.expire_time_ms] == [b"row"]


@pytest.mark.parametrize("name", ["rows.jsonl", "rows.csv"])
def test_export_and_load_keep_rows_that_never_expire(events, served, tmp_path, name):
    shell = Shell(SimpleNamespace(address=f"127.0.0.1:{served[1].gateway.port}"), tmp_path)
    file = str(tmp_path / name)
    events.put_many({"deleted": "1", "expiring": "1"}, persist=True)
    shell.run("export", file, "--table", "events")
    events.delete("deleted")
    events.put("expiring", "1")
    shell.run("load", file, "--table", "events")
    shell.run("load", "-", "--table", "events", stdin=b"key,value,expire_time_ms\nempty,1,\n")
    assert [ttl_of(events, key) for key in ("deleted", "expiring", "empty")] == [0, 0, DAY_MS]


def test_retried_put_gets_its_first_outcome(client, events):
    version = events.put("k", "1", request_id="default")
    client.set_table_options("events", default_ttl_ms=0)
    try:
        assert events.put("k", "1", request_id="default") == version
        events.put("later", "1")
        assert (ttl_of(events, "k"), ttl_of(events, "later")) == (DAY_MS, 0)
    finally:
        client.set_table_options("events", default_ttl_ms=DAY_MS)


@pytest.mark.parametrize(("service", "keys"), [(ONE_SHARD, "a"), (ACROSS, "abcd")])
def test_retried_commit_survives_another_default(client, monkeypatch, service, keys):
    def change_default():
        client.set_table_options("default", default_ttl_ms=DAY_MS)

    commits_of(client, monkeypatch, lose_first_answer_of=service, meanwhile=change_default)
    try:
        client.put_many(dict.fromkeys(keys, "1"))
    finally:
        client.set_table_options("default", default_ttl_ms=0)
    assert [ttl_of(client, key) for key in keys] == [0] * len(keys)


@pytest.mark.parametrize(
    ("expiry", "text"),
    [
        ({"expire_at": datetime(2090, 1, 1)}, "no time zone"),  # noqa: DTZ001
        ({"expire_at": LATER_MS // 1000}, "not seconds"),
        ({"expire_at": 0}, "milliseconds since 1970"),
        ({"expire_at": LATER_MS * 1000}, "the limit is 2109"),
        ({"expire_at": timedelta(days=1)}, "of type timedelta"),
        ({"expire_at": LATER, "ttl_ms": 5}, "ttl_ms and expire_at"),
        ({"keep_expiry": True, "persist": True}, "keep_expiry and persist"),
        ({"expire_at": {}}, "lacks the key b'k'"),
        ({"expire_at": {"k": LATER, "typo": LATER}}, "has the key b'typo'"),
        ({"expire_at": {"k": 5}}, "key b'k'"),
    ],
)
def test_invalid_expiry_is_refused(events, expiry, text):
    with pytest.raises(InvalidArgumentError, match=text):
        events.put_many({"k": "1"}, **expiry)
    assert events.get("k") is None


@pytest.fixture(name="flotta")
def flotta_fixture(served, tmp_path):
    """Runs a command, and checks its exit code."""
    gateway = f"127.0.0.1:{served[1].gateway.port}"
    runner = CliRunner(env={"FLOTTA_GATEWAY": gateway, "FLOTTA_CONFIG": "", "XDG_CONFIG_HOME": str(tmp_path)})

    def run(*words, code=0, stdin=None):
        result = runner.invoke(command_line(), [*words, "--timeout", "30s"], input=stdin)
        assert result.exit_code == code, (result.output, result.exception)
        return result

    return run


def test_put_command_sets_the_expiry(events, flotta):
    def put(key, *flags, code=0):
        return flotta("put", key, "7", "--table", "events", *flags, code=code)

    put("default")
    put("never", "--persist")
    put("time", "--expire-at", "2090-01-01T01:00:00+01:00")
    put("time", "--keep-expiry")
    assert [ttl_of(events, key) for key in ("default", "never")] == [DAY_MS, 0]
    assert events.get("time").expire_time_ms == LATER_MS
    assert "give a time in the future" in put("refused", "--expire-at", "2020-01-01", code=3).stderr
    assert "for a duration, use --ttl" in put("refused", "--expire-at", "90d", code=2).stderr
    assert "mutually exclusive" in put("refused", "--ttl", "1h", "--persist", code=2).stderr
    assert events.get("refused") is None


def test_txn_command_sets_the_expiry(events, flotta):
    def run(step, code=0):
        return flotta("txn", "-", "--table", "events", stdin=json.dumps({"then": [step]}), code=code)

    run({"put": "default", "value": "7"})
    run({"add": "counter", "min": 0})
    assert [ttl_of(events, key) for key in ("default", "counter")] == [DAY_MS, DAY_MS]
    run({"put": "time", "value": "7", "expire_at": "2090-01-01T00:00:00Z"})
    run({"put": "time", "value": "8", "keep_expiry": True})
    run({"touch": "counter", "expire_at": LATER_MS})
    assert "give a time in the future" in run({"touch": "time", "expire_at": PAST.isoformat()}, code=2).stderr
    assert "shows the current value" in run({"add": "time", "max": 8}, code=2).stderr
    assert [(entry.value, entry.expire_time_ms) for entry in events.get_many(["time", "counter"])] == [
        (b"8", LATER_MS),
        (b"1", LATER_MS),
    ]


def test_table_commands_set_the_default(client, flotta):
    def ttl_of_new_row():
        client.table("visits").put("k", "7")
        return ttl_of(client.table("visits"), "k")

    flotta("table", "create", "visits", "--default-ttl", "1d")
    assert ttl_of_new_row() == DAY_MS
    flotta("table", "set", "visits", "--default-ttl", "90d")
    flotta("table", "set", "visits", "--value-bytes-max", "1000")
    flotta("table", "set", "visits", "--default-ttl", "0s", code=2)
    flotta("table", "set", "visits", "--default-ttl", "1d", "--no-default-ttl", code=2)
    assert ttl_of_new_row() == 90 * DAY_MS
    assert "default TTL 90d" in flotta("table", "show", "visits").stdout
    flotta("table", "set", "visits", "--no-default-ttl")
    assert ttl_of_new_row() == 0


def test_load_finds_the_expiry_column_as_it_finds_a_key_column(events, flotta, tmp_path):
    def load(column, code=0):
        return flotta("load", str(file), "--table", "events", "--key", "id", "--expire-from", column, code=code)

    file = tmp_path / "events.csv"
    file.write_bytes(b"\xef\xbb\xbfID;Valid.Until\r\n1;2090-01-01T00:00:00Z\r\n")
    assert "there is no column 'valid.untl'; did you mean 'Valid_Until'?" in load("valid.untl", code=2).stderr
    for column in ("Valid.Until", "valid_until"):
        load(column)
        assert [entry.expire_time_ms for entry in events.scan()] == [LATER_MS]
