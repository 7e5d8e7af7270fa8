"""Counts by block agree with the rows after every kind of change, read only what has changed, and bound their memory.

The simulator of indexes makes the same comparison on each replica, through splits and merges too.
"""

import os
from collections import deque
from contextlib import closing
from random import Random
from unittest.mock import patch

import pytest
from flotta_proto.flotta.storage_pb2 import SCAN_EXTENDED, ScanPart, ScanRange
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_replica.engine.small_engine import SmallEngine
from flotta_storage.core.index_catalog import SecondRules
from flotta_storage.core.keys import DATA_PREFIX
from flotta_storage.core.resharding.open_splits import Child
from flotta_storage.deletion.clear_command import clear_payload
from flotta_storage.indexes.build_commands import define_payload
from flotta_storage.replicas.read_gate import open_view
from flotta_storage.scans import chunks
from flotta_storage.split.split_commands import Split, SplitKind, prune_payload, split_payload

from tests.harness.storage.python_reader import PythonChunk
from tests.unit.storage.indexed_shard import PLAIN, Shard, chunk_of, install_snapshot
from tests.unit.storage.split_children import VOTERS

pytestmark = pytest.mark.slow

SEEDS = int(os.environ.get("READERS_SEEDS", "3"))
FIELDS = "abcdefgh"
HEADS = [b"s:%c#" % letter for letter in FIELDS.encode()]
KEYS = [f"k{number}" for number in range(90)]
ROWS = 3_000


def draw_count(random):
    scan = ScanRange(count_only=True, reverse=random.random() < 0.5, rows_max=random.choice((1, 7, 25, 999, 999)))
    shape = random.choice(("keys", "range", "heads"))
    bounds = HEADS if shape == "range" else [key.encode() for key in KEYS]
    scan.start = random.choice((b"", b"", random.choice(bounds)))
    scan.end = random.choice((b"", b"", random.choice(bounds)))
    scan.index_id = 0 if shape == "keys" else PLAIN.id
    if shape == "heads":
        scan.heads.extend(sorted(random.sample(HEADS, random.randint(1, 6))))
    return scan


def finish(chunk, between_steps=lambda: None):
    """The count, its rest and the locks that it waits for. None: a row is overdue."""
    with closing(chunk):
        chunk.step()
        while not chunk.reader.ended:
            chunk.freeze()
            between_steps()
            chunk.step()
        if chunk.overdue_view() is not None:
            return None
        part = ScanPart.FromString(chunk.reader.serialised())
        blocker = chunk.blocker()
        return part.count, part.rest, blocker and blocker[1]


def count_rows(scan, view):
    return finish(chunk_of(SCAN_EXTENDED, scan, [view], PythonChunk))


def change_rows(shard, random):
    """Yields after each change."""
    ahead = Shard()
    for _ in shard.churn(random, 10**9):
        yield
        rows = {key: random.choice(FIELDS) for key in random.sample(KEYS[12:], 6)}
        action = random.randrange(60)
        if action < 20:
            shard.load(**rows)
        elif action < 40:
            shard.put(*rows.popitem(), ttl_ms=random.choice((0, 9)))
        elif action == 40:
            ahead.do(*shard.log[len(ahead.log) :])
            ahead.load(**rows)
            install_snapshot(shard, ahead)
        elif action == 41:
            shard.do(define_payload(len(shard.log), []))
            shard.load(**rows)
            shard.do(define_payload(len(shard.log), [PLAIN]))
            shard.build(rows_max=40)


@pytest.mark.parametrize("seed", range(SEEDS))
def test_counts_agree_with_rows(tmp_path, monkeypatch, seed):
    random = Random(seed)
    with closing(RocksEngine(tmp_path / "db")) as engine:
        shard = Shard(PLAIN, [engine, SmallEngine(engine), None][seed % 3])
        changes = change_rows(shard, random)
        snapshots = deque()
        for _ in range(800):
            monkeypatch.setattr(chunks, "BLOCK_KEYS", random.choice((1, 3, 8)))
            monkeypatch.setattr(chunks, "STEP_KEYS", random.choice((30, 2_048, 2_048)))
            if random.random() < 0.3:
                next(changes)
            view = open_view(shard.replica, 1, lambda _: shard.now_ms + 3)
            view.wall_ms()
            if random.random() < 0.1:
                snapshots.append(view.with_rows(shard.machine.freeze()))
            if len(snapshots) > 3:
                snapshots.popleft().rows.close()
            view = random.choice([view] * 9 + list(snapshots))
            scan = draw_count(random)
            expected = count_rows(scan, view)
            assert finish(chunk_of(SCAN_EXTENDED, scan, [view]), changes.__next__) == expected, scan
        for snapshot in snapshots:
            snapshot.rows.close()


