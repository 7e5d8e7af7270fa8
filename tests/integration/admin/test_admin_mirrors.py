"""/admin/mirrors and the mirror commands, against fake coordinators."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import httpx
import pytest
from flotta_cluster import errors
from flotta_proto.flotta import cluster_pb2, cluster_pb2_grpc, mirror_pb2, mirror_pb2_grpc
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_proto.kvdb import coordinator_pb2_grpc
from flotta_runtime.rpc.server import build_server
from flotta_runtime.security.method_access import Access

from tests.harness.gateway.fake_access import NO_CREDENTIALS
from tests.integration.admin.admin_support import TOKEN, admin, client, sign_in

AT = "/admin/mirrors"
PROMOTE, CANCEL, COPY = (f"/admin/ops/mirrors/{order}" for order in ("promote", "cancel", "copy"))


def record(table_id: str, name: str, *, becomes: str = "", is_mirror: bool = True) -> pb.TableRecord:
    mirror = pb.MirrorOf(cluster_id="rome", table_id="t1", copy=4, name=becomes) if is_mirror else None
    options = pb.TableOptions(read_only=True, mirror=mirror) if is_mirror else None
    return pb.TableRecord(table_id=table_id, name=name, num_shards=1, replication_factor=1, options=options)


class Coordinator(
    coordinator_pb2_grpc.CoordinatorServicer, cluster_pb2_grpc.ClusterServicer, mirror_pb2_grpc.MirrorsServicer
):
    """It has the mirrors `orders` and `visits`, `users` in its first copy, and the ordinary table `own`."""

    def __init__(self) -> None:
        tables = [
            record("t2", "orders"),
            record("t3", "users/restore-3", becomes="users"),
            record("t4", "own", is_mirror=False),
            record("t5", "visits"),
        ]
        self.state = pb.ClusterState(cluster_id="paris", map_version=7, tables=tables)
        self.mirrors = mirror_pb2.ListMirrorsResponse()
        self.asked: list[Any] = []
        self.refusal: errors.ServiceError | None = None

    async def GetShardMap(self, request: Any, context: Any) -> pb.GetShardMapResponse:
        return pb.GetShardMapResponse(state=self.state)

    async def GetCoordinatorLeader(self, request: Any, context: Any) -> pb.GetCoordinatorLeaderResponse:
        return pb.GetCoordinatorLeaderResponse(cluster_id=self.state.cluster_id, is_leader=True)

    async def ListNodes(self, request: Any, context: Any) -> pb.ListNodesResponse:
        return pb.ListNodesResponse()

    async def ListNotes(self, request: Any, context: Any) -> cluster_pb2.ListNotesResponse:
        return cluster_pb2.ListNotesResponse()

    async def List(self, request: Any, context: Any) -> mirror_pb2.ListMirrorsResponse:
        return self.mirrors

    async def Promote(self, request: Any, context: Any) -> mirror_pb2.MirrorResponse:
        return self._ordered(request)

    async def Cancel(self, request: Any, context: Any) -> mirror_pb2.MirrorResponse:
        return self._ordered(request)

    async def Copy(self, request: Any, context: Any) -> mirror_pb2.MirrorResponse:
        return self._ordered(request)

    async def Rejoin(self, request: Any, context: Any) -> mirror_pb2.MirrorResponse:
        return self._ordered(request)

    def _ordered(self, request: Any) -> mirror_pb2.MirrorResponse:
        if self.refusal is not None:
            raise self.refusal
        self.asked.append(request)
        self.state.map_version += 1
        return mirror_pb2.MirrorResponse(map_version=self.state.map_version, message="it begins")


@pytest.fixture
async def coordinator() -> AsyncIterator[Coordinator]:
    yield Coordinator()


@pytest.fixture
async def web(coordinator: Coordinator) -> AsyncIterator[httpx.AsyncClient]:
    services = [
        (coordinator_pb2_grpc.add_CoordinatorServicer_to_server, coordinator, "kvdb.coordinator.Coordinator"),
        (cluster_pb2_grpc.add_ClusterServicer_to_server, coordinator, "flotta.cluster.v1.Cluster"),
        (mirror_pb2_grpc.add_MirrorsServicer_to_server, coordinator, "flotta.mirror.v1.Mirrors"),
        NO_CREDENTIALS,
    ]
    access = Access(TOKEN, belongs=lambda: ("coordinator-1", coordinator.state.cluster_id))
    server = build_server(services, listen="127.0.0.1:0", token=access)
    try:
        async with admin((f"127.0.0.1:{await server.start()}",)) as service, client(service) as api:
            yield api
    finally:
        await server.stop(0)


async def test_mirror_list_includes_gateway_reports(web: httpx.AsyncClient, coordinator: Coordinator) -> None:
    orders = {
        "name": "orders",
        "table_id": "t2",
        "source": "rome:7000",
        "cluster_id": "rome",
        "whole": True,
        "rows": 12,
        "lag_changes": 3,
        "lag_ms": 400,
    }
    coordinator.mirrors.mirrors.add(**orders)
    coordinator.mirrors.mirrors.add(name="own", source="rome:7000", problem="there is a table")
    coordinator.mirrors.silent.extend(("users", "visits"))
    listed = (await web.get(AT)).json()
    unknown = dict.fromkeys(("problem", "promotion", "silent_ms", "newest_change_age_ms", "rejoin_cluster_id"))
    assert listed[0] == orders | unknown | {"only_unsafe": False}
    assert [(one["name"], one["table_id"], one["lag_ms"]) for one in listed[1:]] == [
        ("own", None, 0),
        ("users", "t3", None),
        ("visits", "t5", None),
    ]
    assert "mirror_source" in listed[3]["problem"]
    findings = (await web.get("/admin/cluster/findings")).json()["findings"]
    assert [(one["kind"], one["subject"], one["is_problem"]) for one in findings if "mirror" in one["kind"]] == [
        ("mirror-left-out", "own", False),
        ("mirror-stopped", "", True),  # of two
    ]
    tables = {one["name"]: (one["mirror"], one["read_only"]) for one in (await web.get("/admin/tables")).json()}
    assert tables == dict.fromkeys(("orders", "users/restore-3", "visits"), (True, False)) | {"own": (False, False)}


async def test_a_promotion_begins(web: httpx.AsyncClient, coordinator: Coordinator) -> None:
    answer = await web.post(PROMOTE, json={"name": "orders"})
    assert answer.json() == {
        "name": "orders",
        "message": "it begins",
        "map_version": 8,
        "read_only": False,
        "silent_ms": None,
    }
    coordinator.state.tables[0].options.mirror.read_only = True
    assert (await web.post(PROMOTE, json={"name": "orders", "unsafe": True})).json()["read_only"]
    assert [(one.name, one.unsafe) for one in coordinator.asked] == [("orders", False), ("orders", True)]


async def test_retried_promotion_succeeds(web: httpx.AsyncClient, coordinator: Coordinator) -> None:
    answer = await web.post(PROMOTE, json={"name": "own"})
    message = "own is already an ordinary table"
    assert answer.json() == {"name": "own", "message": message, "map_version": 7, "read_only": False, "silent_ms": None}
    assert coordinator.asked == []


async def test_a_promotion_is_cancelled(web: httpx.AsyncClient, coordinator: Coordinator) -> None:
    assert (await web.post(CANCEL, json={"name": "orders"})).json()["message"] == "it begins"
    assert coordinator.asked == [mirror_pb2.MirrorRequest(table_id="t2")]


async def test_copy_request_identifies_the_previous_copy(web: httpx.AsyncClient, coordinator: Coordinator) -> None:
    """So a retry does not start a second copy."""
    for name in ("orders", "users"):
        assert (await web.post(COPY, json={"name": name})).json()["message"] == "it begins"
    assert [(one.table_id, one.copy, one.by_operator) for one in coordinator.asked] == [
        ("t2", 4, True),
        ("t3", 4, True),
    ]


@pytest.mark.parametrize(
    ("path", "body", "status", "words"),
    [
        (PROMOTE, {}, 400, "name: the field is missing"),
        (PROMOTE, {"name": 5}, 400, "name: "),
        (PROMOTE, {"name": "orders", "unsafe": "yes"}, 400, "unsafe: "),
        (PROMOTE, {"name": "orders", "force": True}, 400, "force: unknown field"),
        (PROMOTE, {"name": ""}, 404, "name: there is no table ''"),
        (PROMOTE, {"name": "nothing"}, 404, "name: there is no table 'nothing'"),
        (CANCEL, {}, 400, "name: the field is missing"),
        (CANCEL, {"name": "own"}, 412, "name: own is an ordinary table, so there is no promotion to cancel"),
        (COPY, {}, 400, "name: the field is missing"),
        (COPY, {"name": "nothing"}, 404, "name: there is no table 'nothing'"),
        (COPY, {"name": "own"}, 412, "name: own is an ordinary table, not a mirror"),
    ],
)
async def test_invalid_requests_change_nothing(
    web: httpx.AsyncClient, coordinator: Coordinator, path: str, body: Any, status: int, words: str
) -> None:
    answer = await web.post(path, json=body)
    assert (answer.status_code, answer.json()["message"].startswith(words)) == (status, True), answer.text
    assert coordinator.asked == []


async def test_coordinator_refusal_reaches_the_caller(web: httpx.AsyncClient, coordinator: Coordinator) -> None:
    coordinator.refusal = errors.PreconditionFailed("name: users does not have all rows yet")
    answer = await web.post(PROMOTE, json={"name": "users"})
    assert (answer.status_code, answer.json()["message"]) == (412, "name: users does not have all rows yet")


async def test_console_promotes_a_mirror_after_confirmation(web: httpx.AsyncClient, coordinator: Coordinator) -> None:
    coordinator.mirrors.mirrors.add(name="orders", table_id="t2", source="rome:7000", whole=True, lag_changes=3)
    await sign_in(web)
    for page in ("table?name=orders", "promote-mirror?name=orders"):
        assert "it is 3 changes and" in (await web.get(f"/console/{page}")).text
    at = "/console/promote-mirror"
    for typed in ({}, {"typed": "order"}):
        answer = await web.post(at, data={"name": "orders", "unsafe": "1"} | typed)
        assert (answer.status_code, "The name does not match" in answer.text, coordinator.asked) == (400, True, [])
    for form in ({}, {"unsafe": "1", "typed": "orders"}):
        answer = await web.post(at, data={"name": "orders"} | form)
        assert (answer.status_code, answer.headers["location"]) == (303, "table?name=orders")
    assert [(one.name, one.unsafe) for one in coordinator.asked] == [("orders", False), ("orders", True)]


async def test_the_console_cancels_a_promotion(web: httpx.AsyncClient, coordinator: Coordinator) -> None:
    coordinator.mirrors.mirrors.add(name="users", table_id="t3", source="rome:7000", promotion="it waits")
    await sign_in(web)
    page = (await web.get("/console/table?name=users%2Frestore-3")).text
    assert "Promotion in progress: it waits" in page and "cancel-promotion?name=users/restore-3" in page
    answer = await web.post("/console/cancel-promotion", data={"name": "users/restore-3"})
    assert (answer.status_code, coordinator.asked) == (303, [mirror_pb2.MirrorRequest(table_id="t3")])
    answer = await web.get("/console/promote-mirror?name=own")
    assert (answer.status_code, "own is an ordinary table, not a mirror" in answer.text) == (412, True)


async def test_an_unsafe_promotion_says_how_long_the_source_was_silent(
    web: httpx.AsyncClient, coordinator: Coordinator
) -> None:
    coordinator.mirrors.mirrors.add(name="orders", table_id="t2", whole=True, silent_ms=25_000)
    done = (await web.post(PROMOTE, json={"name": "orders", "unsafe": True})).json()
    assert done["silent_ms"] == 25_000 and "has not responded for at least 25 s" in done["message"]
    await sign_in(web)
    assert "has not responded for at least 25 s" in (await web.get("/console/promote-mirror?name=orders&unsafe=1")).text


async def test_a_table_rejoins_only_the_cluster_that_the_caller_names(
    web: httpx.AsyncClient, coordinator: Coordinator
) -> None:
    async def rejoin(cluster_id: str) -> httpx.Response:
        return await web.post("/admin/ops/mirrors/rejoin", json={"name": "own", "cluster_id": cluster_id})

    assert "no gateway reports a table with this name" in (await rejoin("rome")).text
    offer = mirror_pb2.RejoinMirrorRequest(table_id="t4", cluster_id="rome", source={"table_id": "t9", "num_shards": 1})
    coordinator.mirrors.mirrors.add(name="own", problem="there is a table", rejoin=offer)
    assert "would be cluster rome" in (await rejoin("berlin")).text
    assert not coordinator.asked
    assert (await rejoin("rome")).status_code == 200
    offer.confirmed = True
    assert coordinator.asked == [offer]
