"""The CPU priorities of a process's threads, on Linux."""

import os
from contextlib import suppress
from pathlib import Path


def nice_values(pid: int, thread_name: str) -> set[int]:
    values = set()
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread has just exited
            if (thread / "comm").read_text().strip() == thread_name:
                values.add(os.getpriority(os.PRIO_PROCESS, int(thread.name)))
    return values
