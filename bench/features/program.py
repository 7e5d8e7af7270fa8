"""The program that runs one system's cases of one group. `bench.harness.program_base` has its protocol."""

from __future__ import annotations

import asyncio
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

from bench.features.cases import Cases
from bench.features.groups import GROUPS
from bench.features.inputs import Inputs
from bench.features.servers import Server
from bench.harness.program_base import Program, main


class CaseRunner(Program):
    """Runs all cases in one thread without an event loop, as blocking clients and SQLite need."""

    def __init__(
        self, system: type[Cases], inputs: dict[str, Any], server: dict[str, Any], folder: str, settle_s_max: float
    ) -> None:
        self._cases = system(Inputs(**inputs), Server(**server), Path(folder), settle_s_max)
        self._thread = ThreadPoolExecutor(1)

    async def measure(self, name: str) -> dict[str, Any]:
        """Returns the fields of a `Cost`, or only `error`."""
        try:
            return asdict(await asyncio.wrap_future(self._thread.submit(self._cases.measure, name)))
        except Exception as error:
            place = [frame for frame in traceback.extract_tb(error.__traceback__) if "/groups/" in frame.filename][-1:]
            where = "".join(f" at {Path(frame.filename).name}:{frame.lineno}" for frame in place)
            return {"error": f"{type(error).__name__}{where}: {error}"}

    async def close(self) -> None:
        await asyncio.wrap_future(self._thread.submit(self._cases.resources.close))


if __name__ == "__main__":
    runners = {
        f"{group}/{name}": partial(CaseRunner, system)
        for group, systems in GROUPS.items()
        for name, system in systems.items()
    }
    asyncio.run(main(sys.argv[1:], runners))
