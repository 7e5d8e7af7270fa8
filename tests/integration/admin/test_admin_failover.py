"""The admin service with coordinators that fail, follow, lag or hang."""

from __future__ import annotations

import asyncio
from typing import Any

import httpx
import pytest
from flotta_cluster import errors
from flotta_proto.flotta import tables_pb2_grpc
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_runtime.errors import StartupError
from flotta_runtime.rpc import coordinator_list
from pydantic import SecretStr

from tests.integration.admin.admin_support import Cluster, add_nodes, admin, client, coordinators


async def refusal_of_a_new_node(web: httpx.AsyncClient) -> httpx.Response:
    """The first definite answer. If the deadline ends while an attempt is under way, its outcome is unknown: 504."""
    while True:
        answer = await web.post("/admin/nodes", json={"node_id": "n", "address": "h:1", "zone": ""})
        if answer.status_code != 504:
            return answer


async def test_hints_lead_to_the_leader(cluster: Cluster, web: httpx.AsyncClient) -> None:
    for leader in (2, 1, 0):
        cluster.follow(leader)
        await add_nodes(web, 1)
        assert (await web.get("/admin/nodes")).status_code == 200


async def test_a_leader_outside_the_list_is_followed(cluster: Cluster) -> None:
    cluster.follow(2)
    async with admin(cluster.addresses[:1]) as service, client(service) as web:
        await add_nodes(web, 1)


async def test_dead_coordinators_are_skipped_until_they_return(cluster: Cluster, web: httpx.AsyncClient) -> None:
    await add_nodes(web, 1)
    cluster.follow(1)
    gone = cluster.members[0]
    await gone.server.stop(0)
    assert (await web.get("/admin/nodes")).status_code == 200
    await gone.start(gone.address)
    cluster.follow(0)
    assert (await web.get("/admin/nodes")).status_code == 200


async def test_a_request_waits_for_an_election(cluster: Cluster, web: httpx.AsyncClient) -> None:
    cluster.follow(-1)
    request = asyncio.create_task(web.get("/admin/nodes"))
    await asyncio.sleep(0.05)
    assert not request.done()
    cluster.follow(2)
    assert (await request).status_code == 200


async def test_prolonged_lack_of_leader_is_503_and_changes_nothing(cluster: Cluster) -> None:
    async with admin(cluster.addresses, request_timeout_ms=1_000) as service, client(service) as web:
        assert (await web.get("/admin/nodes")).status_code == 200  # connected
        cluster.follow(-1)
        answer = await refusal_of_a_new_node(web)
        assert answer.status_code == 503
        assert answer.json()["error"] == "UNAVAILABLE"
        assert "no leader" in answer.json()["message"]
    assert cluster.writes == []
    async with admin(("127.0.0.1:1",), request_timeout_ms=200) as service, client(service) as web:
        assert (await web.get("/admin/nodes")).status_code == 503


async def test_hints_without_a_leader_end_in_503(cluster: Cluster) -> None:
    """Two coordinators name each other as the leader. The request ends in time, with the error of the last call."""
    async with admin(cluster.addresses[:2], request_timeout_ms=200) as service, client(service) as web:
        cluster.follow(2)
        await cluster.members[2].server.stop(0)
        answer = await web.get("/admin/nodes")
        assert answer.status_code in (503, 504)


async def test_a_read_that_hangs_goes_to_another_coordinator(cluster: Cluster) -> None:
    async with admin(cluster.addresses, call_timeout_ms=100) as service, client(service) as web:
        cluster.members[0].hang = True
        cluster.follow(1)
        assert (await web.get("/admin/nodes")).status_code == 200


async def test_a_read_that_times_out_names_the_last_error(cluster: Cluster) -> None:
    async with (
        admin(cluster.addresses, request_timeout_ms=500, call_timeout_ms=5_000) as service,
        client(service) as web,
    ):
        cluster.follow(-1)
        cluster.members[1].hang = True
        answer = await web.get("/admin/nodes")
        assert (answer.status_code, answer.json()["error"]) == (503, "UNAVAILABLE")
        assert "no leader" in answer.json()["message"]


