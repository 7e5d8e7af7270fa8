"""Systems that consist of programs of `embedded_programs.py`, or that such a program uses.

The program is one of the system's processes, so the system's CPU time includes it.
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
from pathlib import Path
from typing import Any

from figures import Load
from generators import Work
from systems import ROOT, Etcd, Target, etcd

from scripts.free_ports import free_base_port

ANSWER_TIMEOUT_S = 600
LEADER_TIMEOUT_S = 30
NODES = ("node-1", "node-2", "node-3")


class Program:
    """A process that carries out orders."""

    def __init__(
        self, log: Path, script: str, system: str, arguments: Mapping[str, Any], variables: Mapping[str, str]
    ) -> None:
        self._log = log
        command = [sys.executable, str(ROOT / "bench" / script), system, json.dumps(arguments)]
        with log.open("ab") as errors:
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
                env={**os.environ, **variables},
            )
        self.pid = self._process.pid

    def tell(self, method: str, **arguments: Any) -> None:
        """Give an order without waiting for its answer."""
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps([method, arguments]) + "\n")
        self._process.stdin.flush()

    def answer(self) -> Any:
        """The answer to the oldest order without one."""
        output = self._process.stdout
        assert output is not None
        line = output.readline() if select.select([output], [], [], ANSWER_TIMEOUT_S)[0] else ""
        if not line:
            raise SystemExit(f"error: {self._log.stem} did not answer: {self._log.read_text()[-2000:]}")
        return json.loads(line)

    def ask(self, method: str, **arguments: Any) -> Any:
        self.tell(method, **arguments)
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
        system: str,
        arguments: Mapping[str, Mapping[str, Any]],
        script: str = "embedded_programs.py",
        variables: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__({})
        self._script = script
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
            self.programs[name] = Program(log, self._script, self._system, arguments, self._variables)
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
        """The arguments of the next order to put."""
        self.loads.append((calls, value.hex()))
        return {"load": len(self.loads) - 1, "calls": calls, "in_flight": in_flight, "value": value.hex()}


class EtcdWithClient(Programs):
    """etcd's members, and a Python program with a connection to their leader."""

    def __init__(self, folder: Path, members: Etcd) -> None:
        super().__init__("etcd", folder, "etcd-client", {"program": {}})
        self._members = members

    def start(self) -> None:
        super().start()
        self.pids |= self._members.pids

    def resume(self) -> None:
        super().resume()
        self._members.find_leader()
        self.programs["program"].ask("connect", address=self._members.address)

    def answered(self, operation: str) -> int:
        return self._members.answered(operation)


@contextlib.contextmanager
def running(target: Programs) -> Iterator[Programs]:
    """A started system, paused until a round needs it."""
    try:
        target.start()
        target.pause()
        yield target
    finally:
        target.kill()


def three_nodes(folder: Path) -> Programs:
    """Flotta's embedded database in three programs."""
    base = free_base_port()
    peers = {node: f"127.0.0.1:{base + number}" for number, node in enumerate(NODES)}
    return Programs(
        "flotta",
        folder,
        "embedded",
        {node: {"folder": str(folder / node), "node": node, "peers": peers} for node in NODES},
    )


def one_node(folder: Path) -> Programs:
    """Flotta's embedded database in one program."""
    return Programs("flotta, one node", folder, "embedded", {"node-1": {"folder": str(folder / "node-1")}})


def pysyncobj(folder: Path) -> Programs:
    base = free_base_port()
    addresses = {node: f"127.0.0.1:{base + number}" for number, node in enumerate(NODES)}
    arguments = {
        node: {
            "folder": str(folder / node),
            "address": address,
            "others": [other for other in addresses.values() if other != address],
        }
        for node, address in addresses.items()
    }
    return Programs("pysyncobj", folder, "pysyncobj", arguments)


def sqlite(folder: Path) -> Programs:
    return Programs("sqlite", folder, "sqlite", {"program": {"folder": str(folder / "program")}})


@contextlib.contextmanager
def etcd_with_client(folder: Path) -> Iterator[Programs]:
    """Paused, as in `running`."""
    with etcd(folder) as members, running(EtcdWithClient(folder, members)) as target:
        yield target
