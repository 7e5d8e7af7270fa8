"""`primatomic.v1.KeyValueService` of a gateway: what Primatomic's page promises, and what it leaves open."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import grpc
import pytest
from flotta_gateway.faces.primatomic import keys, rows
from flotta_proto.flotta import access_pb2
from flotta_proto.flotta.access_pb2_grpc import AccessStub
from flotta_proto.flotta.tables_pb2 import DropTableRequest, SetTableOptionsRequest
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.primatomic import kv_pb2 as pb
from flotta_proto.primatomic.kv_pb2_grpc import KeyValueServiceStub
from flotta_runtime.security.credentials import digest_of
from flotta_runtime.security.method_access import token_metadata
from flotta_sim.rpc import TOKEN

from tests.simulation.calm_cluster import CalmCluster, small_cluster

MIB = 1 << 20


class App:
    """A program that has a namespace."""

    def __init__(self, cluster: CalmCluster, namespace: str, token: str = "") -> None:
        self.cluster = cluster
        self.namespace = namespace
        self.token = token
        self.request_id = ""

    def call(self, method: str, **fields: Any) -> Any:
        """The answer, or the name of gRPC's code."""
        request = getattr(pb, f"{method}Request")(namespace=self.namespace, **fields)
        shown = (("authorization", f"Bearer {self.token}"),) if self.token else ()
        if self.request_id:
            shown += (("primatomic-request", self.request_id),)
        method_stub = getattr(KeyValueServiceStub(self.cluster.channel()), method)
        try:
            return self.cluster.run(method_stub(request, timeout=5, metadata=shown))
        except grpc.aio.AioRpcError as error:
            print(method, error.code(), error.details())
            return error.code().name

    def get(self, key: str) -> Any:
        response = self.call("GetKey", key=key)
        return response if isinstance(response, str) else response.value

    def put(self, key: str, value: bytes, **options: int) -> Any:
        response = self.call("PutKey", key=key, value=value, **options)
        return response if isinstance(response, str) else response.status.code

    def listed(self, prefix: str = "", **options: int) -> Any:
        response = self.call("ListKeys", prefix=prefix, **options)
        return response if isinstance(response, str) else list(response.keys)

    def swap(self, key: str, expected: bytes, new: bytes) -> Any:
        response = self.call("CompareAndSwap", key=key, expected=expected, newValue=new)
        return response if isinstance(response, str) else response.swapped


@pytest.fixture(scope="module")
def cluster() -> Iterator[CalmCluster]:
    with small_cluster() as cluster:
        yield cluster


@pytest.fixture
def app(cluster: CalmCluster, request: pytest.FixtureRequest) -> App:
    app = App(cluster, request.node.name[:60])
    for _ in range(2):
        code = app.call("CreateNamespace")
        assert not isinstance(code, str), code
        assert (code.namespace, code.status.code) == (app.namespace, 0)
    return app


def test_keys_are_put_read_listed_and_deleted(app: App) -> None:
    assert app.get("a") == "NOT_FOUND"
    for key in ("b", "a", "é", "b/c"):
        assert app.put(key, key.encode()) == 0
    assert app.put("a", b"") == 0, "a put replaces"
    assert [app.get(key) for key in ("a", "é")] == [b"", "é".encode()]
    assert app.listed() == ["a", "b", "b/c", "é"], "in the order of their bytes"
    assert (app.listed("b"), app.listed(limit=2), app.listed(limit=0)) == (["b", "b/c"], ["a", "b"], app.listed())
    assert [app.call("DeleteKey", key="a").key for _ in range(2)] == ["a", "a"]
    assert app.get("a") == "NOT_FOUND" and app.listed("x" * 2_000) == []


def test_retried_write_does_not_undo_later_writes(app: App) -> None:
    other = App(app.cluster, app.namespace)
    app.request_id = "first"
    assert app.put("a", b"1") == other.put("a", b"2") == app.put("a", b"1") == 0
    assert other.get("a") == b"2"
    app.request_id = "second"
    assert app.call("DeleteKey", key="a").key == "a" and other.put("a", b"3") == 0
    assert app.call("DeleteKey", key="a").key == "a" and other.get("a") == b"3"
    app.request_id = "x" * 129
    assert app.put("a", b"4") == "INVALID_ARGUMENT" and other.get("a") == b"3"


def test_key_expires_after_its_ttl(app: App) -> None:
    for key, options in (("for good", {}), ("too", {"ttl_ms": 0}), ("short", {"ttl_ms": 1_000})):
        assert app.put(key, b"v", **options) == 0
    assert app.swap("short", b"v", b"w") is True and app.get("short") == b"w"
    app.cluster.wait(2_000)
    assert (app.get("short"), app.listed(), app.swap("short", b"w", b"x")) == ("NOT_FOUND", ["for good", "too"], False)
    assert app.put("short", b"v", ttl_ms=1_000) == app.put("short", b"v") == 0
    app.cluster.wait(2_000)
    assert app.get("short") == b"v", "a put without a time clears it"