@pytest.mark.parametrize("seed", range(SEEDS))
def test_counts_limited_by_work_agree_with_rows(monkeypatch, seed):
    """Where such a count stops depends on the blocks. It must equal a count of the rows up to there."""
    random = Random(seed)
    shard = Shard(PLAIN)
    changes = change_rows(shard, random)
    longer_counts = 0
    for _ in range(800):
        monkeypatch.setattr(chunks, "BLOCK_KEYS", random.choice((1, 3, 8)))
        if random.random() < 0.3:
            next(changes)
        scan = draw_count(random)
        scan.remembered_rows_max = random.choice((1, 9, 30, (1 << 64) - 1))
        view = open_view(shard.replica, 1)
        counted, rest, locked = finish(chunk_of(SCAN_EXTENDED, scan, [view]))
        assert counted <= scan.rows_max + scan.remembered_rows_max
        assert not rest or counted >= scan.rows_max
        longer_counts += counted > scan.rows_max
        if rest:
            setattr(scan, "start" if scan.reverse else "end", rest)
        scan.rows_max = 999
        assert (counted, b"", locked) == count_rows(scan, view), scan
    assert longer_counts > 50


@pytest.fixture
def filled():
    shard = Shard(PLAIN)
    shard.load(**{f"k{number:04}": FIELDS[number % 3] for number in range(ROWS)})
    return shard


@pytest.fixture
def read_keys(monkeypatch):
    """The keys of rows and entries that counts have read."""
    keys = []

    def noting(stream):
        return lambda *arguments: (keys.append(row[0]) or row for row in stream(*arguments))

    for name in ("stream_span", "stream_rest"):
        monkeypatch.setattr(chunks.Chunk, name, noting(getattr(chunks.Chunk, name)))
    return keys


def open_count(shard, **fields):
    scan = {"index_id": PLAIN.id, "count_only": True, "rows_max": 9_999} | fields
    return chunk_of(SCAN_EXTENDED, scan, [open_view(shard.replica, 0)])


def count(shard, **fields):
    return finish(open_count(shard, **fields))[0]


@pytest.mark.parametrize("fields", [{}, {"index_id": 0}, {"reverse": True}, {"heads": HEADS}], ids=str)
def test_count_reads_only_the_changed_block(filled, read_keys, fields):
    assert count(filled, **fields) == ROWS <= len(read_keys)
    read_keys.clear()
    assert count(filled, **fields) == ROWS
    assert not read_keys
    filled.put("k1500+", "b")
    assert count(filled, **fields) == ROWS + 1
    assert 0 < len(read_keys) <= chunks.BLOCK_KEYS + 2


@pytest.mark.parametrize("fields", [{}, {"index_id": 0}, {"reverse": True}], ids=str)
def test_count_is_limited_by_the_keys_that_it_reads(filled, read_keys, fields):
    counts = []
    for _ in range(4):
        read_keys.clear()
        counts.append(count(filled, rows_max=1_000, remembered_rows_max=ROWS, **fields))
        assert len(read_keys) <= 1_000 + 2
    assert counts == [1_000, 2_000, ROWS, ROWS]
    assert not read_keys
    assert count(filled, rows_max=1_000, remembered_rows_max=777, **fields) == 1_777


def test_remembered_blocks_are_added_up_many_at_a_time(filled, monkeypatch):
    monkeypatch.setattr(chunks, "BLOCK_KEYS", 1)
    assert count(filled) == ROWS
    with closing(open_count(filled)) as chunk:
        assert chunk.step() * chunks.STEP_KEYS < ROWS / 10
        assert chunk.reader.ended


@pytest.mark.parametrize("fields", [{}, {"index_id": 0}, {"heads": HEADS, "reverse": True}], ids=str)
def test_parent_counts_its_own_keys_by_block_before_it_is_pruned(filled, read_keys, fields):
    assert count(filled, **fields) == ROWS
    before_split = open_count(filled, **fields)
    before_split.freeze()
    split = Split(2, 1, tuple(VOTERS), (Child("shard-1", 11, 1, 1),))
    assert filled.do(split_payload(filled.now_ms, split)) is SplitKind.SPLIT
    owned = sum(filled.replica.state().owns(b"k%04d" % number) for number in range(ROWS))
    assert count(filled, **fields) == owned < ROWS
    assert finish(before_split)[0] == ROWS
    read_keys.clear()
    assert count(filled, **fields) == owned
    assert not read_keys
    while not filled.do(prune_payload(filled.now_ms, 700)).done:
        assert count(filled, **fields) == owned
    assert count(filled, **fields) == owned


