"""The time of a read after many deletions: a million deleted rows versus a thousand, for every read that passes through
deleted rows in key order.

It uses one replica in this process, on a real engine. RocksDB leaves a tombstone for each deleted row until a
compaction drops it, and reports how many tombstones a read has skipped.
"""

from __future__ import annotations

import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any

from flotta_consensus.api import EntryKind, LogEntry, Members
from flotta_proto.flotta.storage_pb2 import ScanRange
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_replica.machine import Machine
from flotta_storage.command_registry import new_registry
from flotta_storage.core import dedup
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.shard_state import read_state
from flotta_storage.core.writes import write_payload
from flotta_storage.deletion.expire_command import expire_payload
from flotta_storage.merge import merge_source
from flotta_storage.reads.row_reads import next_expiries_ms
from flotta_storage.scans.scan_cursor import Cursor, end_of

from bench.reporting.records import Result, Table, once

FEW, MANY = 1_000, 1_000_000
TURN = 100  # writes that are applied together
LOOKS = 50
NEIGHBOURS = 100  # rows before the deleted ones, and after them

Look = Callable[[], Any]


class Replica:
    """A replica of one shard, with its own log and clock."""

    def __init__(self, engine: RocksEngine, name: str) -> None:
        self.engine, self.name = engine, name
        self.registry = new_registry()
        rows = new_shard_rows(name, "default", 0, 1)
        self.machine = Machine.create(engine, name, self.registry, members=Members((1,)), rows=rows)
        self.now_ms = int(time.time() * 1_000)
        self.write([b"a%04d" % number for number in range(NEIGHBOURS)])
        self.write([b"z%04d" % number for number in range(NEIGHBOURS)])

    def apply(self, payloads: list[bytes]) -> Any:
        first = self.machine.applied_index() + 1
        return self.machine.apply_many(
            [LogEntry(first + at, 1, EntryKind.NORMAL, payload, None) for at, payload in enumerate(payloads)]
        )

    def write(self, keys: list[bytes], *, delete: bool = False, ttl_ms: int = 0, ids: bool = False) -> None:
        self.now_ms += 1
        stamp = f"flotta:{self.now_ms}:"
        self.apply(
            [
                write_payload(self.now_ms, key, b"", delete, 1, ttl_ms, 0, False, f"{stamp}{at:024x}" if ids else "")
                for at, key in enumerate(keys)
            ]
        )

    def sweep(self) -> None:
        while self.apply([expire_payload(self.now_ms)])[0].more:
            pass

    def scan(self, **what: Any) -> int:
        """A client's scan, as the storage node does it."""
        scan = ScanRange(rows_max=4 * NEIGHBOURS, bytes_max=1 << 20, **what)
        view, state = self.machine.freeze_below(end_of(scan)), read_state(self.machine.view())
        if state is None:
            raise RuntimeError("the replica is empty")
        cursor = Cursor(view, state, scan, self.machine.group_time_ms())
        while not cursor.ended:
            cursor.step()
        view.close()
        return cursor.part.count


def turns(rows: int) -> Iterator[list[bytes]]:
    return ([b"job-%010d" % key for key in range(first, first + TURN)] for first in range(0, rows, TURN))


def queue(replica: Replica, rows: int) -> dict[str, Look]:
    for keys in turns(rows):
        replica.write(keys)
        replica.write(keys, delete=True)
    return {
        "the first job of an empty queue": lambda: replica.scan(start=b"job-", end=b"job."),
        "the last job of an empty queue": lambda: replica.scan(start=b"job-", end=b"job.", reverse=True),
        f"a scan of {NEIGHBOURS} keys before the queue": lambda: replica.scan(start=b"a", end=b"b"),
        f"a reverse scan of {NEIGHBOURS} keys after the queue": lambda: replica.scan(start=b"z", reverse=True),
        f"a count of all {2 * NEIGHBOURS} keys": lambda: replica.scan(count_only=True),
    }


def request_ids(replica: Replica, rows: int) -> dict[str, Look]:
    for keys in turns(rows):
        replica.write(keys, ids=True)
    replica.now_ms += dedup.WINDOW_MS
    replica.sweep()
    return {
        "request ids: find the next one to expire": lambda: next_expiries_ms(replica.machine.view()),
        "request ids: ten writes that also remove expired ones": lambda: replica.write(
            [b"a%04d" % at for at in range(10)], ids=True
        ),
    }


def expiries(replica: Replica, rows: int) -> dict[str, Look]:
    for keys in turns(rows):
        replica.write(keys, ttl_ms=1_000)
    replica.now_ms += 2_000
    replica.sweep()
    return {
        "TTLs: find the next row to expire": lambda: next_expiries_ms(replica.machine.view()),
        "TTLs: remove expired rows": lambda: replica.apply([expire_payload(replica.now_ms)]),
    }


def history(replica: Replica, rows: int) -> dict[str, Look]:
    replica.apply([merge_source.start_history_payload(replica.now_ms)])
    for keys in turns(rows):
        replica.write([b"a%04d" % at for at in range(len(keys))])
    while not replica.apply([merge_source.end_history_payload(replica.now_ms)])[0]:
        pass
    return {
        "cancelled merge: look for rows of its history": lambda: replica.apply([merge_source.end_history_payload(0)])
    }


@dataclass(frozen=True)
class Cost:
    """The first read after a restart in ms, and the later ones in µs, with the marks that each passes."""

    first_ms: float
    us: float
    marks: float


def cost(replica: Replica, look: Look) -> Cost:
    began = time.perf_counter()
    look()
    first_ms = (time.perf_counter() - began) * 1e3
    before, times = replica.engine.scan_counts().passed, []
    for _ in range(LOOKS):
        began = time.perf_counter()
        look()
        times.append(time.perf_counter() - began)
    return Cost(first_ms, median(times) * 1e6, (replica.engine.scan_counts().passed - before) / LOOKS)


def _row(few: Cost, after: Cost) -> list[tuple[float, int]]:
    """The measurements, and how many digits of each to print."""
    return [(few.us, 0), (after.us, 0), (after.us / few.us, 2), (after.marks, 0), (after.first_ms, 1)]


def run(given: Namespace, folder: Path) -> Result:
    many = 10 * FEW if given.smoke else MANY
    engine = RocksEngine(folder / "looks")
    found: dict[str, list[Cost]] = {}
    for rows in (FEW, many):
        for place in (queue, request_ids, expiries, history):
            replica = Replica(engine, f"{place.__name__}-{rows}")
            scan_counts = place(replica, rows)
            # As after a restart: the replica forgets the gaps that it has learnt during the deletions.
            replica.machine = Machine.open(engine, replica.name, replica.registry)
            for name, look in scan_counts.items():
                found.setdefault(name, []).append(cost(replica, look))
    engine.close()
    table = [
        [name, *(f"{value:.{digits}f}" for value, digits in _row(few, after))] for name, (few, after) in found.items()
    ]
    header = [
        "read",
        f"µs after {FEW:,}",
        f"µs after {many:,}",
        "ratio",
        "tombstones skipped",
        "first read after a restart, ms",
    ]
    few, after = found["the first job of an empty queue"]
    return Result(
        "deletions",
        [Table("Time of a read after many deletions", header, table)],
        {"an empty queue after a million jobs ÷ after a thousand": once(after.us / few.us)},
    )
