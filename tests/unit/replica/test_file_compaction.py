"""RocksDB's compactions leave the cores to a program that has a database inside."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from flotta_embedded import AsyncDatabase
from flotta_replica.engine.rocks_options import COMPACTION_THREAD, EXTRA_NICE


def merging() -> list[int]:
    """The nice values of the threads that merge."""
    values = []
    for thread in Path("/proc/self/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # a thread of an earlier test has just exited
            if (thread / "comm").read_text().strip() == COMPACTION_THREAD:
                values.append(os.getpriority(os.PRIO_PROCESS, int(thread.name)))
    return values


async def test_compactions_keep_a_lower_priority_across_reopens(tmp_path: Path) -> None:
    nice = os.getpriority(os.PRIO_PROCESS, 0)
    for name in ("one", "two"):
        async with AsyncDatabase(tmp_path / name):
            found = merging()
            assert found and set(found) == {min(nice + EXTRA_NICE, 19)}
    assert os.getpriority(os.PRIO_PROCESS, 0) == nice
