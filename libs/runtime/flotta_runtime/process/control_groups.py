"""Finds the Linux control groups of this process, in version 1 or 2."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

GROUPS = Path("/sys/fs/cgroup")
OWN_GROUPS = Path("/proc/self/cgroup")


def group_folders(controller: str, groups: Path = GROUPS, own: Path = OWN_GROUPS) -> Iterator[Path]:
    """The folders of the process's group and all groups above it; none outside of Linux."""
    for line in read_or_empty(own).splitlines():
        number, controllers, path = (*line.split(":", 2), "", "")[:3]
        if number != "0" and controller not in controllers.split(","):
            continue
        root = groups if number == "0" else groups / controller
        below = [part for part in path.split("/") if part not in ("", "..")]
        for depth in range(len(below) + 1):
            yield root.joinpath(*below[:depth])


def read_or_empty(path: Path) -> str:
    """The text of a file that not every system has."""
    try:
        return path.read_text()
    except OSError:
        return ""
