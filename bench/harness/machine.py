"""CPU time, memory, open files and threads of the machine and of single processes, from the kernel.

Most CPU times come from /proc in ticks of 10 ms, so a result per operation needs a run of some seconds.
"""

from __future__ import annotations

import contextlib
import os
import resource
import socket
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from statistics import median

TICKS_PER_S = os.sysconf("SC_CLK_TCK")
CPUCLOCK_SCHED = 2
FSYNC_SAMPLES = 31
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


def children(pid: int) -> list[int]:
    pids: list[int] = []
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has exited
        for thread in os.listdir(f"/proc/{pid}/task"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                pids += map(int, Path(f"/proc/{pid}/task/{thread}/children").read_text().split())
    return pids


def family(pid: int) -> list[int]:
    """A process and all its descendants."""
    return [pid, *(descendant for child in children(pid) for descendant in family(child))]


def family_cpu_s(pid: int) -> float:
    """CPU seconds of a process and its descendants. Only the time of those that have exited is in ticks."""
    total_s = 0.0
    for member in family(pid):
        with contextlib.suppress(OSError):  # it has exited, so its time counts for its parent
            fields = Path(f"/proc/{member}/stat").read_text().rpartition(")")[2].split()
            total_s += exact_cpu_s(member) + (int(fields[13]) + int(fields[14])) / TICKS_PER_S
    return total_s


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


def describe() -> dict[str, str | float]:
    """The facts about the machine that accompany the results."""
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    model = next((line.partition(":")[2].strip() for line in lines if line.startswith("model name")), "unknown")
    folder = Path(tempfile.gettempdir()).resolve()  # where the systems keep their data
    return {
        "cores": len(os.sched_getaffinity(0)),
        "model": model,
        "kernel": os.uname().release,
        "memory_gib": round(os.sysconf("SC_PHYS_PAGES") * PAGE_BYTES / 2**30),
        "disk": _disk(folder),
        "fsync_ms": _fsync_ms(folder),
    }


def _disk(folder: Path) -> str:
    """The file system of a folder, and the model or else the driver of its device, if it has one."""
    mounts = (line.split() for line in Path("/proc/mounts").read_text().splitlines())
    kinds = {Path(point): kind for _, point, kind, *_ in mounts}
    kind = next((kinds[point] for point in (folder, *folder.parents) if point in kinds), "an unknown file system")
    number = folder.stat().st_dev
    block = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    for device in (block / "device", block.parent / "device"):  # the second is that of a partition
        if (device / "model").exists():
            return f"{kind} on {(device / 'model').read_text().strip()}"
        if (device / "driver").exists():
            return f"{kind} on {(device / 'driver').resolve().name}"
    return kind


def _fsync_ms(folder: Path) -> float:
    """The median time to append a page to a file and sync it."""
    times_ms = []
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
        for _ in range(FSYNC_SAMPLES):
            began_s = time.perf_counter()
            file.write(os.urandom(PAGE_BYTES))
            os.fsync(file.fileno())
            times_ms.append((time.perf_counter() - began_s) * 1e3)
    return median(times_ms)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def wait_for_port(port: int, seconds: float = 30) -> None:
    deadline = time.monotonic() + seconds
    while not is_listening(port):
        if time.monotonic() > deadline:
            raise SystemExit(f"error: nothing answers on port {port} after {seconds:.0f} s")
        time.sleep(0.05)
