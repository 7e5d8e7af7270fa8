"""The memory that a process may use: that of the machine, or of its container if that has less."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

GROUPS = Path("/sys/fs/cgroup")
OWN_GROUPS = Path("/proc/self/cgroup")


def available_bytes(groups: Path = GROUPS, own: Path = OWN_GROUPS, *, unthrottled: bool = False) -> int:
    """`own` names the control groups of this process, whose limits are in files below `groups`. `unthrottled`: count
    `memory.high` too (systemd's `MemoryHigh=`), above which the kernel slows the process down instead of killing it."""
    machine = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    files = ("memory.max", "memory.high") if unthrottled else ("memory.max",)
    return min([machine, *(limit for file in files for limit in _limits(groups, own, file))])


def _limits(groups: Path, own: Path, v2_file: str) -> Iterator[int]:
    """The limits of the process's group and all groups above it; none outside of Linux."""
    for line in _text(own).splitlines():
        number, controllers, path = (*line.split(":", 2), "", "")[:3]
        if number != "0" and "memory" not in controllers.split(","):
            continue
        folder, name = (groups, v2_file) if number == "0" else (groups / "memory", "memory.limit_in_bytes")
        below = [part for part in path.split("/") if part not in ("", "..")]
        for depth in range(len(below) + 1):
            text = _text(folder.joinpath(*below[:depth], name)).strip()
            if text.isdigit():
                yield int(text)


def _text(path: Path) -> str:
    try:
        return path.read_text()
    except OSError:
        return ""