def test_expired_and_locked_rows_leave_the_blocks_in_use(filled, read_keys):
    filled.put("brief", "a", ttl_ms=5)
    assert count(filled, heads=HEADS[:2]) == 2_001
    read_keys.clear()
    filled.now_ms += 5
    filled.prepare(k0002="d")
    assert finish(open_count(filled, heads=HEADS[:2])) == (2_000, b"", None)
    filled.prepare(k0001="d")
    assert finish(open_count(filled, heads=HEADS[:2]))[2].reads == {b"k0001"}
    assert not read_keys


@pytest.mark.parametrize("fields", [{"heads": HEADS[3:4]}, {"index_id": 0, "start": b"s"}], ids=str)
def test_small_count_reads_no_expired_rows(filled, fields):
    for number in range(100):
        filled.put(f"brief-{number}", "a", ttl_ms=1)
    filled.now_ms += 1
    filled.put("small", "d")
    chunk = open_count(filled, **fields)
    with patch("flotta_sim.engine.SimView.get", side_effect=AssertionError):
        chunk.freeze()
        assert finish(chunk)[0] == 1


def test_duplicate_entries_count_against_a_step(tmp_path):
    with closing(RocksEngine(tmp_path / "db")) as engine:
        shard = Shard(PLAIN._replace(rules=SecondRules(list_at=0)), engine)
        shard.load(**{f"k{number}": list(FIELDS) for number in range(1_000)})
        pauses = []
        assert finish(open_count(shard, heads=HEADS), lambda: pauses.append(1))[0] == 1_000
        assert len(pauses) >= 1_000 * len(FIELDS) // chunks.STEP_KEYS


def test_long_count_remembers_blocks_beside_writes(filled, read_keys, monkeypatch):
    monkeypatch.setattr(chunks, "STEP_KEYS", 1)
    assert finish(open_count(filled), lambda: filled.put("last", "z"))[0] == ROWS
    read_keys.clear()
    assert count(filled) == ROWS + 1
    assert len(read_keys) <= chunks.BLOCK_KEYS


def test_count_remembers_nothing_after_more_writes_than_it_can_track(filled):
    chunk = open_count(filled)
    chunk.freeze()
    filled.load(**{f"k{number:04}+": "b" for number in range(ROWS)})
    assert filled.machine.block_counts.memory_bytes <= 256 << 10
    assert finish(chunk)[0] == ROWS
    assert count(filled) == 2 * ROWS


def test_cleared_range_is_forgotten():
    shard = Shard()
    shard.load(**{f"k{number:04}": "a" for number in range(ROWS)})
    assert count(shard, index_id=0, end=b"k15") == 1_500
    under_way = open_count(shard, index_id=0)
    under_way.freeze()
    shard.do(clear_payload(shard.now_ms, 1, b"k01", b"k29"))
    assert shard.machine.range_changes == 1
    assert finish(under_way)[0] == ROWS
    assert count(shard, index_id=0) == len(list(shard.machine.view().scan(DATA_PREFIX, b"e"))) == 200


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("steps", [0, 2, 7])
def test_stopped_count_continues_at_its_rest(filled, monkeypatch, reverse, steps):
    monkeypatch.setattr(chunks, "STEP_KEYS", 9)
    chunk = open_count(filled, heads=HEADS[:3], reverse=reverse)
    for _ in range(steps):
        chunk.step()
    counted, rest, _ = finish(chunk, chunk.reader.stop)
    assert 0 < counted < ROWS
    assert counted + count(filled, heads=HEADS[:3], **{"end" if reverse else "start": rest}) == ROWS


def test_moving_bound_leaves_no_trail_of_small_blocks(filled):
    for number in range(1, 600):
        assert count(filled, index_id=0, end=b"k%04d" % number) == number
    assert filled.machine.block_counts.memory_bytes < 500


def test_memory_is_bounded_and_large_blocks_stay(filled, read_keys):
    assert count(filled, heads=HEADS) == ROWS
    for batch in range(10):
        assert count(filled, heads=[b"s:z%d%0200d#" % (batch, at) for at in range(1_000)]) == 0
    assert 1 << 20 < filled.machine.block_counts.memory_bytes <= 2 << 20
    read_keys.clear()
    assert count(filled, heads=HEADS) == ROWS
    assert not read_keys
