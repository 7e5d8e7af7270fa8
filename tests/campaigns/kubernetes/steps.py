"""What an operator does. Each step begins and ends with a healthy cluster, and may return a remark for the report."""

from __future__ import annotations

import base64
import shutil
import ssl
import subprocess
import time
from collections.abc import Callable
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from tests.campaigns.kubernetes import image
from tests.campaigns.kubernetes.kubectl import Failed, get, kubectl, run, wait_until
from tests.campaigns.kubernetes.page import blocks, console_commands, follow, set_values, step_under
from tests.campaigns.kubernetes.writer import Writer
from tests.harness.network.certificates import Authority

SERVICES = "--selector=app.kubernetes.io/component in (coordinator, storage, gateway, admin)"
IN_ADMIN_POD = ("exec", "deploy/flotta-admin", "--", "flotta")
CA_FILE = Path("ca.crt")


def expect(condition: object, problem: str) -> None:
    if not condition:
        raise Failed(problem)


def expect_refusal(heading: str, text: str) -> None:
    try:
        follow(heading)
    except Failed as refusal:
        expect(text in str(refusal), f"{text!r} is missing in the refusal: {refusal}")
    else:
        raise Failed(f"the commands under {heading!r} were not refused")


def pods() -> dict[str, Any]:
    return {pod["metadata"]["name"]: pod for pod in get("pods", SERVICES)["items"]}


def is_ready(pod: Any) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", ())}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def started(pod: Any) -> float:
    """When its container started, rounded down to a second."""
    return datetime.fromisoformat(pod["status"]["containerStatuses"][0]["state"]["running"]["startedAt"]).timestamp()


def succeeds(*words: str) -> bool:
    return subprocess.run(words, capture_output=True, timeout=60, check=False).returncode == 0


def wait_until_healthy() -> None:
    wanted = sum(workload["spec"]["replicas"] for workload in get("statefulsets,deployments")["items"])
    wait_until(lambda: [is_ready(pod) for pod in pods().values()] == [True] * wanted, "all pods are ready")
    wait_until(lambda: succeeds("kubectl", "--namespace=flotta", *IN_ADMIN_POD, "status"), "`flotta status` succeeds")


def node_in(pod: str) -> str:
    return kubectl("exec", pod, "--", "cat", "node-id").strip()


def upgrade_with(**values: dict[str, Any]) -> None:
    set_values(**values)
    follow("Upgrading")


def secrets() -> dict[str, str]:
    return {name: base64.b64decode(value).decode() for name, value in get("secret", "flotta-secrets")["data"].items()}


def since_last_start(writer: Writer) -> str:
    """The admin pod does not count: writes do not need it, and a late one would flatter the result."""
    writer.wait_for_writes()  # first, because polling with kubectl takes CPU from the starting pods
    wait_until_healthy()
    last_start = max(started(pod) for name, pod in pods().items() if "admin" not in name)
    resumed = max(write.acknowledged for write in writer.writes[:] if write.wait_s > 1)
    return f"writes resumed {resumed - last_start:.1f} s after the last container started"


def install(writer: Writer) -> None:
    follow("Installing", 1)
    writer.start()


def upgrade(_: Writer) -> str:
    before = pods()
    is_next = before["flotta-storage-0"]["spec"]["containers"][0]["image"].endswith(image.NEXT_TAG)
    upgrade_with(image={"tag": "" if is_next else image.NEXT_TAG})
    after = pods()
    old = {pod["metadata"]["uid"] for pod in before.values()}
    expect(not any(is_ready(pod) and pod["metadata"]["uid"] in old for pod in after.values()), "an old pod still runs")
    apart = min(started(after[f"flotta-storage-{n}"]) - started(after[f"flotta-storage-{n + 1}"]) for n in range(2))
    return f"storage nodes restarted at least {apart:.0f} s apart"


def delete_pod(_: Writer) -> None:
    follow("Restarting", 0)


def delete_all(writer: Writer) -> str:
    follow("Restarting", 1)
    return since_last_start(writer)


def scale_out(_: Writer) -> None:
    upgrade_with(storage={"replicas": 4})
    node = node_in("flotta-storage-3")
    wait_until(lambda: node in kubectl(*IN_ADMIN_POD, "shards", "--json"), "the new node has replicas")


def scale_in(_: Writer) -> None:
    node = node_in("flotta-storage-3")
    follow("Removing a node", 0, node=node)
    set_values(storage={"replicas": 3})
    follow("Upgrading")
    follow("Removing a node", 1)
    expect(node not in kubectl(*IN_ADMIN_POD, "shards", "--json"), f"{node} still has replicas")


