"""The duration of a backup or restore, and the memory that it needs."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import TypeVar

from bench.harness.machine import sample
from bench.harness.systems import Flotta

T = TypeVar("T")


def timed(what: str, rows: int, target: Flotta, process: str, work: Callable[[], T]) -> T:
    """Do the work, and print how long it took and by how much the process grew."""
    pid, done, peak = target.pids[process], threading.Event(), [0]
    before = sample(pid).rss_bytes

    def sample_memory() -> None:
        while not done.wait(0.1):
            peak[0] = max(peak[0], sample(pid).rss_bytes - before)

    sampler = threading.Thread(target=sample_memory)
    sampler.start()
    began = time.perf_counter()
    try:
        result = work()
    finally:
        took_s = time.perf_counter() - began
        done.set()
        sampler.join()
    print(f"{what}: {took_s:.1f} s, {rows / took_s:.0f} rows/s; {process} grew by {peak[0] >> 20} MB", flush=True)
    return result
