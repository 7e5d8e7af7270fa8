"""A `flotta server` process with a loopback address of its own."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from flotta import Client

from scripts.free_ports import free_base_port
from tests.harness.waiting import wait_until

SETTINGS = "coordinator.settle_ms = 200\nstorage.memory_bytes = '80MiB'\n"
FLOTTA = (sys.executable, "-m", "flotta")
TIMEOUT_S = 90


class LoopbackMachine:
    def __init__(self, folder: Path, number: int) -> None:
        self.host = f"127.0.0.{number + 1}"
        self.port = free_base_port()
        self.flags = ("--host", self.host, "--port", str(self.port))
        self.data = folder / f"db{number}"
        self.log = folder / f"db{number}.log"
        self.join_file = self.data / "join-file"
        self.process: subprocess.Popen[bytes] | None = None
        self._environ = {"PATH": os.environ["PATH"], "HOME": str(folder), "FLOTTA_DATA": str(self.data)}
        self._environ["FLOTTA_TEST_COORDINATOR_PLAN_EVERY_MS"] = "200"
        self.data.mkdir()
        (self.data / "settings.toml").write_text(SETTINGS)

    def start(self, *flags: str | Path) -> None:
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                [*FLOTTA, "server", *flags], env=self._environ, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def wait_until_running(self) -> None:
        def is_running() -> bool:
            assert self.process.poll() is None, self.log.read_text()
            return f"Flotta is running on {self.host}" in self.log.read_text()

        wait_until(is_running, f"{self.host} runs", TIMEOUT_S)

    def run(self, *words: str | Path) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*FLOTTA, *words], env=self._environ, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )

    def output(self, *words: str | Path, code: int = 0) -> str:
        result = self.run(*words)
        assert result.returncode == code, result.stdout + result.stderr
        return result.stderr if code else result.stdout

    def client(self, token: str = "") -> Client:
        user = f"{token}@" if token else ""
        return Client(f"flottas://{user}{self.host}:{self.port}?ca={self.data}/ca.pem&timeout_ms=30000")

    def services(self) -> dict[int, str]:
        """The argument lists of the processes that use this machine's config files, by pid."""
        listing = subprocess.check_output(["ps", "-eww", "-o", "pid=,args="], text=True, errors="replace")
        return {int(line.split()[0]): line for line in listing.splitlines() if f"--config {self.data}/run/" in line}

    def kill(self) -> None:
        """Kills only the supervisor."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            wait_until(lambda: not self.services(), "the services die with their supervisor")
