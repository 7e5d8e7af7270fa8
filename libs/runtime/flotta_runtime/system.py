"""System calls that differ between Linux and macOS. The command line also imports this module on Windows.

The portable branches also work on Linux, where tests select them by setting `IS_LINUX` to False.
"""

from __future__ import annotations

import math
import mmap
import os
import socket
import sys
from contextlib import AsyncExitStack, suppress
from errno import EINVAL, ENOTSUP, ENOTTY
from pathlib import Path
from typing import BinaryIO, Final

IS_LINUX = sys.platform == "linux"
_MADV_WIPEONFORK: Final = 18  # `mmap` has no name for it
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_CHUNK_BYTES: Final = 1 << 20


def sync_file(descriptor: int) -> None:
    """Make a file durable. On macOS, fsync leaves the data in the drive's cache."""
    if os.name == "nt":
        os.fsync(descriptor)
        return
    import fcntl  # Windows lacks it

    if full_sync := getattr(fcntl, "F_FULLFSYNC", None):
        try:
            fcntl.fcntl(descriptor, full_sync)
            return
        except OSError as error:
            if error.errno not in (EINVAL, ENOTSUP, ENOTTY):  # network file systems offer only fsync
                raise
    os.fsync(descriptor)


def sync_directory(path: Path | str) -> None:
    """Make the names in a directory durable."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def flush_drive_cache(directory: Path | str) -> None:
    """Make durable what a library has synced with plain fsync on the drive of `directory`."""
    if not IS_LINUX:
        sync_directory(directory)


def allocate(file: BinaryIO, size_bytes: int) -> None:
    """Grow a file to at least this size, using real disk space."""
    if sys.platform == "linux":  # mypy understands only this form
        if IS_LINUX:
            os.posix_fallocate(file.fileno(), 0, size_bytes)
            return
    for offset in range(file.seek(0, os.SEEK_END), size_bytes, _CHUNK_BYTES):
        file.write(bytes(min(_CHUNK_BYTES, size_bytes - offset)))


def open_files_max() -> int:
    """The highest useful descriptor limit. Some libraries loop over all possible descriptors, and macOS may refuse a
    limit above its OPEN_MAX even if the hard limit is infinite."""
    return 1 << 20 if IS_LINUX else 10_240


def reserve_port(host: str, stack: AsyncExitStack) -> int:
    """A free port. Linux assigns it to no other socket until `stack` closes, but lets a server with SO_REUSEADDR bind
    it. macOS would refuse that bind, so there the port is released at once."""
    reserved = stack.enter_context(socket.socket())
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind((host, 0))
    port: int = reserved.getsockname()[1]
    if not IS_LINUX:
        reserved.close()
    return port


def kernel_id() -> str:
    """Identifies the running kernel, which containers share with their host."""
    return _BOOT_ID.read_text() if IS_LINUX and os.access(_BOOT_ID, os.R_OK) else socket.gethostname()


def resident_bytes() -> float:
    """This process's resident memory, or NaN without /proc."""
    if IS_LINUX:
        with suppress(OSError):
            return int(Path("/proc/self/statm").read_bytes().split()[1]) * mmap.PAGESIZE
    return math.nan


def lower_thread_priority(name: str, extra_nice: int) -> None:
    """Raise the nice value of the threads with this name above the process's. Only Linux has one for each thread."""
    nice = min(os.getpriority(os.PRIO_PROCESS, 0) + extra_nice, 19)
    if IS_LINUX:
        for thread in Path("/proc/self/task").glob("*"):
            with suppress(OSError):  # the thread has just exited, or the change is not allowed
                thread_id = int(thread.name)
                if (thread / "comm").read_text().strip() == name and os.getpriority(os.PRIO_PROCESS, thread_id) < nice:
                    os.setpriority(os.PRIO_PROCESS, thread_id, nice)


def page_cleared_on_fork() -> mmap.mmap:
    """A page of memory that Linux 4.14 and later zeroes in a forked child. Elsewhere it keeps its content."""
    page = mmap.mmap(-1, mmap.PAGESIZE, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    if IS_LINUX:
        with suppress(OSError):
            page.madvise(_MADV_WIPEONFORK)
    return page
