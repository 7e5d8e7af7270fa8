"""Large values with and without RocksDB's blob files, for docs/adr/0067.

    python -m bench blob-files DIRECTORY

The counts repeat, because each flush and compaction finishes before the next write.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from unittest.mock import patch

from flotta_replica.engine import rocks_engine
from flotta_replica.engine.properties import int_property
from flotta_replica.engine.rocks_options import RocksTuning, options_of
from rocksdict import Cache, DBCompressionType, Options

from bench.commands import command_parser
from bench.storage.scratch import scratch_directory

VALUE_BYTES = 256 << 10
KEYS = [b"%03d" % number for number in range(128)]
OPERATIONS = 1_200
FLUSH_EVERY = 24
SPACE = "rows"


def blob_options(tuning: RocksTuning, cache: Cache, families: int = 1) -> Options:
    options = options_of(tuning, cache, families)
    options.set_enable_blob_files(True)
    options.set_min_blob_size(64 << 10)
    options.set_blob_compression_type(DBCompressionType.lz4())
    options.set_enable_blob_gc(True)
    return options


def counts() -> list[float]:
    fields = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
    return [int(fields["rchar"]) / 1024, int(fields["wchar"]) / 1024, time.process_time() * 1e6]


@contextmanager
def counted(name: str) -> Iterator[None]:
    before = counts()
    yield
    read, written, cpu = ((end - start) / OPERATIONS for start, end in zip(before, counts(), strict=True))
    print(f"  {name}: {read:.0f} KiB read, {written:.0f} KiB written, {cpu:.0f} us of CPU")


def measure(engine: rocks_engine.RocksEngine, folder: Path) -> None:
    rng = random.Random(1)
    value = rng.randbytes(VALUE_BYTES)
    engine.create(SPACE)
    view, family = engine.view(SPACE), engine.writes(SPACE).family
    busy = ("rocksdb.compaction-pending", "rocksdb.num-running-compactions")
    with counted("put"):
        for number, key in enumerate(rng.choices(KEYS, k=OPERATIONS), 1):
            view.multi_get([key])  # a put needs the header of the row that it replaces
            engine.write(SPACE, [(key, value)], ())
            if number % FLUSH_EVERY == 0:
                engine.flush(SPACE)
                while any(int_property(family.live(), name) for name in busy):
                    time.sleep(0.01)
    with counted("get of 32 hot keys"):
        for key in rng.choices(KEYS[:32], k=OPERATIONS):
            view.multi_get([key])
    engine.write(SPACE, [], KEYS[32:])
    engine.compact(SPACE)
    used, reported = sum(file.stat().st_size for file in folder.iterdir()), engine.bytes_of_spaces()[SPACE]
    print(f"  8 MiB of rows after deletes and a compaction: {used >> 20} MiB on disk, {reported >> 20} MiB reported")


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("directory", type=Path, help="a directory on the disk to measure")
    directory = parser.parse_args(words).directory
    for name, options in (("table files", options_of), ("blob files", blob_options)):
        print(name)
        with (
            scratch_directory(directory) as folder,
            patch.object(rocks_engine, "options_of", options),
            closing(rocks_engine.RocksEngine(folder)) as engine,
        ):
            measure(engine, folder)
