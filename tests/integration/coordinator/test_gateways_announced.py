"""Gateways announce their presence and their shutdown to a coordinator."""

from __future__ import annotations

import grpc
import pytest
from flotta_cluster.features import FLOOR_RELEASE
from flotta_proto.flotta import gateways_pb2 as pb
from flotta_proto.flotta.cluster_pb2 import ListNotesRequest
from flotta_proto.flotta.cluster_pb2_grpc import ClusterStub
from flotta_proto.flotta.gateways_pb2_grpc import GatewaysStub
from flotta_proto.kvdb.coordinator_pb2 import NodeNotice

from tests.integration.coordinator.coordinator_harness import CALL_S, Coordinators


async def test_a_gateway_is_listed_until_it_leaves(one: Coordinators) -> None:
    client = one.client("c1")
    stub, how = GatewaysStub(client.grpc), {"metadata": client.metadata, "timeout": CALL_S}
    for gateway_id in ("g1", "g2", "g3"):
        gateway = pb.Gateway(gateway_id=gateway_id, address=f"{gateway_id}:7000", release=FLOOR_RELEASE)
        await stub.Announce(pb.AnnounceRequest(gateway=gateway), **how)
    await stub.Leave(pb.LeaveRequest(gateway_id="g1"), **how)
    await stub.Leave(pb.LeaveRequest(gateway_id="unknown"), **how)
    await stub.Announce(pb.AnnounceRequest(gateway=pb.Gateway(gateway_id="g3"), leaving=True), **how)
    assert [gateway.gateway_id for gateway in (await stub.List(pb.ListGatewaysRequest(), **how)).gateways] == ["g2"]


async def test_gateways_and_admin_services_list_their_release_and_notices(
    one: Coordinators,
) -> None:
    client = one.client("c1")
    stub, how = GatewaysStub(client.grpc), {"metadata": client.metadata, "timeout": CALL_S}
    notices = [NodeNotice(kind="certificate-ends", text="its certificate expires")]
    gateway = pb.Gateway(gateway_id="g", address="g:7000", release="9.2.0", notices=notices)
    admin = pb.AdminService(admin_id="a", address="a:8089", release="9.3.0", notices=notices)
    await stub.Announce(pb.AnnounceRequest(gateway=gateway), **how)
    await stub.AnnounceAdmin(pb.AnnounceAdminRequest(admin=admin), **how)
    listed = await stub.List(pb.ListGatewaysRequest(), **how)
    assert (list(listed.gateways), list(listed.admins)) == ([gateway], [admin])
    notes = (await ClusterStub(client.grpc).ListNotes(ListNotesRequest(), **how)).notes
    assert [(note.subject, note.text) for note in notes if note.kind == "certificate-ends"] == [
        ("g:7000", "its certificate expires"),
        ("a:8089", "its certificate expires"),
    ]
    await stub.AnnounceAdmin(pb.AnnounceAdminRequest(admin=admin, leaving=True), **how)
    assert not (await stub.List(pb.ListGatewaysRequest(), **how)).admins
    for wrong in (pb.AdminService(), pb.AdminService(admin_id="a", release="x" * 1_001)):
        with pytest.raises(grpc.aio.AioRpcError, match=r"admin_id|release"):
            await stub.AnnounceAdmin(pb.AnnounceAdminRequest(admin=wrong), **how)
