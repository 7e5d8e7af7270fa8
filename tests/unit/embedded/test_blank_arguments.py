"""No empty, None or zero argument makes a call of the embedded database reach more rows than a real value could."""

import inspect
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, date, datetime
from random import Random

import flotta
import pytest
from flotta_embedded import AsyncDatabase, CommandError, CommandTxn, Database, DatabaseError, Registry, Snapshot
from flotta_embedded.database.commands.command_txn import TxnTable

BLANKS = (b"", "", None, 0)
REFUSALS = (TypeError, ValueError, CommandError, DatabaseError)
TENANTS = (b"ann/", b"bob/", b"eve/")
TABLES = (None, "mine", "other")  # None: the default table
NO_ROWS = {
    *("close", "compact", "barrier", "keep_history", "members", "add_member", "remove_member", "transfer_leadership"),
    *("outcome", "command_many"),
}
registry = Registry()


def table_of(source, name):
    return source if name is None else source.table(name)


def invoke(source, table, method, arguments):
    result = getattr(source.table(table), method)(**arguments)
    return list(result) if isinstance(result, Iterator) else result


registry.command("invoke")(invoke)


@registry.command("reset")
def reset(txn, keys):
    """Each value names its table and its key."""
    for name in TABLES:
        table_of(txn, name).clear()
        for key in keys:
            table_of(txn, name).put(key, b"<%b %b>" % (str(name).encode(), key))


@pytest.fixture(scope="module")
def db(tmp_path_factory):
    with Database(tmp_path_factory.mktemp("database"), registry=registry) as database:
        yield database


def rows_of(db):
    with db.read() as now:
        return {(name, key): value for name in TABLES for key, value in table_of(now, name).scan()}


def real_arguments(random):
    """Values that keep a call within the rows of bob in the table `mine`."""
    key = b"bob/%d" % random.randrange(3)
    return {
        "table": "mine",
        "key": key,
        "keys": [key],
        "value": b"new",
        "expected": b"<mine %b>" % key,
        "rows": {key: b"new"},
        "prefix": b"bob/",
        "low": b"bob/1",
        "high": b"bob/3",
        "limit": 2,
        "reverse": random.random() < 0.5,
        "everything": False,
        "timeout_ms": 10_000,
    }


def blank_calls(owner, method, random):
    """The table and the arguments of calls that have one blank. A range also comes with only a part of its bounds."""
    names = {"table", *inspect.signature(getattr(owner, method)).parameters} - {"self"}
    omissions = [(), ("low", "high"), ("prefix",)] if "low" in names else [()]
    for omitted in omissions:
        for blanked in sorted(names - {*omitted}):
            for blank in BLANKS:
                real = real_arguments(random)
                yield {name: real[name] for name in sorted(names - {*omitted})} | {blanked: blank}


def public_methods(owner):
    return {name for name, _ in inspect.getmembers(owner, inspect.isfunction) if not name.startswith("_")}


def call_in_command(db, method, arguments):
    return db.command("invoke", arguments.pop("table"), method, arguments)


def call_in_snapshot(db, method, arguments):
    with db.read() as now:
        return invoke(now, arguments.pop("table"), method, arguments)


def call_database(db, method, arguments):
    return getattr(db, method)(**arguments)


CALLS = [
    *((TxnTable, name, call_in_command) for name in sorted(public_methods(CommandTxn) - {"table", "own", "end"})),
    *(
        (Snapshot, name, call_in_snapshot)
        for name in sorted(public_methods(Snapshot) - {"table", "row", "close", "put", "delete", "clear"})
    ),
    *(
        (Database, name, call_database)
        for name in sorted(public_methods(Database) - NO_ROWS - {"command", "read", "watch"})
    ),
]


@pytest.mark.parametrize(("owner", "method", "call"), CALLS)
def test_blank_argument_reaches_no_other_tenant_or_table(db, owner, method, call):
    random = Random(method)
    keys = [tenant + b"%d" % number for tenant in TENANTS for number in range(4)]
    db.command("reset", keys)
    before = rows_of(db)
    foreign = {place: value for place, value in before.items() if place[0] != "mine" or b"bob/" not in place[1]}
    for arguments in blank_calls(owner, method, random):
        result = None
        with suppress(*REFUSALS):
            result = call(db, method, dict(arguments))
        after = rows_of(db)
        changed = {place for place in before | after if before.get(place) != after.get(place)}
        assert all(name == "mine" and key.startswith(b"bob/") for name, key in changed), arguments
        assert not [value for value in foreign.values() if value.decode() in repr(result)], arguments
        if changed:
            db.command("reset", keys)


