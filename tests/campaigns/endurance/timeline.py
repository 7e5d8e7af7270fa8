"""Evidence for the cause of a stall or a falling rate: what the machine, each process and the calls did each second.

`timeline.jsonl` has the increase of each counter since the line before, so the line after a stall covers all of it.
`metrics.txt.gz` has the servers' metrics of every minute, and from the middle of each stall.
"""

import asyncio
import gzip
import json
import os
import time
from collections import Counter
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from bench.harness.machine import cpu_s, machine_busy_s

SAMPLE_S = 1
SCRAPE_S = 60
SCRAPE_TIMEOUT_S = 2
STALL_S = 2.5  # half of the SDK's timeout
PROBE_STEPS = 50_000


class Timeline:
    """`list_pids` returns the running processes, by name. The methods that record run until they are cancelled."""

    def __init__(self, folder, calls, list_pids):
        self._path = folder / "timeline.jsonl"
        self._metrics_path = folder / "metrics.txt.gz"
        self._calls = calls
        self._list_pids = list_pids
        self._probes = Counter()

    async def record(self):
        """On the application's event loop, so `interval s` shows if that has stalled."""
        earlier = self._read_counters()
        began_s = time.monotonic()
        with self._path.open("w", buffering=1) as file:
            while True:
                await asyncio.sleep(SAMPLE_S)
                counters = self._read_counters()
                increases = {name: round(value, 4) for (name, _), value in (counters - earlier).items()}
                line = {"time": time.strftime("%X"), "seconds": time.monotonic() - began_s, "increases": increases}
                file.write(json.dumps(line) + "\n")
                earlier = counters

    async def probe(self, path):
        """Times constant work, because a virtual machine's cores and disk can slow down without any steal time."""
        while True:
            self._probes.update(await asyncio.to_thread(_run_probes, path))
            await asyncio.sleep(SAMPLE_S)

    async def scrape(self, ports):
        due_s = time.monotonic()
        while True:
            await asyncio.sleep(SAMPLE_S)
            if time.monotonic() >= due_s or self._calls.oldest_open_s() > STALL_S:
                due_s = time.monotonic() + SCRAPE_S
                await asyncio.to_thread(self._save_metrics, ports)
                await asyncio.sleep(STALL_S)

    def rates_between(self, start_s, end_s):
        """Each counter's increase per second."""
        totals = Counter()
        with self._path.open() as file:
            for line in map(json.loads, file):
                if start_s <= line["seconds"] <= end_s:
                    totals.update(line["increases"])
        seconds = totals.pop("interval s", 0)
        return Counter({name: total / seconds for name, total in totals.items()})

    def _read_counters(self):
        """By name and pid, because the counters of a restarted process begin at zero."""
        shared = {"interval s": time.monotonic(), **_read_machine(), **self._probes}
        shared |= {f"calls: {what}": number for what, number in self._calls.items()}
        shared |= {f"calls: {what}, s": seconds for what, seconds in self._calls.seconds.items()}
        counters = Counter({(name, None): value for name, value in shared.items()})
        for process, pid in self._list_pids().items():
            with suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # it has just exited
                counters.update({(f"{process}: {name}", pid): value for name, value in _read_process(pid).items()})
        return counters

    def _save_metrics(self, ports):
        with gzip.open(self._metrics_path, "at", compresslevel=1) as file:
            for name, port in ports.items():
                label = f"{time.strftime('%X')} {name}"
                file.writelines(f"{label} {line}\n" for line in fetch_metrics(port) if not line.startswith("#"))


def fetch_metrics(port):
    try:
        with closing(HTTPConnection("127.0.0.1", port, timeout=SCRAPE_TIMEOUT_S)) as connection:
            connection.request("GET", "/metrics")
            with connection.getresponse() as response:
                return response.read().decode().splitlines()
    except (OSError, HTTPException) as error:
        return [f"no response: {error!r}"]


def _run_probes(path):
    began_s = time.thread_time()
    sum(range(PROBE_STEPS))
    loop_s = time.thread_time() - began_s
    began_s = time.monotonic()
    with path.open("ab", buffering=0) as file:
        file.write(b".")
        os.fdatasync(file.fileno())
    return {"probe: runs": 1, "probe: CPU ms": 1000 * loop_s, "probe: fsync ms": 1000 * (time.monotonic() - began_s)}


def _read_machine():
    busy_s, stolen_s = machine_busy_s()
    counters = {"machine: CPU s": busy_s, "machine: steal s": stolen_s}
    for path in Path("/proc/pressure").glob("*"):
        for line in path.read_text().splitlines():
            counters[f"machine: {path.name} pressure, {line.split()[0]} s"] = int(line.rpartition("=")[2]) / 1e6
    return counters


def _read_process(pid):
    """The main thread runs the event loop."""
    running_ns, waiting_ns, _ = map(int, Path(f"/proc/{pid}/schedstat").read_text().split())
    io = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return {
        "CPU s": cpu_s(pid),
        "main thread CPU s": running_ns / 1e9,
        "main thread run queue s": waiting_ns / 1e9,
        "read MB": int(io["rchar"]) / 1e6,  # also from the file cache
        "written MB": int(io["write_bytes"]) / 1e6,
    }
