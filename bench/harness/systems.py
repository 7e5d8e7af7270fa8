"""The measured systems as real processes: a Flotta cluster, etcd's three members, Redis.

Each is started once and paused (SIGSTOP) while another is measured, so that every system has the machine for itself. A
`Target` also counts its successful operations itself and reads values back, since a load generator only sees that a
reply has come.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import json
import os
import re
import shlex
import signal
import ssl
import subprocess
import sys
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from flotta import AsyncClient, Client, PermissionDeniedError
from tenacity import RetryError, Retrying, retry_if_exception_type, stop_after_delay, wait_fixed

from bench import ROOT
from bench.harness.machine import alive, cpu_s, wait_for_port
from scripts.free_ports import HTTP_OFFSET, free_base_port

CLUSTER = shlex.split(os.environ.get("BENCH_CLUSTER", "")) or [str(ROOT / "scripts" / "local_cluster.py")]
"""The script that starts and stops Flotta's processes. Tests name a smaller one."""
WITH_TOKEN = "flotta-token"
"""The name of a cluster that checks tokens."""
WITH_ARCHIVE = "flotta-archive"
"""The name of a cluster that archives all changes."""
CA_VARIABLE = "FLOTTA_TLS_CA_FILE"
CREDENTIALS_S_MAX = 30


class Target:
    """A running system: its address and its processes."""

    name: str
    token = ""  # for all requests

    def __init__(self, pids: dict[str, int]) -> None:
        self.pids = pids

    @property
    def speaks(self) -> str:
        """The system whose protocol the requests use."""
        return self.name

    @property
    def address(self) -> str:
        """host:port that gets the load."""
        raise NotImplementedError

    def answered(self, operation: str) -> int:
        """The number of successful operations ("put", "get") so far, by the system's own count."""
        raise NotImplementedError

    def read(self, keys: list[bytes]) -> list[bytes | None]:
        """The values of keys; None for a missing key."""
        raise NotImplementedError

    def cpu_s(self) -> dict[str, float]:
        return {name: cpu_s(pid) for name, pid in self.pids.items()}

    def pause(self) -> None:
        for pid in self.pids.values():
            os.kill(pid, signal.SIGSTOP)

    def resume(self) -> None:
        """Continue all processes. Returns after a second, when missed heartbeats are sent."""
        for pid in self.pids.values():
            os.kill(pid, signal.SIGCONT)
        time.sleep(1)


def counter(url: str, pattern: str) -> int:
    """The sum of all metrics of a Prometheus page whose line matches."""
    with urllib.request.urlopen(url, timeout=10) as answer:
        lines = answer.read().decode().splitlines()
    return int(sum(float(line.rpartition(" ")[2]) for line in lines if re.match(pattern, line)))