async def test_write_with_unknown_outcome_is_504_and_not_retried(cluster: Cluster) -> None:
    async with admin(cluster.addresses, request_timeout_ms=1_000) as service, client(service) as web:
        assert (await web.get("/admin/nodes")).status_code == 200  # connected
        cluster.members[0].hang_after_write = True
        answer = await web.post("/admin/nodes", json={"node_id": "n", "address": "h:1", "zone": ""})
        assert answer.status_code == 504
        assert answer.json()["error"] == "TIMEOUT"
        await asyncio.sleep(0.2)
        assert cluster.writes == ["RegisterNode"]


async def test_change_possibly_applied_by_an_earlier_attempt_is_504(cluster: Cluster) -> None:
    class Tables(tables_pb2_grpc.TablesServicer):
        """The first answer is lost, and there is no leader from then on."""

        asked = 0

        async def CreateWithOptions(self, request: Any, context: Any) -> Any:
            self.asked += 1
            raise errors.Timeout("the answer was lost") if self.asked == 1 else errors.Unavailable("no leader")

    member, tables = cluster.members[0], Tables()
    member.more.append((tables_pb2_grpc.add_TablesServicer_to_server, tables, "flotta.tables.v1.Tables"))
    await member.server.stop(0)
    await member.start()
    async with admin((member.address,), request_timeout_ms=1_000) as service, client(service) as web:
        answer = await web.post("/admin/tables", json={"name": "orders"})
    assert (answer.status_code, answer.json()["error"], tables.asked > 1) == (504, "TIMEOUT", True), answer.text


async def test_a_lagging_coordinator_never_hides_a_write(cluster: Cluster, web: httpx.AsyncClient) -> None:
    await add_nodes(web, 1)
    old = pb.ClusterState()
    old.CopyFrom(cluster.state)
    cluster.follow(2)
    for lagging in cluster.members[:2]:
        lagging.stale = old
    answer = await web.post("/admin/nodes", json={"node_id": "node-2", "address": "h:2", "zone": ""})
    assert answer.status_code == 200
    for _ in range(6):
        assert len((await web.get("/admin/nodes")).json()) == 2


async def test_coordinators_of_two_clusters_fail_startup(cluster: Cluster) -> None:
    async with coordinators(1) as other:
        other.state.cluster_id = "c-2"
        (foreign,) = other.addresses
        with pytest.raises(StartupError, match=f"{foreign} belongs to cluster c-2, the other coordinators to"):
            async with admin((foreign, *cluster.addresses)):
                pass


async def test_a_redirect_to_another_cluster_changes_nothing_there(cluster: Cluster) -> None:
    async with coordinators(1) as other:
        other.state.cluster_id = "c-2"
        cluster.members.append(other.members[0])
        async with admin(cluster.addresses[:3], request_timeout_ms=1_000) as service, client(service) as web:
            cluster.follow(3)
            assert (await refusal_of_a_new_node(web)).status_code == 503
            assert not other.writes
            cluster.follow(1)
            await add_nodes(web, 1)
        cluster.members.pop()


async def test_new_cluster_is_not_mistaken_for_a_lagging_coordinator(
    cluster: Cluster, web: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(coordinator_list, "LOOK_S", 0.1)
    await add_nodes(web, 3)
    cluster.state = pb.ClusterState(cluster_id="c-2")
    await add_nodes(web, 1)
    assert len((await web.get("/admin/nodes")).json()) == 1


async def test_unexpected_coordinator_error_is_500_with_its_message(cluster: Cluster, web: httpx.AsyncClient) -> None:
    cluster.members[0].broken = True
    answer = await web.get("/admin/nodes")
    assert answer.status_code == 500
    assert answer.json()["error"] == "INTERNAL_ERROR"
    assert answer.json()["code"] == "500"


async def test_a_wrong_internal_token_is_not_blamed_on_the_caller(cluster: Cluster) -> None:
    async with admin(cluster.addresses, internal_token=SecretStr("other")) as service, client(service) as web:
        answer = await web.post("/admin/nodes", json={"node_id": "n", "address": "h:1", "zone": ""})
        assert answer.status_code == 502
        assert "internal token" in answer.json()["message"]
