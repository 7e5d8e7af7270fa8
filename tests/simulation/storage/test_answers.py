"""Responses to single-row requests, from real gateway, coordinator and storage code in this process."""

import pytest
from flotta_proto.kvdb.gateway_pb2 import (
    DeleteRequest,
    GetRequest,
    PutRequest,
    ReadOptions,
    RequestContext,
    Status,
    WriteOptions,
)
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub

from tests.simulation.calm_cluster import small_cluster

METHODS = {PutRequest: "Put", GetRequest: "Get", DeleteRequest: "Delete"}


def ask(calm, request):
    return calm.call(KvGatewayStub, METHODS[type(request)], request)


def code_of(answer):
    return Status.Code.Name(answer.status.code)


def put(key, value=b"v", **options):
    return PutRequest(key=key, value=value, options=WriteOptions(**options))


STORIES = [
    ("what was put is read", [(put(b"a"), "OK"), (GetRequest(key=b"a"), "OK")]),
    ("what was never put is not found", [(GetRequest(key=b"b"), "NOT_FOUND")]),
    ("created once", [(put(b"c", if_not_exists=True), "OK"), (put(b"c", if_not_exists=True), "ALREADY_EXISTS")]),
    ("another version", [(put(b"d"), "OK"), (put(b"d", if_version_equals=7), "VERSION_MISMATCH")]),
    (
        "version 0",
        [
            (put(b"f", if_version_equals=0), "OK"),
            (put(b"f", if_version_equals=0), "VERSION_MISMATCH"),
            (DeleteRequest(key=b"f", options=WriteOptions(if_version_equals=0)), "VERSION_MISMATCH"),
            (GetRequest(key=b"f"), "OK"),
        ],
    ),
    ("deleted", [(put(b"e"), "OK"), (DeleteRequest(key=b"e"), "OK"), (GetRequest(key=b"e"), "NOT_FOUND")]),
    ("no key", [(put(b""), "INVALID_ARGUMENT"), (GetRequest(), "INVALID_ARGUMENT")]),
]


@pytest.mark.parametrize("story", [story for _, story in STORIES], ids=[name for name, _ in STORIES])
def test_request_sequence_returns_the_expected_codes(calm, story):
    assert [code_of(ask(calm, request)) for request, _ in story] == [expected for _, expected in story]


def test_row_expires_on_an_idle_cluster(calm):
    assert code_of(ask(calm, put(b"short", ttl_ms=1_000))) == "OK"
    assert code_of(ask(calm, GetRequest(key=b"short"))) == "OK"
    calm.wait(3_000)
    assert code_of(ask(calm, GetRequest(key=b"short"))) == "NOT_FOUND"


def test_retried_request_is_applied_once():
    """A minute later, too, which passes here in a moment."""
    with small_cluster() as calm:
        first = PutRequest(
            ctx=RequestContext(request_id=f"flotta:{calm.world.world.wall_ms}:1"),
            key=b"once",
            value=b"1",
            options=WriteOptions(require_idempotency=True),
        )
        version = ask(calm, first).version
        calm.wait(60_000)
        assert ask(calm, first).version == version
        read = ask(calm, GetRequest(key=b"once", options=ReadOptions()))
        assert (read.kv.value, read.kv.version) == (b"1", version)


def test_id_without_a_time_is_recognised_by_each_later_leader():
    """The first put of each term opens the fast path."""

    def version_of(number):
        answer = calm.call(KvGatewayStub, "Put", PutRequest(key=b"k", ctx={"request_id": f"id-{number}"}), timeout=60)
        assert code_of(answer) == "OK"
        return answer.version

    def leads(node):
        return node.backend.duties.leads(node.table.of_shard("shard-0"))

    with small_cluster(nodes=3) as calm:
        versions = []
        for _ in range(3):
            versions += [version_of(len(versions) + more) for more in range(3)]
            assert [version_of(number) for number in range(len(versions))] == versions == sorted(set(versions))
            (leader,) = filter(leads, calm.world.storages)
            leader.crash(power=False, why="a test")
            calm.wait(5_000)
            leader.start()
            calm.wait(5_000)
