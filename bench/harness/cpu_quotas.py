"""Limits the CPU time of processes with cgroups, version 1 or 2. It writes only to cgroups that it has created."""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path


@dataclass
class CpuQuotas:
    parent: Path
    is_v2: bool
    created: list[Path] = field(default_factory=list)

    def limit(self, pid: int, cores: float, period_us: int) -> None:
        """Move all threads of the process into a new cgroup with this quota."""
        group = Path(tempfile.mkdtemp(prefix="flotta-bench-", dir=self.parent))
        self.created.append(group)
        quota_us = round(cores * period_us)
        if self.is_v2:
            (group / "cpu.max").write_text(f"{quota_us} {period_us}")
        else:
            (group / "cpu.cfs_period_us").write_text(str(period_us))
            (group / "cpu.cfs_quota_us").write_text(str(quota_us))
        (group / "cgroup.procs").write_text(str(pid))

    def lift(self) -> None:
        for group in self.created:
            (group / ("cpu.max" if self.is_v2 else "cpu.cfs_quota_us")).write_text("max" if self.is_v2 else "-1")


def find_quotas(mounts: Path = Path("/proc/self/mounts"), own: Path = Path("/proc/self/cgroup")) -> CpuQuotas:
    """Chooses the nearest cgroup, from that of this process upwards, whose children can have a CPU quota."""
    entries = [line.split(":", 2) for line in own.read_text().splitlines()]
    paths = {name: path for _, controllers, path in entries for name in controllers.split(",")}  # "": version 2
    for line in mounts.read_text().splitlines():
        _, mount, kind, options = line.split()[:4]
        is_v2 = kind == "cgroup2"
        if not is_v2 and not (kind == "cgroup" and "cpu" in options.split(",")):
            continue
        below = Path(paths.get("" if is_v2 else "cpu", "").lstrip("/"))
        for parent in (mount / part for part in (below, *below.parents) if ".." not in part.parts):
            if os.access(parent, os.W_OK) and (not is_v2 or "cpu" in _delegated(parent)):
                return CpuQuotas(parent, is_v2)
    raise SystemExit(
        "error: no writable cgroup offers the cpu controller; run as root, and with cgroup v2, check that "
        "/sys/fs/cgroup/cgroup.subtree_control lists cpu"
    )


def _delegated(group: Path) -> list[str]:
    return (group / "cgroup.subtree_control").read_text().split()


@contextlib.contextmanager
def cpu_quotas() -> Iterator[CpuQuotas]:
    """The limited processes must have exited before the block ends: only an empty cgroup can be removed."""
    quotas = find_quotas()
    try:
        yield quotas
    finally:
        for group in quotas.created:
            group.rmdir()
