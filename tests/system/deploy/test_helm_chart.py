"""The Helm chart renders valid Kubernetes objects and services that start, and refuses invalid values."""

from __future__ import annotations

import functools
import re
import subprocess
from fnmatch import fnmatch
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import yaml
from flotta_admin.settings import AdminSettings
from flotta_coordinator.settings import CoordinatorSettings
from flotta_gateway.settings import GatewaySettings
from flotta_runtime.config.settings_load import load_settings
from flotta_storage.settings import StorageSettings

from scripts.go_tools import go_tool
from tests.harness.deploy.helm_chart import CHART, Refused, helm, pod_of, rendered, variables_of
from tests.harness.network.certificates import Authority

pytestmark = pytest.mark.system
ROOT = CHART.parents[2]
OLDEST, NEWEST = "1.30", "1.37"
OF_PROMETHEUS = {"ServiceMonitor", "PrometheusRule"}
WORKLOADS = {
    "coordinator": ("StatefulSet", CoordinatorSettings),
    "storage": ("StatefulSet", StorageSettings),
    "gateway": ("Deployment", GatewaySettings),
    "admin": ("Deployment", AdminSettings),
}
EVERYTHING: dict[str, Any] = {
    "image": {"repository": "registry.example/flotta", "tag": "1.2.3", "pullSecrets": ["registry"]},
    "existingSecret": "own",
    "secretVariables": "variables",
    "secretFiles": "files",
    "tls": {"existingSecret": "certificate", "clientCertificates": True},
    "shards": {"count": 64, "replicas": 5},
    "coordinators": {
        "replicas": 5,
        "volume": {"sizeGiB": 1, "storageClass": "fast"},
        "settings": {"log_level": "debug"},
    },
    "storage": {"replicas": 7, "memoryMiB": 1024, "settings": {"history_bytes": 268435456, "stop_timeout_ms": 30000}},
    "gateways": {
        "replicas": 3,
        "service": {"type": "LoadBalancer", "annotations": {"a/b": "c"}},
        "spoolGiB": 20,
        "settings": {
            "mirror_source": ["rome1:7000", "rome2:7000"],
            "regatta_binary_keys": True,
            "regatta_listen": "[::]:8443",
        },
    },
    "admin": {"settings": {"archive_keep": "30d"}},
    "backups": {"existingClaim": "nfs", "archive": True},
    "networkPolicy": {
        "clients": [{"namespaceSelector": {"matchLabels": {"team": "shop"}}}],
        "operators": [{"ipBlock": {"cidr": "10.0.0.0/24"}}],
        "monitoring": [{"namespaceSelector": {"matchLabels": {"team": "watch"}}}],
    },
    "monitoring": {"enabled": True, "labels": {"release": "prometheus"}},
    "ipv6": True,
    "priorityClassName": "important",
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "data", "operator": "Exists"}],
}


