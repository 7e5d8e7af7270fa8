"""Plants faults in the direct reads of each storage node that has this folder on its PYTHONPATH.

Files in the folder FAULTY_LANES control them:
- While `stale` exists, new lanes claim entries that they lack.
- A get of the key `hang` reads the FIFO `CURRENT`. One of `hang-with-gil` has RocksDB read it, which holds the GIL.
"""

import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest import mock


class HangingRows:
    def __init__(self, rows: Any, folder: Path) -> None:
        self._rows = rows
        self._folder = folder

    def __getattr__(self, name: str) -> Any:
        return getattr(self._rows, name)

    def multi_get(self, keys: Sequence[bytes]) -> Any:
        from rocksdict import Rdict

        if b"dhang" in keys:
            (self._folder / "CURRENT").read_bytes()
        if b"dhang-with-gil" in keys:
            with suppress(Exception):  # the FIFO is no database
                Rdict.list_cf(str(self._folder))
        return self._rows.multi_get(keys)


def plant(folder: Path) -> None:
    from flotta_storage.replicas.read_lane import ReadLane

    def faulty_lane(*arguments: Any) -> Any:
        lane: Any = ReadLane(*arguments)
        lane.rows = HangingRows(lane.rows, folder)
        if (folder / "stale").exists():
            lane.applied += 1_000
        return lane

    mock.patch("flotta_storage.serving.fast_path_reads.ReadLane", faulty_lane).start()


if "flotta_storage" in sys.orig_argv:
    plant(Path(os.environ["FAULTY_LANES"]))
