"""The cost of RocksDB's own log under Flotta's engine, for docs/adr/0020.

python -m bench rocksdb-wal DIRECTORY
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from flotta_replica.engine.rocks_engine import RocksEngine

from bench import ROOT
from bench.commands import command_parser
from bench.storage.scratch import scratch_directory

SPACES = 8
PUTS = 40_000
VALUE = os.urandom(128)


def open_engine(path: str, logged: bool) -> RocksEngine:
    engine = RocksEngine(path)
    engine._families._unlogged.disable_wal = not logged  # type: ignore[assignment,method-assign]
    return engine


def fill(engine: RocksEngine, puts: int, batch: int) -> None:
    for space in range(SPACES):
        engine.create(f"s{space}")
    for at in range(0, puts, batch):
        rows = [(b"k%012d" % ((at + row) * 7919 % 1_000_003), VALUE) for row in range(batch)]
        engine.write(f"s{at // batch % SPACES}", rows, ())


def bytes_written() -> int:
    lines = Path("/proc/self/io").read_text().splitlines()
    return int(next(line for line in lines if line.startswith("wchar")).split()[1])


def write_cost(path: str, logged: bool, batch: int) -> tuple[float, float]:
    """Microseconds per put, and megabytes written."""
    shutil.rmtree(path, ignore_errors=True)
    engine = open_engine(path, logged)
    before, started = bytes_written(), time.perf_counter()
    fill(engine, PUTS, batch)
    elapsed = time.perf_counter() - started
    for space in range(SPACES):
        engine.flush(f"s{space}")
    written = bytes_written() - before
    engine.close()
    return elapsed / PUTS * 1e6, written / 1e6


def open_after_kill_ms(path: str, logged: bool) -> float:
    """The time to open the directory of a process that was killed after 160,000 rows (24 MB) without a flush."""
    shutil.rmtree(path, ignore_errors=True)
    child = subprocess.run([sys.executable, "-m", __name__, path, "on" if logged else "off"], cwd=ROOT, check=False)
    if child.returncode != -signal.SIGKILL:
        raise SystemExit(f"error: the process that fills the database exited with {child.returncode}")
    started = time.perf_counter()
    engine = RocksEngine(path)
    elapsed = time.perf_counter() - started
    engine.close()
    return elapsed * 1e3


def fill_and_die(path: str, logged: bool) -> None:
    engine = open_engine(path, logged)  # kept open, since RocksDB flushes when it is closed
    fill(engine, 160_000, 64)
    os.kill(os.getpid(), signal.SIGKILL)


def measure(path: str) -> None:
    for batch in (1, 8, 64, 512):
        runs = [(logged, write_cost(path, logged, batch)) for _ in range(3) for logged in (True, False)]
        for logged in (True, False):
            cost, written = min(run for was, run in runs if was is logged)
            print(f"batch {batch:4} log {'on ' if logged else 'off'} {cost:5.2f} us/put {written:5.1f} MB written")
    for logged in (True, False):
        print(f"log {'on ' if logged else 'off'} open after kill {open_after_kill_ms(path, logged):6.1f} ms")


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("directory", type=Path, help="a directory on the disk to measure")
    with scratch_directory(parser.parse_args(words).directory) as folder:
        measure(str(folder / "db"))


if __name__ == "__main__":  # the process that `open_after_kill_ms` starts
    fill_and_die(sys.argv[1], sys.argv[2] == "on")
