"""Reads and watches of an embedded database: one moment, in order, without a gap."""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from flotta_embedded import (
    AsyncDatabase,
    Change,
    CommandTxn,
    Compacted,
    Database,
    DatabaseClosed,
    ReadOnlyError,
    Registry,
    Unavailable,
)
from flotta_embedded.database.commands import built_in_commands

from tests.harness.embedded.embedded_nodes import shop


def clearing() -> Registry:
    registry = shop()

    @registry.command("sweep")
    def sweep(txn: CommandTxn, low: bytes, high: bytes, put: bytes) -> None:
        txn.clear(low, high)
        txn.put(put, b"new")

    return registry


@pytest.fixture(scope="module")
def db(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Database]:
    with Database(tmp_path_factory.mktemp("database"), registry=clearing()) as database:
        yield database


def test_snapshot_shows_the_same_state_to_any_thread(db: Database) -> None:
    db.put(b"s1", b"old")
    db.put(b"s2", b"old", table="other")
    with db.read() as now:
        db.put(b"s1", b"new")
        db.put(b"s2", b"new", table="other")
        results: list[bytes | None] = []
        thread = threading.Thread(target=lambda: results.append(now.get(b"s1")))
        thread.start()
        thread.join()
        assert (results, now.table("other").multi_get([b"s2", b"s3"])) == ([b"old"], [b"old", None])
        assert now.revision == db.revision - 2
    with pytest.raises(ValueError, match="closed"):
        now.get(b"s1")
    with db.read() as now:
        assert now.get(b"s1") == b"new"


def test_scans_support_prefixes_bounds_and_pages_in_both_directions(db: Database) -> None:
    rows = {b"t%02d" % number: b"%d" % number for number in range(20)}
    for key, value in rows.items():
        db.put(key, value, table="scans")
    with db.read() as now:
        table = now.table("scans")
        assert dict(table.scan()) == rows
        assert [key for key, _ in table.scan(prefix=b"t1", reverse=True, limit=2)] == [b"t19", b"t18"]
        assert [key for key, _ in table.scan(b"t03", b"t05")] == [b"t03", b"t04"]
        pages, at = [], bytes(1)
        while page := list(table.scan(at, limit=7)):
            pages.append(len(page))
            at = page[-1][0] + b"\x00"
        assert pages == [7, 7, 6]
        assert list(table.scan(limit=0)) == []
        with pytest.raises(TypeError, match="no truth value"):
            bool(table.scan(prefix=b"none"))
        with pytest.raises(ValueError, match="limit is -1"):
            table.scan(limit=-1)
        for write in (lambda: table.put(b"k", b"v"), lambda: now.delete(b"k"), lambda: now.clear()):
            with pytest.raises(ReadOnlyError, match="call a command instead"):
                write()


def test_each_consistency_level_keeps_its_guarantee(db: Database) -> None:
    db.put(b"c", b"1")
    for consistency in ("session", "linearizable", "stale"):
        with db.read(consistency) as now:  # type: ignore[arg-type]
            assert now.get(b"c") == b"1"
    with db.read(after=db.revision) as now:
        assert now.get(b"c") == b"1"
    with pytest.raises(Unavailable, match="did not arrive in time"):
        db.read(after=db.revision + 1, timeout_ms=20)
    with pytest.raises(ValueError, match="not one of session, linearizable or stale"):
        db.read("strong")  # type: ignore[arg-type]


def test_a_watch_gives_all_changes_after_a_snapshot(db: Database) -> None:
    db.keep_history()
    with db.read() as now:
        changes = db.watch(b"w", after=now.revision)
    db.put(b"w1", b"a")
    db.put(b"elsewhere", b"b")
    db.put(b"w1", b"b", table="other")
    db.command("sweep", b"v", b"w2", b"w3")
    db.remove(b"w3")
    first, second, third = (next(changes) for _ in range(3))
    assert (first.rows, first.cleared) == ([(b"w1", b"a")], [])
    with pytest.raises(ValueError, match=r"Handle `change\.cleared` first"):
        dict(second.rows)
    assert (second.cleared, second.rows) == ([(b"w", b"w2")], [(b"w3", b"new")])
    assert third.rows == [(b"w3", None)]
    assert first.revision < second.revision < third.revision
    assert next(db.watch(b"w", after=first.revision)) == second, "it resumes where another one stopped"


def test_watch_from_too_far_back_reports_where_it_can_begin(tmp_path: Path) -> None:
    with Database(tmp_path) as db:
        db.put(b"u1", b"a")
        with pytest.raises(Compacted, match="no longer in the history, which begins after revision") as caught:
            next(db.watch(b"u", after=0))
        before = db.revision
        assert caught.value.since <= before
        db.put(b"u2", b"b")
        assert isinstance(next(db.watch(b"u", after=before)), Change)


def test_history_and_old_outcomes_expire(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As upkeep finds it an hour later, or after many megabytes."""
    with Database(tmp_path, registry=shop()) as db:
        db.keep_history()
        assert db.command("count", b"n", request_id="named") == 1
        for number in range(40):
            db.put(b"h%d" % number, bytes(1000))
        monkeypatch.setattr(built_in_commands, "HISTORY_BYTES_MAX", 10_000)
        db.command("db.upkeep", b"")
        with pytest.raises(Compacted) as caught:
            next(db.watch(b"h", after=1))
        assert db.revision - 13 <= caught.value.since <= db.revision - 9
        assert next(db.watch(b"h", after=caught.value.since)).revision == caught.value.since + 1
        assert db.outcome("named") == (1,)
        monkeypatch.setattr(built_in_commands, "WINDOW_MS", -1_000)
        db.command("db.upkeep", b"")
        assert db.outcome("named") is None


async def test_a_database_that_is_closed_says_so(tmp_path: Path) -> None:
    db = AsyncDatabase(tmp_path)
    for use in (db.put(b"k", b"v"), db.snapshot("session", 0, 1)):
        with pytest.raises(DatabaseClosed, match="it was not started"):
            await use
    async with db:
        changes: AsyncIterator[Change] = db.watch()
    with pytest.raises(DatabaseClosed):
        await anext(changes)