class Flotta(Target):
    """The cluster of `make up`, on ports and directories of its own."""

    name = speaks = "flotta"

    def __init__(
        self, folder: Path, base: int, gateways: int, environment: dict[str, str], checkout: Path | None = None
    ) -> None:
        super().__init__({})
        self._script = [sys.executable, *CLUSTER]
        if checkout is not None:
            self._script = [str(checkout / ".venv/bin/python"), str(checkout / "scripts/local_cluster.py")]
        self.folder = folder
        self.gateway_port, self.node_port, self.admin_port = base + 15 - gateways, base + 5, base + 15
        self.environment = environment

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.gateway_port}"

    def script(self, *words: str) -> None:
        command = [*self._script, *words]
        done = subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=180, check=False)
        if done.returncode != 0:
            raise SystemExit(f"error: {' '.join(words)}: {done.stdout}{done.stderr}")
        files = sorted((self.folder / "data" / "pids").glob("*.pid"))
        self.pids = {path.stem: int(path.read_text().split()[0]) for path in files}

    def metrics_url(self, name: str) -> str:
        role, _, number = name.partition("-")
        number_from_0 = int(number or 1) - 1
        bases = {"coordinator": self.node_port - 5, "node": self.node_port, "gateway": self.gateway_port}
        if role == "admin":
            return f"http://127.0.0.1:{self.admin_port}/metrics"
        return f"http://127.0.0.1:{bases[role] + number_from_0 + HTTP_OFFSET}/metrics"

    def wait_ready(self, name: str, seconds: float) -> None:
        """Wait until a process is ready to serve. A node has caught up by then."""
        url = self.metrics_url(name).replace("/metrics", "/readyz")
        retry = Retrying(retry=retry_if_exception_type(OSError), stop=stop_after_delay(seconds), wait=wait_fixed(0.1))
        try:
            retry(urllib.request.urlopen, url, timeout=2).close()
        except RetryError:
            raise SystemExit(f"error: {name} is not ready after {seconds:.0f} s") from None

    def answered(self, operation: str) -> int:
        """For transactions and calls the number of keys, two for each."""
        names = ("CALL", "CALL_MANY") if operation == "call" else (operation.upper(),)
        patterns = [rf'flotta_gateway_requests_total{{code="OK",operation="{name}"}}' for name in names]
        found = sum(counter(self.metrics_url("gateway"), pattern) for pattern in patterns)
        return found * (2 if operation in ("txn", "call") else 1)

    def answers(self) -> dict[str, int]:
        """The gateway's answers so far, by operation and code, such as `PUT OK`."""
        with urllib.request.urlopen(self.metrics_url("gateway"), timeout=10) as answer:
            text = answer.read().decode()
        pattern = r'^flotta_gateway_requests_total\{code="(\w+)",operation="(\w+)"\} (\S+)$'
        return {f"{operation} {code}": int(float(count)) for code, operation, count in re.findall(pattern, text, re.M)}

    def read(self, keys: list[bytes]) -> list[bytes | None]:
        async def run() -> list[bytes | None]:
            async with AsyncClient(self.address, token=self.token) as client:
                found = [await client.get(key) for key in keys]
            return [entry.value if entry is not None else None for entry in found]

        return asyncio.run(run())

    def require_tokens(self) -> None:
        """From now on only clients with the load's token may write."""
        self.name = WITH_TOKEN
        self.token = self.add_credential("bench", "write")
        self.deny_anonymous()

    def add_credential(self, name: str, permission: str, rate: int = 0) -> str:
        """Returns its token. The permission and the rate limit are for all tables."""
        token: str = self.order("/admin/credentials", {"name": name})["token"]
        self.order(f"/admin/credentials/{name}/grants", {"scope": "tables", "right": permission, "rate": rate})
        return token

    def deny_anonymous(self) -> None:
        """Returns once the gateway refuses a client without a token. It then knows all earlier credentials too."""
        self.order("/admin/credentials/anonymous/grants", {"scope": "tables", "right": "none"})
        deadline = time.monotonic() + CREDENTIALS_S_MAX
        with Client(self.url(), token="") as client:
            while time.monotonic() < deadline:
                try:
                    client.get("key")
                except PermissionDeniedError:
                    return
                time.sleep(0.05)
        raise SystemExit(f"error: the gateway still serves clients without a token after {CREDENTIALS_S_MAX} s")

    def url(self, token: str = "") -> str:
        origin = f"{token}@{self.address}" if token else self.address
        ca = self.environment.get(CA_VARIABLE)
        return f"flottas://{origin}?ca={urllib.parse.quote(ca)}" if ca else f"flotta://{origin}"

    def admin(self, path: str) -> Any:
        return self._ask_admin(path, None)

    def order(self, path: str, body: Mapping[str, Any] | Sequence[str]) -> Any:
        return self._ask_admin(path, json.dumps(body).encode())

    def _ask_admin(self, path: str, body: bytes | None) -> Any:
        key = (self.folder / "data" / "admin-api-key").read_text().strip()
        headers = {"X-Admin-Api-Key": key, "Content-Type": "application/json"}
        ca = self.environment.get(CA_VARIABLE)
        scheme = "https" if ca else "http"
        tls = ssl.create_default_context(cafile=ca) if ca else None
        request = urllib.request.Request(f"{scheme}://127.0.0.1:{self.admin_port}{path}", body, headers)
        with urllib.request.urlopen(request, timeout=30, context=tls) as answer:
            return json.load(answer)


@contextlib.contextmanager
def flotta(
    folder: Path,
    *,
    nodes: int = 3,
    coordinators: int = 3,
    shards: int = 8,
    gateways: int = 1,
    variables: Mapping[str, str] | None = None,
    checkout: Path | None = None,
) -> Iterator[Flotta]:
    """A cluster with shards. `checkout`: another one, whose servers run."""
    folder.mkdir(parents=True, exist_ok=True)
    base = free_base_port()
    environment = {
        **os.environ,
        "N_COORDINATORS": str(coordinators),
        "N_NODES": str(nodes),
        "N_GATEWAYS": str(gateways),
        "NUM_SHARDS": str(shards),
        "RF": str(min(3, nodes)),
        "COORDINATOR_BASE_PORT": str(base),
        "NODE_BASE_PORT": str(base + 5),
        "GATEWAY_PORT": str(base + 15 - gateways),
        "ADMIN_PORT": str(base + 15),
        "REGATTA_PORT": "0",  # off, since several clusters may run at once
        "DATA_DIR": str(folder / "data"),
        "LOG_DIR": str(folder / "logs"),
        **(variables or {}),
    }
    target = Flotta(folder, base, gateways, environment, checkout)
    try:
        target.script("start")
        target.script("bootstrap")
        yield target
    finally:
        for pid in target.pids.values():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
        target.script("stop")


def operation(target: Flotta, path: str, **body: Any) -> str:
    """Start an operation through the admin API, wait until it is done, and return its outcome."""
    number = target.order(path, body)["operation"]["id"]
    while (state := target.admin(f"/admin/ops/{number}"))["status"] == "RUNNING":
        time.sleep(0.2)
    if state["status"] != "DONE":
        raise SystemExit(f"error: {path}: {state['outcome']}")
    return str(state["outcome"])


