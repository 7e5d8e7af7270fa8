"""A real RocksDB with its compactor."""

from __future__ import annotations

import os
from pathlib import Path

from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_replica.engine.rocks_options import RocksTuning
from flotta_storage.disk.auto_compaction import AutoCompactor

KEYS = [b"d%03d" % number for number in range(200)]
VALUE_BYTES = 5_000


class Node:
    """An engine and its compactor, for which it is also the clock."""

    def __init__(self, path: Path) -> None:
        self.path, self.now_ms, self.is_disk_full = path, 0, False
        self.start()

    def start(self, **tuning: int) -> None:
        self.engine = RocksEngine(self.path, tuning=RocksTuning(target_file_bytes=200_000, **tuning))
        self.compactor = AutoCompactor(self.engine, self, lambda: self.is_disk_full)

    def monotonic_ms(self) -> int:
        return self.now_ms

    def fill(self, space: str = "s", *, small: bool = False, deleted: int = 0) -> None:
        self.engine.create(space, small=small)
        self.engine.write(space, [(key, os.urandom(VALUE_BYTES)) for key in KEYS], ())
        self.engine.compact(space)
        self.engine.write(space, (), KEYS[:deleted])

    def files(self) -> set[Path]:
        return set(self.path.glob("*.sst"))

    def stored_rows(self) -> float:
        return self.engine.statistics()["table_bytes"] / VALUE_BYTES

    async def wait_a_minute(self) -> None:
        for _ in range(12):
            self.now_ms += 5_000
            await self.compactor.once()