@pytest.mark.parametrize("values", [{}, EVERYTHING], ids=["nothing chosen", "everything chosen"])
def test_chart_renders_valid_kubernetes_objects(
    tmp_path: Path, values: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    validator = kubernetes_validate.utils
    monkeypatch.setattr(validator, "schema_contents", functools.cache(validator.schema_contents))  # megabytes of JSON
    assert "0 chart(s) failed" in helm("lint", "--strict", CHART, values=values, folder=tmp_path)
    found = rendered(tmp_path, values)
    checked = [one for one in found.values() if one["kind"] not in OF_PROMETHEUS]
    assert {kind for kind, _ in found} - {"Secret", "PersistentVolumeClaim", *OF_PROMETHEUS} == {
        *("Deployment", "Job", "NetworkPolicy", "PodDisruptionBudget", "Service", "StatefulSet")
    }
    for one in checked:
        for release in (OLDEST, NEWEST):
            kubernetes_validate.validate(one, release, strict=True)


@pytest.mark.parametrize("values", [{}, EVERYTHING], ids=["nothing chosen", "everything chosen"])
def test_services_accept_their_settings(
    tmp_path: Path, values: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """With the files that the containers have, and as much memory."""
    monkeypatch.setattr("flotta_storage.settings.available_bytes", lambda **_: 1 << 32)
    token = tmp_path / "token"
    token.write_text("of-this-test")
    authority = Authority(tmp_path)
    pair = authority.sign("server")
    found = rendered(tmp_path, values)
    for name, (kind, settings) in WORKLOADS.items():
        given = variables_of(found[kind, f"flotta-{name}"])
        environ = {
            key: re.sub(r"^/run/flotta/.*", str(token), value)
            .replace("/run/flotta-tls/tls.crt", str(pair.cert))
            .replace("/run/flotta-tls/tls.key", str(pair.key))
            .replace("/run/flotta-tls/ca.crt", str(authority.cert))
            .replace("$(POD_NAME)", f"flotta-{name}-0")
            .replace("$(POD_IP)", "fd00::1" if values else "10.0.0.1")
            for key, value in given.items()
        }
        loaded = load_settings(settings, [], environ)
        ignored = {key for key in given if key.startswith(f"FLOTTA_{name.upper()}_")} - {
            f"FLOTTA_{name.upper()}_{field.upper()}" for field in settings.model_fields
        }
        assert ignored == set()
        assert loaded.tls_cert_file is not None and not loaded.allow_plaintext
        assert (loaded.tls_client_ca_file is None) == (not values or name == "admin")
        if isinstance(loaded, StorageSettings):
            memory = found[kind, f"flotta-{name}"]["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"]
            limit = int(memory["memory"].removesuffix("Mi")) << 20
            assert loaded.memory_bytes == limit // 2
            variables = found[kind, f"flotta-{name}"]["spec"]["template"]["spec"]["containers"][0]["env"]
            machine = {"name": "FLOTTA_STORAGE_MACHINE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}
            assert machine in variables
            assert loaded.memory_bytes + loaded.operation_bytes_max + (300 << 20) < limit
            assert loaded.advertise == "flotta-storage-0.flotta-storage.data.svc:8001"
        if name == "gateway":
            variables = found[kind, f"flotta-{name}"]["spec"]["template"]["spec"]["containers"][0]["env"]
            label = {"fieldRef": {"fieldPath": "metadata.labels['topology.kubernetes.io/zone']"}}
            assert {"name": "FLOTTA_GATEWAY_ZONE", "valueFrom": label} in variables
        if isinstance(loaded, CoordinatorSettings):
            assert dict(loaded.peers)[loaded.node_id] == "flotta-coordinator-0.flotta-coordinator.data.svc:9001"
            assert len(loaded.peers) == (5 if values else 3)


def test_pods_run_as_compose_runs_them(tmp_path: Path) -> None:
    """With a read-only root and no privileges, as the user that the image has."""
    (user,) = re.findall(r"^USER (\d+):\d+$", (ROOT / "deploy" / "Dockerfile").read_text(), re.MULTILINE)
    compose = yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"]
    for found in rendered(tmp_path, EVERYTHING).values():
        if found["kind"] not in ("StatefulSet", "Deployment", "Job"):
            continue
        pod = pod_of(found)["spec"]
        (container,) = pod["containers"]
        assert pod["securityContext"]["runAsUser"] == pod["securityContext"]["fsGroup"] == int(user)
        assert container["securityContext"]["readOnlyRootFilesystem"] is compose["gateway"]["read_only"] is True
        assert container["securityContext"]["capabilities"]["drop"] == compose["gateway"]["cap_drop"] == ["ALL"]
        assert "/tmp" in [mount["mountPath"] for mount in container["volumeMounts"]]
        assert compose["gateway"]["tmpfs"] == ["/tmp"]
        assert pod["enableServiceLinks"] is False


def test_the_image_has_bytecode_of_the_standard_library() -> None:
    """Python's official images have none, and a read-only root cannot keep any. pip compiles the packages."""
    dockerfile = (ROOT / "deploy" / "Dockerfile").read_text()
    assert "-m compileall" in dockerfile.partition("AS runtime")[2].partition("\nUSER ")[0]
    assert "--no-compile" not in dockerfile


def test_probes_use_the_ports_that_services_open(tmp_path: Path) -> None:
    """The HTTP port is that of gRPC + 10000. A pod gets more time to stop than the service takes."""
    found = rendered(tmp_path, EVERYTHING)
    for name, port, seconds in (("coordinator", 19001, 30), ("storage", 18001, 80), ("gateway", 17000, 30)):
        kind, _ = WORKLOADS[name]
        pod = pod_of(found[kind, f"flotta-{name}"])["spec"]
        (container,) = pod["containers"]
        assert container["livenessProbe"]["httpGet"] == {"path": "/livez", "port": port, "scheme": "HTTP"}
        assert container["readinessProbe"]["httpGet"] == {"path": "/readyz", "port": port, "scheme": "HTTP"}
        assert pod["terminationGracePeriodSeconds"] == seconds
    (admin,) = pod_of(found["Deployment", "flotta-admin"])["spec"]["containers"]
    assert admin["readinessProbe"]["httpGet"] == {"path": "/readyz", "port": 8089, "scheme": "HTTPS"}


def test_every_selector_finds_its_pods_and_no_others(tmp_path: Path) -> None:
    found = rendered(tmp_path)
    pods = {
        name: pod_of(one)["metadata"]["labels"] for (_, name), one in found.items() if "template" in one.get("spec", {})
    }
    for (kind, name), one in found.items():
        spec = one.get("spec", {})
        selector = spec.get("podSelector", spec.get("selector"))
        if selector is None:
            continue
        wanted = selector.get("matchLabels", selector)
        chosen = [pod for pod, labels in pods.items() if wanted.items() <= labels.items()]
        assert chosen == ["flotta-gateway" if name == "flotta-gateways" else name], (kind, name)


def test_alerts_use_metrics_that_exist(tmp_path: Path) -> None:
    rule = rendered(tmp_path, EVERYTHING)["PrometheusRule", "flotta"]
    known = set(re.findall(r"`(flotta_\w+)", (ROOT / "docs/reference/metrics.md").read_text("utf-8")))
    rules = [one for group in rule["spec"]["groups"] for one in group["rules"]]
    named = {
        name.removesuffix("_bucket") for one in rules for name in re.findall(r"\bflotta_(?!cluster\b)\w+", one["expr"])
    }
    assert len(named) > 10 and named <= known


def test_targets_are_named_after_their_pods(tmp_path: Path) -> None:
    """A pod's address changes with each restart."""
    found = rendered(tmp_path, EVERYTHING)
    for endpoint in found["ServiceMonitor", "flotta"]["spec"]["endpoints"]:
        assert {
            rule["targetLabel"]: rule.get("sourceLabels") or rule["replacement"] for rule in endpoint["relabelings"]
        } == {
            "instance": ["__meta_kubernetes_pod_name"],
            "component": ["__meta_kubernetes_pod_label_app_kubernetes_io_component"],
            "flotta_cluster": "flotta",
        }
    rules = [rule["expr"] for group in found["PrometheusRule", "flotta"]["spec"]["groups"] for rule in group["rules"]]
    assert any('namespace="data",flotta_cluster="flotta"' in rule for rule in rules)
    assert not any("job=" in rule for rule in rules)


def test_metrics_need_the_token_that_the_monitor_sends(tmp_path: Path) -> None:
    found = rendered(tmp_path, {"monitoring": {"enabled": True}})
    assert "metrics-token" in found["Secret", "flotta-secrets"]["data"]
    for endpoint in found["ServiceMonitor", "flotta"]["spec"]["endpoints"]:
        assert endpoint["authorization"] == {"credentials": {"name": "flotta-secrets", "key": "metrics-token"}}
    for component, (kind, _) in WORKLOADS.items():
        (container,) = pod_of(found[kind, f"flotta-{component}"])["spec"]["containers"]
        source = {"secretKeyRef": {"name": "flotta-secrets", "key": "metrics-token", "optional": True}}
        assert {"name": "FLOTTA_METRICS_TOKEN", "valueFrom": source} in container["env"]


def test_only_clients_are_kept_from_pods_that_are_not_ready(tmp_path: Path) -> None:
    """The admin pod is unready without a coordinator leader, which is when a recovery needs it."""
    services = {name: one["spec"] for (kind, name), one in rendered(tmp_path).items() if kind == "Service"}
    hidden = {name for name, spec in services.items() if not spec.get("publishNotReadyAddresses")}
    assert hidden == {"flotta-gateway", "flotta-gateways"}


@pytest.mark.parametrize("name", ["flotta-coordinator", "flotta-storage"])
def test_readiness_probe_spaces_out_restarts(tmp_path: Path, name: str) -> None:
    """Evictions ignore minReadySeconds, and so do rolling updates of older Kubernetes with Parallel pods."""
    (container,) = pod_of(rendered(tmp_path)["StatefulSet", name])["spec"]["containers"]
    probe = container["readinessProbe"]
    assert (probe["successThreshold"] - 1) * probe["periodSeconds"] == 10


def test_hung_gateway_soon_leaves_its_service(tmp_path: Path) -> None:
    """The kubelet starts a probe only when the previous one has ended."""
    (container,) = pod_of(rendered(tmp_path)["Deployment", "flotta-gateway"])["spec"]["containers"]
    probe = container["readinessProbe"]
    assert probe["failureThreshold"] * max(probe["periodSeconds"], probe["timeoutSeconds"]) <= 20


def test_armada_port_is_exposed_like_other_client_ports(tmp_path: Path) -> None:
    found = rendered(tmp_path, EVERYTHING)
    assert [port["port"] for port in found["Service", "flotta-gateway"]["spec"]["ports"]] == [7000, 8443]
    ingress = found["NetworkPolicy", "flotta-gateway"]["spec"]["ingress"]
    sources = {rule["ports"][0]["port"]: rule["from"] for rule in ingress}
    assert sources[8443] == sources[7000]
    advertised = variables_of(found["Deployment", "flotta-gateway"])["FLOTTA_GATEWAY_REGATTA_ADVERTISE"]
    assert advertised == "https://flotta-gateway.data.svc:8443"
    local = rendered(tmp_path, {"gateways": {"settings": {"regatta_listen": "127.0.0.1:8443"}}})
    assert [port["port"] for port in local["Service", "flotta-gateway"]["spec"]["ports"]] == [7000]


@pytest.mark.parametrize(("value", "setting"), [(False, None), (True, "archive"), ("s3://b/f", "s3://b/f")])
def test_archive_is_stored_with_the_backups_or_in_a_bucket(tmp_path: Path, value: object, setting: str | None) -> None:
    admin = rendered(tmp_path, {"backups": {"archive": value}})["Deployment", "flotta-admin"]
    assert variables_of(admin).get("FLOTTA_ADMIN_ARCHIVE") == setting


def test_the_spool_of_a_gateway_fits_into_its_tmp(tmp_path: Path) -> None:
    """The kubelet would evict the pod."""
    gateway = rendered(tmp_path, EVERYTHING)["Deployment", "flotta-gateway"]
    assert variables_of(gateway)["FLOTTA_GATEWAY_MIRROR_SPOOL_BYTES_MAX"] == "20GiB"
    assert {"name": "tmp", "emptyDir": {"sizeLimit": "21Gi"}} in pod_of(gateway)["spec"]["volumes"]


@pytest.mark.parametrize(
    ("mode", "variable", "scheme"),
    [("allow", "allow", "http"), ("prefer", "prefer", "https"), ("require", None, "https")],
)
def test_clients_of_the_admin_service_follow_the_tls_mode(
    tmp_path: Path, mode: str, variable: str | None, scheme: str
) -> None:
    """Images of earlier releases know only `require`, and get no variable for it."""
    found = rendered(
        tmp_path, {"tls": {"existingSecret": "certificate", "mode": mode}, "monitoring": {"enabled": True}}
    )
    for name, (kind, _) in WORKLOADS.items():
        assert variables_of(found[kind, f"flotta-{name}"]).get("FLOTTA_TLS_MODE") == variable
    admin, url = found["Deployment", "flotta-admin"], f"{scheme}://flotta-admin.data.svc:8089"
    (job,) = [one for (kind, _), one in found.items() if kind == "Job"]
    assert variables_of(admin)["FLOTTA_ADMIN"] == url
    assert variables_of(admin)["FLOTTA_TLS_SERVER_NAME"] == "flotta-admin.data.svc"  # gateways have only addresses
    assert f"--admin={url}" in pod_of(job)["spec"]["containers"][0]["command"]
    assert pod_of(admin)["spec"]["containers"][0]["readinessProbe"]["httpGet"]["scheme"] == scheme.upper()
    assert found["ServiceMonitor", "flotta"]["spec"]["endpoints"][1].get("scheme", "http") == scheme


def test_chart_is_open_only_where_its_values_say_so(tmp_path: Path) -> None:
    def job_of(found: dict[tuple[str, str], Any]) -> list[str]:
        (job,) = [one for (kind, _), one in found.items() if kind == "Job"]
        return list(pod_of(job)["spec"]["containers"][0]["command"])

    closed, opened = rendered(tmp_path), rendered(tmp_path, {"allowPlaintext": True, "allowAnonymous": True})
    assert "--close" in job_of(closed) and "--close" not in job_of(opened)
    assert ("Secret", "flotta-certificate") in closed.keys() - opened.keys()
    assert "FLOTTA_ALLOW_ANONYMOUS" not in variables_of(closed["Deployment", "flotta-gateway"])
    assert variables_of(opened["Deployment", "flotta-gateway"])["FLOTTA_ALLOW_ANONYMOUS"] == "true"
    for name, (kind, _) in WORKLOADS.items():
        variables = variables_of(opened[kind, f"flotta-{name}"])
        assert variables["FLOTTA_ALLOW_PLAINTEXT"] == "true" and "FLOTTA_TLS_CERT_FILE" not in variables


def guides() -> str:
    return "".join(page.read_text("utf-8") for page in sorted(ROOT.glob("docs/how-to/deploy/kubernetes*.md")))


def test_documented_commands_never_hang_or_prompt() -> None:
    """`kubectl exec` has no terminal, and a claim stays until its pod is gone."""
    page = guides()
    assert {"--yes" in command for command in re.findall(r"flotta drain .*--remove.*", page)} == {True}
    assert set(re.findall(r"delete pvc \S+(.*)\n.*delete pod", page)) == {" --wait=false"}


def test_names_fit_for_any_release_name(tmp_path: Path) -> None:
    assert ("StatefulSet", "shop-flotta-storage") in rendered(tmp_path, release="shop")
    assert max(len(name) for _, name in rendered(tmp_path, release="a" * 53)) <= 63


def test_job_name_changes_with_its_pod_digest(tmp_path: Path) -> None:
    """Kubernetes refuses changes of a Job."""

    def job(**values: Any) -> str:
        (name,) = [name for kind, name in rendered(tmp_path, values) if kind == "Job"]
        return name

    assert job() == job(gateways={"replicas": 5}) != job(shards={"count": 16})


def test_the_page_installs_the_chart(tmp_path: Path) -> None:
    """Its command runs as `helm template`, with the values that the page shows."""
    page = guides()
    (values,) = re.findall(r"^```yaml\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    (tmp_path / "my-values.yaml").write_text(values)
    (tmp_path / "deploy").symlink_to(ROOT / "deploy")
    (words,) = re.findall(r"^helm install (.* --wait)$", page, re.MULTILINE)
    command = [go_tool("helm"), "template", *words.split()]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=True)
    found = {(one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all(done.stdout) if one is not None}
    storage = found["StatefulSet", "flotta-storage"]
    assert storage["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"] == "500Gi"
    assert {("Deployment", name) for name in re.findall(r"deploy/(flotta-\w+)", page)} <= found.keys()
    (block,) = re.findall(r"^```text\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    connected = {host for one in found.values() if "template" in one.get("spec", {}) for host in hosts_of(one)}
    assert len(connected) == 6
    assert "localhost" in block.split()  # for `kubectl port-forward`
    assert [host for host in connected if not any(fnmatch(host, name) for name in block.split())] == []


def hosts_of(found: dict[str, Any]) -> list[str]:
    """Names in the addresses that a container connects to."""
    (container,) = pod_of(found)["spec"]["containers"]
    return re.findall(r"(?<![\w.-])[\w.-]+\.svc(?=:)", " ".join([*container["command"], *variables_of(found).values()]))


@pytest.mark.parametrize(
    ("values", "said"),
    [
        ({"image": {"repository": ""}}, "image.repository is empty: push the image to a registry"),
        ({"storag": {}}, "additional properties 'storag' not allowed"),
        ({"storage": {"replicas": 0}}, "'/storage/replicas': minimum: got 0, want 1"),
        ({"storage": {"memoryMiB": 512}}, "'/storage/memoryMiB': minimum: got 512, want 1,024"),
        ({"storage": {"memoryMiB": "4Gi"}}, "'/storage/memoryMiB': got string, want integer"),
        ({"storage": {"cpu": "1 core"}}, "'/storage/cpu': '1 core' does not match"),
        ({"storage": {"volume": {"sizeGiB": -1}}}, "'/storage/volume/sizeGiB': minimum: got -1, want 1"),
        ({"storage": {"settings": {"tik_ms": 100}}}, "'/storage/settings': additional properties 'tik_ms' not allowed"),
        ({"storage": {"settings": {"tick_ms": 0}}}, "'/storage/settings/tick_ms': minimum: got 0, want 1"),
        ({"storage": {"settings": {"memory_bytes": "3GB"}}}, "'/storage/settings/memory_bytes': '3GB' does not match"),
        ({"gateways": {"settings": {"mirror_token": "x"}}}, "additional properties 'mirror_token' not allowed"),
        ({"gateways": {"service": {"type": "ExternalName"}}}, "'/gateways/service/type': value must be one of"),
        ({"coordinators": {"replicas": 2}}, "'/coordinators/replicas': value must be one of 1, 3, 5"),
        ({"shards": {"replicas": 4}}, "shards.replicas is 4, but storage.replicas is only 3"),
        ({"existingSecret": "Not A Name"}, "'/existingSecret': 'Not A Name' does not match"),
        ({"existingSecret": "own"}, "With `helm template`, set tls.existingSecret, or allowPlaintext"),
        ({"backups": {"archive": "yes"}}, "'/backups/archive': 'yes' does not match"),
        ({"tls": {"mode": "on"}}, "'/tls/mode': value must be one of 'allow', 'prefer', 'require'"),
        ({"tls": {"clientCertificates": True}}, "tls.clientCertificates needs tls.existingSecret"),
    ],
    ids=str,
)
def test_a_wrong_value_is_named(tmp_path: Path, values: dict[str, Any], said: str) -> None:
    with pytest.raises(Refused) as refused:
        rendered(tmp_path, values)
    assert said in str(refused.value)


def test_an_upgrade_makes_no_new_secrets(tmp_path: Path) -> None:
    """`helm template` sees no cluster, so the Secret is missing."""
    with pytest.raises(Refused, match="the Secret flotta-secrets is missing, but running processes use its token"):
        helm("template", "flotta", CHART, "--is-upgrade", values={}, folder=tmp_path)
