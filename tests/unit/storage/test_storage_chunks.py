"""Chunks of an index, from both readers: what they wait for, what they leave out, and how much a step reads."""

import string
from dataclasses import replace
from random import Random
from unittest import mock

import pytest
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX, POSITION_BYTES_MAX, SCAN_ROWS_MAX
from flotta_proto.flotta.storage_pb2 import SCAN_SHARDS_EXTENDED, Operation, ScanPart, ScanRange
from flotta_proto.kvdb.gateway_pb2 import KeyValue
from flotta_storage.core.keys import data_key
from flotta_storage.replicas.read_gate import open_view
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.scans import chunks
from flotta_storage.scans.scan_checks import SCAN_BYTES_MAX, check_scan, parse_scan

from tests.harness.storage.python_reader import PythonChunk
from tests.unit.storage import indexed_shard
from tests.unit.storage.indexed_shard import PLAIN, Shard, chunk_of

pytestmark = pytest.mark.slow

HEADS = [b"s:%c#" % letter for letter in b"abcdefg"]


@pytest.fixture(params=["native", "python"])
def reader(request, monkeypatch):
    if request.param == "python":
        monkeypatch.setattr(indexed_shard, "Chunk", PythonChunk)


def test_entries_agree_with_rows_beside_every_kind_of_write(monkeypatch):
    monkeypatch.setattr(chunks, "STEP_KEYS", 3)
    monkeypatch.setattr(chunks, "SPECIAL_KEYS_MAX", 4)
    random = Random(1)
    shard = Shard(PLAIN)
    blocked = 0
    for _ in shard.churn(random, 600):
        shard.put("time", "z")  # moves group time to `now_ms`
        fields = {"heads": random.choice(([], HEADS)), "reverse": random.random() < 0.5}
        fields["rows_max"] = random.choice((2, 99))
        rows, locked, _ = shard.query(**fields)
        counted, count_locked, _ = shard.query(**fields, count_only=True)
        positions = shard.query(**fields, keys_only=True, positions_only=True).part
        assert (counted.count, counted.rest, count_locked) == (rows.count, rows.rest, locked)
        assert (positions.keys, positions.rest, positions.entries) == (rows.keys, rows.rest, [])
        blocked += bool(locked)
    assert blocked > 10


@pytest.mark.usefixtures("reader")
def test_row_that_only_the_clock_has_expired_is_overdue():
    shard = Shard(PLAIN)
    shard.put("k", "a", ttl_ms=10)
    assert [shard.query(shard.now_ms + ms, count_only=True).is_overdue for ms in (9, 10)] == [False, True]
    shard.now_ms += 10
    part, _, is_overdue = shard.query(shard.now_ms, count_only=True)
    assert (is_overdue, part.count) == (False, 0)


@pytest.mark.usefixtures("reader")
@pytest.mark.parametrize("count_only", [False, True])
def test_any_of_waits_only_for_parts_in_its_ranges(count_only):
    shard = Shard(PLAIN)
    shard.txn(leaves="a", between="b")
    shard.prepare(leaves="z", enters="c", between="bb")
    assert shard.query(heads=[b"s:a#", b"s:c#"], count_only=count_only).locked == {b"leaves", b"enters"}


@pytest.mark.usefixtures("reader")
@pytest.mark.parametrize("table", ["t10002", "g10002"])
@pytest.mark.parametrize("fields", [{}, {"index_id": 0}], ids=str)
def test_foreign_rows_of_a_merge_or_split_are_left_out(monkeypatch, table, fields):
    shard = Shard(PLAIN)
    rows = {f"{{{number % 3}}}{number}": "a" for number in range(20)}
    shard.txn(**rows)
    half = replace(shard.replica.state(), shard_count=2, table=table)
    monkeypatch.setattr(Replica, "state", lambda _: half)
    owned = sorted(key for key in map(str.encode, rows) if half.owns(key))
    assert [KeyValue.FromString(entry).key for entry in shard.query(**fields).part.entries] == owned
    assert 0 < shard.query(count_only=True, **fields).part.count == len(owned) < 20


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("index_id", [0, PLAIN.id])
def test_stopped_chunk_misses_no_row_that_parent_and_child_both_store(monkeypatch, reverse, index_id):
    monkeypatch.setattr(chunks, "STEP_KEYS", 1)
    shards = [Shard(PLAIN, index=index, count=2) for index in range(2)]
    for shard in shards:
        for number in range(6):
            shard.put(f"k{number}", "a")
    scan = {"index_id": index_id, "reverse": reverse, "rows_max": 99, "bytes_max": 9_999}

    def read(steps, **bounds):
        chunk = chunk_of(SCAN_SHARDS_EXTENDED, scan | bounds, [open_view(shard.replica, 1) for shard in shards])
        while not chunk.reader.ended:
            chunk.step()
            steps -= 1
            if steps <= 0:
                chunk.reader.stop()
        chunk.close()
        return ScanPart.FromString(chunk.reader.serialised())

    whole = read(99).keys
    assert len(whole) == 6
    for steps in range(1, 12):
        first = read(steps)
        assert first.rest
        assert [*first.keys, *read(99, **{"end" if reverse else "start": first.rest}).keys] == whole