class Etcd(Target):
    """Three members, or one, on loopback, with fsync and the defaults, but for a larger storage quota."""

    name = "etcd"

    def __init__(self, pids: dict[str, int], ports: list[int]) -> None:
        super().__init__(pids)
        self._ports = ports
        self._leader = 0

    @property
    def address(self) -> str:
        """The leader's address, since a follower would only forward the requests."""
        return f"127.0.0.1:{self._ports[self._leader]}"

    def find_leader(self, seconds: float = 30) -> None:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            for number in range(len(self._ports)):
                status = self._ask(number, "/v3/maintenance/status", {})
                if status.get("leader", "0") == status["header"]["member_id"]:
                    self._leader = number
                    return
            time.sleep(0.1)
        raise SystemExit(f"error: etcd has no leader after {seconds:.0f} s")

    def resume(self) -> None:
        super().resume()
        self.find_leader()

    def answered(self, operation: str) -> int:
        handled = 'grpc_server_handled_total{grpc_code="OK",grpc_method="Range",'
        puts = "etcd_mvcc_put_total "  # counts each put of a transaction
        pattern = {"put": puts, "txn": puts, "get": handled, "range": handled}[operation]
        return counter(f"http://{self.address}/metrics", pattern)

    def read(self, keys: list[bytes]) -> list[bytes | None]:
        answers = (self._ask(self._leader, "/v3/kv/range", {"key": base64.b64encode(k).decode()}) for k in keys)
        return [base64.b64decode(answer["kvs"][0]["value"]) if "kvs" in answer else None for answer in answers]

    def _ask(self, number: int, path: str, body: dict[str, str]) -> Any:
        request = urllib.request.Request(f"http://127.0.0.1:{self._ports[number]}{path}", json.dumps(body).encode())
        with urllib.request.urlopen(request, timeout=10) as answer:
            return json.load(answer)


@contextlib.contextmanager
def etcd(folder: Path, *, members: int = 3) -> Iterator[Etcd]:
    folder.mkdir(parents=True, exist_ok=True)
    base = free_base_port()
    ports = [base + number for number in range(members)]
    peers = ",".join(f"m{n}=http://127.0.0.1:{base + 8 + n}" for n in range(members))
    commands = {}
    for n, port in enumerate(ports):
        client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{base + 8 + n}"
        commands[f"member-{n + 1}"] = [
            *("etcd", "--name", f"m{n}", "--data-dir", str(folder / f"etcd-{n}"), "--initial-cluster", peers),
            *("--listen-client-urls", client, "--advertise-client-urls", client),
            *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
            *("--quota-backend-bytes", str(8 << 30)),
        ]
    with processes(folder, commands) as pids:
        for port in ports:
            wait_for_port(port)
        target = Etcd(pids, ports)
        target.find_leader()
        yield target


class Redis(Target):
    """One server without replicas."""

    name = "redis"

    def __init__(self, pids: dict[str, int], port: int) -> None:
        super().__init__(pids)
        self.port = port

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    def answered(self, operation: str) -> int:
        command = ["redis-cli", "-p", str(self.port), "info", "commandstats"]
        text = subprocess.run(command, capture_output=True, text=True, check=True, timeout=10).stdout
        name = {"put": "set", "get": "get"}[operation]
        found = re.search(rf"cmdstat_{name}:calls=(\d+).*rejected_calls=(\d+),failed_calls=(\d+)", text)
        return int(found[1]) - int(found[2]) - int(found[3]) if found else 0


@contextlib.contextmanager
def redis(folder: Path, *, is_durable: bool = True) -> Iterator[Redis]:
    """A durable server syncs its append-only file before it answers. Otherwise it stores nothing on disk."""
    folder.mkdir(parents=True, exist_ok=True)
    port = free_base_port()
    command = [
        *("redis-server", "--port", str(port), "--bind", "127.0.0.1", "--dir", str(folder)),
        *("--appendonly", "yes" if is_durable else "no", "--appendfsync", "always", "--save", ""),
    ]
    with processes(folder, {"server": command}) as pids:
        wait_for_port(port)
        yield Redis(pids, port)


@contextlib.contextmanager
def processes(
    folder: Path, commands: Mapping[str, list[str]], environment: Mapping[str, str] | None = None
) -> Iterator[dict[str, int]]:
    """The pids of running commands. All are stopped at the end, also paused ones."""
    running = []
    try:
        for name, command in commands.items():
            with (folder / f"{name}.log").open("wb") as log:
                process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment)
                running.append(process)
        yield {name: process.pid for name, process in zip(commands, running, strict=True)}
    finally:
        for process in running:
            if alive(process.pid):
                process.send_signal(signal.SIGCONT)
                process.terminate()
        for process in running:
            try:
                process.wait(30)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
