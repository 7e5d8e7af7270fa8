"""Runs the servers and the command line of the installed release. Works under every release."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from importlib.metadata import version
from pathlib import Path
from typing import Any

import flotta

from tests.harness.waiting import wait_until

CHECKOUT = Path(flotta.__file__).parents[3]
RELEASE = tuple(int(number) for number in version("flotta").split(".")[:2])
FLOTTA = (sys.executable, "-m", "flotta")
TIMEOUT_S = 180


class CommandLine:
    def __init__(self, folder: Path, variables: dict[str, str]) -> None:
        self.folder = folder
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(folder), **variables}

    def call(self, *words: str | Path) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            words, cwd=CHECKOUT, env=self.environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )

    def output(self, *words: str | Path) -> str:
        result = self.call(*words)
        if result.returncode:
            raise RuntimeError(f"{words} failed: {result.stdout}{result.stderr}")
        return result.stdout.strip()

    def flotta(self, *words: str) -> str:
        return self.output(*FLOTTA, *words)


class LocalCluster(CommandLine):
    """`size` coordinators and storage nodes, a gateway and an admin service, at the ports of a `ProcessCluster`."""

    def __init__(self, folder: Path, base_port: int, size: int, settings: dict[str, str]) -> None:
        self.gateway = f"127.0.0.1:{base_port + 10}"
        self.coordinators = [f"coordinator-{number + 1}" for number in range(size)]
        self.nodes = [f"node-{number + 1}" for number in range(size)]
        variables = {
            "N_COORDINATORS": str(size),
            "N_NODES": str(size),
            "NUM_SHARDS": "4",
            "COORDINATOR_BASE_PORT": str(base_port),
            "NODE_BASE_PORT": str(base_port + 4),
            "GATEWAY_PORT": str(base_port + 10),
            "ADMIN_PORT": str(base_port + 14),
            "REGATTA_PORT": "0",
            "DATA_DIR": str(folder / "data"),
            "LOG_DIR": str(folder / "logs"),
            "FLOTTA_COORDINATORS": ",".join(f"127.0.0.1:{base_port + number}" for number in range(size)),
            "FLOTTA_GATEWAY": self.gateway,
            "FLOTTA_ADMIN": f"http://127.0.0.1:{base_port + 14}",
            "FLOTTA_ADMIN_API_KEY_FILE": str(folder / "data" / "admin-api-key"),
        }
        super().__init__(folder, variables)
        self.settings = settings

    def script(self, *words: str) -> None:
        """The servers of some releases refuse the variables of the command line."""
        layout = {name: value for name, value in self.environment.items() if not name.startswith("FLOTTA_")}
        script = CommandLine(self.folder, layout | self.settings)
        script.output(sys.executable, CHECKOUT / "scripts" / "local_cluster.py", *words)

    def signal(self, number: signal.Signals, *names: str) -> None:
        for name in names:
            os.kill(int((self.folder / "data" / "pids" / f"{name}.pid").read_text().split()[0]), number)

    def admin(self, path: str, body: object = None) -> Any:
        """Quicker than the command line, for steps that must follow each other closely."""
        key = Path(self.environment["FLOTTA_ADMIN_API_KEY_FILE"]).read_text().strip()
        request = urllib.request.Request(
            f"{self.environment['FLOTTA_ADMIN']}/admin/{path}",
            data=None if body is None else json.dumps(body).encode(),
            headers={"X-Admin-Api-Key": key, "Content-Type": "application/json"},
        )
        try:
            with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            raise RuntimeError(f"{path} failed: {error.read().decode()}") from error


class Server(CommandLine):
    """A `flotta server` whose data directory is `folder`."""

    def __init__(self, folder: Path, port: int) -> None:
        super().__init__(folder, {"FLOTTA_DATA": str(folder)})
        self.port = port
        self._log = folder.parent / "logs" / f"{folder.name}.log"

    def start(self, *flags: str) -> subprocess.Popen[bytes]:
        self._log.parent.mkdir(exist_ok=True)
        with self._log.open("wb") as log:
            words = [*FLOTTA, "server", *flags]
            return subprocess.Popen(words, env=self.environment, stdout=log, stderr=log, start_new_session=True)

    def connect(self, process: subprocess.Popen[bytes]) -> flotta.Client:
        def is_running() -> bool:
            assert process.poll() is None, self._log.read_text()
            return "Flotta is running on" in self._log.read_text()

        wait_until(is_running, "the server runs", TIMEOUT_S, max_pause_s=0.2)
        token = (self.folder / "operator-token").read_text().strip()
        url = f"flottas://{token}@127.0.0.1:{self.port}?ca={self.folder}/ca.pem"
        return flotta.Client(url, timeout_ms=TIMEOUT_S * 1000)
