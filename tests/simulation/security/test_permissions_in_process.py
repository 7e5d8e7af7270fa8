"""Credentials in a whole cluster: their permissions, and how soon changes take effect."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import grpc
import pytest
from flotta_cluster.errors import Timeout
from flotta_cluster.grpc_errors import from_rpc_error
from flotta_consensus.levels import LEVEL
from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.commands.access_commands import DropCredential
from flotta_coordinator.core.commands.coordinator_commands import FinishUpgrade
from flotta_proto.flotta import access_pb2 as pb
from flotta_proto.flotta import kv_tables_pb2 as kv
from flotta_proto.flotta.access_pb2_grpc import AccessStub
from flotta_proto.flotta.kv_pb2 import ScanRequest
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.tables_pb2 import (
    CreateTableRequest,
    DropTableRequest,
    ListTablesRequest,
    SetTableOptionsRequest,
)
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.kvdb.gateway_pb2 import GetRequest, PutRequest, Status
from flotta_runtime.security.credentials import TRUSTED_MS
from flotta_runtime.security.method_access import token_metadata
from flotta_sim.rpc import TOKEN

from tests.simulation.calm_cluster import CalmCluster, calm_cluster
from tests.simulation.security.credential_users import Users, digest, said

pytestmark = pytest.mark.slow

DENIED = grpc.StatusCode.PERMISSION_DENIED
DENIED_ITEM = Status.PERMISSION_DENIED
NO_TOKEN = grpc.StatusCode.UNAUTHENTICATED


def submit(cluster: CalmCluster, command: ClusterCommand) -> None:
    leader = cluster.world.leader()
    assert leader is not None and leader.parts is not None
    cluster.run(leader.parts.pipeline.submit(command))
    cluster.wait(300)


@pytest.fixture(scope="module")
def shared() -> Iterator[CalmCluster]:
    with calm_cluster() as cluster:
        submit(cluster, FinishUpgrade(LEVEL, derives_grants=True))
        for name in ("orders", "lines"):
            cluster.call(TablesStub, "Create", CreateTableRequest(name=name))
        yield cluster


@pytest.fixture
def users(shared: CalmCluster) -> Iterator[Users]:
    users = Users(shared)
    yield users
    state = next(iter(shared.world.coordinators)).parts.store.state()
    for name in state.credentials:  # as a command, because the API refuses to drop `anonymous`
        submit(shared, DropCredential(name, "ann"))


def test_tokens_are_ignored_without_credentials(users: Users) -> None:
    assert [users.put(token) for token in (None, "whatever", "")] == ["OK"] * 3
    users.create("billing")
    assert [users.put(token) for token in (None, "whatever", "")] == ["OK", "UNAUTHENTICATED", "UNAUTHENTICATED"]
    users.order("Drop", pb.DropRequest(name="billing"))
    assert users.put("billing") == "OK"


def test_credential_has_only_what_was_granted_to_it_or_to_anonymous(users: Users) -> None:
    users.create("billing")
    users.grant("billing", pb.READ, scope=pb.ALL_TABLES)
    assert [users.get("billing"), users.put("billing"), users.put(None)] == ["OK", "PERMISSION_DENIED", "OK"]
    users.grant("anonymous", pb.WRITE, "lines")
    assert [users.put("billing", table) for table in ("lines", "orders")] == ["OK", "PERMISSION_DENIED"]
    users.grant("anonymous", pb.ADMIN, scope=pb.ALL_TABLES)
    assert users.put("billing", "orders") == "OK"


def test_anonymous_cannot_be_dropped(users: Users) -> None:
    users.grant("anonymous", pb.NONE, "orders")
    with pytest.raises(grpc.aio.AioRpcError, match="flotta credential revoke anonymous"):
        users.order("Drop", pb.DropRequest(name="anonymous"))
    assert users.put(None, "orders") == "PERMISSION_DENIED"


def test_tables_are_closed_one_by_one(users: Users) -> None:
    users.create("billing")
    users.grant("billing", pb.WRITE, "orders")
    users.grant("billing", pb.READ, "lines")
    users.grant("anonymous", pb.NONE, "orders")
    assert [users.put(None, table) for table in ("orders", "lines", "default")] == ["PERMISSION_DENIED", "OK", "OK"]
    assert [users.put("billing", table) for table in ("orders", "lines")] == ["OK", "PERMISSION_DENIED"]
    users.grant("anonymous", pb.NONE, scope=pb.ALL_TABLES)
    assert [users.put("billing", table) for table in ("orders", "lines")] == ["OK", "PERMISSION_DENIED"]
    assert [users.get("billing", table) for table in ("orders", "lines", "default")] == [
        "OK",
        "OK",
        "PERMISSION_DENIED",
    ]
    assert [users.put(None, table) for table in ("lines", "default", "none")] == ["PERMISSION_DENIED"] * 3
    users.grant("anonymous", pb.READ, "lines")
    assert [users.get(None, "lines"), users.put(None, "lines")] == ["OK", "PERMISSION_DENIED"]


def test_scans_and_batches_need_the_same_permissions(users: Users) -> None:
    users.create("billing")
    users.grant("billing", pb.ADMIN, "lines")
    users.grant("anonymous", pb.NONE, "orders")
    scan = kv.ScanRequest(table="orders", scan=ScanRequest())
    batch = kv.BatchRequest(table="orders")
    batch.items.add().put.CopyFrom(PutRequest(key=b"k", value=b"v"))
    batch.items.add().get.CopyFrom(GetRequest(key=b"k"))
    batch.items.add().get.CopyFrom(GetRequest(key=b"k"))
    for token in (None, "billing"):
        assert said(users.call(token, KvStub, "Scan", scan)) == "PERMISSION_DENIED"
        results = users.call(token, KvStub, "Batch", batch).results
        assert [getattr(result, result.WhichOneof("response")).status.code for result in results] == [DENIED_ITEM] * 3
    users.grant("billing", pb.WRITE, "orders")
    results = users.call("billing", KvStub, "Batch", batch).results
    assert [getattr(result, result.WhichOneof("response")).status.code for result in results] == [Status.OK] * 3
    assert said(users.call("billing", KvStub, "Scan", scan)) == "OK"


def test_creating_and_dropping_tables_needs_admin_permission(users: Users) -> None:
    users.create("billing")
    users.grant("anonymous", pb.READ, scope=pb.ALL_TABLES)
    users.grant("billing", pb.ADMIN, "lines")
    make, drop = CreateTableRequest(name="more"), DropTableRequest(name="lines")
    assert users.call(None, TablesStub, "Create", make) is NO_TOKEN
    assert users.call("billing", TablesStub, "Create", make) is DENIED
    assert users.call("billing", TablesStub, "Drop", DropTableRequest(name="orders")) is DENIED
    assert users.call(None, TablesStub, "Drop", drop) is NO_TOKEN
    shown = users.call("billing", TablesStub, "List", ListTablesRequest())
    assert [table.name for table in shown.tables] == ["default", "lines", "orders"]
    users.grant("anonymous", pb.NONE, scope=pb.ALL_TABLES)
    shown = users.call("billing", TablesStub, "List", ListTablesRequest())
    assert [table.name for table in shown.tables] == ["lines"]
    dropped = users.call("billing", TablesStub, "Drop", drop)
    assert dropped.table_id
    users.grant("billing", pb.ADMIN, scope=pb.ALL_TABLES)
    assert users.call("billing", TablesStub, "Create", CreateTableRequest(name="lines")).table.name == "lines"
    users.grant("billing", pb.NONE, scope=pb.ALL_TABLES)
    assert users.put("billing", "lines") == "PERMISSION_DENIED", "what was granted on the old table is gone with it"


def test_replaced_token_stays_valid_for_its_grace_period(users: Users) -> None:
    users.create("billing")
    users.grant("billing", pb.WRITE, "orders")
    users.order("Rotate", pb.RotateRequest(name="billing", digest=digest("new"), keep_ms=5_000))
    assert [users.put(token, "orders") for token in ("billing", "new")] == ["OK", "OK"]
    users.cluster.wait(5_000)
    assert [users.put(token, "orders") for token in ("billing", "new")] == ["UNAUTHENTICATED", "OK"]


def test_every_coordinator_reports_permissions_and_who_changed_them(users: Users) -> None:
    users.create("billing")

    async def first(address: str) -> Any:
        call = AccessStub(users.cluster.channel(address)).Watch(pb.WatchRequest(), metadata=token_metadata(TOKEN))
        try:
            return await call.read()
        finally:
            call.cancel()

    for coordinator in users.cluster.world.coordinators:
        response = users.cluster.run(first(coordinator.address))
        assert [credential.name for credential in response.state.credentials] == ["billing"]
        read_log = AccessStub(users.cluster.channel(coordinator.address)).Log
        log = users.cluster.run(read_log(pb.LogRequest(), timeout=5, metadata=token_metadata(TOKEN))).decisions
        assert (log[-1].subject, log[-1].reason) == ("billing", "ann created it")


def test_limits_apply_per_credential(users: Users) -> None:
    users.create("billing")
    users.grant("billing", pb.WRITE, "orders", rate=3)
    answers = [users.put("billing", "orders") for _ in range(12)]
    assert answers[:3] == ["OK"] * 3 and "RATE_LIMITED" in answers
    users.cluster.wait(2_000)
    assert users.put("billing", "orders") == "OK"
    assert [users.put(None, "orders") for _ in range(12)] == ["OK"] * 12


def test_partitioned_gateway_serves_for_an_hour_then_refuses_everyone(users: Users) -> None:
    users.create("billing")
    users.grant("billing", pb.WRITE, "orders")
    world = users.cluster.world
    credentials = world.gateways[0].credentials
    assert credentials is not None
    assert credentials.remark() == ""
    for coordinator in world.coordinators:
        world.world.network.part(world.gateways[0].number, coordinator.number)
    credentials._heard_ms -= TRUSTED_MS // 2
    assert "may have missed revocations; in 29 min it will reject all clients" in credentials.remark()
    assert users.put("billing", "orders") == "OK"
    credentials._heard_ms -= TRUSTED_MS
    users.cluster.wait(1_100)  # the native router remembers a right for a second
    assert users.put("billing", "orders") == users.put(None) == "UNAVAILABLE"
    world.world.network.heal()
    users.cluster.wait(8_000)
    assert users.put("billing", "orders") == "OK", "it has heard a coordinator again"


def test_unconfirmed_change_may_have_been_applied() -> None:
    """gRPC has UNAVAILABLE for it, after which clients repeat the request; HTTP has 504, as for other doubt."""
    with calm_cluster() as cluster:
        away, leader = cluster.world.storages[0], cluster.world.leader()
        assert leader is not None
        away.pause()
        options = SetTableOptionsRequest(name="default", read_only=True)
        with pytest.raises(grpc.aio.AioRpcError, match="did not confirm it in time") as caught:
            cluster.call(TablesStub, "SetOptions", options, timeout=1)
        assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
        grant = pb.GrantRequest(name="anonymous", grant=pb.Grant(scope=pb.ALL_TABLES, right=pb.READ), by="ann")
        with pytest.raises(grpc.aio.AioRpcError, match="did not confirm it in time") as caught:
            stub = AccessStub(cluster.channel(leader.address))
            cluster.run(stub.Grant(grant, timeout=1, metadata=token_metadata(TOKEN)))
        assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
        error = from_rpc_error(caught.value)
        assert isinstance(error, Timeout) and (error.http_status, error.name) == (504, "TIMEOUT")
        assert "anonymous" in leader.state().credentials
