"""Upgrades of the Helm chart keep what a running cluster needs, and refuse what would end it.

Helm talks to an API server of Kubernetes, which stores objects and starts no pods.
"""

from __future__ import annotations

import ssl
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from helm_chart import CHART, Refused, helm
from tenacity import retry, retry_if_exception_type, stop_after_delay, wait_fixed

from scripts.free_ports import free_base_port
from scripts.go_tools import go_tool

CONFIG = """apiVersion: v1
kind: Config
clusters: [{{name: here, cluster: {{server: "https://127.0.0.1:{port}", insecure-skip-tls-verify: true}}}}]
users: [{{name: root, user: {{token: of-this-test}}}}]
contexts: [{{name: here, context: {{cluster: here, user: root}}}}]
current-context: here
"""


@retry(retry=retry_if_exception_type(OSError), wait=wait_fixed(0.5), stop=stop_after_delay(80), reraise=True)
def wait_until_ready(port: int) -> None:
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    request = urllib.request.Request(
        f"https://127.0.0.1:{port}/readyz", headers={"Authorization": "Bearer of-this-test"}
    )
    with urllib.request.urlopen(request, timeout=10, context=context):
        pass


@pytest.fixture
def api_server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Helm uses it, whatever the user's configuration names."""
    port = free_base_port(3)
    store, peers = f"http://127.0.0.1:{port + 1}", f"http://127.0.0.1:{port + 2}"
    key, tokens = tmp_path / "key", tmp_path / "tokens"
    subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
    tokens.write_text('of-this-test,root,1,"system:masters"\n')
    etcd = f"""--data-dir={tmp_path}/etcd --listen-client-urls={store} --advertise-client-urls={store}
        --listen-peer-urls={peers} --initial-advertise-peer-urls={peers} --initial-cluster=default={peers}"""
    server = f"""--etcd-servers={store} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={port}
        --cert-dir={tmp_path}/certificates --service-account-issuer=https://localhost --service-account-key-file={key}
        --service-account-signing-key-file={key} --authorization-mode=AlwaysAllow --token-auth-file={tokens}
        --service-cluster-ip-range=10.0.0.0/24 --disable-admission-plugins=ServiceAccount"""
    (tmp_path / "config").write_text(CONFIG.format(port=port))
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    with (tmp_path / "log").open("wb") as log:
        processes = [
            subprocess.Popen(command, stdout=log, stderr=log)
            for command in (["etcd", *etcd.split()], [go_tool("kube-apiserver"), *server.split()])
        ]
    try:
        wait_until_ready(port)
        yield
    finally:
        for process in reversed(processes):
            process.kill()
            process.wait()


@pytest.mark.slow(10)
@pytest.mark.usefixtures("api_server")
@pytest.mark.system
def test_upgrades_keep_the_secrets_and_the_coordinators(tmp_path: Path) -> None:
    def run(verb: str, *words: str, **values: Any) -> None:
        helm(verb, "flotta", CHART, "--namespace", "flotta", *words, values=values, folder=tmp_path)

    def secrets() -> dict[str, str]:
        command = [go_tool("helm"), "get", "manifest", "flotta", "--namespace", "flotta"]
        text = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout
        (found,) = [one["data"] for one in yaml.safe_load_all(text) if one is not None and one["kind"] == "Secret"]
        return dict(found)

    run("install", "--create-namespace")
    made = secrets()
    assert made.keys() == {"internal-grpc-token", "admin-api-key"}
    run("upgrade", storage={"replicas": 4, "memoryMiB": 2048}, shards={"count": 16})
    assert secrets() == made
    with pytest.raises(Refused, match=r"coordinators\.replicas is 5, and this cluster was made with 3"):
        run("upgrade", coordinators={"replicas": 5})
    uninstall = [go_tool("helm"), "uninstall", "flotta", "--namespace", "flotta"]
    subprocess.run(uninstall, capture_output=True, timeout=60, check=True)
    run("install")
    assert secrets() == made
