"""Upgrades of the Helm chart keep what a running cluster needs, and refuse what would break it.

Helm talks to an API server of Kubernetes, which stores objects and starts no pods.
"""

from __future__ import annotations

import json
import re
import shutil
import ssl
import subprocess
import urllib.request
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml
from tenacity import retry, retry_if_exception_type, stop_after_delay, wait_fixed

from scripts.free_ports import free_base_port
from scripts.go_tools import go_tool
from tests.harness.deploy.helm_chart import CHART, Refused, helm

PODS, SECRET = "/api/v1/namespaces/flotta/pods", "/api/v1/namespaces/flotta/secrets/flotta-secrets"
CERTIFICATE = "/api/v1/namespaces/flotta/secrets/flotta-certificate"
APPLICATION = "/api/v1/namespaces/flotta/secrets/flotta-app"
METRICS = "/api/v1/namespaces/flotta/secrets/flotta-metrics"
CONFIG = """apiVersion: v1
kind: Config
clusters: [{{name: here, cluster: {{server: "https://127.0.0.1:{port}", insecure-skip-tls-verify: true}}}}]
users: [{{name: root, user: {{token: of-this-test}}}}]
contexts: [{{name: here, context: {{cluster: here, user: root}}}}]
current-context: here
"""


def call(port: int, method: str, path: str, body: object = None) -> Any:
    """A request to the API server."""
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"Authorization": "Bearer of-this-test", "Content-Type": kind}
    content = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"https://127.0.0.1:{port}{path}", content, headers, method=method)
    with urllib.request.urlopen(request, timeout=10, context=context) as answer:
        return yaml.safe_load(answer)


@retry(retry=retry_if_exception_type(OSError), wait=wait_fixed(0.5), stop=stop_after_delay(80), reraise=True)
def wait_until_ready(port: int) -> None:
    call(port, "GET", "/readyz")


@pytest.fixture
def api_server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    """Its port. Helm uses it, whatever the user's configuration names."""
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
        yield port
    finally:
        for process in reversed(processes):
            process.kill()
            process.wait()


@pytest.mark.system
def test_upgrades_keep_secrets_and_refuse_breaking_changes(tmp_path: Path, api_server: int) -> None:
    def run(verb: str, *words: str, **values: Any) -> None:
        helm(verb, "flotta", CHART, "--namespace", "flotta", *words, values=values, folder=tmp_path)

    def run_without_chart(verb: str, *words: str) -> None:
        command = [go_tool("helm"), verb, "flotta", *words, "--namespace", "flotta"]
        subprocess.run(command, capture_output=True, timeout=60, check=True)

    api = partial(call, api_server)
    run("install", "--create-namespace")
    assert api("GET", SECRET)["data"].keys() == {
        "internal-grpc-token",
        "admin-api-key",
        "operator-token",
        "app-token",
        "metrics-token",
    }
    generated = {path: api("GET", path)["data"] for path in (SECRET, CERTIFICATE, APPLICATION)}
    assert generated[APPLICATION]["ca.crt"] == generated[CERTIFICATE]["ca.crt"]
    run("upgrade", storage={"replicas": 4, "memoryMiB": 2048}, shards={"count": 16})
    assert {path: api("GET", path)["data"] for path in generated} == generated
    replaced = api("PATCH", SECRET, {"stringData": {"admin-api-key": "replaced"}})["data"]
    run_without_chart("rollback", "1")
    run_without_chart("rollback", "2")
    assert api("GET", SECRET)["data"] == replaced
    with pytest.raises(Refused, match=r"coordinators\.replicas is 5, but this cluster was created with 3"):
        run("upgrade", coordinators={"replicas": 5})

    api("DELETE", CERTIFICATE)
    with pytest.raises(Refused, match="flotta-certificate is missing, and running processes would not trust a new CA"):
        run("upgrade")

    run_without_chart("uninstall")
    run("install", allowPlaintext=True)
    with pytest.raises(Refused, match="To stay without TLS, set allowPlaintext to true"):
        run("upgrade")
    tls = {"existingSecret": "certificate"}
    api("DELETE", "/apis/apps/v1/namespaces/flotta/statefulsets/flotta-storage")  # as for larger volumes
    with pytest.raises(Refused, match=r'cannot go from "off" to "require".* tls\.mode allow, prefer and require'):
        run("upgrade", tls=tls)
    pod = api("GET", "/apis/apps/v1/namespaces/flotta/deployments/flotta-gateway")["spec"]["template"]
    pod["metadata"]["name"] = "old"
    api("POST", PODS, pod)
    run("upgrade", tls={"mode": "allow"})  # the chart creates the certificate
    assert api("GET", CERTIFICATE)["data"].keys() == {"ca.crt", "tls.crt", "tls.key"}
    with pytest.raises(Refused, match='the pod old still runs with "off"'):
        run("upgrade", tls=tls | {"mode": "prefer"})
    api("DELETE", f"{PODS}/old")
    run("upgrade", tls=tls | {"mode": "prefer"})
    with pytest.raises(Refused, match='cannot go from "prefer" to "off"'):
        run("upgrade", allowPlaintext=True)

    run_without_chart("uninstall")
    run("install")
    assert api("GET", SECRET)["data"] == replaced

    # Earlier charts have the Secret in the release, and lack some values.
    run_without_chart("uninstall")
    api("DELETE", SECRET)
    earlier = shutil.copytree(CHART, tmp_path / "earlier")
    removed = {"templates/secrets.yaml": "(helm.sh/hook|metrics-token):.*", "values.yaml": "(mode|spoolGiB):.*"}
    for name, line in removed.items():
        (earlier / name).write_text(re.sub(line, "", (earlier / name).read_text()))
    helm("install", "flotta", earlier, "--namespace", "flotta", values={"tls": tls}, folder=tmp_path)
    first = api("GET", SECRET)["data"]
    run("upgrade", "--reuse-values")
    assert api("GET", SECRET)["data"] == first
    metrics = api("GET", METRICS)["data"]
    assert metrics.keys() == {"metrics-token"}
    run("upgrade", "--reuse-values")
    assert api("GET", METRICS)["data"] == metrics
    assert "flotta-metrics" in json.dumps(api("GET", "/apis/apps/v1/namespaces/flotta/statefulsets/flotta-storage"))
    run_without_chart("rollback", "1")
    assert api("GET", SECRET)["data"] == first
