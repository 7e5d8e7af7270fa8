"""Small spaces in RocksDB: their shared flushes, their state after a crash, and the disk space that drops free."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from flotta_replica.engine import spaces
from flotta_replica.engine.column_families import names_in
from flotta_replica.engine.rocks_engine import RocksEngine

from tests.unit.replica.replica_harness import Crashable, rows_of

pytestmark = pytest.mark.slow

MANY = 1_000


class Died(Exception):
    pass


class DieAt:
    def __init__(self, name: str = "") -> None:
        self.name = name

    def reach(self, name: str) -> None:
        if name == self.name:
            raise Died(name)


def disk_bytes(folder: Path) -> int:
    size = 0
    for file in folder.glob("*.sst"):
        with suppress(FileNotFoundError):  # RocksDB deletes compacted files in the background
            size += file.stat().st_size
    return size


def test_only_keys_of_small_spaces_get_a_prefix(monkeypatch: pytest.MonkeyPatch) -> None:
    class Key(bytes):
        def __radd__(self, prefix: object) -> bytes:
            raise AssertionError("a large space pays for a prefix that it lacks")

    class Batch(dict[bytes, bytes]):
        def set_default_column_family(self, column: object) -> None: ...

    monkeypatch.setattr(spaces, "WriteBatch", lambda raw_mode: Batch())
    family: Any = SimpleNamespace(column=None)
    assert dict(spaces.batch_of(family, [(Key(b"k"), b"v")], ())) == {b"k": b"v"}  # type: ignore[call-overload]
    assert dict(spaces.batch_of(family, [(b"k", b"v")], (), prefix=b"p")) == {b"pk": b"v"}  # type: ignore[call-overload]


def test_neighbours_never_see_each_other(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "db")
    names = [f"s{number}" for number in range(12)]  # three in each family
    engine.create_many(names, small=True)
    keys = [b"", b"\x00", b"k", b"\xff", b"\xff" * 9]
    for name in names:
        engine.write(name, [(key, name.encode()) for key in keys], ())
    engine.write("s5", (), keys)
    for name in names:
        view, expected = engine.view(name), [] if name == "s5" else [(key, name.encode()) for key in keys]
        assert rows_of(view) == expected
        assert list(view.scan(b"", None, reverse=True)) == expected[::-1]
        assert view.first_keys(b"", b"\xff" * 10, 99) == [key for key, _ in expected]
        assert list(view.scan(b"l", None, limit=1)) == expected[3:4]
        assert list(view.scan(b"", b"\x00", reverse=True, limit=3)) == expected[:1]
    engine.close()


def test_scan_below_the_first_row_skips_tombstones_of_a_neighbour(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "db")
    names = [f"s{number}" for number in range(9)]
    engine.create_many(names, small=True)
    keys = [b"z%05d" % number for number in range(2_000)]
    for name in names:
        engine.write(name, [(b"k", b"v"), *((key, b"v") for key in keys)], ())
        engine.write(name, (), keys)
    before = engine.scan_counts()
    assert all(next(iter(engine.view(name).scan(b"a", b"l", reverse=True))) == (b"k", b"v") for name in names)
    assert engine.scan_counts().passed - before.passed < 100
    engine.close()


@pytest.mark.parametrize("point", ["before_create", "after_create", "before_drop", "after_drop"])
def test_crash_during_creates_and_drops_leaves_complete_spaces(tmp_path: Path, point: str) -> None:
    crashable = Crashable("rocks", tmp_path)
    crashable.own.close()
    crashable.own = engine = RocksEngine(crashable._path(), failpoints=(failpoints := DieAt()))
    engine.create_many(["old", "kept"], small=True)
    for name in ("old", "kept"):
        engine.write(name, [(b"k", b"old")], ())
        engine.flush(name)
    failpoints.name = f"engine.{point}"
    with pytest.raises(Died):
        if point.endswith("create"):
            engine.create_many(["new", "newer"], small=True)
        else:
            engine.drop("old")
    failpoints.name = ""
    after = crashable.crash()
    there = {
        "before_create": ["kept", "old"],
        "after_create": ["kept", "new", "newer", "old"],
        "before_drop": ["kept", "old"],
        "after_drop": ["kept"],
    }[point]
    assert after.spaces() == there
    for name in ("old", "new", "newer"):
        if name not in there:
            after.create(name, small=True)
    assert rows_of(after.view("old")) == ([] if point == "after_drop" else [(b"k", b"old")])
    assert rows_of(after.view("new")) == rows_of(after.view("newer")) == []
    crashable.close()


@pytest.mark.parametrize("point", ["before_reclaim", "reclaimed"])
def test_deletion_of_rows_resumes_after_a_crash(tmp_path: Path, point: str) -> None:
    crashable = Crashable("rocks", tmp_path)
    crashable.own.close()
    crashable.own = engine = RocksEngine(crashable._path(), failpoints=DieAt(f"engine.{point}"))
    engine.create_many(["a", "b", "c"], small=True)
    for name in ("a", "b", "c"):
        engine.write(name, [(os.urandom(8), os.urandom(1_000)) for _ in range(1_000)], ())
        engine.flush(name)
    kept = rows_of(engine.view("b"))
    for name in ("a", "c"):
        engine.drop(name)
    with pytest.raises(Died):
        engine.reclaim()
    crashable.crash()
    assert isinstance(crashable.own, RocksEngine)
    assert crashable.own.reclaim() == 2
    assert crashable.own.reclaim() == 0
    assert rows_of(crashable.own.view("b")) == kept
    assert 1_000_000 < crashable.own.statistics()["table_bytes"] < 1_200_000
    crashable.close()


def test_reused_name_starts_empty_whatever_was_reclaimed(tmp_path: Path) -> None:
    crashable = Crashable("rocks", tmp_path)
    for turn in range(6):
        engine = crashable.own
        assert isinstance(engine, RocksEngine)
        engine.create("s", small=True)
        assert rows_of(engine.view("s")) == []
        engine.write("s", [(b"k", b"%d" % turn)], ())
        engine.flush("s")
        engine.drop("s")
        if turn % 2:
            engine.reclaim()
        if turn % 3 == 2:
            crashable.crash()
    crashable.close()


def test_views_keep_the_rows_of_a_dropped_space(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "db")
    engine.create("s", small=True)
    engine.write("s", [(b"k", b"v")], ())
    live, frozen = engine.view("s"), engine.freeze("s")
    engine.drop("s")
    engine.create("s", small=True)
    engine.write("s", [(b"k", b"new")], ())
    assert engine.reclaim() == 0
    assert live.get(b"k") == frozen.get(b"k") == b"v" and frozen.get(b"l") is None
    assert rows_of(live) == rows_of(frozen) == [(b"k", b"v")]
    del live
    frozen.close()
    del frozen
    assert engine.reclaim() == 1
    assert rows_of(engine.view("s")) == [(b"k", b"new")]
    engine.close()


def test_rows_of_a_space_from_before_a_restart_are_deleted(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "db")
    engine.create_many(["a", "b"], small=True)
    engine.close()
    engine = RocksEngine(tmp_path / "db")
    engine.drop("a")
    assert engine.reclaim() == 1
    engine.close()


def test_space_is_reclaimed_and_live_neighbours_stay(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "db")
    names = [f"s{number}" for number in range(40)]
    engine.create_many(names, small=True)
    for name in names:
        engine.write(name, [(b"%04d" % number, os.urandom(1_000)) for number in range(500)], ())
    for name in names:
        engine.flush(name)
    full = disk_bytes(tmp_path / "db")
    for name in names[:30]:
        engine.drop(name)
    assert engine.reclaim() == 30
    assert disk_bytes(tmp_path / "db") < full * 0.3
    assert all(len(rows_of(engine.view(name))) == 500 for name in names[30:])
    engine.close()


def test_a_thousand_spaces_survive_a_restart_and_share_their_flushes(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "db")
    names = sorted(f"group-{number}@1" for number in range(MANY))
    engine.create_many(names, small=True)
    for name in names:
        engine.write(name, [(b"k", name.encode())], ())
    assert all(engine.bytes_unflushed(name) for name in names)
    before = len(list((tmp_path / "db").glob("*.sst")))
    for name in names:
        engine.flush(name)
    assert len(list((tmp_path / "db").glob("*.sst"))) - before == 4
    assert not any(engine.bytes_unflushed(name) for name in names)
    shutil.copytree(tmp_path / "db", tmp_path / "after", ignore=shutil.ignore_patterns("LO*"))
    engine.close()
    engine = RocksEngine(tmp_path / "after")
    assert engine.spaces() == names
    assert all(rows_of(engine.view(name)) == [(b"k", name.encode())] for name in names)
    engine.close()


def test_a_flush_covers_what_others_wrote_before_it_and_nothing_after(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "db")
    names = [f"s{number}" for number in range(5)]
    engine.create_many(names, small=True)  # the first and the last share a family
    for name in names:
        engine.write(name, [(b"k", b"1")], ())
    engine.flush("s0")
    assert [engine.bytes_unflushed(name) > 0 for name in names] == [False, True, True, True, False]
    engine.write("s4", [(b"k", b"2")], ())
    assert 0 < engine.bytes_unflushed("s4") < 50
    assert engine.bytes_unflushed("s0") == 0
    engine.flush("s0")
    assert engine.bytes_unflushed("s4") > 0
    engine.close()


def test_old_directories_get_new_families_with_their_first_small_space(tmp_path: Path) -> None:
    def families() -> int:
        return len(names_in(str(tmp_path / "db")))

    engine = RocksEngine(tmp_path / "db")
    engine.create("node")
    engine.write("node", [(b"k", b"v")], ())
    engine.close()
    engine = RocksEngine(tmp_path / "db")
    assert families() == 2
    engine.create("small", small=True)
    assert families() == 4  # the directory, and one that is shared
    assert engine.spaces() == ["node", "small"]
    assert engine.view("node").get(b"k") == b"v"
    for name in ("", ".spaces", ".more"):
        with pytest.raises(ValueError, match="must not"):
            engine.create(name)
    engine.close()


KILLED = """
import os, signal, sys
from flotta_replica.engine import spaces
from flotta_replica.engine.column_families import names_in
from flotta_replica.engine.rocks_engine import RocksEngine
engine = RocksEngine(sys.argv[1])
engine.create_many(["a", "b"], small=True)
for number in range(100):
    for name in ("a", "b"):
        engine.write(name, [(b"%03d" % number, b"v" * 50)], ())
    if number == 60:
        engine.flush("a")
engine.drop("b")
engine.create("b", small=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


def test_kill_keeps_the_last_flush_and_no_dropped_rows(tmp_path: Path) -> None:
    killed = subprocess.run([sys.executable, "-c", KILLED, str(tmp_path / "db")], check=False, timeout=60)
    assert killed.returncode == -signal.SIGKILL
    engine = RocksEngine(tmp_path / "db")
    assert [key for key, _ in engine.view("a").scan(b"", None)] == [b"%03d" % number for number in range(61)]
    assert rows_of(engine.view("b")) == []
    engine.close()


def test_dropped_spaces_are_reclaimed_with_little_free_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    engine = RocksEngine(tmp_path / "db")
    engine.create("s", small=True)
    engine.drop("s")
    monkeypatch.setattr(engine, "_free_bytes", lambda: 12 << 20)
    assert engine.reclaim() == 1
    engine.close()
