"""A client certificate whose identity is bound to a credential replaces a token."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack

import grpc.aio
import httpx
import pytest
from flotta import AsyncClient
from flotta.errors import PermissionDeniedError
from flotta_proto.flotta import access_pb2
from flotta_proto.flotta.access_pb2_grpc import AccessStub
from flotta_proto.kvdb import coordinator_pb2
from flotta_proto.kvdb.coordinator_pb2_grpc import CoordinatorStub
from flotta_proto.kvdb.gateway_pb2 import BatchGetRequest, GetRequest, PutRequest, Status
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_runtime.tls.ssl_contexts import client_ssl_context

from tests.harness.cluster.whole_cluster import KEY, WholeCluster
from tests.harness.network.certificates import Authority, settings
from tests.harness.waiting import until

APP = "spiffe://kvdb/client/shop/app"


class Site(WholeCluster):
    """A closed cluster with TLS. The credential `app` may write `default`, and has the identity `APP`."""

    def __init__(self, folder):
        super().__init__(folder, None)
        self.ca = Authority(folder / "ca")
        self.machine = self.ca.sign("machine")
        self.shared |= settings(self.ca.files(self.machine)) | {"tls_credential_ca_file": self.ca.cert}
        self.channels = AsyncExitStack()

    async def start_admin(self):
        await super().start_admin()
        await self.web.aclose()
        trust = client_ssl_context(self.ca.cert.read_bytes())
        url = f"https://127.0.0.1:{self.admin.port}"
        self.web = httpx.AsyncClient(
            base_url=url, headers={"X-Admin-Api-Key": KEY}, verify=trust, trust_env=False, timeout=30
        )

    async def change(self, path, **body):
        return (await self.web.post(f"/admin/credentials{path}", json=body)).raise_for_status().json()

    async def connect(self, pair, address=""):
        own = (None, None) if pair is None else (pair.key.read_bytes(), pair.cert.read_bytes())
        credentials = grpc.ssl_channel_credentials(self.ca.cert.read_bytes(), *own)
        channel = grpc.aio.secure_channel(address or f"127.0.0.1:{self.gateway.port}", credentials)
        return await self.channels.enter_async_context(channel)


async def outcome(call):
    try:
        response = await call
    except grpc.aio.AioRpcError as error:
        return error.code().name
    return Status.Code.Name(response.status.code) if hasattr(response, "status") else "OK"


async def put(channel, *metadata):
    return await outcome(KvGatewayStub(channel).Put(PutRequest(key=b"k"), metadata=metadata))


async def until_put_is(expected, channel, *metadata):
    async def is_expected():
        return await put(channel, *metadata) == expected

    await until(is_expected)


@pytest.fixture
async def site(tmp_path):
    site = Site(tmp_path)
    try:
        await site.start(1)
        await site.create(2, 1)
        site.token = (await site.change("", name="app"))["token"]
        await site.change("/anonymous/grants", scope="tables", right="none")
        await site.change("/anonymous/grants", scope="cluster", right="none")
        await site.change("/app/grants", table="default", right="write")
        await site.change("/app/bind", identity=APP)
        site.pair = site.ca.sign("app", f"URI:{APP}")
        site.app = await site.connect(site.pair)
        await until_put_is("OK", site.app)
        yield site
    finally:
        await site.channels.aclose()
        await site.close()


async def test_only_a_verified_and_bound_certificate_counts(site):
    reader = (await site.change("", name="reader"))["token"]
    await site.change("/reader/grants", table="default", right="read")
    await site.change("/app/bind", identity="CN=machine")
    await site.change("/app/bind", identity="CN=named")
    await until_put_is("OK", await site.connect(site.ca.sign("named", "email:named@example.org")))
    assert await put(site.app, ("authorization", f"Bearer {reader}")) == "PERMISSION_DENIED"
    assert await put(site.app, ("authorization", "Bearer wrong")) == "UNAUTHENTICATED"
    anonymous = {
        "none": None,
        "machine": site.machine,
        "machine with the URI": site.ca.sign("host", f"DNS:localhost,URI:{APP}"),
        "unbound, with a bound common name": site.ca.sign("named", "URI:urn:other"),
        "two URIs": site.ca.sign("two", f"URI:{APP},URI:urn:other"),
        "expired": site.ca.sign("expired", f"URI:{APP}", begins=-2, ends=-1),
        "of another CA with the same name": Authority(site.folder / "other").sign("app", f"URI:{APP}"),
    }
    for name, pair in anonymous.items():
        channel = await site.connect(pair)
        assert await put(channel) == "UNAUTHENTICATED", name
        assert await put(channel, ("x-kvdb-development-identity", "client/shop/app")) == "UNAUTHENTICATED", name
        assert await put(channel, ("authorization", f"Bearer {site.token}")) == "OK", name
    await site.change("/anonymous/grants", table="default", right="write")
    await until_put_is("OK", await site.connect(site.machine))


async def test_calls_stay_native_until_the_certificate_is_revoked(site):
    stub = KvGatewayStub(site.app)
    dispatcher = site.gateway.core.dispatcher

    async def is_native():
        before = dispatcher._number
        calls = (
            stub.Put(PutRequest(key=b"k")),
            stub.Get(GetRequest(key=b"k")),
            stub.BatchGet(BatchGetRequest(keys=[b"k"])),
        )
        assert [await outcome(call) for call in calls] == ["OK"] * 3
        return dispatcher._number == before

    await until(is_native)
    await site.change("/app/unbind", identity=APP)
    await until_put_is("UNAUTHENTICATED", site.app)
    with pytest.raises(grpc.aio.AioRpcError, match=f"the identity {APP}, which is bound to no credential"):
        await stub.Get(GetRequest(key=b"k"))
    await site.change("/app/bind", identity=APP)
    await until_put_is("OK", site.app)
    (await site.web.delete("/admin/credentials/app")).raise_for_status()
    await until_put_is("UNAUTHENTICATED", site.app)
    assert (await site.change("", name="app"))["name"] == "app"
    assert [known["certificates"] for known in (await site.web.get("/admin/credentials")).json()] == [[], []]


async def test_sdk_needs_no_token_and_its_watch_ends_with_the_binding(site):
    client = AsyncClient(f"127.0.0.1:{site.gateway.port}", tls=site.ca.files(site.pair), timeout_ms=20_000)
    async with client, client.watch(prefix="order") as watch:
        await client.put("order:1", "paid")
        assert (await anext(watch)).rows == [(b"order:1", b"paid")]
        assert [entry.key async for entry in client.scan(prefix="order")] == [b"order:1"]
        await site.change("/app/unbind", identity=APP)
        with pytest.raises(PermissionDeniedError):
            await asyncio.wait_for(anext(watch), 60)


async def test_coordinators_take_certificates_too(site):
    node = coordinator_pb2.RegisterNodeRequest(node_id="node-1", address=site.nodes["node-1"].address)
    development = (("x-kvdb-development-identity", "admin/local"),)

    async def outcomes(pair):
        stub = CoordinatorStub(await site.connect(pair, site.coordinator))
        read = await outcome(stub.ListNodes(coordinator_pb2.ListNodesRequest()))
        return read, await outcome(stub.RegisterNode(node, metadata=development))

    assert await outcomes(site.pair) == ("PERMISSION_DENIED", "PERMISSION_DENIED")
    await site.change("/app/grants", scope="cluster", right="read")
    assert await outcomes(site.pair) == ("OK", "PERMISSION_DENIED")
    await site.change("/app/grants", scope="cluster", right="admin")
    assert await outcomes(site.pair) == ("OK", "OK")
    internal = AccessStub(await site.connect(site.pair, site.coordinator)).Log(access_pb2.LogRequest())
    assert await outcome(internal) == "UNAUTHENTICATED"
    await site.change("/app/bind", identity="CN=machine")
    assert await outcomes(site.machine) == ("UNAUTHENTICATED", "UNAUTHENTICATED")
    await site.change("/anonymous/grants", scope="tables", right="admin")
    await site.change("/anonymous/grants", scope="cluster", right="read")
    assert await outcomes(None) == ("OK", "UNAUTHENTICATED")  # with TLS, the development identity never counts


async def test_invalid_bindings_change_nothing(site):
    await site.change("", name="other")
    before = (await site.web.get("/admin/credentials")).json()
    invalid = [
        ("other/bind", APP, 409, "is bound to credential app"),
        ("other/unbind", APP, 404, "is not bound"),
        ("missing/bind", "CN=x", 404, "there is no credential"),
        ("anonymous/bind", "CN=x", 400, "must not be anonymous"),
        ("app/bind", "billing", 400, "must be a URI, or CN="),
        ("app/bind", "CN=", 400, "must be a URI, or CN="),
        ("app/bind", "CN=" + "x" * 510, 400, "the limit is 512"),
    ]
    for path, identity, status, text in invalid:
        answer = await site.web.post(f"/admin/credentials/{path}", json={"identity": identity})
        assert (answer.status_code, text in answer.text) == (status, True), answer.text
    await site.change("/app/bind", identity=APP)
    assert (await site.web.get("/admin/credentials")).json() == before
