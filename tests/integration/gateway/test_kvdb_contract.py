"""What KvDB's current contract adds. `tests/e2e/conformance` covers the fields of single requests."""

from __future__ import annotations

import asyncio
import json
import re
import struct
import subprocess
import sys
import textwrap
import time
from base64 import b64encode
from pathlib import Path

import grpc.aio
import pytest
from flotta import AsyncClient
from flotta.errors import OutcomeUnknownError
from flotta_cluster.hashing import shard_index
from flotta_cluster.requests.request_limits import BATCH_GET_BYTES_MAX
from flotta_gateway.dispatch.batch_get import batch_get_calls
from flotta_gateway.settings import GatewaySettings
from flotta_proto.flotta import kv_tables_pb2, kv_tables_pb2_grpc, storage_pb2
from flotta_proto.kvdb import coordinator_pb2
from flotta_proto.kvdb import gateway_pb2 as pb
from flotta_proto.kvdb.coordinator_pb2_grpc import CoordinatorStub
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub

from tests.harness.cluster.whole_cluster import running
from tests.harness.waiting import until

GUIDE = Path(__file__).resolve().parents[3] / "docs/how-to/migrate/armada-and-kvdb.md"
SHARDS = 4
DEVELOPMENT_ADMIN = (("x-kvdb-development-identity", "admin/bootstrap-local"),)
UNKNOWN_FIELD = b"\xf8\x07\x01"  # leaves a request to Python


@pytest.fixture
async def whole(tmp_path):
    async with running(tmp_path, nodes=1, backup_dir=None) as cluster:
        yield cluster