def lose_volume(_: Writer) -> None:
    node = node_in("flotta-storage-2")
    follow("A storage node lost its volume", node=node)
    expect(node_in("flotta-storage-2") != node, "the pod came back with its old volume")
    expect(node not in kubectl(*IN_ADMIN_POD, "shards", "--json"), f"{node} still has replicas")


def lose_coordinator(_: Writer) -> None:
    follow("A coordinator lost its volume", 0)
    dry_run = blocks("A coordinator lost its volume")[1].replace(" --yes", "").split()
    wait_until(lambda: succeeds(*dry_run), "the coordinator can be replaced")
    follow("A coordinator lost its volume", 1)


def no_quorum(_: Writer) -> None:
    kubectl("scale", "statefulset/flotta-coordinator", "--replicas=1")
    kubectl(
        "wait", "--for=condition=Ready=false", "pods", "--selector=app.kubernetes.io/component=admin", "--timeout=2m"
    )
    expect_refusal("The coordinators have no quorum", "flotta-coordinator-0  ANSWERS")
    step_under("The coordinators have no quorum").record()  # without --gone, its preview ends with a refusal
    kubectl("scale", "statefulset/flotta-coordinator", "--replicas=3")


def rollback(_: Writer) -> None:
    def accepts(key: str) -> bool:
        url = "http://flotta-admin.flotta.svc:8089/admin/nodes"
        return httpx.get(url, headers={"X-Admin-Api-Key": key}).status_code == 200

    old = secrets()
    follow("Secrets")
    new = secrets()
    expect(new["admin-api-key"] != old["admin-api-key"], "the key was not replaced")
    upgrade_with(gateways={"service": {"annotations": {"example.com/changed": "yes"}}})
    follow("Rolling back")
    set_values(gateways={"service": {}})
    expect(secrets() == new, "the rollback changed the Secret")
    # Any change of a pod makes the kubelet update its files at once.
    kubectl("annotate", "pods", "--selector=app.kubernetes.io/component=admin", "--overwrite", f"at={time.time()}")
    wait_until(lambda: accepts(new["admin-api-key"]), "the admin service accepts the new key")
    expect(not accepts(old["admin-api-key"]), "the admin service still accepts the old key")


def reinstall(writer: Writer) -> str:
    before = secrets()
    follow("Uninstalling")
    follow("Installing", 1)
    expect(secrets() == before, "the new installation changed the Secret")
    return since_last_start(writer)


def tls_allow(writer: Writer) -> None:
    authority = Authority(Path("authority"))
    pair = authority.sign("flotta", ",".join(f"DNS:{name}" for name in blocks("TLS", "text")[0].split()))
    for name, file in {"tls.crt": pair.cert, "tls.key": pair.key, CA_FILE: authority.cert}.items():
        shutil.copy(file, name)
    follow("TLS")
    set_values(tls={"existingSecret": "flotta-tls"})
    expect_refusal("Upgrading", "tls.mode allow, prefer and require")
    tls_mode("allow", writer)
    writer.use_tls(CA_FILE)


def tls_mode(mode: str, _: Writer) -> None:
    upgrade_with(tls={"mode": mode})
    wait_until_healthy()
    status = kubectl(*IN_ADMIN_POD, "status")
    expect("not trusted" not in status, f"`flotta status` cannot ask every process:\n{status}")


def console(_: Writer) -> None:
    """Sign in through `kubectl port-forward`, with TLS if it is on."""
    forward, sign_in = console_commands()[:2]
    is_secure = CA_FILE.exists()
    with subprocess.Popen(forward.split(), stdout=subprocess.PIPE, text=True) as forwarding:
        try:
            assert forwarding.stdout is not None
            expect("Forwarding" in forwarding.stdout.readline(), "`kubectl port-forward` failed")
            address = run(*(sign_in if is_secure else sign_in.replace("https:", "http:")).split()).strip()
            context = ssl.create_default_context(cafile=CA_FILE if is_secure else None)
            answer = httpx.get(address, verify=context)
            expect(answer.cookies, f"{address} answers {answer.status_code}, and starts no session")
        finally:
            forwarding.kill()


STEPS: dict[str, Callable[[Writer], str | None]] = {
    "install": install,
    "upgrade": upgrade,
    "delete-pod": delete_pod,
    "delete-all": delete_all,
    "scale-out": scale_out,
    "scale-in": scale_in,
    "lose-volume": lose_volume,
    "lose-coordinator": lose_coordinator,
    "no-quorum": no_quorum,
    "rollback": rollback,
    "reinstall": reinstall,
    "tls-allow": tls_allow,
    "tls-prefer": partial(tls_mode, "prefer"),
    "tls-require": partial(tls_mode, "require"),
    "console": console,
}
