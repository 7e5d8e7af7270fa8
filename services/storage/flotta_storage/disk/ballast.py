"""A ballast file holds the disk space that a node needs to start again after its disk has filled up completely.

It is created only once free space gets low, so it costs nothing on a large, empty disk. Once it is in place, a running
node never deletes it, because whatever is filling the disk would take that space too.
"""

from __future__ import annotations

import asyncio
import errno
import os
from pathlib import Path
from typing import Final

from flotta_runtime import path_checks, system
from flotta_runtime.errors import StartupError
from flotta_runtime.logging import get_logger
from flotta_runtime.process.disk_account import DiskAccount
from flotta_runtime.process.disk_space import DiskSpace, segment_bytes
from flotta_runtime.process.disk_watch import DiskWatch, disk_space_of
from flotta_runtime.threads import to_thread

BALLAST_FILE: Final = "flotta.ballast"
SEGMENTS: Final = 4  # its size, in files of the Raft log
LOW_RESERVES: Final = 4  # it is created when less than this many times the reserve is free
RETRY_S: Final = 60


def release_if_full(data_dir: Path) -> None:
    """Call it before anything is written to the directory; even its lock needs space."""
    path = data_dir / BALLAST_FILE
    try:
        if os.path.isfile(path) and disk_space_of(data_dir, 0).free_bytes < path.stat().st_size:
            path.unlink()
            get_logger("storage").warning("the disk is full: the ballast file was deleted", path=str(path))
    except OSError as error:
        raise StartupError(f"the disk is full, and {path} cannot be deleted: {error.strerror}") from error


async def create_when_needed(disk: DiskWatch, account: DiskAccount) -> None:
    while True:
        if _is_low(disk.room):
            await disk.refresh()  # another node on this disk may just have created its file
        space = disk.room
        size_bytes = min(SEGMENTS * segment_bytes(space.total_bytes), space.reserve_bytes // 2)
        if _is_low(space) and size_bytes <= account.unreserved_bytes():
            try:
                await _create(disk.folder / BALLAST_FILE, size_bytes, account)
                return
            except OSError as error:
                get_logger("storage").warning("the ballast file cannot be created", reason=str(error))
                await asyncio.sleep(RETRY_S)
        await disk.next_check()


def _is_low(space: DiskSpace) -> bool:
    return space.free_bytes < LOW_RESERVES * space.reserve_bytes


async def _create(path: Path, size_bytes: int, account: DiskAccount) -> None:
    """Nodes that share a disk see it get low at the same moment, and their files together may not fit."""
    existed = await to_thread(path_checks.exists, path)
    try:
        await to_thread(_allocate, path, size_bytes)
        if not existed and await account.measure() < 0:
            raise OSError(errno.ENOSPC, "it no longer fits above the reserve")
    except OSError:
        if not existed:
            await to_thread(lambda: path.unlink(missing_ok=True))
        raise


def _allocate(path: Path, size_bytes: int) -> None:
    path.touch()
    with path.open("r+b") as file:
        system.allocate(file, size_bytes)
