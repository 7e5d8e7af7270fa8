"""Real coordinators remember an archive through a restart, and report that it has no writer."""

from __future__ import annotations

import grpc
from flotta.command_line.overview import gather
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.features import FLOOR_RELEASE
from flotta_coordinator import archive_monitor
from flotta_coordinator.core.archives import archive_writers
from flotta_proto.flotta import gateways_pb2 as pb
from flotta_proto.flotta.gateways_pb2_grpc import GatewaysStub

from tests.harness.refusals import refusal_transcript as refusal_transcript
from tests.harness.refusals import refused_for
from tests.harness.waiting import until
from tests.integration.coordinator.coordinator_harness import CALL_S, Coordinators

WRITER = pb.AdminService(admin_id="a", address="db1:8089", release=FLOOR_RELEASE, archive="/archive")


async def call(coordinators: Coordinators, method: str, request):
    client = coordinators.client("c1")
    rpc = getattr(GatewaysStub(client.grpc), method)
    return await rpc(request, metadata=client.metadata, timeout=CALL_S, wait_for_ready=True)


async def stopped_archives(coordinators: Coordinators) -> list[str]:
    status = await gather((), (dict(coordinators.peers)["c1"],), 20_000)
    return [one.subject for one in status.findings if one.kind == "archive-stopped" and one.is_problem]


async def test_stopped_archive_is_a_problem_until_an_operator_ends_it(one: Coordinators, monkeypatch) -> None:
    monkeypatch.setattr(archive_monitor, "PERIOD_S", 0.02)
    await call(one, "AnnounceAdmin", pb.AnnounceAdminRequest(admin=WRITER))
    await until(lambda: one.apps["c1"].store.state().archives)
    assert not (await call(one, "List", pb.ListGatewaysRequest())).admins[0].archive
    await call(one, "AnnounceAdmin", pb.AnnounceAdminRequest(admin=WRITER))
    with refused_for(ErrorReason.OPERATION_RUNNING, grpc.aio.AioRpcError):
        await call(one, "EndArchives", pb.EndArchivesRequest())

    await call(one, "AnnounceAdmin", pb.AnnounceAdminRequest(admin=WRITER, leaving=True))
    with monkeypatch.context() as patch:
        patch.setattr(archive_writers, "GRACE_MS", 0)
        assert await until(lambda: stopped_archives(one)) == ["/archive"]
    await one.stop()
    await one.start()
    await one.leader()
    assert await stopped_archives(one) == ["/archive"]

    assert (await call(one, "EndArchives", pb.EndArchivesRequest())).places == ["/archive"]
    assert await stopped_archives(one) == []
    assert (await call(one, "EndArchives", pb.EndArchivesRequest())).places == []
