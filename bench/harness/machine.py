"""CPU time, memory, open files and threads of the machine and of single processes, from the kernel.

Most CPU times come from /proc in ticks of 10 ms, so a result per operation needs a run of some seconds.
"""

from __future__ import annotations

import os
import resource
import socket
import time
from dataclasses import dataclass
from pathlib import Path

TICKS_PER_S = os.sysconf("SC_CLK_TCK")
CPUCLOCK_SCHED = 2
PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


@dataclass(frozen=True)
class ProcessSample:
    """The measurements of one process at one moment."""

    rss_bytes: int
    files: int
    threads: int


def cpu_s(pid: int) -> float:
    """CPU seconds of all threads of a process so far, user and system."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_PER_S


def exact_cpu_s(pid: int) -> float:
    """Like `cpu_s`, without ticks. Python lacks `clock_getcpuclockid`, so this computes Linux's id of the clock."""
    return time.clock_gettime(~pid << 3 | CPUCLOCK_SCHED)


def open_files(pid: int) -> int:
    """The number of open files, without table files, which grow with the data."""
    found = 0
    for entry in os.scandir(f"/proc/{pid}/fd"):
        try:
            found += not os.readlink(entry.path).endswith(".sst")
        except FileNotFoundError:
            continue  # it was closed meanwhile
    return found


def sample(pid: int) -> ProcessSample:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return ProcessSample(
        rss_bytes=int(fields[21]) * PAGE_BYTES,
        files=open_files(pid),
        threads=int(fields[17]),
    )


def alive(pid: int) -> bool:
    """Whether the process runs. A zombie does not."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


def machine_busy_s() -> tuple[float, float]:
    """CPU seconds since boot: of all processes, and those that the hypervisor gave to other virtual machines. Only the
    cores count that this process may use, so `taskset -c 0 make soak` measures a machine with one core."""
    own = {f"cpu{core}" for core in os.sched_getaffinity(0)}
    busy = stolen = 0
    for line in Path("/proc/stat").read_text().splitlines():
        name, *ticks = line.split()
        if name in own:
            user, nice, system, _, _, irq, softirq, steal = map(int, ticks[:8])
            busy, stolen = busy + user + nice + system + irq + softirq, stolen + steal
    return busy / TICKS_PER_S, stolen / TICKS_PER_S


def children_cpu_s() -> float:
    """CPU seconds of all ended child processes."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def describe() -> dict[str, str | int]:
    """The facts about the machine that accompany the results."""
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    model = next((line.partition(":")[2].strip() for line in lines if line.startswith("model name")), "unknown")
    return {"cores": len(os.sched_getaffinity(0)), "model": model, "kernel": os.uname().release}


def wait_for_port(port: int, seconds: float = 30) -> None:
    deadline = time.monotonic() + seconds
    while True:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        if time.monotonic() > deadline:
            raise SystemExit(f"error: nothing answers on port {port} after {seconds:.0f} s")
        time.sleep(0.05)