@pytest.mark.parametrize("blank", BLANKS)
@pytest.mark.parametrize("name", ["prefix", "table"])
def test_watch_refuses_a_blank_argument(db, tmp_path, name, blank):
    for database in (db, AsyncDatabase(tmp_path)):
        with pytest.raises((TypeError, ValueError)):
            database.watch(**{name: blank})


@pytest.mark.parametrize(
    ("method", "arguments", "hint"),
    [
        ("clear", {"prefix": b""}, "prefix is empty"),
        ("clear", {"prefix": b"bob/", "high": None}, "omit the argument"),
        ("clear", {"prefix": b"bob/", "low": b""}, "low is empty"),
        ("clear", {"high": b"bob/2"}, "everything=True"),
        ("clear", {"low": b"bob/2"}, "everything=True"),
        ("clear", {"prefix": b"bob/", "high": b"zoe"}, "does not begin with the prefix"),
        ("scan", {"prefix": b"bob/", "low": b"2"}, "does not begin with the prefix"),
    ],
)
def test_refusal_says_what_to_write(db, method, arguments, hint):
    with pytest.raises(CommandError, match=hint):
        db.command("invoke", "mine", method, arguments)


@pytest.mark.parametrize("call", [call_in_command, call_in_snapshot])
@pytest.mark.parametrize(
    ("arguments", "hint"),
    [
        ({"low": b""}, "low is empty"),
        ({"high": b""}, "high is empty"),
        ({"high": None}, "omit the argument"),
        ({"reverse": "false"}, "reverse must be True or False"),
        ({"limit": -1}, "limit is -1"),
    ],
)
def test_scan_refuses_an_argument_with_no_clear_meaning(db, call, arguments, hint):
    with pytest.raises(REFUSALS, match=hint):
        call(db, "scan", {"table": "mine", **arguments})


@pytest.mark.parametrize(
    ("arguments", "left"),
    [
        ({}, []),
        ({"prefix": b"b"}, [b"a1", b"c1"]),
        ({"prefix": b"b", "high": b"b2"}, [b"a1", b"b2", b"c1"]),
        ({"prefix": b"b", "low": b"b2", "high": b"c"}, [b"a1", b"b1", b"c1"]),
        ({"high": b"b2", "everything": True}, [b"b2", b"c1"]),
    ],
)
def test_clear_deletes_its_range(db, arguments, left):
    db.command("reset", [b"a1", b"b1", b"b2", b"c1"])
    db.command("invoke", "mine", "clear", arguments)
    assert [key for name, key in rows_of(db) if name == "mine"] == left


RANGE_CALLS = [(call_in_command, "clear"), (call_in_command, "scan"), (call_in_snapshot, "scan")]
DAILY_KEYS = [flotta.key(date(2026, 1, day), tag=tag) for tag in ("ann", "bob") for day in (1, 2)]
BOB = flotta.key(tag="bob")
MIDNIGHT = flotta.key(datetime(2026, 1, 2, tzinfo=UTC), tag="bob")


@pytest.mark.parametrize(("call", "method"), RANGE_CALLS)
@pytest.mark.parametrize(
    ("arguments", "hint"),
    [
        ({"low": DAILY_KEYS[1]}, "low has a tag and is the only bound"),
        ({"high": DAILY_KEYS[3]}, "high has a tag and is the only bound"),
        ({"prefix": BOB, "high": MIDNIGHT}, "high has a part of type datetime"),
        ({"prefix": BOB, "low": MIDNIGHT}, "low has a part of type datetime"),
    ],
)
def test_bound_that_would_reach_other_tags_or_types_is_refused(db, call, method, arguments, hint):
    db.command("reset", DAILY_KEYS)
    with pytest.raises((ValueError, CommandError), match=hint):
        call(db, method, {"table": "mine", **arguments})
    assert len(call(db, "scan", {"table": "mine", "prefix": BOB, "high": DAILY_KEYS[3]})) == 1


def test_pages_continue_across_tags_and_types(db):
    keys = sorted([*DAILY_KEYS, MIDNIGHT, flotta.key(7), flotta.key("seven")])
    db.command("reset", keys)
    with db.read() as now:
        assert [key for last in keys for key, _ in now.scan(last + bytes(1), limit=1)] == keys[1:]
        assert [key for last in keys for key, _ in now.scan(bytes(1), last, reverse=True, limit=1)] == keys[:-1]


def test_empty_path_is_refused(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ValueError, match="path is empty"):
        Database("")
    assert not list(tmp_path.iterdir())
