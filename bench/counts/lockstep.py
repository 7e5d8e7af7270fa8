"""Builds and controls `lockstep.c`, which runs the threads of several processes one at a time on a virtual clock."""

from __future__ import annotations

import ctypes
import os
import random
import signal
import subprocess
import sys
import traceback
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import NoReturn

LIBRARY = "lockstep.so"
INSTRUMENT, BEGIN, END = 1, 2, 3
_process = ctypes.CDLL(None)


def build(folder: Path) -> Path:
    """Returns the library, for LD_PRELOAD."""
    options = ["-O2", "-Wall", "-shared", "-fPIC", "-pthread", "-U_FORTIFY_SOURCE", "-fno-plt"]
    source = Path(__file__).with_suffix(".c")
    subprocess.run(["cc", *options, "-o", folder / LIBRARY, source, "-ldl"], check=True, timeout=120)
    return folder / LIBRARY


def run_together(programs: Mapping[str, Callable[[], object]], counted: Collection[str]) -> dict[str, int]:
    """Fork a process for each program, and kill them all when the last program returns. Returns their pids."""
    _process.lockstep_end_with_parent()
    _process.lockstep_create(len(programs))
    pids = {
        name: os.fork() or _run_child(number, program, is_counted=name in counted)
        for number, (name, program) in enumerate(programs.items())
    }
    ended, status = os.wait()
    for pid in set(pids.values()) - {ended}:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
    (name,) = (name for name, pid in pids.items() if pid == ended)
    if status or name != [*programs][-1]:
        raise SystemExit(f"error: {name} ended early, with code {os.waitstatus_to_exitcode(status)}")
    return pids


def _run_child(number: int, program: Callable[[], object], *, is_counted: bool) -> NoReturn:
    code = 1
    try:
        _process.lockstep_end_with_parent()
        _process.lockstep_join(number, is_counted)
        random.seed(number)
        program()
        code = 0
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        os._exit(code)


def skip(seconds: int) -> None:
    """Move the clock in whole seconds. Shorter timers fire once a second, so afterwards they all start together."""
    _process.lockstep_skip(seconds)


def pace(step_us: int) -> Callable[[], object]:
    """Returns a function whose nth call moves the clock to n steps from now, unless it is already later."""
    _process.lockstep_pace(step_us)
    return ctypes.PyDLL(None).lockstep_step  # keeps the GIL


def order(what: int) -> None:
    """Once all threads wait, give an order to callgrind in each counted process."""
    _process.lockstep_order(what)


def tally(number: int) -> tuple[int, int]:
    """The replaced system calls, and the wake-ups, of a process between BEGIN and END."""
    return _process.lockstep_system_calls(number), _process.lockstep_wakeups(number)
