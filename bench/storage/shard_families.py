"""The cost of one more shard on a node with many shards, with a column family for each replica or, with --small, in
shared ones. RocksDB rewrites the options of all column families whenever one is created or dropped.

    python -m bench shard-families [--small] DIRECTORY [COUNT…]

"others wait" is the longest time that another Python thread was blocked, as the node's event loop would be.
At the end half of 240 shards with 1 MiB each are dropped.
"""

from __future__ import annotations

import os
import shutil
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import median

from flotta_replica.engine.rocks_engine import RocksEngine

from bench.commands import command_parser
from bench.harness.machine import sample
from bench.storage.scratch import scratch_directory

COUNTS = (8, 64, 128, 256, 512, 1_024)
TIMES = 5
TICK_S = 0.001
DROPPED = 120


class Pauses(threading.Thread):
    """A thread that wants to run every millisecond, and records the longest time that it could not."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.longest_s = 0.0
        self.over = threading.Event()

    def run(self) -> None:
        last = time.perf_counter()
        while not self.over.wait(TICK_S):
            now = time.perf_counter()
            self.longest_s = max(self.longest_s, now - last)
            last = now


def make(engine: RocksEngine, name: str, small: bool) -> float:
    """Seconds to create a space for a new replica. Writing and flushing its first row is not included."""
    began = time.perf_counter()
    engine.create(name, small=small)
    took = time.perf_counter() - began
    engine.write(name, [(b"k", b"v" * 100)], ())
    engine.flush(name)
    return took


def look(engine: RocksEngine, small: bool) -> tuple[float, float, float]:
    """Milliseconds to create one more space and to drop it, and the longest time that other threads were blocked."""
    pauses = Pauses()
    pauses.start()
    made, dropped = [], []
    for _ in range(TIMES):
        made.append(make(engine, "one-more", small))
        began = time.perf_counter()
        engine.drop("one-more")
        dropped.append(time.perf_counter() - began)
    pauses.over.set()
    pauses.join()
    return median(made) * 1_000, median(dropped) * 1_000, pauses.longest_s * 1_000


def drop_half(folder: Path, small: bool) -> None:
    engine = RocksEngine(folder / "half")
    names = [f"shard-{number}" for number in range(DROPPED * 2)]
    engine.create_many(names, small=small)
    for name in names:
        engine.write(name, [(b"%04d" % number, os.urandom(1_000)) for number in range(1_049)], ())
    for name in names:
        engine.flush(name)
    full = engine.statistics()["table_bytes"]
    for name in names[::2]:
        engine.drop(name)
    began = time.perf_counter()
    engine.reclaim()
    took_s = time.perf_counter() - began
    left = engine.statistics()["table_bytes"]
    print(f"\n{DROPPED} of {len(names)} dropped: {full >> 20} MiB became {left >> 20} MiB in {took_s:.1f} s")
    engine.close()


def measure(folder: Path, counts: Sequence[int], small: bool) -> None:
    engine = RocksEngine(folder / "db")
    print("| shards | create ms | drop ms | others wait ms | open again s | MiB |\n|---|---|---|---|---|---|")
    have = 0
    try:
        for count in counts:
            for number in range(have, count):
                make(engine, f"shard-{number}", small)
            have = count
            create_ms, drop_ms, wait_ms = look(engine, small)
            memory = sample(os.getpid()).rss_bytes >> 20
            engine.close()
            began = time.perf_counter()
            engine = RocksEngine(folder / "db")
            open_s = time.perf_counter() - began
            print(
                f"| {count} | {create_ms:.1f} | {drop_ms:.1f} | {wait_ms:.0f} | {open_s:.2f} | {memory} |", flush=True
            )
    finally:
        engine.close()
        shutil.rmtree(folder / "db")
    drop_half(folder, small)


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("directory", type=Path, help="a directory on the disk to measure")
    parser.add_argument(
        "counts", metavar="count", type=int, nargs="*", default=COUNTS, help="numbers of shards, ascending"
    )
    parser.add_argument("--small", action="store_true", help="replicas share column families")
    given = parser.parse_intermixed_args(words)
    with scratch_directory(given.directory) as folder:
        measure(folder, given.counts, given.small)
