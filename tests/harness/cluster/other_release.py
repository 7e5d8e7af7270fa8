"""Runs the code of the previous release, from a built checkout of it."""

from __future__ import annotations

import asyncio
import subprocess
from pathlib import Path

from flotta_consensus.levels import LEVEL

from tests.harness.cluster.process_cluster import ProcessCluster


def python_of(checkout: Path) -> Path:
    return checkout / ".venv/bin/python"


def can_hold_upgrade(python: Path) -> bool:
    """An upgrade from a release of the same level has nothing to hold or to finish."""
    program = "from flotta_consensus.levels import LEVEL; print(LEVEL)"
    return int(subprocess.check_output([python, "-c", program])) < LEVEL


async def start_other_release(cluster: ProcessCluster, checkout: Path, *names: str) -> None:
    words: list[str | Path] = [python_of(checkout), checkout / "scripts/local_cluster.py", "start", *names]
    process = await asyncio.create_subprocess_exec(*words, env=cluster.environment, stdout=subprocess.DEVNULL)
    if await process.wait():
        raise RuntimeError(f"{names} of the other release do not start:\n{cluster.tails()}")
