"""`flotta status` and the admin service distinguish a process that is down from one with other TLS settings, and advise
no recovery while it runs."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import pytest
from flotta.command_line.overview import ADVICE, gather
from flotta.command_line.process_health import ask_gateway
from flotta_cluster.errors import Unavailable
from flotta_cluster.health.health_call import PROBLEM
from flotta_cluster.health.process_findings import collect_answers, findings_of
from flotta_cluster.health.processes import UNREACHABLE, UNRESOLVED, CoordinatorAnswer, Peer
from flotta_proto.flotta.storage_pb2_grpc import add_ShardsServicer_to_server
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_proto.kvdb.coordinator_pb2_grpc import CoordinatorStub
from flotta_runtime.rpc.coordinator_link import CoordinatorLink
from flotta_runtime.rpc.server import build_server, dialer
from flotta_runtime.security.connection_probe import probe_connection
from flotta_runtime.security.port_probe import PortProbe, diagnose, probe_port
from flotta_runtime.security.silent_processes import of_silent_processes
from flotta_runtime.tls.process_tls import Tls

from scripts.free_ports import free_address
from tests.harness.network.certificates import Authority
from tests.integration.admin.admin_support import TOKEN, FakeShards, admin, client
from tests.integration.admin.filled_cluster import fill


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    authority, other = (Authority(tmp_path_factory.mktemp(name), name) for name in ("ours", "other"))
    return {
        None: None,
        "ours": authority.files(authority.sign("process"), mutual=True),
        "no certificate": authority.files(None),
        "foreign certificate": authority.files(other.sign("client")),
        "other CA": other.files(other.sign("process")),
        "other name": authority.files(authority.sign("named", "DNS:db1")),
    }


@asynccontextmanager
async def port(files, mode="require", services=(), token=TOKEN):
    tls = files and Tls(files, mode)
    server = build_server(services, listen=free_address(), token=token, tls=tls)
    try:
        yield f"127.0.0.1:{await server.start()}"
    finally:
        await server.stop(0)


@pytest.mark.parametrize(
    ("server", "caller", "why"),
    [
        (None, "ours", "answers without TLS"),
        ("ours", None, "answers only with TLS"),
        ("ours", "no certificate", "answers, but requires a client certificate"),
        ("ours", "foreign certificate", "answers, but does not accept our client certificate"),
        ("other CA", "ours", "answers with a certificate that is not trusted here"),
        ("other name", "ours", "not valid for '127.0.0.1': the name leads to another machine"),
    ],
)
async def test_mismatch_is_reported(files, server, caller, why):
    async with port(files[server]) as address:
        overview = await gather([address], [address, free_address(), free_address()], 10_000, files[caller])
    assert [peer.state for peer in overview.coordinators] == ["other TLS settings", UNREACHABLE, UNREACHABLE]
    gateway, summary, coordinator = overview.problems
    assert why in gateway and why in coordinator
    assert f"{address} may be running" in summary and "recover" not in summary and "lost" not in summary


@pytest.mark.parametrize(
    ("server", "mode", "caller"), [(None, "", None), ("ours", "require", "ours"), ("ours", "allow", None)]
)
async def test_compatible_settings_report_no_mismatch(files, server, mode, caller):
    tls = files[caller] and Tls(files[caller])
    async with port(files[server], mode) as address:
        assert await asyncio.to_thread(probe_port, tls, address) == PortProbe(True, "")
    assert await asyncio.to_thread(probe_port, tls, address) == PortProbe(False, "")


async def test_admin_service_reports_mismatch_and_refuses_recovery(files):
    async with (
        port(files["ours"]) as address,
        admin((address,), request_timeout_ms=200) as service,
        client(service) as api,
    ):
        problems = (await api.get("/admin/status")).json()["problems"]
        refusal = await api.post("/admin/coordinators/recover", json={"dry_run": True})
    assert "answers only with TLS" in problems[1] and "recover" not in "".join(problems)
    assert "no coordinator responds with the admin service's TLS settings" in refusal.text


@pytest.mark.parametrize(("server", "how"), [("ours", "answers only with TLS"), (None, "answers")])
async def test_recovery_is_not_advised_while_dead_nodes_still_run(cluster, files, server, how):
    fill(cluster)
    cluster.state.nodes["node-2"].status = pb.DEAD
    async with port(files[server]) as address:
        cluster.state.nodes["node-2"].address = address
        problems = "\n".join((await gather([], cluster.addresses, 10_000)).problems)
    assert f"node-2 is DEAD for the coordinators, but a process at {address} {how}:" in problems
    assert "node-2 is still running" in problems and "flotta recover" not in problems
    assert "restart it" not in problems
    assert "flotta recover" in "\n".join((await gather([], cluster.addresses, 10_000)).problems)


def health_check(timeout_s=30):
    return lambda address: ask_gateway(address, timeout_s, None)


async def test_stalled_node_is_not_blamed_on_the_network(monkeypatch):
    async def hang(*_):
        await asyncio.Event().wait()

    monkeypatch.setattr("flotta_runtime.rpc.server._Health.Check", hang)
    async with port(None) as address:
        state = pb.ClusterState(nodes={"n": pb.NodeRecord(node_id="n", address=address, status=pb.DEAD)})
        (finding,) = await of_silent_processes(state, (), None, health_check(1))
    assert "check its disk" in finding.text and "network" not in finding.text


async def test_new_node_is_not_mistaken_for_its_dead_predecessor():
    """As on Kubernetes, where a pod that has lost its volume returns as another node."""
    async with port(None) as address:
        state = pb.ClusterState(nodes={"old": pb.NodeRecord(node_id="old", address=address, status=pb.DEAD)})
        assert [finding.subject for finding in await of_silent_processes(state, (), None, health_check())] == ["old"]
        state.nodes["new"].CopyFrom(pb.NodeRecord(node_id="new", address=address, status=pb.ALIVE))
        assert await of_silent_processes(state, (), None, health_check()) == []


@pytest.mark.parametrize(
    ("server", "token", "how"),
    [("ours", TOKEN, "answers only with TLS"), (None, "other", "refuses our internal token")],
)
async def test_recovery_is_refused_while_a_mismatched_member_runs(cluster, files, server, token, how):
    fill(cluster)
    node = cluster.state.nodes["node-2"]
    node.status = pb.DEAD
    cluster.state.shards["shard-0"].detail.members.add(node_id="node-2")
    services = [(add_ShardsServicer_to_server, FakeShards(), "flotta.storage.v1.Shards")]
    async with admin(cluster.addresses) as service, client(service) as api:
        async with port(files[server], services=services, token=token) as node.address:
            refusal = await api.post("/admin/shards/shard-0/recover", json={"confirm": "shard-0"})
        assert f"node-2 may still have its replica: a process at {node.address} {how}" in refusal.text
        refusal = await api.post("/admin/shards/shard-0/recover", json={"confirm": "shard-0"})
        assert "no reachable node has a usable replica" in refusal.text


@pytest.mark.parametrize(
    ("others", "server", "mode", "problem"),
    [
        ("allow", None, "require", ""),
        ("allow", "ours", "prefer", ""),
        ("prefer", "ours", "require", ""),
        ("allow", "other name", "allow", "not valid for '127.0.0.1': the name leads to another machine"),
        ("allow", "ours", "require", "answers only with TLS, but other nodes have tls_mode allow"),
        ("prefer", None, "require", "answers without TLS, but other nodes have tls_mode prefer"),
    ],
)
async def test_live_node_incompatible_with_the_rollout_is_reported(files, others, server, mode, problem):
    state = pb.ClusterState()
    async with port(files["ours"], others) as first, port(files[server], mode) as second:
        for name, address, its_mode in (("node-1", first, others), ("node-2", second, mode)):
            state.nodes[name].CopyFrom(pb.NodeRecord(node_id=name, address=address, status=pb.ALIVE))
            state.nodes[name].detail.tls_mode = its_mode
        findings = await of_silent_processes(state, (), Tls(files["ours"]), health_check())
    assert [(finding.subject, problem in finding.text) for finding in findings] == [("node-2", True)] * bool(problem)


@pytest.mark.parametrize(
    "peer",
    [
        Peer("b:1", "UNAUTHENTICATED: the token is wrong"),
        Peer("b:1", UNRESOLVED),
        Peer("b:1", UNREACHABLE, why="the certificate of b:1 expired on 2020-01-01 00:00 UTC"),
    ],
)
def test_other_failures_are_not_mistaken_for_lost_quorum(peer):
    answers = [CoordinatorAnswer(one) for one in (Peer("a:1", "follower"), peer, Peer("c:1", UNREACHABLE))]
    summary, reason = findings_of(collect_answers(answers), None, (), (), ADVICE, is_served=True)
    assert "b:1 may be running" in summary.text and "restart c:1" in summary.text and "recover" not in summary.text
    assert reason.text.startswith(f"coordinator b:1: {peer.state}")


async def test_a_service_logs_that_its_coordinator_has_no_tls(files):
    async with port(None) as address:
        link = CoordinatorLink([address], dialer(TOKEN, Tls(files["ours"])))
        with pytest.raises(Unavailable, match=r"it answers without TLS$"):
            await link.call(CoordinatorStub, lambda stub: stub.ListNodes, pb.ListNodesRequest(), timeout_ms=30_000)
        await link.close()


def test_unresolvable_name_is_recognised():
    assert diagnose(None, "db1:9001", "the name db1 cannot be resolved: Name or service not known").state == UNRESOLVED


async def test_dead_node_shows_why_its_heartbeats_fail():
    server = build_server([], listen="127.0.0.1:0", token=TOKEN)
    server.report(PROBLEM, "the token is wrong")
    node = pb.NodeRecord(node_id="n", address=f"127.0.0.1:{await server.start()}", status=pb.DEAD)
    try:
        (finding,) = await of_silent_processes(pb.ClusterState(nodes={"n": node}), (), None, health_check())
    finally:
        await server.stop(0)
    assert finding.text.endswith("answers: its heartbeats fail with: the token is wrong")


async def test_other_cluster_is_recognised_by_its_ca(files, tmp_path):
    ours, other = (Authority(tmp_path / name, f"Flotta CA {name}") for name in ("ours", "other"))
    caller = ours.files(None)
    async with port(other.files(other.sign("process"))) as address:
        overview = await gather([], [address], 10_000, caller)
        state = pb.ClusterState(nodes={"n": pb.NodeRecord(node_id="n", address=address, status=pb.DEAD)})
        (finding,) = await of_silent_processes(state, (), Tls(caller), health_check())
    assert overview.coordinators[0].failure_stage == finding.kind == "other-cluster"
    assert "another Flotta cluster answers, with a certificate from 'Flotta CA other'" in overview.problems[-1]
    for server in (files["other CA"], ours.files(ours.sign("named", "DNS:db1"))):
        async with port(server) as address:
            assert (await gather([], [address], 10_000, caller)).coordinators[0].failure_stage == ""


async def test_other_program_on_a_tls_port_is_recognised(files):
    async def refuse(reader, writer):
        await reader.read(4096)
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        await writer.drain()
        writer.close()

    async with await asyncio.start_server(refuse, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        failure = await asyncio.to_thread(probe_connection, Tls(files["ours"]), address, 30)
    assert failure.stage == "other-protocol"