def test_swap_keeps_the_expiry(app, monkeypatch):
    async def noting(*arguments):
        row = await get(*arguments)
        expiries_ms.append(row.expire_time_ms)
        return row

    get = rows.NamespaceRows.get
    expiries_ms = []
    monkeypatch.setattr(rows.NamespaceRows, "get", noting)
    assert app.put("a", b"1", ttl_ms=60_000) == 0
    assert [app.swap("a", b"1", b"2") for _ in range(2)] == [True, False]
    before_ms, after_ms = expiries_ms
    assert after_ms == before_ms


def test_swap_requires_the_expected_value(app: App) -> None:
    assert app.swap("a", b"", b"new") is False and app.get("a") == "NOT_FOUND"
    app.put("a", b"1")
    assert [app.swap("a", old, b"2") for old in (b"0", b"1", b"1")] == [False, True, False]
    assert app.get("a") == b"2"


def test_limits_are_inclusive(app: App) -> None:
    assert app.put("é" * 512, b"v") == 0 and app.get("é" * 512) == b"v"
    assert [app.put(key, b"v") for key in ("", "k" * 1_025)] == ["INVALID_ARGUMENT"] * 2
    assert app.put("large", b"x" * 16 * MIB) == 0 and len(app.get("large")) == 16 * MIB
    assert app.put("large", b"x" * (16 * MIB + 1)) == "INVALID_ARGUMENT"
    assert app.put("a", b"v", ttl_ms=1 << 63) == "INVALID_ARGUMENT"
    assert app.listed() == ["large", "é" * 512]


def test_long_list_is_a_consistent_snapshot(app: App, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rows, "PAGE_ROWS", 7)
    names = [f"k{number:02}" for number in range(30)]
    for name in names:
        app.put(name, b"v")
    assert app.listed() == names and app.listed("k1") == names[10:20] and app.listed(limit=20) == names[:20]
    monkeypatch.setattr(keys, "KEYS_MAX", 20)
    assert app.listed() == "FAILED_PRECONDITION", "a part would look like the whole"


@pytest.mark.parametrize("name", ["", "a/b", "x" * 201, "restore-7"])
def test_invalid_namespace_name_is_refused(cluster: CalmCluster, name: str) -> None:
    assert App(cluster, name).call("CreateNamespace") == App(cluster, name).get("k") == "INVALID_ARGUMENT"


def test_operators_drop_a_namespace_by_the_name_of_its_table(app: App) -> None:
    app.put("a", b"v")
    for order in (SetTableOptionsRequest(name=f"ns/{app.namespace}", read_only=True), DropTableRequest()):
        order.name = f"ns/{app.namespace}"
        method = "SetOptions" if isinstance(order, SetTableOptionsRequest) else "Drop"
        app.cluster.call(TablesStub, method, order)
        assert app.put("a", b"w") in ("FAILED_PRECONDITION", "PERMISSION_DENIED")
    assert app.get("a") == "PERMISSION_DENIED" and not isinstance(app.call("CreateNamespace"), str)
    assert app.get("a") == "NOT_FOUND"


def test_namespace_belongs_to_its_owner(cluster: CalmCluster, capsys: pytest.CaptureFixture[str]) -> None:
    def order(method: str, request: Any) -> None:
        stub = AccessStub(cluster.channel(cluster.world.coordinators[0].address))
        cluster.run(getattr(stub, method)(request, timeout=5, metadata=token_metadata(TOKEN)))
        cluster.wait(300)

    assert App(cluster, "none").get("k") == "PERMISSION_DENIED", "its existence must not be revealed"
    for name in ("billing", "search"):
        order("Create", access_pb2.CreateRequest(name=name, digest=digest_of(name)))
        grant = access_pb2.Grant(scope=access_pb2.CLUSTER, right=access_pb2.WRITE)
        order("Grant", access_pb2.GrantRequest(name=name, grant=grant))
    billing, search, anonymous = (App(cluster, "money", token) for token in ("billing", "search", ""))
    assert billing.call("CreateNamespace").namespace == "money" and billing.put("a", b"1") == 0
    assert [other_app.call("CreateNamespace") for other_app in (search, anonymous)] == ["ALREADY_EXISTS"] * 2
    answers = []
    capsys.readouterr()
    for namespace in ("money", "none"):
        print(App(cluster, namespace, "search").get("a"))
        answers.append(capsys.readouterr().out.replace(namespace, "*"))
    assert answers[0] == answers[1], "its existence must not be revealed"
    for caller in (search, anonymous, App(cluster, "money", "wrong")):
        codes = [caller.get("a"), caller.put("a", b"2"), caller.listed(), caller.swap("a", b"1", b"2")]
        assert codes == ["PERMISSION_DENIED"] * 4
    assert billing.get("a") == b"1"
