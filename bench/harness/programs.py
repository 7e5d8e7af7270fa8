"""Starts and controls benchmark programs (see `program_base.py`), and makes them a system that rounds can measure.

A program is one of its system's processes, so the system's CPU time includes it.
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bench import ROOT
from bench.harness.generators import Work
from bench.harness.rounds import Cell
from bench.harness.stats import Load
from bench.harness.systems import Target

ANSWER_TIMEOUT_S = 600
LEADER_TIMEOUT_S = 30
WARM_UP_PUTS = 500


@dataclass(frozen=True)
class Call(Cell):
    """A workload that needs no load generator. `concurrency`: puts at the same time."""

    connections: int = 1
    tool: str = "program"
    keys: int = WARM_UP_PUTS

    @property
    def name(self) -> str:
        batch = f" x{self.batch}" if self.batch > 1 else ""
        return f"{self.operation}{batch} c={self.concurrency}"


class Program:
    """A running program of `module`."""

    def __init__(
        self,
        log: Path,
        module: str,
        system: str,
        arguments: Mapping[str, Any],
        variables: Mapping[str, str],
        python: str = sys.executable,
    ) -> None:
        self._log = log
        command = [python, "-m", module, system, json.dumps(arguments)]
        with log.open("ab") as errors:
            self._process = subprocess.Popen(
                command,
                cwd=ROOT,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
                env={**os.environ, **variables},
            )
        self.pid = self._process.pid

    def send(self, method: str, **arguments: Any) -> None:
        """Send a request without waiting for its answer."""
        assert self._process.stdin is not None
        try:
            self._process.stdin.write(json.dumps([method, arguments]) + "\n")
            self._process.stdin.flush()
        except BrokenPipeError:
            ended = f"{self._log.stem} ended with {self._process.wait(ANSWER_TIMEOUT_S)}"
            raise SystemExit(f"error: {ended}: {self._log.read_text()[-2000:]}") from None

    def answer(self) -> Any:
        """The answer to the oldest unanswered request."""
        output = self._process.stdout
        assert output is not None
        line = output.readline() if select.select([output], [], [], ANSWER_TIMEOUT_S)[0] else ""
        if not line:
            raise SystemExit(f"error: {self._log.stem} did not answer: {self._log.read_text()[-2000:]}")
        return json.loads(line)

    def ask(self, method: str, **arguments: Any) -> Any:
        self.send(method, **arguments)
        return self.answer()

    def kill(self) -> None:
        """Send SIGKILL, which also ends a paused process."""
        self._process.kill()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                with contextlib.suppress(BrokenPipeError):
                    pipe.close()


class Programs(Target):
    """One or several programs that form a system. Puts go to one that leads."""

    def __init__(
        self,
        name: str,
        folder: Path,
        module: str,
        system: str,
        arguments: Mapping[str, Mapping[str, Any]],
        variables: Mapping[str, str] | None = None,
        python: str = sys.executable,
    ) -> None:
        super().__init__({})
        self._python = python
        self._module = module
        self._variables = variables or {}
        self.name = name
        self.loads: list[tuple[int, str]] = []  # the number of puts in each, and their value in hexadecimal
        self._folder = folder
        self._system = system
        self._arguments = arguments
        self._answered: Counter[str] = Counter()
        self.programs: dict[str, Program] = {}
        folder.mkdir(exist_ok=True)

    def start(self) -> None:
        """Start all programs at once, since each waits for the others."""
        for name, arguments in self._arguments.items():
            log = self._folder / f"{name}.log"
            self.programs[name] = Program(log, self._module, self._system, arguments, self._variables, self._python)
        self.pids = {name: program.pid for name, program in self.programs.items()}
        for program in self.programs.values():
            program.answer()

    def kill(self) -> None:
        for program in self.programs.values():
            program.kill()

    def leader(self) -> Program:
        deadline = time.monotonic() + LEADER_TIMEOUT_S
        while time.monotonic() < deadline:
            for program in self.programs.values():
                if program.ask("leads"):
                    return program
            time.sleep(0.1)
        raise SystemExit(f"error: {self.name} has no leader after {LEADER_TIMEOUT_S} s")

    def answered(self, operation: str) -> int:
        """Counted from the programs' answers."""
        return self._answered[operation]

    def load(self, work: Work) -> Load:
        """A get reads the newest load that has enough keys. All other operations are methods of the programs, which put
        new keys each time."""
        if work.operation == "get":
            keys = len(work.keys)
            number = max(number for number, (calls, _) in enumerate(self.loads) if calls >= keys)
            found = self.leader().ask("get", load=number, keys=keys, calls=work.calls, batch=work.batch)
        else:
            found = self.leader().ask(work.operation, **self.next_load(work.calls, work.concurrency, work.value))
        load = Load(**found)
        self._answered[work.operation] += load.succeeded * work.batch
        return load

    def next_load(self, calls: int, in_flight: int, value: bytes) -> dict[str, Any]:
        """The arguments of the next request to put."""
        self.loads.append((calls, value.hex()))
        return {"load": len(self.loads) - 1, "calls": calls, "in_flight": in_flight, "value": value.hex()}


@contextlib.contextmanager
def running(target: Programs) -> Iterator[Programs]:
    """A started system, paused until a round needs it."""
    try:
        target.start()
        target.pause()
        yield target
    finally:
        target.kill()
