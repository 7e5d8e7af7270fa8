"""Cursors on RocksDB: each reads one state, and each row about once, whatever the size of the rows."""

from contextlib import closing

import pytest
from flotta_consensus.api import EntryKind, LogEntry, Members
from flotta_proto.flotta.storage_pb2 import ScanRange
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_replica.engine.small_engine import SmallEngine
from flotta_replica.machine import Machine
from flotta_storage.command_registry import new_registry
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.shard_state import read_state

from tests.harness.storage.log_entries import write_payload
from tests.harness.storage.native_reader import read_part

ROWS = 600


def put_rows(machine, numbers, value_bytes):
    for number in numbers:
        payload = write_payload(1, b"%040d" % number, bytes(value_bytes), False, 1, 0, 0, False, "")
        machine.apply_many([LogEntry(machine.applied_index() + 1, 1, EntryKind.NORMAL, payload, None)])


@pytest.fixture
def engine(tmp_path):
    with closing(RocksEngine(tmp_path / "db")) as opened:
        yield opened


@pytest.mark.parametrize("is_small", [False, True])
def test_reader_reads_each_row_once(engine, is_small):
    rows = new_shard_rows("shard-0", "default", 0, 1)
    spaces = SmallEngine(engine) if is_small else engine
    machine = Machine.create(spaces, "s", new_registry(), members=Members((1,)), rows=rows)
    (space,) = engine.spaces()
    for value_bytes in (100, 2_000, *range(4_000, 4_064, 4)):
        put_rows(machine, range(ROWS), value_bytes)
        before = engine.scan_counts().returned
        with closing(engine.freeze(space)) as view:
            part = read_part(view, read_state(machine.view()), ScanRange(rows_max=10_000, count_only=True), 1)
        assert part.count == ROWS
        assert ROWS <= engine.scan_counts().returned - before < 1.1 * ROWS, value_bytes


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("limit", [1, 256, 257, 513])
def test_scan_reads_no_rows_beyond_its_limit(engine, limit, reverse):
    engine.create("s")
    engine.write("s", [(b"%04d" % number, b"") for number in range(2 * ROWS)], ())
    before = engine.scan_counts().returned
    assert len(list(engine.view("s").scan(b"", None, limit=limit, reverse=reverse))) == limit
    assert engine.scan_counts().returned - before <= limit + 2