@pytest.mark.parametrize("count_only", [False, True])
def test_step_passes_a_bounded_number_of_foreign_rows(monkeypatch, count_only):
    shard = Shard()
    shard.load(**{f"{{ann}}{number}": "a" for number in range(3 * chunks.STEP_KEYS)})
    halves = [replace(shard.replica.state(), table="g10002", shard_count=2, shard_index=index) for index in range(2)]
    monkeypatch.setattr(Replica, "state", lambda _: next(half for half in halves if not half.owns(b"{ann}")))
    scan = {"rows_max": 9, "bytes_max": 999, "count_only": count_only}
    chunk = chunk_of(SCAN_SHARDS_EXTENDED, scan, [open_view(shard.replica, 1)])
    steps = 0
    while not chunk.reader.ended:
        chunk.step()
        steps += 1
    assert steps >= 3
    assert ScanPart.FromString(chunk.reader.serialised()).count == 0
    chunk.close()


@pytest.mark.usefixtures("reader")
def test_rows_of_queues_are_left_out_of_an_older_index(monkeypatch):
    shard = Shard(PLAIN)
    shard.txn(**{"!q{jobs}1": "a", "row": "a"})
    with_tags = replace(shard.replica.state(), table="g10002")
    monkeypatch.setattr(Replica, "state", lambda _: with_tags)
    assert shard.query().part.keys == [b"s:a#row"]
    assert shard.query(count_only=True).part.count == 1


@pytest.mark.usefixtures("reader")
@pytest.mark.parametrize("is_missing", [False, True])
def test_stale_entry_is_left_out(is_missing):
    shard = Shard(PLAIN)
    shard.txn(stale="a", sound="b")
    key = data_key(b"stale")
    moved = shard.machine.view().get(key).replace(b'"a": "a"', b'"a": "c"')
    shard.engine.write(shard.engine.spaces()[0], [] if is_missing else [(key, moved)], [key] if is_missing else [])
    assert shard.query().part.keys == [b"s:b#sound"]


@pytest.mark.usefixtures("reader")
def test_positions_take_only_their_own_bytes():
    shard = Shard(PLAIN)
    shard.txn(k1="b", k2="a", k3="c", k4="a", k5="b")
    part = shard.query(heads=HEADS, keys_only=True, positions_only=True, bytes_max=5).part
    assert (part.keys, part.rest) == ([b"k1", b"k2"], b"k3")


def test_count_reads_no_rows_beside_expired_and_locked_ones():
    shard = Shard(PLAIN)
    shard.put("brief", "a", ttl_ms=1)
    shard.txn(kept="a", locked="b")
    shard.prepare(locked="c")
    shard.now_ms += 1
    with mock.patch("flotta_sim.engine.SimFrozenView.multi_get", side_effect=AssertionError):
        part, locked, _ = shard.query(heads=HEADS[:1], count_only=True)
    assert (part.count, locked) == (1, set())


@pytest.mark.parametrize("count_only", [False, True])
def test_step_seeks_in_a_bounded_number_of_ranges(count_only):
    shards = [Shard(PLAIN, index=index, count=4) for index in range(4)]
    scan = {"index_id": PLAIN.id, "rows_max": 9, "bytes_max": 999, "count_only": count_only}
    scan["heads"] = [b"s:%04d#" % at for at in range(300)]
    chunk = chunk_of(SCAN_SHARDS_EXTENDED, scan, [open_view(shard.replica, 1) for shard in shards])
    for _ in shards:
        chunk.reader.stop()  # it has no position yet
        assert not chunk.reader.ended
        chunk.step()
    assert chunk.reader.ended and not ScanPart.FromString(chunk.reader.serialised()).rest
    chunk.close()


@pytest.mark.parametrize("heads", [HEADS[::-1], [b"a#", b"a#b#"], [b""], [b"%04d#" % at for at in range(1_001)]])
def test_invalid_heads_are_refused(heads):
    assert check_scan(ScanRange(index_id=1, rows_max=1, heads=heads)).field == "scan.heads"


@pytest.mark.parametrize(
    ("scan", "others", "field"),
    [
        ({"rows_max": SCAN_ROWS_MAX, "bytes_max": SCAN_BYTES_MAX, "start": bytes(KEY_BYTES_MAX + 1)}, "", None),
        ({"index_id": 1, "end": bytes(POSITION_BYTES_MAX), "heads": HEADS}, string.ascii_letters[:31], None),
        ({"rows_max": 0}, "", "scan.rows_max"),
        ({"rows_max": SCAN_ROWS_MAX + 1}, "", "scan.rows_max"),
        ({"bytes_max": SCAN_BYTES_MAX + 1}, "", "scan.bytes_max"),
        ({"bytes_max": 0}, "", "scan"),
        ({"start": bytes(KEY_BYTES_MAX + 2)}, "", "scan.start"),
        ({"index_id": 1, "end": bytes(POSITION_BYTES_MAX + 1)}, "", "scan.end"),
        ({"positions_only": True}, "", "scan.positions_only"),
        ({"heads": HEADS}, "", "scan.heads"),
        ({}, "0", "more_shard_ids"),
        ({}, "aa", "more_shard_ids"),
        ({}, string.ascii_letters[:32], "more_shard_ids"),
    ],
)
def test_invalid_field_of_a_scan_is_named(scan, others, field):
    request = Operation(kind=SCAN_SHARDS_EXTENDED, shard_id="0", more_shard_ids=list(others))
    request.more_epochs.extend([1] * len(others))
    request.scan.CopyFrom(ScanRange(**{"rows_max": 1, "bytes_max": 1} | scan))
    assert getattr(parse_scan(request), "field", None) == field
