"""Separate services on three hosts are upgraded from a release that was open by default, under load: no call may fail.

    sudo .venv/bin/python -m tests.releases.mixed_closing /path/to/a/checkout/of/0.10.0 open|closed

Neither cluster has TLS, and the closed one requires tokens. At first the operator skips the changelog's steps: each new
process must stop, or stay unready, and name the setting. Then all processes are upgraded with the settings. Afterwards
the closed cluster refuses the shard map and the metrics to a caller without a token, and the open one serves them.
"""

from __future__ import annotations

import argparse
import os
import secrets
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import grpc
import httpx
from flotta import Client
from flotta_proto.kvdb.coordinator_pb2 import GetShardMapRequest
from flotta_proto.kvdb.coordinator_pb2_grpc import CoordinatorStub

from bench.harness.hosts import HOSTS, create_hosts, enter_sandbox, ip_of, on_host
from tests.harness.waiting import wait_until

THIS = Path(sys.executable).parent
PORTS = {"coordinator": 9001, "storage": 8001, "gateway": 7000}
COORDINATORS = ",".join(f"{ip_of(host)}:9001" for host in HOSTS)
GATEWAY_HOSTS = HOSTS[:2]
GATEWAYS = ",".join(f"{ip_of(host)}:7000" for host in GATEWAY_HOSTS)
PLAINTEXT = {"FLOTTA_ALLOW_PLAINTEXT": "true"}
ANONYMOUS = {"FLOTTA_ALLOW_ANONYMOUS": "true"}
METRICS = {"FLOTTA_METRICS_TOKEN": "for-prometheus"}
WAIT_S = 120
PAUSE_S = 0.02


class Services:
    """The processes, by service and host. The sandbox kills them when this program ends."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.running: dict[tuple[str, int], subprocess.Popen[bytes]] = {}
        self.internal_token = secrets.token_hex()
        self._environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(folder),
            "FLOTTA_INTERNAL_TOKEN": self.internal_token,
            "FLOTTA_ADMIN_API_KEY": secrets.token_hex(),
            "FLOTTA_COORDINATORS": COORDINATORS,
            "FLOTTA_ADMIN": f"http://{ip_of(1)}:8089",
            "FLOTTA_STORAGE_MEMORY_BYTES": "128MiB",
            "FLOTTA_STORAGE_DISK_RESERVE_BYTES": "32MiB",
        }

    def start(self, programs: Path, service: str, host: int, settings: dict[str, str]) -> subprocess.Popen[bytes]:
        """Stops the process that it replaces."""
        if (earlier := self.running.get((service, host))) is not None:
            earlier.terminate()
            earlier.wait(WAIT_S)
        own = f"--node-id {service}-{host} --data-dir {self._folder}/{service}-{host}"
        peers = ",".join(f"coordinator-{peer}={ip_of(peer)}:9001" for peer in HOSTS)
        flags = {
            "coordinator": f"{own} --peers {peers}",
            "storage": f"{own} --coordinators {COORDINATORS} --advertise {ip_of(host)}:8001 --machine host-{host}",
            "gateway": f"--coordinators {COORDINATORS} --advertise {ip_of(host)}:7000",
            "admin": f"--coordinators {COORDINATORS}",
        }[service]
        with self.log(service, host).open("wb") as log:
            command = [*on_host(host), str(programs / f"flotta-{service}"), *flags.split()]
            process = subprocess.Popen(command, env=self._environment | settings, stdout=log, stderr=log)
        self.running[service, host] = process
        return process

    def log(self, service: str, host: int) -> Path:
        return self._folder / f"{service}-{host}.log"

    def print_logs(self) -> None:
        for service, host in self.running:
            print(f"--- {service}-{host}: {readiness(service, host).text}")
            print(*self.log(service, host).read_text().splitlines()[-10:], sep="\n")

    def operate(self, programs: Path, command: str) -> str:
        words = [str(programs / "flotta"), *command.split()]
        return subprocess.check_output(words, env=self._environment | PLAINTEXT, text=True, timeout=2 * WAIT_S)


def url_of(service: str, host: int) -> str:
    port = PORTS[service] + 10_000 if service in PORTS else 8089
    return f"http://{ip_of(host)}:{port}"


def readiness(service: str, host: int) -> httpx.Response:
    try:
        return httpx.get(f"{url_of(service, host)}/readyz")
    except httpx.TransportError:
        return httpx.Response(503)


def wait_until_ready(service: str, host: int) -> None:
    wait_until(lambda: readiness(service, host).is_success, f"{service}-{host} is ready", WAIT_S, max_pause_s=0.5)


def write(url: str, stopping: threading.Event) -> int:
    """Returns the number of writes. Raises the error of the first call that fails."""
    writes = 0
    with Client(url) as client:
        while not stopping.wait(PAUSE_S):
            client.increment(f"counter-{writes % 10}")
            writes += 1
        counted = sum(int(entry.value) for entry in client.scan("counter-"))
    assert counted == writes, f"{writes} increments were acknowledged, and {counted} are stored"
    return writes


def is_map_open() -> bool:
    with grpc.insecure_channel(f"{ip_of(1)}:9001") as channel:
        try:
            CoordinatorStub(channel).GetShardMap(GetShardMapRequest(), timeout=WAIT_S)
        except grpc.RpcError as error:
            if error.code() is not grpc.StatusCode.UNAUTHENTICATED:
                raise
            return False
    return True


def start_cluster(services: Services, old: Path, *, is_closed: bool) -> str:
    """Returns the application's URL."""
    for service, hosts in (("coordinator", HOSTS), ("storage", HOSTS), ("gateway", GATEWAY_HOSTS), ("admin", [1])):
        for host in hosts:
            services.start(old, service, host, {})
    wait_until_ready("admin", 1)
    wait_until(lambda: services.operate(old, "nodes").count("ALIVE") == len(HOSTS), "all nodes", WAIT_S)
    services.operate(old, "init --shards 2")
    url = f"flotta://{GATEWAYS}"
    if is_closed:
        token = services.operate(old, "credential create app").strip()
        services.operate(old, "credential grant app write --all-tables")
        services.operate(old, "credential revoke anonymous --all-tables")
        url = f"flotta://{token}@{GATEWAYS}?allow_plaintext=true"
    for host in GATEWAY_HOSTS:
        wait_until_ready("gateway", host)
    return url


