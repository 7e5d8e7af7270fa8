"""The commands and variables of the Helm chart's containers form a cluster, even after a volume was lost.

Each container is a process on loopback, whose volumes are folders.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from flotta import Client
from flotta_runtime.tls.tls_files import TlsFiles

from scripts.free_ports import free_base_port
from tests.harness.deploy.helm_chart import pod_of, rendered, variables_of
from tests.harness.network.certificates import Authority
from tests.harness.processes import forks

VALUES: dict[str, Any] = {
    "coordinators": {
        "replicas": 1,
        "settings": {"settle_ms": 500},
    },
    "storage": {"memoryMiB": 1024, "settings": {"disk_reserve_bytes": "1MiB"}},
    "shards": {"count": 2},
    "tls": {"existingSecret": "certificate", "clientCertificates": True},
}
TIMERS = {
    "FLOTTA_TEST_COORDINATOR_SUSPECT_AFTER_MS": "1000",
    "FLOTTA_TEST_COORDINATOR_DEAD_AFTER_MS": "2000",
    "FLOTTA_TEST_COORDINATOR_PLAN_EVERY_MS": "200",
}


class Pods:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.objects = {
            name: found for (_, name), found in rendered(folder, VALUES).items() if "template" in found.get("spec", {})
        }
        base = free_base_port()
        self.ports = {"flotta-coordinator-0": base, "flotta-gateway-0": base + 1, "flotta-admin-0": base + 2}
        self.ports |= {f"flotta-storage-{n}": base + 3 + n for n in range(3)}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        secrets = folder / "secrets"
        secrets.mkdir()
        for name in ("internal-grpc-token", "admin-api-key", "app-token"):
            (secrets / name).write_text("of-this-test")
        authority = Authority(folder / "authority")
        pair = authority.sign("server", "IP:127.0.0.1,DNS:flotta-admin.data.svc")
        self.tls = TlsFiles(cert_file=pair.cert, key_file=pair.key, ca_file=authority.cert)

    def here(self, text: str, pod: str) -> str:
        """With ports and folders of this test."""
        text = text.replace("$(POD_NAME)", pod).replace("$(POD_IP)", "127.0.0.1")
        text = re.sub(r"(flotta-\w+-\d)[\w.-]*\.svc:\d+", lambda found: f"127.0.0.1:{self.ports[found[1]]}", text)
        text = re.sub(
            r"flotta-(\w+)\.data\.svc:\d+", lambda found: f"127.0.0.1:{self.ports[f'flotta-{found[1]}-0']}", text
        )
        text = re.sub(r"0\.0\.0\.0:\d+", f"127.0.0.1:{self.ports.get(pod)}", text)
        files = {"ca.crt": self.tls.ca_file, "tls.crt": self.tls.cert_file, "tls.key": self.tls.key_file}
        for name, file in files.items():
            text = text.replace(f"/run/flotta-tls/{name}", str(file))
        return text.replace("/var/lib/flotta", str(self.volume(pod))).replace(
            "/run/flotta", str(self.folder / "secrets")
        )

    def volume(self, pod: str) -> Path:
        return self.folder / "volumes" / pod

    def start(self, workload: str, number: int = 0) -> subprocess.Popen[bytes]:
        pod = f"{workload}-{number}"
        self.volume(pod).mkdir(parents=True, exist_ok=True)
        found = self.objects[workload]
        (container,) = pod_of(found)["spec"]["containers"]
        words = [self.here(word, pod) for word in (*container["command"], *container.get("args", ()))]
        environ = {key: self.here(value, pod) for key, value in variables_of(found).items()}
        with (self.folder / f"{pod}.log").open("ab") as log:
            self.processes[pod] = subprocess.Popen(
                words,
                env={**environ, **TIMERS, "PATH": forks.path(forks.SERVICES), "POD_NAME": pod, "ZONE": ""},
                stdout=log,
                stderr=log,
                cwd=self.folder,
            )
        return self.processes[pod]

    def operator(self, *words: str) -> str:
        """What `kubectl exec deploy/flotta-admin -- flotta …` prints."""
        environ = {
            key: self.here(value, "flotta-admin-0") for key, value in variables_of(self.objects["flotta-admin"]).items()
        }
        done = forks.run(forks.COMMANDS, forks.FLOTTA, words, environ)
        assert done.code == 0, done.output + done.errors
        return done.output

    def name_of(self, number: int) -> str:
        return (self.volume(f"flotta-storage-{number}") / "node-id").read_text().strip()


@pytest.fixture
def pods(tmp_path: Path) -> Iterator[Pods]:
    found = Pods(tmp_path)
    try:
        yield found
    finally:
        for process in found.processes.values():
            forks.kill(process)


@pytest.mark.system
def test_chart_cluster_replaces_a_node_that_lost_its_volume(pods: Pods) -> None:
    for name in ("coordinator", "gateway", "admin"):
        pods.start(f"flotta-{name}")
    for number in range(3):
        pods.start("flotta-storage", number)
    (job,) = [name for name in pods.objects if name.startswith("flotta-shards-")]
    assert pods.start(job).wait(100) == 0, (pods.folder / f"{job}-0.log").read_text()
    with Client(
        f"127.0.0.1:{pods.ports['flotta-gateway-0']}", timeout_ms=30_000, tls=pods.tls, token="of-this-test"
    ) as client:
        client.put("a", "b")
        lost = pods.name_of(2)
        assert re.fullmatch(r"flotta-storage-2-[0-9a-f]{6}", lost)
        forks.kill(pods.processes["flotta-storage-2"])
        shutil.rmtree(pods.volume("flotta-storage-2"))
        pods.start("flotta-storage", 2)
        pods.operator("drain", lost, "--remove", "--yes", "--wait")
        entry = client.get("a")
        assert entry is not None and entry.value == b"b"
    nodes = {pods.name_of(number) for number in range(3)}
    assert lost not in nodes
    shown = pods.operator("status")
    assert set(re.findall(r"^(flotta-storage-\S+)", shown, re.MULTILINE)) == nodes, shown
