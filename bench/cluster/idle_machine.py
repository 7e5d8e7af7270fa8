"""CPU and memory of an unused `flotta dev` and `flotta server`, compared with one member of etcd.

Each is started on loopback and has time to settle. Memory is PSS, so pages that its processes share count once.
"""

from __future__ import annotations

import time
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from bench.harness.launchers import launcher
from bench.harness.machine import exact_cpu_s, family
from bench.harness.stats import Spread, spread
from bench.harness.systems import etcd
from bench.reporting.records import Result, Table
from scripts.free_ports import free_base_port

DEV = "flotta dev"
SERVER = "flotta server"
ETCD = "etcd"
SETTLE_S = 30
WATCH_S = 20


def run(given: Namespace, folder: Path) -> Result:
    port = free_base_port()
    dev = ("dev", "--gateway-port", "0", "--admin-port", "0", "--regatta-port", "0")
    server = ("server", "--init", "--host", "127.0.0.1", "--port", str(port))
    systems = {DEV: launcher(folder / "dev", dev), SERVER: launcher(folder / "server", server), ETCD: _etcd(folder)}
    rows = []
    facts: dict[str, Spread] = {}
    for system, running in systems.items():
        with running as pid:
            time.sleep(0 if given.smoke else SETTLE_S)
            pids = family(pid)
            percent = _cpu_percent(pids, 0.5 if given.smoke else WATCH_S)
            memory_mib = sum(map(_pss_mib, pids))
        rows.append([system, f"{percent:.2f}", f"{memory_mib:.0f}", str(len(pids))])
        facts[f"idle {system} CPU percent"] = spread([percent])
        facts[f"idle {system} MiB"] = spread([memory_mib])
    table = Table("One idle machine", ["system", "CPU % of a core", "memory MiB", "processes"], rows)
    return Result("idle-machine", [table], facts)


@contextmanager
def _etcd(folder: Path) -> Iterator[int]:
    with etcd(folder / "etcd", members=1) as target:
        (pid,) = target.pids.values()
        yield pid


def _cpu_percent(pids: Sequence[int], watch_s: float) -> float:
    before_s = sum(map(exact_cpu_s, pids))
    began_s = time.monotonic()
    time.sleep(watch_s)
    return 100 * (sum(map(exact_cpu_s, pids)) - before_s) / (time.monotonic() - began_s)


def _pss_mib(pid: int) -> float:
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("Pss:")) / 1024