def upgrade_without_the_steps(services: Services, *, is_closed: bool) -> None:
    for service in ("storage", "gateway"):
        assert services.start(THIS, service, 1, {}).wait(WAIT_S) == 2
        assert "allow_plaintext" in services.log(service, 1).read_text()
        print(f"{service}-1 has stopped, and names allow_plaintext")
    if not is_closed:
        services.start(THIS, "gateway", 1, PLAINTEXT)
        wait_until(lambda: "allow_anonymous" in readiness("gateway", 1).text, "a reason", WAIT_S, max_pause_s=0.5)
        assert not readiness("gateway", 1).is_success
        with Client(f"flotta://{GATEWAYS}") as client:  # it tries the unready gateway first
            client.put("beside an unready gateway", "")
        print("gateway-1 is unready, and names allow_anonymous")


def upgrade(services: Services, settings: dict[str, str]) -> None:
    for service in ("admin", "gateway", "storage", "coordinator"):
        for host in (host for name, host in list(services.running) if name == service):
            if service in ("storage", "coordinator") and services.running[service, host].poll() is None:
                services.operate(THIS, f"may-restart {service}-{host} --wait --wait-max 2m")
                assert is_map_open(), "processes of the other release read the map without a token"
            services.start(THIS, service, host, settings)
            wait_until_ready(service, host)
            print(f"{service}-{host} is upgraded")


def check_names(services: Services, *, is_closed: bool) -> None:
    services.operate(THIS, "upgrade finish")
    assert is_map_open() != is_closed
    assert services.operate(THIS, "nodes").count("ALIVE") == len(HOSTS)
    for service in PORTS:
        scrape = partial(httpx.get, f"{url_of(service, 1)}/metrics", timeout=WAIT_S)
        assert scrape().status_code == (401 if is_closed else 200)
        assert scrape(headers={"Authorization": "Bearer for-prometheus"}).is_success
    print(f"without a token, the map and the metrics are {'refused' if is_closed else 'served'}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", type=Path, help="a checkout of the other release")
    parser.add_argument("cluster", choices=("open", "closed"))
    given = parser.parse_args()
    is_closed = given.cluster == "closed"
    services = Services(enter_sandbox())
    create_hosts()
    old = given.other.resolve() / ".venv/bin"
    url = start_cluster(services, old, is_closed=is_closed)
    stopping = threading.Event()
    with ThreadPoolExecutor(1) as threads:
        load = threads.submit(write, url, stopping)
        try:
            if is_closed:  # first, because a revocation waits for a node that has only just stopped
                services.operate(old, "credential revoke anonymous --cluster")
            upgrade_without_the_steps(services, is_closed=is_closed)
            upgrade(services, PLAINTEXT | (METRICS if is_closed else ANONYMOUS))
            check_names(services, is_closed=is_closed)
        except AssertionError:
            services.print_logs()
            raise
        finally:
            stopping.set()
        print(f"{load.result()} writes, and none has failed")


if __name__ == "__main__":
    main()
