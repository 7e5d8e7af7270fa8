"""Measures what this process uses of its limits. Except for connections, that needs Linux."""

from __future__ import annotations

import errno
import os
import re
import resource
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from flotta_runtime.process.control_groups import group_folders, read_or_empty
from flotta_runtime.process.limit_findings import CpuQuota, PortUsage, ResourceSample, Usage
from flotta_runtime.process.memory import available_bytes, machine_bytes

_OWN: Final = Path("/proc/self")
_KIB: Final = 1024
_FULL_STALLS: Final = re.compile(r"^full .* total=(\d+)", re.MULTILINE)

open_ports: dict[int, Callable[[], PortUsage]] = {}
"""The native gRPC ports of this process, by number. They are measured in another thread."""


def sample_resources() -> ResourceSample:
    # The file is about the main thread, which runs the event loop.
    running_ns, waiting_ns, *_ = (*read_or_empty(_OWN / "schedstat").split(), "0", "0")
    return ResourceSample(
        time.monotonic(),
        {port: measure() for port, measure in open_ports.copy().items()},
        _open_files(),
        _memory(),
        cpu_quotas(group_folders("cpu")),
        int(running_ns) / 1e9,
        int(waiting_ns) / 1e9,
        thread_limits(group_folders("pids")),
        memory_stalled_s(
            [Path("/proc/pressure/memory"), *(folder / "memory.pressure" for folder in group_folders("memory"))]
        ),
    )


def oom_kills() -> int:
    """On the whole machine since its boot. A control group would forget its own when its service restarts."""
    return _counters(Path("/proc/vmstat")).get("oom_kill", 0)


def machine_memory(meminfo: Path = Path("/proc/meminfo")) -> Usage | None:
    """Memory that the kernel can reclaim does not count as used."""
    sizes_kib = _counters(meminfo)
    if "MemAvailable" not in sizes_kib:
        return None
    total_bytes = sizes_kib["MemTotal"] * _KIB
    return Usage(total_bytes - sizes_kib["MemAvailable"] * _KIB, total_bytes)


def cpu_quotas(folders: Iterable[Path]) -> dict[str, CpuQuota]:
    quotas = {}
    for folder in folders:
        words = read_or_empty(folder / "cpu.max").split()
        if not words:  # version 1
            words = [read_or_empty(folder / name).strip() for name in ("cpu.cfs_quota_us", "cpu.cfs_period_us")]
        if all(word.isdigit() for word in words):  # without a quota, the first is `max` or -1
            quota_us, period_us = map(int, words)
            periods = _counters(folder / "cpu.stat").get("nr_throttled", 0)
            quotas[str(folder)] = CpuQuota(quota_us / period_us, periods * period_us / 1e6)
    return quotas


def thread_limits(folders: Iterable[Path]) -> list[Usage]:
    limits = []
    for folder in folders:
        words = [read_or_empty(folder / name).strip() for name in ("pids.current", "pids.max")]
        if all(word.isdigit() for word in words):  # without a limit, the second is `max`
            limits.append(Usage(*map(int, words)))
    return limits


def memory_stalled_s(files: Iterable[Path]) -> float:
    """For how long all tasks have waited for memory, by the last of these pressure files that exists."""
    totals_us = [total for file in files for total in _FULL_STALLS.findall(read_or_empty(file))]
    return int(totals_us[-1]) / 1e6 if totals_us else 0.0


def _open_files() -> Usage | None:
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if limit == resource.RLIM_INFINITY:
        return None
    slots = _counters(_OWN / "status").get("FDSize", limit)  # reading it needs a descriptor too
    if not Usage(slots, limit).is_near_limit:
        return Usage(slots, limit)  # an upper bound: counting thousands of files would compete with the event loop
    try:
        return Usage(len(os.listdir(_OWN / "fd")), limit)
    except OSError as error:
        return Usage(limit, limit) if error.errno == errno.EMFILE else None


def _memory() -> dict[str, Usage]:
    sizes_kib = _counters(_OWN / "status")
    memory = {}
    if (limit := available_bytes(unthrottled=True)) < machine_bytes():  # the page cache can be reclaimed
        memory["its container or unit"] = Usage(sizes_kib.get("RssAnon", 0) * _KIB, limit)
    for name, number, counter in (
        ("RLIMIT_DATA", resource.RLIMIT_DATA, "VmData"),
        ("RLIMIT_AS", resource.RLIMIT_AS, "VmSize"),
    ):
        limit, _ = resource.getrlimit(number)
        if limit != resource.RLIM_INFINITY:
            memory[name] = Usage(sizes_kib.get(counter, 0) * _KIB, limit)
    return memory


def _counters(path: Path) -> dict[str, int]:
    """The lines that start with a name and a number."""
    rows = (line.split() for line in read_or_empty(path).splitlines())
    return {row[0].removesuffix(":"): int(row[1]) for row in rows if len(row) > 1 and row[1].isdigit()}
