"""`flotta dev` in its own process, and a command line that connects to it."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.harness.processes import forks


class Dev:
    """One run of `flotta dev`, and the command line beside it."""

    def __init__(self, data: Path, *flags: str, **variables: str) -> None:
        self.data = data
        self.environ = {k: v for k, v in os.environ.items() if not k.startswith(("FLOTTA_", "KVDB_"))}
        self.environ |= {"FLOTTA_DATA": str(data), "XDG_CONFIG_HOME": str(data), **variables}
        flotta = forks.command(forks.SERVICES, forks.FLOTTA)
        free_ports = [f"{flag}=0" for flag in ("--gateway-port", "--admin-port", "--regatta-port") if flag not in flags]
        self.process = subprocess.Popen(
            [*flotta, "dev", *free_ports, *flags],
            env=self.environ,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )

    def announced(self) -> str:
        """What it said when it was ready; empty if it ended before that."""
        assert self.process.stdout is not None
        lines = []
        for line in self.process.stdout:
            lines.append(line.decode())
            if line.startswith(b"Stop it"):
                break
        return "".join(lines)

    def endpoints(self) -> dict[str, str]:
        content: dict[str, str] = json.loads((self.data / "endpoints.json").read_text())
        return content

    def cli(self, *arguments: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        command = [*forks.command(forks.COMMANDS, forks.FLOTTA), *arguments]
        return subprocess.run(command, env=self.environ, input=stdin, capture_output=True, timeout=90)

    def end(self, number: signal.Signals) -> int:
        if number is signal.SIGKILL:
            return forks.kill(self.process)
        self.process.send_signal(number)
        return self.process.wait(timeout=90)


@contextmanager
def dev(data: Path, *flags: str, **variables: str) -> Iterator[Dev]:
    run = Dev(data, *flags, **variables)
    try:
        yield run
    finally:
        forks.kill(run.process)
        run.process.communicate()
