"""`flotta dev` and `flotta server` as real processes."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from bench.harness.machine import alive
from bench.harness.systems import processes

START_S_MAX = 120


def isolated_environment() -> dict[str, str]:
    """The environment without the developer's settings, which may name a real cluster or archive."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("FLOTTA_", "KVDB_"))}
    return kept | {"FLOTTA_CONFIG": os.devnull}


@contextmanager
def launcher(folder: Path, words: Sequence[str], python: str = sys.executable) -> Iterator[int]:
    """The pid of a command that serves from `folder/data`."""
    folder.mkdir(parents=True)
    command = [python, "-m", "flotta.cli", *words, "--data", str(folder / "data")]
    log = folder / "flotta.log"
    with processes(folder, {"flotta": command}, isolated_environment()) as pids:
        deadline_s = time.monotonic() + START_S_MAX
        while "Flotta is running" not in log.read_text():
            if time.monotonic() > deadline_s or not alive(pids["flotta"]):
                raise RuntimeError(f"flotta {words[0]} did not start:\n{log.read_text()[-2_000:]}")
            time.sleep(0.05)
        yield pids["flotta"]
