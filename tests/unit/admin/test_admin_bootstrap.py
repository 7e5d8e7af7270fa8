"""A bootstrap creates shards once. Later runs name the differences and change nothing."""

import argparse
import sys

import pytest
from flotta.command_line.admin_api import AdminApi
from flotta.errors import InvalidArgumentError, PreconditionFailedError, UnavailableError
from flotta_admin.bootstrap import api_key, bootstrap, main, node_list, tls_files
from flotta_runtime.tls.tls_files import TlsFiles

from tests.harness.client.fake_admin import KEY, FakeAdmin
from tests.harness.network.certificates import Authority

NODES = {"node-1": "a:8001", "node-2": "a:8002"}


class FakeAdminClient:
    """Stands in for the admin client."""

    def __init__(self, shards=(), nodes=()):
        self.shards, self.nodes, self.orders = list(shards), list(nodes), []

    def get(self, *path):
        return self.shards if path == ("admin", "shards") else self.nodes

    def post(self, *path, body):
        self.orders.append(("/".join(path), body))
        if path == ("admin", "nodes"):
            self.nodes.append(node(body["node_id"], body["address"]))
        else:
            replicas = [node["node_id"] for node in self.nodes]
            self.shards = [shard(number, replicas) for number in range(body["num_shards"])]


def node(node_id, address, heard_ms=5, status="ALIVE"):
    return {"node_id": node_id, "address": address, "status": status, "last_heartbeat_ms": heard_ms}


def shard(number, replicas):
    return {"shard_id": f"shard-{number}", "leader": replicas[0], "replicas": replicas}


def run(cluster, shards=4, factor=2, nodes=NODES):
    lines = []
    sizes = {"shards": shards, "replication_factor": factor}
    bootstrap(cluster, nodes, zone="", timeout_s=0.3, say=lines.append, **sizes)
    return lines


def test_an_empty_cluster_gets_its_nodes_and_shards():
    cluster = FakeAdminClient()
    run(cluster)
    assert [path for path, _ in cluster.orders] == ["admin/nodes", "admin/nodes", "admin/config/shard-init"]
    cluster.orders.clear()
    assert run(cluster) == ["the cluster already has its 4 shards: each has a leader"]
    assert not cluster.orders


def test_bootstrap_waits_for_enough_nodes_to_register_themselves():
    cluster = FakeAdminClient(nodes=[node("node-1", "a:8001"), node("node-2", "a:8002", heard_ms=0)])
    with pytest.raises(UnavailableError, match="1 of 2 nodes have sent a heartbeat"):
        run(cluster, nodes=2)
    cluster.nodes[1] = node("node-2", "a:8002")
    assert run(cluster, nodes=2) == ["4 shards with 2 replicas were created: each has a leader"]
    assert [path for path, _ in cluster.orders] == ["admin/config/shard-init"]
    assert run(cluster, nodes=3) == ["the cluster already has its 4 shards: each has a leader"]


def test_nodes_are_a_list_or_a_number():
    assert node_list("node-1=a:8001,node-2=a:8002") == NODES
    assert node_list("3") == 3
    for text in ("", "0", "-1", "1.5", "node-1", "node-1="):
        with pytest.raises(argparse.ArgumentTypeError, match="must have the form node-1=host:8001"):
            node_list(text)


def test_a_cluster_with_shards_is_not_changed():
    """After `reshard`, another replication factor, a decommission, and a node that got another port."""
    nodes = [node("node-1", "a:9001"), node("node-3", "a:8003"), node("node-4", "a:8004")]
    cluster = FakeAdminClient([shard(number, ["node-1", "node-3", "node-4"]) for number in range(16)], nodes)
    assert run(cluster)[:-1] == [
        "--nodes: node-1 is at a:9001, not at a:8001: not changed",
        "--nodes: node-2 is not a node of this cluster: not changed",
        "--shards: the cluster has 16 shards, not 4: not changed",
        "--rf: shards have 3 replicas, not 2: not changed",
    ]
    assert not cluster.orders


