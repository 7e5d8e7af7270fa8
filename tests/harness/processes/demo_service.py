"""A minimal service on the shared main program, which fails, hangs or signals itself as its arguments say.

python demo_service.py MODE SIGNALS FLAG…    SIGNALS: names, separated by commas, that it gets once it is ready
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
import warnings
from pathlib import Path
from typing import ClassVar

from flotta_runtime.config.settings import Settings
from flotta_runtime.errors import InvariantError, RestartNeeded, StartupError
from flotta_runtime.logging import dropped_lines, get_logger
from flotta_runtime.process import fatal, run
from flotta_runtime.process.tasks import Supervisor

TASK_FAILURES = {
    "invariant": InvariantError("two voters"),
    "restart": RestartNeeded("a file is damaged"),
    "task": ValueError("host failed"),
}


class DemoSettings(Settings):
    service: ClassVar[str] = "demo"


class Demo:
    def __init__(self, mode: str, signals: list[signal.Signals]) -> None:
        self._mode, self._signals = mode, signals
        self._supervisor = Supervisor("demo")
        if mode == "lose-terminal":
            self._master, terminal = os.openpty()
            os.dup2(terminal, 0)

    async def start(self, settings: DemoSettings) -> Demo:
        if self._mode == "refuse":
            raise StartupError("the data directory belongs to node-2")
        if self._mode == "write":
            await asyncio.to_thread(Path("written").touch)
            raise StartupError("written")
        if self._mode == "bug":
            raise KeyError("oops")
        if self._mode in ("slow-start", "stuck-start"):
            self._ready()
            try:
                await asyncio.Event().wait()
            finally:
                if self._mode == "stuck-start":
                    await asyncio.Event().wait()
        await self._supervisor.start()
        self._supervisor.spawn("work", self._work())
        return self

    async def wait(self) -> None:
        if self._mode == "refuse-later":
            raise StartupError("the cluster has another node-2")
        await self._supervisor.wait()

    async def stop(self) -> None:
        if self._mode == "hang":
            await asyncio.Event().wait()
        await self._supervisor.stop()

    async def _work(self) -> None:
        if self._mode == "stalled-log":
            os.dup2(os.pipe()[1], 2)
            for _ in range(100):
                get_logger("demo").info("filler", text="x" * 50_000)
            print("dropped" if dropped_lines() else "kept", flush=True)
        if self._mode == "stuck-thread":
            asyncio.get_running_loop().run_in_executor(None, threading.Event().wait)
        if self._mode == "lose-terminal":
            os.close(self._master)
        self._ready()
        if self._mode in TASK_FAILURES:
            raise TASK_FAILURES[self._mode]
        await asyncio.Event().wait()

    def _ready(self) -> None:
        print("ready", flush=True)
        for number in self._signals:
            signal.raise_signal(number)


def main() -> None:
    warnings.simplefilter("error")
    vars(fatal)["_AGAIN_S"] = 3_600  # however long a start takes on a busy machine
    mode, names, *flags = sys.argv[1:]
    demo = Demo(mode, [signal.Signals[name] for name in names.split(",") if name])
    sys.exit(run.main(DemoSettings, demo.start, ["--log-format", "json", *flags]))


if __name__ == "__main__":
    main()
