"""Starts a launcher with its defaults on one host of a sandbox, and tries each of its listening ports from another.

Only sizes differ from the defaults. The chart's containers run as processes, with the Secrets that the chart generates.
"""

from __future__ import annotations

import base64
import os
import re
import socket
import ssl
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from itertools import product
from pathlib import Path

import grpc
import httpx
from flotta import Client
from flotta_cluster.health.health_call import CHECK
from flotta_runtime.security.loopback import host_of, is_loopback

from bench.harness.hosts import create_hosts, enter_sandbox, ip_of, on_host
from tests.harness.deploy.helm_chart import pod_of, rendered, variables_of
from tests.harness.network.certificates import Authority
from tests.harness.network.grpc_methods import unauthenticated_answers
from tests.harness.waiting import wait_until

HOST = 1
IP = ip_of(HOST)
NAME = "flotta-gateway.data.svc"
ROOT = Path(__file__).resolve().parents[3]
WAIT_S = 120
CALL_S = 20
TABLE = "tenant-northwind"
HTTP_PROBES = ("/livez", "/readyz", "/healthz", "/admin/actuator/health")
PRIVATE_PATHS = ("/metrics", "/admin/actuator/metrics", "/admin/nodes", "/admin/tables", "/admin/status")
GRPC_PROBES = (
    "kvdb.coordinator.Coordinator/GetCoordinatorLeader",
    "kvdb.kvstore.KVService/Ping",
    "flotta.pipeline.v1.Pipeline/Open",  # each request on this stream needs a permission
)
ENVIRONMENT = {
    "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
    "FLOTTA_STORAGE_MEMORY_BYTES": "128MiB",
    "FLOTTA_STORAGE_DISK_RESERVE_BYTES": "32MiB",
}


