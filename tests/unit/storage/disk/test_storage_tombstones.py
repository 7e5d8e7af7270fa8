"""The cost of finding the next or due row after many deletes, measured by the tombstones that RocksDB skips.

A tombstone stays for every deleted row until a compaction drops it. Costs that grow with all that was ever removed show
here as a number, without a clock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from flotta_consensus.api import EntryKind, LogEntry, Members
from flotta_proto.flotta.storage_pb2 import ScanRange
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_replica.machine import Machine
from flotta_storage.command_registry import new_registry
from flotta_storage.core import dedup
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.shard_state import read_state
from flotta_storage.deletion.expire_command import expire_payload
from flotta_storage.merge import merge_source
from flotta_storage.reads.row_reads import next_expiries_ms

from tests.harness.storage.log_entries import write_payload
from tests.harness.storage.native_reader import ranges_in, read_part

pytestmark = pytest.mark.slow

ROWS = 20_000
TURN = 100
MARKS_PER_ROW = 4  # a removed row leaves a tombstone, above what it was; seen: 2
MARKS_PER_LOOK = 5_000  # as many as RocksDB passes within the time that counts as short; seen: 0 to 1,200


class Shard:
    """One replica on a real engine, with a log and a clock of its own."""

    def __init__(self, engine: RocksEngine) -> None:
        self.engine = engine
        self.registry = new_registry()
        rows = new_shard_rows("shard-0", "default", 0, 1)
        self.machine = Machine.create(engine, "s", self.registry, members=Members((1,)), rows=rows)
        self.now_ms = 1_000_000_000_000

    def apply(self, *payloads: bytes) -> Any:
        first = self.machine.applied_index() + 1
        return self.machine.apply_many(
            [LogEntry(first + at, 1, EntryKind.NORMAL, payload, None) for at, payload in enumerate(payloads)]
        )

    def write(self, keys: Iterator[int] | range, *, ttl_ms: int = 0, ids: bool = False, delete: bool = False) -> None:
        """A turn of writes, a millisecond later than the last."""
        self.now_ms += 1
        self.apply(
            *(
                write_payload(
                    self.now_ms,
                    b"job-%08d" % key,
                    b"",
                    delete,
                    1,
                    ttl_ms,
                    0,
                    False,
                    f"flotta:{self.now_ms}:{key}" if ids else "",
                )
                for key in keys
            )
        )

    def sweep(self) -> int:
        """Remove all that is due; how many rows that were."""
        swept = 0
        while True:
            (result,) = self.apply(expire_payload(self.now_ms, 1_000))
            swept += result.swept
            if not result.more:
                return swept

    def scan(self, **what: Any) -> int:
        """How many rows a client's scan finds."""
        scan = ScanRange(rows_max=ROWS, bytes_max=1 << 20, **what)
        _, high = ranges_in(scan).outer_bounds()
        view = self.machine.freeze_below(high)
        part = read_part(view, read_state(self.machine.view()), scan, self.machine.group_time_ms())
        view.close()
        return part.count

    def passed(self, work: Callable[[], Any]) -> int:
        before = self.engine.scan_counts().passed
        work()
        return self.engine.scan_counts().passed - before


@pytest.fixture
def shard(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shard]:
    # How often a slow step is repeated depends on the speed of the CPU. test_block_scans.py checks that, with a clock.
    monkeypatch.setattr("flotta_replica.engine.block_scans.CERTAIN_NS", 0)
    engine = RocksEngine(tmp_path / "db")
    yield Shard(engine)
    engine.close()


def turns() -> Iterator[range]:
    return (range(first, first + TURN) for first in range(0, ROWS, TURN))


def test_request_id_sweep_cost_is_proportional_to_removed_rows(shard: Shard) -> None:
    for keys in turns():
        shard.write(keys, ids=True)
    shard.now_ms += dedup.WINDOW_MS
    # Some go two at a time with the writes that come, the rest by the leader's order.
    writes = 50
    passed = shard.passed(lambda: [shard.write(range(TURN), ids=True) for _ in range(writes)])
    assert passed < writes * MARKS_PER_LOOK
    swept: list[int] = []
    assert shard.passed(lambda: swept.append(shard.sweep())) < ROWS * MARKS_PER_ROW
    assert swept == [ROWS - 2 * writes * TURN]
    for look in (lambda: next_expiries_ms(shard.machine.view()), lambda: shard.write(range(10), ids=True), shard.sweep):
        look()
        assert shard.passed(look) < MARKS_PER_LOOK


def test_expiry_cost_is_proportional_to_removed_rows(shard: Shard) -> None:
    for keys in turns():
        shard.write(keys, ttl_ms=1_000)
    shard.now_ms += 2_000
    assert shard.passed(shard.sweep) < ROWS * MARKS_PER_ROW
    for look in (lambda: next_expiries_ms(shard.machine.view()), shard.sweep):
        look()
        assert shard.passed(look) < MARKS_PER_LOOK


def test_cancelled_merge_cleanup_cost_is_proportional_to_removed_rows(shard: Shard) -> None:
    shard.apply(merge_source.start_history_payload(shard.now_ms))
    for keys in turns():
        shard.write(keys)

    def end_history() -> None:
        while not shard.apply(merge_source.end_history_payload(shard.now_ms))[0]:
            pass

    assert shard.passed(end_history) < ROWS * MARKS_PER_ROW


@pytest.mark.parametrize("reverse", [False, True])
def test_queue_scans_stay_fast_after_many_jobs(shard: Shard, reverse: bool) -> None:
    neighbours = [b"a", b"z"]
    shard.apply(*(write_payload(1, key, b"", False, 1, 0, 0, False, "") for key in neighbours))
    for keys in turns():
        shard.write(keys)
        assert shard.scan(start=b"job-", end=b"job.", reverse=reverse) == TURN
        shard.write(keys, delete=True)
    for action, found in (
        ({"start": b"job-", "end": b"job."}, 0),
        ({"start": b"a", "end": b"b"}, 1),
        ({"start": b"z"}, 1),
        ({"count_only": True}, 2),
    ):
        assert shard.scan(**action, reverse=reverse) == found
        assert shard.passed(lambda: shard.scan(**action, reverse=reverse)) < MARKS_PER_LOOK, action  # noqa: B023


@pytest.mark.parametrize("reverse", [False, True])
def test_streams_find_and_skip_gaps(shard: Shard, reverse: bool) -> None:
    shard.write(range(ROWS))
    shard.write(range(1, ROWS - 1), delete=True)

    def read() -> None:
        assert len(list(shard.machine.view().stream(b"d", b"e", reverse=reverse))) == 2

    read()
    assert shard.passed(read) < MARKS_PER_LOOK
