"""Bad input at a storage node: KvDB's KVService, our batch service, and the Raft transport between nodes."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import struct
import time
from typing import Any

import pytest
from flotta_cluster.hashing import shard_index
from flotta_consensus.levels import LEVEL
from flotta_proto.flotta import raft_pb2 as raft
from flotta_proto.flotta import storage_pb2 as storage
from flotta_proto.kvdb import gateway_pb2
from flotta_proto.kvdb import kvstore_pb2 as kv
from flotta_runtime.links import hello_of

from tests.harness.cluster.conformance_support import (
    GARBAGE,
    KV,
    MIB,
    NOT_UTF8,
    RAFT,
    SHARDS,
    Answer,
    Endpoint,
    Endpoints,
    changes_nothing,
    length_delimited,
    names,
    refused,
)
from tests.harness.waiting import wait_until

Code = gateway_pb2.Status
VALUE_MAX = 16 * MIB
KEY = b"a"  # of shard-0


def leader_of(endpoints: Endpoints, shard_id: str) -> Endpoint:
    return endpoints.node_of(endpoints.state().shards[shard_id].leader)


def answer_of_leader(endpoints: Endpoints, method: str, request: Any) -> Answer:
    """The answer of the shard of the request's key. A leadership may move at any time, and the map learns of it later:
    a write that went to the wrong node was not executed, and is sent again."""

    def asked() -> Answer | None:
        endpoint = leader_of(endpoints, f"shard-{shard_index(request.key, 2)}")
        answer = endpoint.raw(KV + method, request.SerializeToString())
        return None if answer.trailers.get("x-flotta-error") == "NOT_LEADER" else answer

    return wait_until(asked, f"the leader of the key takes {method}")


def ask_leader(endpoints: Endpoints, method: str, request: Any, reply: Any) -> Any:
    answer = answer_of_leader(endpoints, method, request)
    assert answer.code.name == "OK", answer
    return reply.FromString(answer.body)


def execute(endpoint: Endpoint, *requests: storage.Operation) -> dict[int, storage.Reply]:
    frame = storage.OperationFrame(operations=requests).SerializeToString()
    answer, frames = endpoint.stream(SHARDS + "Execute", [frame], replies=1_000)
    assert answer.code.name == "OK", answer
    replies = [reply for frame in frames for reply in storage.ReplyFrame.FromString(frame).replies]
    assert len(replies) == len(requests)
    return {reply.call: reply for reply in replies}


def test_kvservice_refuses_bad_keys_and_values(endpoints: Endpoints) -> None:
    def all_of_them() -> None:
        for endpoint in endpoints.nodes:
            for method, request in (("Get", kv.KeyRequest), ("Set", kv.KeyValueRequest), ("Delete", kv.DeleteRequest)):
                refused(endpoint.raw(KV + method, b""), "INVALID_ARGUMENT", "key must not be empty")
                too_long = request(key=b"k" * 1025).SerializeToString()
                refused(endpoint.raw(KV + method, too_long), "INVALID_ARGUMENT", "key", "1025", "1024")
                refused(endpoint.raw(KV + method, GARBAGE), "INVALID_ARGUMENT", request.DESCRIPTOR.full_name)
                refused(endpoint.raw(KV + method, b"\x0a\x05ab"), "INVALID_ARGUMENT", "key", "cut short")
            for method in ("ReplicateSet", "ReplicateDelete"):
                refused(endpoint.raw(KV + method, b""), "FAILED_PRECONDITION", "Raft")
            refused(endpoint.raw("/kvdb.replication.ReplicationService/Replicate", b""), "UNIMPLEMENTED", "Raft")
        endpoint = leader_of(endpoints, "shard-0")
        large = kv.KeyValueRequest(key=KEY, value=bytes(VALUE_MAX + 1)).SerializeToString()
        answer = endpoint.raw(KV + "Set", large)
        refused(answer, "INVALID_ARGUMENT", "value", str(VALUE_MAX + 1), str(VALUE_MAX))
        assert answer.trailers["x-flotta-error"] == "PAYLOAD_TOO_LARGE"
        larger = kv.KeyValueRequest(key=KEY, value=bytes(17 * MIB)).SerializeToString()
        refused(endpoint.raw(KV + "Set", larger), "RESOURCE_EXHAUSTED", "larger than max", f"value {VALUE_MAX}")

    changes_nothing(endpoints, all_of_them)


def test_kvservice_redirects_writes_with_a_hint(endpoints: Endpoints) -> None:
    def all_of_them() -> None:
        shard = endpoints.state().shards[f"shard-{shard_index(KEY, 2)}"]
        body = kv.KeyValueRequest(key=KEY, value=b"v").SerializeToString()
        for number, endpoint in enumerate(endpoints.nodes, start=1):
            node_id = f"node-{number}"
            if node_id == shard.leader:
                continue
            answer = endpoint.raw(KV + "Set", body)
            if node_id in shard.replicas:
                refused(answer, "FAILED_PRECONDITION", "Leader hint: ")
                assert answer.trailers["x-leader-hint"] == endpoints.node_of(shard.leader).address
            else:
                refused(answer, "FAILED_PRECONDITION", "Shard has moved to: ")
                assert answer.trailers["x-shard-id"] == shard.shard_id
                assert answer.trailers["x-new-node-hint"] == endpoints.node_of(shard.leader).address

    changes_nothing(endpoints, all_of_them)


def test_kvservice_serves_requests_at_the_limits(endpoints: Endpoints) -> None:
    for key, value in ((b"k" * 1024, b"v"), (b"large", b"v" * VALUE_MAX), (b"\x00", b"")):
        assert ask_leader(endpoints, "Set", kv.KeyValueRequest(key=key, value=value), kv.SetResponse).success
        assert ask_leader(endpoints, "Get", kv.KeyRequest(key=key), kv.ValueResponse).value == value
        assert ask_leader(endpoints, "Delete", kv.DeleteRequest(key=key), kv.DeleteResponse).success
        assert not ask_leader(endpoints, "Delete", kv.DeleteRequest(key=key), kv.DeleteResponse).success


def test_kvservice_keeps_conditions_and_request_ids(endpoints: Endpoints) -> None:
    key = os.urandom(8)

    def put(value: bytes, **fields: Any) -> Any:
        return ask_leader(endpoints, "Set", kv.KeyValueRequest(key=key, value=value, **fields), kv.SetResponse)

    def delete(**fields: Any) -> Any:
        return ask_leader(endpoints, "Delete", kv.DeleteRequest(key=key, **fields), kv.DeleteResponse)

    def get() -> Any:
        return ask_leader(endpoints, "Get", kv.KeyRequest(key=key), kv.ValueResponse)

    first = put(b"1", request_id="a", if_version_equals=0, ttl_ms=3_600_000)
    assert (first.success, first.outcome) == (True, kv.APPLIED)
    assert put(b"1", request_id="a", if_version_equals=0, ttl_ms=3_600_000) == first
    refusals = [put(b"2", if_version_equals=0), delete(if_version_equals=0), put(b"2", if_not_exists=True)]
    assert [reply.outcome for reply in refusals] == [kv.VERSION_MISMATCH, kv.VERSION_MISMATCH, kv.ALREADY_EXISTS]
    assert not any(reply.success for reply in refusals)
    other = kv.KeyValueRequest(key=key, value=b"2", request_id="a")
    refused(answer_of_leader(endpoints, "Set", other), "INVALID_ARGUMENT", "request_id")
    row = get()
    assert (row.found, row.value, row.version) == (True, b"1", first.version)
    assert row.expire_time_ms == row.update_time_ms + 3_600_000
    gone = delete(request_id="b", if_version_equals=first.version)
    assert gone.success and delete(request_id="b", if_version_equals=first.version) == gone
    assert not get().found


# (fields of the request, code, words)
GET, PUT, DELETE = storage.GET, storage.PUT, storage.DELETE
BAD_REQUESTS: list[tuple[dict[str, Any], int, tuple[str, ...]]] = [
    *(({"kind": kind, "key": b""}, Code.INVALID_ARGUMENT, ("key", "empty")) for kind in (GET, PUT, DELETE)),
    *(
        ({"kind": kind, "key": b"k" * 1025}, Code.INVALID_ARGUMENT, ("key", "1025", "1024"))
        for kind in (GET, PUT, DELETE)
    ),
    *(({"kind": kind}, Code.INVALID_ARGUMENT, ("kind", str(kind))) for kind in (0, 98, 99, -1)),
    *(({"kind": kind, "shard_id": ""}, Code.INVALID_ARGUMENT, ("shard_id", "empty")) for kind in (GET, PUT, DELETE)),
    # What the map does not have may have been merged: the hint leads to where the key is.
    *(({"kind": kind, "shard_id": "shard-9"}, Code.SHARD_MOVED, ("Shard has moved to: ",)) for kind in (GET, PUT)),
    ({"kind": GET, "shard_id": "x" * 5000}, Code.SHARD_MOVED, ("Shard has moved to: ",)),
    *(({"kind": kind, "epoch": 2**64 - 1}, Code.SHARD_MOVED, ("Shard has moved to: ",)) for kind in (GET, PUT, DELETE)),
    ({"kind": GET, "consistency": 77}, Code.INVALID_ARGUMENT, ("consistency", "77")),
    ({"kind": GET, "read_mode": -5}, Code.INVALID_ARGUMENT, ("read_mode", "-5")),
    ({"kind": PUT, "value": bytes(VALUE_MAX + 1)}, Code.PAYLOAD_TOO_LARGE, ("value", str(VALUE_MAX))),
    ({"kind": PUT, "ttl_ms": (1 << 42) + 1}, Code.INVALID_ARGUMENT, ("ttl_ms", str(1 << 42))),
    ({"kind": PUT, "ttl_ms": 2**64 - 1}, Code.INVALID_ARGUMENT, ("ttl_ms", str(2**64 - 1))),
    (
        {"kind": PUT, "if_not_exists": True, "if_version_equals": 1},
        *(Code.INVALID_ARGUMENT, ("if_not_exists", "if_version_equals")),
    ),
    ({"kind": PUT, "request_id": "é" * 128 + "x"}, Code.INVALID_ARGUMENT, ("request_id", "257", "256")),
    ({"kind": DELETE, "request_id": "x" * 257}, Code.INVALID_ARGUMENT, ("request_id", "257", "256")),
    ({"kind": DELETE, "ttl_ms": 1}, Code.INVALID_ARGUMENT, ("ttl_ms",)),
    ({"kind": DELETE, "if_not_exists": True}, Code.INVALID_ARGUMENT, ("if_not_exists",)),
    ({"kind": DELETE, "value": b"v"}, Code.INVALID_ARGUMENT, ("value",)),
]


def test_rejected_requests_leave_the_stream_open(endpoints: Endpoints) -> None:
    """All in one frame, between good reads: each has its own answer, and no unknown value counts as a default."""
    other = next(key for key in (b"b", b"c", b"d", b"e") if shard_index(key, 2) == 1)
    cases = [
        *BAD_REQUESTS,
        *(
            ({"kind": kind, "key": other, "epoch": 1}, Code.INVALID_ARGUMENT, ("shard_id", "key"))
            for kind in (GET, PUT, DELETE)
        ),
        *(({"kind": kind, "key": other}, Code.SHARD_MOVED, ("Shard has moved to: ",)) for kind in (GET, PUT, DELETE)),
    ]

    def all_of_them() -> None:
        requests, expected = [], {}
        for call, (fields, code, words) in enumerate(cases, start=1):
            requests.append(storage.Operation(**{"call": call, "key": KEY, "shard_id": "shard-0", **fields}))
            expected[call] = (fields, code, words)
        good = storage.Operation(call=0, kind=GET, key=KEY, shard_id="shard-0")
        replies = execute(leader_of(endpoints, "shard-0"), *requests, good)
        assert replies.pop(0).code in (Code.OK, Code.NOT_FOUND)
        for call, reply in replies.items():
            fields, code, words = expected[call]
            assert reply.code == code, (str(fields)[:200], reply)
            names(reply.message, *words)

    changes_nothing(endpoints, all_of_them)


def test_frames_that_are_too_large_or_odd(endpoints: Endpoints) -> None:
    def all_of_them() -> None:
        endpoint = leader_of(endpoints, "shard-0")
        large = storage.Operation(kind=PUT, key=KEY, shard_id="shard-0", value=bytes(17 * MIB))
        frame = storage.OperationFrame(operations=[large]).SerializeToString()
        refused(endpoint.stream(SHARDS + "Execute", [frame])[0], "RESOURCE_EXHAUSTED", "larger than max")
        answer, frames = endpoint.stream(SHARDS + "Execute", [b"", b""])
        assert (answer.code.name, frames) == ("OK", [])
        twins = [storage.Operation(call=7, kind=GET, key=KEY, shard_id="shard-0") for _ in range(3)]
        frame = storage.OperationFrame(operations=twins).SerializeToString()
        _, frames = endpoint.stream(SHARDS + "Execute", [frame], replies=1_000)
        replies = [reply for frame in frames for reply in storage.ReplyFrame.FromString(frame).replies]
        assert [reply.call for reply in replies] == [7, 7, 7]

    changes_nothing(endpoints, all_of_them)


def test_malformed_frames_close_the_stream(endpoints: Endpoints) -> None:
    """Garbage is the caller's mistake: INVALID_ARGUMENT with the field's name, never an internal error."""
    request = length_delimited(1, length_delimited(3, NOT_UTF8))

    def all_of_them() -> None:
        for endpoint in endpoints.nodes:
            for body, words in (
                (GARBAGE, ("OperationFrame",)),
                (request, ("operations.shard_id", "not UTF-8")),
                (length_delimited(1, length_delimited(23, NOT_UTF8)[:-1]), ("operations",)),
            ):
                answer, _ = endpoint.stream(SHARDS + "Execute", [b"", body])
                refused(answer, "INVALID_ARGUMENT", *words)
            for method in ("MembershipOf", "Digest", "Compact"):
                refused(endpoint.raw(SHARDS + method, GARBAGE), "INVALID_ARGUMENT", "flotta.storage.v1")
            digest = storage.DigestRequest(shard_id="shard-9").SerializeToString()
            refused(endpoint.raw(SHARDS + "Digest", digest), "NOT_FOUND", "shard_id", "shard-9")
            unknown_group = storage.MembershipRequest(group_id=2**64 - 1, replica_id=1)
            assert not endpoint.ask(SHARDS + "MembershipOf", unknown_group, storage.MembershipResponse).known

    changes_nothing(endpoints, all_of_them)


# --- between the nodes -------------------------------------------------------------------------------------------


@pytest.fixture(params=["nodes", "coordinators"])
def peers(request: pytest.FixtureRequest, endpoints: Endpoints) -> tuple[Endpoints, str, str]:
    """The cluster, and two members that have met: one speaks, one listens."""
    if request.param == "coordinators":
        return endpoints, "coordinator-2", "coordinator-1"
    shard = endpoints.state().shards["shard-0"]
    return endpoints, next(node_id for node_id in shard.replicas if node_id != shard.leader), shard.leader


def identity(endpoints: Endpoints, name: str) -> dict[str, Any]:
    return dict(json.loads((endpoints.cluster.folder / "data" / name / "identity.json").read_text()))


def introduced(endpoints: Endpoints, sender: str, receiver: str, **changed: str) -> tuple[tuple[str, str], ...]:
    fields = {name: str(value) for name, value in identity(endpoints, sender).items()} | changed
    return (
        ("x-flotta-cluster-id", fields["cluster_id"]),
        ("x-flotta-node-id", fields["node_id"]),
        ("x-flotta-node-num", fields["node_num"]),
        ("x-flotta-store-id", fields["store_id"]),
        ("x-flotta-to-node-num", fields.get("to", str(identity(endpoints, receiver)["node_num"]))),
        ("x-flotta-release-level", str(LEVEL)),
    )


def endpoint_of(endpoints: Endpoints, name: str) -> Endpoint:
    return endpoints.node_of(name) if name.startswith("node") else endpoints.coordinators[int(name[-1]) - 1]


ACCEPT, REFUSE, RAFT_FRAME = 2, 3, 5


def link(endpoint: Endpoint, metadata: tuple[tuple[str, str], ...], *frames: bytes) -> tuple[int, bytes]:
    """Kind and body of what answers a link for Raft messages. Once it is accepted, `frames` are sent on it, and it is
    read until the other side ends it, or has taken them."""

    def frame(kind: int, body: bytes) -> bytes:
        return struct.pack("<IB", len(body), kind) + body

    host, _, port = endpoint.address.rpartition(":")
    with socket.create_connection((host, int(port)), timeout=20) as peer, peer.makefile("rb") as answers:
        hello = hello_of((*endpoint.metadata(), *metadata))
        peer.sendall(b"FLOTTA/1\n" + frame(1, b"\x04raft" + hello))
        length, kind = struct.unpack("<IB", answers.read(5))
        answer = kind, answers.read(length)
        if kind == ACCEPT:
            with contextlib.suppress(ConnectionError):  # it may end the link before it has read all
                for body in frames:
                    peer.sendall(frame(RAFT_FRAME, struct.pack("<Q", time.time_ns() // 1_000_000) + body))
                with contextlib.suppress(OSError):  # not connected any more
                    peer.shutdown(socket.SHUT_WR)
                answers.read()
        return answer


def test_unknown_peers_cannot_send_raft_messages(peers: tuple[Endpoints, str, str]) -> None:
    """A refused peer leaves nothing on record, where it would stay permanently."""
    endpoints, sender, receiver = peers
    endpoint = endpoint_of(endpoints, receiver)
    record = endpoints.cluster.folder / "data" / receiver / "peers.json"

    def all_of_them() -> None:
        known = record.read_bytes()
        for changed, words in (
            ({"store_id": "another"}, (sender, "another", "replaced")),
            ({"cluster_id": "foreign"}, ("foreign", "cluster")),
            ({"to": "77"}, (receiver, "77")),
            ({"node_num": "x"}, ("'x'", "node number")),
            ({"node_num": "0", "node_id": "new", "store_id": "new"}, ("number 0",)),
            ({"node_num": str(2**32), "node_id": "new", "store_id": "new"}, (str(2**32),)),
            ({"node_num": "77", "node_id": "", "store_id": ""}, ("''",)),
            (None, (receiver,)),
        ):
            metadata = () if changed is None else introduced(endpoints, sender, receiver, **changed)
            answer, _ = endpoint.stream(RAFT + "SendSnapshot", [b""], metadata=metadata)
            refused(answer, "FAILED_PRECONDITION", *words)
            kind, reason = link(endpoint, metadata)
            assert kind == REFUSE
            names(reason.decode(), *words)
        refused(endpoint.raw(RAFT + "Identify", GARBAGE), "INVALID_ARGUMENT", "IdentifyRequest")
        assert record.read_bytes() == known

    changes_nothing(endpoints, all_of_them)


def test_garbage_from_a_peer_does_no_harm(peers: tuple[Endpoints, str, str]) -> None:
    """A known peer sends malformed frames and snapshots. Nothing changes, and the node keeps serving."""
    endpoints, sender, receiver = peers
    endpoint = endpoint_of(endpoints, receiver)
    pid = endpoints.cluster.pid(receiver)

    def all_of_them() -> None:
        metadata = introduced(endpoints, sender, receiver)
        bodies = [b"", b"x", bytes(64), b"\xff" * 64, os.urandom(1_000), struct.pack("<I", 2**31) + b"z" * 10]
        for body in bodies:
            assert link(endpoint, metadata, body, body)[0] == ACCEPT, body[:8]
        header = raft.SnapshotChunk.Header(group_id=99, to_replica=1, from_replica=2, index=5, term=1, total_bytes=9)
        for chunk, words in (
            (raft.SnapshotChunk(data=b"x"), ("header",)),
            (raft.SnapshotChunk(header=header), ("replica 1",)),
        ):
            answer, replies = endpoint.stream(RAFT + "SendSnapshot", [chunk.SerializeToString()], metadata=metadata)
            assert answer.code.name == "OK", answer
            receipt = raft.SnapshotReceipt.FromString(replies[-1])
            assert not receipt.accepted and not receipt.send_data
            names(receipt.reason, *words)
        refused(
            endpoint.stream(RAFT + "SendSnapshot", [GARBAGE], metadata=metadata)[0], "INVALID_ARGUMENT", "SnapshotChunk"
        )

    changes_nothing(endpoints, all_of_them)
    os.kill(pid, 0)
    assert endpoints.cluster.pid(receiver) == pid