@pytest.mark.parametrize("silent", [node("node-1", "a:8001", heard_ms=0), node("node-1", "a:8001", status="DEAD")])
def test_a_leader_without_heartbeats_does_not_count(silent):
    """The map remembers leaders from before a restart."""
    with pytest.raises(UnavailableError, match="no leader yet for shard-0"):
        run(FakeAdminClient([shard(0, ["node-1"])], [silent]))


@pytest.mark.usefixtures("behind_a_web_proxy")
def test_the_environments_proxy_is_not_used():
    with FakeAdmin() as admin:
        admin.answers = {"GET /admin/nodes": {"there": True}}
        assert AdminApi(admin.url, KEY, 10_000, TlsFiles()).get("admin", "nodes") == {"there": True}


def test_the_key_is_trimmed_and_never_printed(monkeypatch, tmp_path):
    """With a byte order mark and line ends of Windows."""
    file = tmp_path / "key"
    file.write_bytes(f"{KEY}\r\n".encode("utf-8-sig"))
    monkeypatch.setenv("KVDB_ADMIN_SECURITY_API_KEY", "")
    monkeypatch.setenv("FLOTTA_ADMIN_API_KEY_FILE", str(file))
    assert api_key() == KEY
    monkeypatch.setenv("KVDB_ADMIN_SECURITY_API_KEY", f"{KEY}\r")
    assert api_key() == KEY
    with FakeAdmin() as admin, pytest.raises(InvalidArgumentError) as refused:
        AdminApi(admin.url, "two\nlines", 10_000, TlsFiles())
    assert str(refused.value) == "the admin key cannot be sent: it has several lines"
    assert not admin.asked


def test_only_transient_errors_are_retried():
    with FakeAdmin() as admin:
        early = (412, {"error": "FAILED_PRECONDITION", "message": "no heartbeat yet"})
        admin.answers = {
            "GET /admin/shards": [(503, {"message": "starting"}), (200, [])],
            "POST /admin/nodes": [early, {}],
            "GET /admin/nodes": (200, [node(name, address) for name, address in NODES.items()]),
            "POST /admin/config/shard-init": (400, {"message": "num_shards is 4"}),
        }
        with pytest.raises(InvalidArgumentError, match="num_shards is 4"):
            run(AdminApi(admin.url, KEY, 10_000, TlsFiles()))
        assert [method for method, _, _ in admin.asked] == ["GET", "GET", "POST", "POST", "POST", "GET", "POST"]
        admin.answers["POST /admin/nodes"] = early
        with pytest.raises(PreconditionFailedError, match="no heartbeat yet"):
            run(AdminApi(admin.url, KEY, 10_000, TlsFiles()))


@pytest.mark.parametrize(
    ("flags", "problem"),
    [(["--nodes", "b=h:2"], "--nodes: it can be given only once"), (["--tokens", ""], "--tokens: it is empty")],
)
def test_repeated_or_empty_flag_is_refused(monkeypatch, capsys, flags, problem):
    monkeypatch.setattr(sys, "argv", ["bootstrap", "--admin", "http://127.0.0.1:1", "--nodes", "a=h:1", *flags])
    with pytest.raises(SystemExit, match="2"):
        main()
    assert problem in capsys.readouterr().err


def test_certificate_needs_no_ca_and_may_include_its_key(monkeypatch, tmp_path):
    pair = Authority(tmp_path).sign("client")
    both = tmp_path / "both.pem"
    both.write_bytes(pair.cert.read_bytes() + pair.key.read_bytes())
    monkeypatch.setenv("FLOTTA_TLS_CERT_FILE", str(both))
    for name in ("FLOTTA_TLS_CA_FILE", "FLOTTA_TLS_KEY_FILE"):
        monkeypatch.delenv(name, raising=False)
    assert tls_files() == TlsFiles(cert_file=str(both), key_file=str(both))
    AdminApi("https://admin:8089", KEY, 10_000, tls_files())
    monkeypatch.setenv("FLOTTA_TLS_CA_FILE", str(pair.key))
    with pytest.raises(InvalidArgumentError, match=r"tls_ca_file .* holds no certificate"):
        AdminApi("https://admin:8089", KEY, 10_000, tls_files())
