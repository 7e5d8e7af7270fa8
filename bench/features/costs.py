"""The CPU time and wall time of a case, measured in the program that runs it."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from dataclasses import dataclass

from bench.harness.machine import children, children_cpu_s, family_cpu_s

POLL_S = 0.04
IDLE_CORES_MAX = 0.1
SETTLE_S_MAX = 3


@dataclass(frozen=True)
class Cost:
    """The resources that `count` units of work have used."""

    count: int
    unit: str
    client_s: float
    server_s: float
    wall_s: float


def client_cpu_s() -> float:
    """CPU seconds of this process, of the commands that it has run, and of its running workers."""
    return time.process_time() + children_cpu_s() + sum(map(family_cpu_s, children(os.getpid())))


def settled_cpu_s(pids: Sequence[int], wait_s_max: float) -> float:
    """CPU seconds of servers, once they have finished deferred work such as a flush."""
    used_s = sum(map(family_cpu_s, pids))
    deadline_s = time.monotonic() + wait_s_max
    while pids and time.monotonic() < deadline_s:
        time.sleep(POLL_S)
        before_s = used_s
        used_s = sum(map(family_cpu_s, pids))
        if used_s - before_s < POLL_S * IDLE_CORES_MAX:
            break
    return used_s
