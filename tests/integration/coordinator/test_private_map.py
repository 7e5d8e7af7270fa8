"""In a closed cluster, the shard map and the status need a permission. `matrix.txt` has each method and caller."""

from __future__ import annotations

import asyncio
from pathlib import Path

import flotta
import grpc.aio
import pytest
from flotta.command_line.endpoints import CoordinatorSecrets
from flotta.command_line.overview import gather
from flotta_cluster.health.kinds import DISK_FILLING
from flotta_coordinator.app import CoordinatorApp, launch
from flotta_coordinator.core.health.failure_detector import ReportedNotice
from flotta_proto.flotta import access_pb2 as access
from flotta_proto.flotta.access_pb2_grpc import AccessStub
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_runtime.security.credentials import digest_of

from tests.harness.waiting import until
from tests.integration.coordinator.coordinator_harness import CALL_S, Coordinators

VIEWER = (("authorization", "Bearer of-viewer"),)
NOTICE = "the disk is nearly full"
RETRY = {"retry_on": (grpc.aio.AioRpcError,)}


async def close(cluster: Coordinators) -> None:
    """The cluster has no storage nodes, so nothing waits for them."""
    client = cluster.client(await cluster.leader())
    stub = AccessStub(client.grpc)
    how = {"metadata": client.metadata, "timeout": CALL_S}
    assert (await client.register("node-1", "node-1:8001")).success
    await until(lambda: stub.Create(access.CreateRequest(name="viewer", digest=digest_of("of-viewer")), **how), **RETRY)
    for name, scope, right in (("viewer", access.CLUSTER, access.READ), ("anonymous", access.ALL_TABLES, access.NONE)):
        request = access.GrantRequest(name=name, grant=access.Grant(scope=scope, right=right))
        await until(lambda request=request: stub.Grant(request, **how), **RETRY)
    await until(lambda: all("anonymous" in app.store.state().credentials for app in cluster.apps.values()))


async def test_follower_checks_its_caller_also_without_a_quorum(three: Coordinators) -> None:
    await close(three)
    name = (await three.followers())[0]
    stub = three.client(name).coordinator

    async def is_refused() -> bool:
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await stub.ListNodes(pb.ListNodesRequest(), timeout=CALL_S)
        return refused.value.code() is grpc.StatusCode.UNAUTHENTICATED

    await until(is_refused)
    listed = await until(lambda: stub.ListNodes(pb.ListNodesRequest(), metadata=VIEWER, timeout=CALL_S), **RETRY)
    assert [node.node_id for node in listed.nodes] == ["node-1"]

    three.apps[name].member.notices = lambda: [ReportedNotice(DISK_FILLING, NOTICE)]
    await three.stop(*(other for other in list(three.apps) if other != name))
    leader = await stub.GetCoordinatorLeader(pb.GetCoordinatorLeaderRequest(), timeout=CALL_S)
    assert leader.node_id == name and not leader.notices
    for metadata in (VIEWER, three.client(name).metadata):
        leader = await stub.GetCoordinatorLeader(pb.GetCoordinatorLeaderRequest(), metadata=metadata, timeout=CALL_S)
        assert [notice.text for notice in leader.notices] == [NOTICE]


async def test_new_cluster_is_private_although_a_founder_never_connects(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    form = CoordinatorApp._form

    async def form_without_c3(app: CoordinatorApp) -> None:
        await (asyncio.Event().wait() if app.settings.node_id == "c3" else form(app))

    monkeypatch.setattr(CoordinatorApp, "_form", form_without_c3)
    cluster = Coordinators(tmp_path, 3)
    absent = await launch(cluster.settings("c3"))
    try:
        await cluster.start("c1", "c2")
        await close(cluster)
        for name in cluster.apps:
            with pytest.raises(grpc.aio.AioRpcError, match="UNAUTHENTICATED"):
                await cluster.client(name).coordinator.ListNodes(pb.ListNodesRequest(), timeout=CALL_S)
    finally:
        await cluster.close()
        await absent.stop()


async def test_closing_ends_a_watch_without_a_token(one: Coordinators) -> None:
    client = one.client("c1")
    await client.register("node-0", "node-0:8001")
    watch = client.watch()
    await anext(watch)
    await close(one)
    await client.register("node-2", "node-2:8001")
    with pytest.raises(grpc.aio.AioRpcError, match="UNAUTHENTICATED"):
        async for delta in watch:
            assert "node-2" not in str(delta)


async def test_status_presents_its_token(one: Coordinators) -> None:
    await close(one)
    address = dict(one.peers)["c1"]
    assert (await gather((), (address,), 20_000, secrets=CoordinatorSecrets(VIEWER))).has_map
    with pytest.raises(flotta.PermissionDeniedError, match="need a token that has read on the cluster"):
        await gather((), (address,), 20_000)