async def test_batch_get_returns_what_gets_do_on_both_paths(whole):
    await whole.create(SHARDS, 1)
    rows = {b"\x00a": b"1", b"\xffb": b"", b"c": b"\xfe"}
    keys = [b"\xffb", b"absent", b"\x00a", b"c", b"\x00a"]
    async with grpc.aio.insecure_channel(f"127.0.0.1:{whole.gateway.port}") as channel:
        stub = KvGatewayStub(channel)
        for key, value in rows.items():
            await whole.client.put(key, value)
        dispatcher = whole.gateway.core.dispatcher

        async def is_native(request):
            before = dispatcher._number
            await stub.BatchGet(request)
            return dispatcher._number == before

        for head_only in (False, True):
            request = pb.BatchGetRequest(keys=keys, head_only=head_only, ctx={"request_id": "read"})
            await until(lambda request=request: is_native(request))
            in_python = pb.BatchGetRequest.FromString(request.SerializeToString() + UNKNOWN_FIELD)
            assert not await is_native(in_python)
            for response in (await stub.BatchGet(request), await stub.BatchGet(in_python)):
                assert response.status.code == Status.OK
                assert [result.key for result in response.results] == keys
                for result in response.results:
                    get = await stub.Get(pb.GetRequest(key=result.key, head_only=head_only))
                    assert (result.outcome, result.status, result.kv) == (pb.COMPLETED, get.status, get.kv)
                    assert result.status.code == (Status.OK if result.key in rows else Status.NOT_FOUND)
                    assert result.kv.value == (b"" if head_only else rows.get(result.key, b""))
                    assert result.kv.version <= result.applied_version <= get.applied_version
                    assert get.applied_version == (get.revision if result.key in rows else 0)

        await whole.client.put(b"large", bytes(BATCH_GET_BYTES_MAX // 2))
        response = await stub.BatchGet(pb.BatchGetRequest(keys=[b"c", b"large", b"large", b"c"]))
    assert [result.outcome for result in response.results] == [pb.COMPLETED] * 2 + [pb.RESPONSE_BUDGET_EXHAUSTED] * 2
    assert [result.status.code for result in response.results] == [Status.OK] * 2 + [Status.PAYLOAD_TOO_LARGE] * 2
    assert response.ByteSize() <= BATCH_GET_BYTES_MAX


@pytest.mark.parametrize("order", [(0, 1, 2, 3), (3, 2, 1, 0), (2, 3, 0, 1)])
def test_budget_does_not_depend_on_the_order_of_replies(order):
    sizes = (10, BATCH_GET_BYTES_MAX // 2, BATCH_GET_BYTES_MAX // 2, 10)
    responses = []
    settings = GatewaySettings(internal_token="token")
    calls = batch_get_calls(pb.BatchGetRequest(keys=[b"k"] * 4), 0, 0, settings, responses.append)
    for position in order:
        found = pb.GetResponse(status={"code": Status.OK}, kv={"value": bytes(sizes[position])})
        calls[position].done(found.SerializeToString())
    (response,) = map(pb.BatchGetResponse.FromString, responses)
    assert [len(result.kv.value) for result in response.results] == [*sizes[:2], 0, 0]


async def test_invalid_batch_get_reads_nothing(cluster, start_gateway):
    _, stub = await start_gateway(cluster, batch_items_max=3_000)
    invalid = [
        ({}, Status.INVALID_ARGUMENT, "keys must not be empty"),
        ({"keys": [b"a", b""]}, Status.INVALID_ARGUMENT, "keys[1]"),
        ({"keys": [b"a", bytes(1_025)]}, Status.PAYLOAD_TOO_LARGE, "keys[1] has 1025 bytes; the limit is 1024"),
        ({"keys": [b"a"] * 3_001}, Status.PAYLOAD_TOO_LARGE, "keys has 3001 entries; the limit is 3000"),
        ({"keys": [bytes(1_024)] * 2_100}, Status.PAYLOAD_TOO_LARGE, f"the limit is {BATCH_GET_BYTES_MAX}"),
        ({"keys": [b"a"], "options": {"consistency": 7}}, Status.INVALID_ARGUMENT, "options.consistency"),
        ({"keys": [b"a"], "options": {"read_mode": 7}}, Status.INVALID_ARGUMENT, "options.read_mode"),
        ({"keys": [b"a"], "ctx": {"principal": "p" * 300}}, Status.INVALID_ARGUMENT, "ctx.principal"),
    ]
    await stub.Get(pb.GetRequest(key=b"a"))
    for fields, code, text in invalid:
        response = await stub.BatchGet(pb.BatchGetRequest(**fields))
        assert (response.status.code, len(response.results)) == (code, 0), text
        assert text in response.status.message
    assert sum(len(node.seen) for node in cluster.nodes) == 1


async def test_keys_of_a_batch_get_fail_independently(cluster, start_gateway):
    _, stub = await start_gateway(cluster, deadline_default_ms=3_000)
    await stub.Put(pb.PutRequest(key=b"found", value=b"v"), timeout=20)

    def fault(operation):
        if operation.key == b"down":
            return storage_pb2.Reply(code=Status.UNAVAILABLE, retry_after_ms=60_000)
        return "drop" if operation.key == b"silent" else None

    for node in cluster.nodes:
        node.fault = fault
    response = await stub.BatchGet(pb.BatchGetRequest(keys=[b"silent", b"found", b"absent", b"down"]))
    silent, found, absent, down = ((result.status.code, result.outcome) for result in response.results)
    assert (found, absent) == ((Status.OK, pb.COMPLETED), (Status.NOT_FOUND, pb.COMPLETED))
    assert silent == (Status.TIMEOUT, pb.DEADLINE_EXCEEDED)
    assert down in ((Status.UNAVAILABLE, pb.COMPLETED), silent)  # its last attempt may be on its way at the deadline


async def test_only_other_clients_of_kv_gateway_get_write_outcome_unknown(cluster, start_gateway):
    gateway, stub = await start_gateway(cluster)
    await stub.Put(pb.PutRequest(key=b"k"), timeout=20)
    for node in cluster.nodes:
        node.fault = lambda _operation: storage_pb2.Reply(code=Status.TIMEOUT)
    put = pb.PutRequest(key=b"k")
    assert (await stub.Put(put)).status.code == Status.WRITE_OUTCOME_UNKNOWN
    assert (await stub.Delete(pb.DeleteRequest(key=b"k"))).status.code == Status.WRITE_OUTCOME_UNKNOWN
    address = f"127.0.0.1:{gateway.port}"
    async with grpc.aio.insecure_channel(address) as channel:
        named = await kv_tables_pb2_grpc.KvStub(channel).Put(kv_tables_pb2.PutRequest(table="default", put=put))
        assert named.status.code == Status.TIMEOUT
    async with grpc.aio.insecure_channel(address, options=[("grpc.primary_user_agent", "flotta")]) as channel:
        assert (await KvGatewayStub(channel).Put(put)).status.code == Status.TIMEOUT
    async with AsyncClient(address, timeout_ms=1_000) as client:
        with pytest.raises(OutcomeUnknownError):
            await client.put("k", "v")


async def test_development_identity_bootstraps_only_an_open_cluster(whole):
    node = coordinator_pb2.RegisterNodeRequest(node_id="node-1", address=whole.nodes["node-1"].address, zone="local")
    async with grpc.aio.insecure_channel(whole.coordinator) as channel:
        stub = CoordinatorStub(channel)

        async def refusal(call):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await call
            return caught.value.code().name

        async def has_shards():
            request = coordinator_pb2.InitShardsRequest(num_shards=SHARDS, replication_factor=1)
            return (await stub.InitShards(request, metadata=DEVELOPMENT_ADMIN)).success

        assert (await stub.RegisterNode(node, metadata=DEVELOPMENT_ADMIN)).success
        await until(has_shards)
        dead = coordinator_pb2.SetNodeStatusRequest(node_id="node-1", status=coordinator_pb2.DEAD)
        assert await refusal(stub.SetNodeStatus(dead, metadata=DEVELOPMENT_ADMIN)) == "UNAUTHENTICATED"
        for metadata in ((), (("x-kvdb-development-identity", "client/local/app"),)):
            assert await refusal(stub.RegisterNode(node, metadata=metadata)) == "UNAUTHENTICATED"
        grant = {"table": "default", "right": "read"}
        (await whole.web.post("/admin/credentials/anonymous/grants", json=grant)).raise_for_status()
        assert await refusal(stub.RegisterNode(node, metadata=DEVELOPMENT_ADMIN)) == "UNAUTHENTICATED"


async def test_admin_api_resolves_keys_and_takes_json(whole):
    key = {"key_base64": b64encode(b"\xff").decode()}
    assert (await whole.web.post("/admin/shards/resolve-key", json=key)).status_code == 404
    await whole.create(SHARDS, 1)
    shard = (await whole.web.post("/admin/shards/resolve-key", json=key)).json()
    index = shard_index(b"\xff", SHARDS)
    assert (shard["shard_id"], shard["replicas"], shard["leader"]) == (f"shard-{index}", ["node-1"], "node-1")
    led = await whole.web.post("/admin/shards/shard-0/leader", json={"leader_node_id": "node-1"})
    assert led.json()["leader"] == "node-1"
    node = await whole.web.post("/admin/nodes/node-1/status", json={"status": "SUSPECT"})
    assert node.json()["status"] == "SUSPECT"


def saved_entry(key, value, expire_ms=0):
    """As KvDB writes it: version, three times, and the value with its length."""
    packed = struct.pack(">4qi", 7, 1, 2, expire_ms, len(value)) + value
    return f"kvdb-binary-key-v1:{b64encode(key).decode()}", f"kvdb-entry-v1:{b64encode(packed).decode()}"


async def test_migration_guide_loads_both_formats(whole, tmp_path):
    await whole.create(SHARDS, 1)
    guide = GUIDE.read_text().partition("## Migrate from KvDB")[2]
    script, commands = (textwrap.dedent(block) for block in re.findall(r"(?ms)^ *```\w+\n(.*?)^ *```", guide))
    later_ms = int(time.time() * 1000) + 3_600_000
    entries = [
        saved_entry(b"\x00\xff", b"\xfe\n"),
        saved_entry(b"empty", b""),
        saved_entry(b"mortal", b"v", later_ms),
        saved_entry(b"expired", b"v", 1),
        ("older", "t\u00e9xt"),
    ]
    shard = tmp_path / "data/node-1/shard-0"
    shard.mkdir(parents=True)
    (shard / "kvstore.dat").write_text(json.dumps(dict(entries), ensure_ascii=False), encoding="utf-8")
    (tmp_path / "kvdb_rows.py").write_text(script)
    path = f"{Path(sys.executable).parent}:/usr/bin:/bin"
    environ = {"PATH": path, "HOME": str(tmp_path), "FLOTTA_URL": f"flotta://127.0.0.1:{whole.gateway.port}"}
    await asyncio.to_thread(subprocess.run, ["sh", "-ec", commands], cwd=tmp_path, env=environ, check=True)
    rows = {entry.key: entry async for entry in whole.client.scan()}
    values = {key: entry.value for key, entry in rows.items()}
    assert values == {b"\x00\xff": b"\xfe\n", b"empty": b"", b"mortal": b"v", b"older": "t\u00e9xt".encode()}
    assert {key for key, entry in rows.items() if entry.expire_time_ms} == {b"mortal"}