class Host:
    """Runs commands on the cluster's host. The sandbox kills them when this program ends."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.environment = ENVIRONMENT | {"HOME": str(folder)}

    def start(self, *words: str, **variables: str) -> subprocess.Popen[bytes]:
        return subprocess.Popen([*on_host(HOST), *words], env=self.environment | variables, cwd=self.folder)

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        words = [*on_host(HOST), "sh", "-c", command]
        return subprocess.run(words, env=self.environment, cwd=self.folder, capture_output=True, text=True, check=False)

    def wait_for(self, command: str) -> None:
        wait_until(lambda: self.run(command).returncode == 0, command, WAIT_S, max_pause_s=1)

    def listeners(self) -> list[str]:
        return [line.split()[3] for line in self.run("ss -Hltn").stdout.splitlines()]


def dev(host: Host) -> None:
    host.start("flotta", "dev", "--shards", "1")
    host.wait_for("flotta put a b")


def make_up(host: Host) -> None:
    host.environment |= {"DATA_DIR": f"{host.folder}/data", "LOG_DIR": f"{host.folder}/logs"}
    host.environment |= {"N_COORDINATORS": "1", "N_NODES": "1", "NUM_SHARDS": "1"}
    for step in ("start", "bootstrap"):
        assert host.start(sys.executable, str(ROOT / "scripts/local_cluster.py"), step).wait(WAIT_S) == 0
    host.wait_for("flotta put a b")


def server(host: Host) -> Path:
    host.environment["FLOTTA_DATA"] = f"{host.folder}/data"
    host.start("flotta", "server", "--init", "--host", NAME, "--shards", "1")
    host.wait_for("flotta put a b && flotta ops && flotta nodes")
    host.wait_for(f"flotta table create {TABLE} --replicas 1")
    return next(host.folder.glob("data/**/ca.pem"))


def services(host: Host) -> Path:
    host.environment |= {"FLOTTA_INTERNAL_TOKEN": os.urandom(24).hex(), "FLOTTA_ADMIN_API_KEY": os.urandom(24).hex()}
    commands = [
        f"flotta-coordinator --data-dir coordinator --peers coordinator-1={NAME}:9001",
        f"flotta-storage --data-dir node --advertise {NAME}:8001 --coordinators {NAME}:9001",
        f"flotta-gateway --advertise {NAME}:7000 --coordinators {NAME}:9001",
        f"flotta-admin --coordinators {NAME}:9001",
    ]
    assert [process.wait(WAIT_S) for process in [host.start(*command.split()) for command in commands]] == [2] * 4
    authority = Authority(host.folder / "authority")
    pair = authority.sign("server", f"DNS:{NAME}")
    files = {"CERT": pair.cert, "KEY": pair.key, "CA": authority.cert}
    host.environment |= {f"FLOTTA_TLS_{kind}_FILE": str(file) for kind, file in files.items()}
    host.environment |= {"FLOTTA_ADMIN": f"https://{NAME}:8089", "FLOTTA_GATEWAY": NAME, "FLOTTA_COORDINATORS": NAME}
    for command in commands:
        host.start(*command.split())
    host.wait_for("flotta nodes | grep ALIVE")
    host.wait_for("ss -Hltn | grep :8089 && ss -Hltn | grep :7000")
    created = host.run("flotta init --shards 1 --replicas 1 --token-file operator-token")
    assert created.returncode == 0, created.stderr
    (url,) = re.findall(r"flottas://\S+", created.stdout)
    write_as_application(url)
    host.wait_for("FLOTTA_TOKEN_FILE=operator-token flotta get a")
    host.wait_for("env -u FLOTTA_INTERNAL_TOKEN FLOTTA_TOKEN_FILE=operator-token flotta nodes")
    return authority.cert


def chart(host: Host) -> Path:
    sizes = {"coordinators": {"replicas": 1}, "storage": {"replicas": 1}, "shards": {"count": 1, "replicas": 1}}
    objects = rendered(host.folder, sizes)
    mounts = {"secrets": "/run/flotta", "certificate": "/run/flotta-tls", "app": "/etc/flotta"}
    for name, mount in mounts.items():
        folder = host.folder / mount.lstrip("/")
        folder.mkdir(parents=True)
        for key, value in objects["Secret", f"flotta-{name}"]["data"].items():
            (folder / key).write_bytes(base64.b64decode(value))

    def actual(text: str, pod: str = "") -> str:
        text = text.replace("$(POD_NAME)", pod).replace("$(POD_IP)", IP).replace("/var/lib/flotta", f"/run/{pod}")
        return re.sub(r"/(run|etc)/flotta", rf"{host.folder}\g<0>", text)

    for (kind, name), found in objects.items():
        if kind in ("StatefulSet", "Deployment", "Job"):
            pod = f"{name}-0"
            (host.folder / "run" / pod).mkdir()
            (container,) = pod_of(found)["spec"]["containers"]
            words = [actual(word, pod) for word in (*container["command"], *container.get("args", ()))]
            variables = {key: actual(value, pod) for key, value in variables_of(found).items()}
            host.start(*words, **variables | ENVIRONMENT, POD_NAME=pod, ZONE="")
    host.wait_for("flotta ready 127.0.0.1:17000")
    write_as_application(actual((host.folder / "etc/flotta/FLOTTA_URL").read_text()))
    return host.folder / "etc/flotta/ca.crt"


def write_as_application(url: str) -> None:
    with Client(url, timeout_ms=WAIT_S * 1000) as client:
        client.put("a", "b")
        client.create_table(TABLE, replicas=1)


def try_grpc(address: str, ca_file: Path) -> dict[str, bytes]:
    """What the port answers without a secret, by method; empty if it does not speak gRPC."""
    encrypted = grpc.secure_channel(address, grpc.ssl_channel_credentials(ca_file.read_bytes()))
    with grpc.insecure_channel(address) as plain, encrypted:
        assert not speaks_grpc(plain), f"{address} accepts plaintext"
        return unauthenticated_answers(encrypted) if speaks_grpc(encrypted) else {}


def speaks_grpc(channel: grpc.Channel) -> bool:
    try:
        channel.unary_unary(CHECK)(b"", timeout=CALL_S)
    except grpc.RpcError as error:
        assert error.code() is grpc.StatusCode.UNAVAILABLE, error
        return False
    return True


def try_http(address: str, ca_file: Path) -> dict[str, bytes]:
    """What the port answers without a secret, by path; empty if it does not speak HTTP/1.1."""
    answers = {}
    with httpx.Client(verify=ssl.create_default_context(cafile=ca_file), timeout=CALL_S) as client:
        for scheme, path in product(("http", "https"), (*HTTP_PROBES, *PRIVATE_PATHS)):
            with suppress(httpx.TransportError):  # the port has another protocol
                answer = client.get(f"{scheme}://{address}{path}")
                if answer.status_code not in (401, 403, 404):
                    answers[path] = answer.content
    return answers


def try_ports(ports: set[int], ca_file: Path) -> None:
    """The CA's certificate is no secret."""
    reached = Counter[str]()
    for port in sorted(ports):
        address = f"{NAME}:{port}"
        answers = try_grpc(address, ca_file) | try_http(address, ca_file)
        print(port, sorted(answers))
        assert {name for name in answers if not name.startswith("grpc.")} <= {*GRPC_PROBES, *HTTP_PROBES}
        assert not any(TABLE.encode() in answer for answer in answers.values())
        reached.update(answers.keys())
    assert all(reached[name] for name in GRPC_PROBES) and reached["/livez"] >= 3, "some services were not reached"


def main() -> None:
    launchers: dict[str, Callable[[Host], Path | None]] = {
        "dev": dev,
        "make-up": make_up,
        "server": server,
        "services": services,
        "chart": chart,
    }
    host = Host(enter_sandbox("ss"))
    create_hosts([HOST])
    pods = " ".join(f"flotta-{name}-0.flotta-{name}.data.svc" for name in ("coordinator", "storage"))
    hosts = host.folder / "hosts"
    hosts.write_text(f"127.0.0.1 localhost\n{IP} {NAME} flotta-admin.data.svc {pods}\n")
    subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)  # in the sandbox's mount namespace
    ca_file = launchers[sys.argv[1]](host)
    listeners = host.listeners()
    ports = {int(address.rpartition(":")[2]) for address in listeners}
    assert 7000 in ports
    if ca_file is not None:
        try_ports(ports, ca_file)
        return
    assert all(is_loopback(host_of(address)) for address in listeners), listeners
    for port in ports:
        with socket.socket() as connection:
            assert connection.connect_ex((IP, port)) != 0


if __name__ == "__main__":
    main()
