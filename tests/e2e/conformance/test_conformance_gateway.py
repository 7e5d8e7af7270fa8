"""A gateway rejects bad input with a `Status` that names the field, before it reaches a shard."""

from __future__ import annotations

import os
from typing import Any

import pytest
from flotta_proto.kvdb import gateway_pb2 as pb

from tests.harness.cluster.conformance_support import (
    GARBAGE,
    GATEWAY,
    MIB,
    NOT_UTF8,
    Answer,
    Endpoints,
    changes_nothing,
    length_delimited,
    names,
    refused,
)

VALUE_MAX = 16 * MIB
KEY_MAX = 1024
REPLIES: dict[str, Any] = {"Get": pb.GetResponse, "Put": pb.PutResponse, "Delete": pb.DeleteResponse}
REQUESTS: dict[str, Any] = {"Get": pb.GetRequest, "Put": pb.PutRequest, "Delete": pb.DeleteRequest}
INVALID = pb.Status.INVALID_ARGUMENT
CONTEXT_257 = pb.RequestContext(request_id="é" * 128 + "x")  # 129 characters, 257 bytes


def call(endpoints: Endpoints, method: str, **fields: Any) -> Any:
    answer = endpoints.gateway.raw(GATEWAY + method, REQUESTS[method](**fields).SerializeToString())
    assert answer.code.name == "OK", answer
    return REPLIES[method].FromString(answer.body)


# (method, fields of the request, words that the message must have)
BAD: list[tuple[str, dict[str, Any], tuple[str, ...]]] = [
    *((method, {"key": b""}, ("Key cannot be empty",)) for method in REPLIES),
    *((method, {}, ("Key cannot be empty",)) for method in REPLIES),
    *((method, {"key": b"k" * (KEY_MAX + 1)}, ("key", "1025", "1024")) for method in REPLIES),
    *((method, {"key": b"k", "ctx": CONTEXT_257}, ("ctx.request_id", "257", "256")) for method in REPLIES),
    *(
        (method, {"key": b"k", "ctx": pb.RequestContext(**{name: "x" * 257})}, (f"ctx.{name}", "257", "256"))
        for method in REPLIES
        for name in ("tenant_id", "principal")
    ),
    ("Get", {"key": b"k", "options": pb.ReadOptions(consistency=77)}, ("options.consistency", "77")),  # type: ignore[arg-type]
    ("Get", {"key": b"k", "options": pb.ReadOptions(read_mode=-1)}, ("options.read_mode", "-1")),  # type: ignore[arg-type]
    *(
        ("Get", {"key": b"k", "options": pb.ReadOptions(session_revision=5, read_mode=mode)}, ("session_revision",))
        for mode in (pb.READ_MODE_UNSPECIFIED, pb.LOW_LATENCY)
    ),
    *(
        (method, {"key": b"k", "options": pb.WriteOptions(durability=9)}, ("options.durability", "9"))  # type: ignore[arg-type]
        for method in ("Put", "Delete")
    ),
    *(
        (method, {"key": b"k", "options": pb.WriteOptions(require_idempotency=True)}, ("ctx.request_id",))
        for method in ("Put", "Delete")
    ),
    *(
        ("Put", {"key": b"k", "options": pb.WriteOptions(ttl_ms=ttl_ms)}, ("options.ttl_ms", str(ttl_ms), str(1 << 42)))
        for ttl_ms in ((1 << 42) + 1, 1 << 63, (1 << 64) - 1)
    ),
    (
        "Put",
        {"key": b"k", "options": pb.WriteOptions(if_not_exists=True, if_version_equals=3)},
        ("options.if_not_exists", "options.if_version_equals"),
    ),
    ("Delete", {"key": b"k", "options": pb.WriteOptions(if_not_exists=True)}, ("options.if_not_exists",)),
    ("Delete", {"key": b"k", "options": pb.WriteOptions(ttl_ms=1)}, ("options.ttl_ms",)),
]


def test_invalid_request_names_its_field_and_changes_nothing(endpoints: Endpoints) -> None:
    def all_of_them() -> None:
        for method, fields, words in BAD:
            status = call(endpoints, method, **fields).status
            assert status.code == INVALID, (method, fields, status)
            names(status.message, *words)

    changes_nothing(endpoints, all_of_them)


def test_a_value_over_the_limit_is_refused_and_changes_nothing(endpoints: Endpoints) -> None:
    def too_large() -> None:
        status = call(endpoints, "Put", key=b"large", value=bytes(VALUE_MAX + 1)).status
        assert status.code == pb.Status.PAYLOAD_TOO_LARGE, status
        names(status.message, "value", str(VALUE_MAX + 1), str(VALUE_MAX))
        whole_message = endpoints.gateway.raw(
            GATEWAY + "Put", pb.PutRequest(key=b"large", value=bytes(17 * MIB)).SerializeToString()
        )
        refused(whole_message, "RESOURCE_EXHAUSTED", "larger than max", str(17 * MIB))
        names(whole_message.details, f"value {VALUE_MAX}")

    changes_nothing(endpoints, too_large)


def test_requests_at_the_limits_are_served(endpoints: Endpoints) -> None:
    """What the gateway accepts, the storage nodes accept too: both have the same limits."""
    value = b"v" * VALUE_MAX
    longest_id = pb.RequestContext(request_id=os.urandom(128).hex())
    once = pb.WriteOptions(require_idempotency=True)
    for key, fields in (
        (b"k" * KEY_MAX, {"value": b"long key"}),
        (b"largest value", {"value": value}),
        (b"longest request id", {"value": b"x", "ctx": longest_id, "options": once}),
        (b"longest ttl", {"value": b"x", "options": pb.WriteOptions(ttl_ms=1 << 42)}),
        (b"\x00", {"value": b""}),
    ):
        put = call(endpoints, "Put", key=key, **fields)
        assert put.status.code == pb.Status.OK, (key, put)
        got = call(endpoints, "Get", key=key)
        assert (got.status.code, got.kv.value) == (pb.Status.OK, fields["value"]), key
        assert call(endpoints, "Delete", key=key).status.code == pb.Status.OK, key


def test_reads_with_extreme_numbers_are_answered(endpoints: Endpoints) -> None:
    def all_of_them() -> None:
        far = pb.ReadOptions(read_mode=pb.READ_YOUR_WRITES, consistency=pb.EVENTUAL, session_revision=2**64 - 1)
        status = call(endpoints, "Get", key=b"absent", options=far).status
        assert status.code == pb.Status.PRECONDITION_FAILED, "the shard never reached that revision"
        names(status.message, "session_revision", str(2**64 - 1))
        stale = pb.ReadOptions(consistency=pb.EVENTUAL, max_staleness_ms=2**32 - 1)
        fresh = pb.ReadOptions(consistency=pb.EVENTUAL, max_staleness_ms=1)
        for options in (stale, fresh):
            assert call(endpoints, "Get", key=b"absent", options=options).status.code == pb.Status.NOT_FOUND, options

    changes_nothing(endpoints, all_of_them)


def garbage(message: str) -> list[tuple[bytes, tuple[str, ...]]]:
    """Bytes that are no request, and what must be said of them."""
    return [
        (GARBAGE, ("more than 10 bytes", message)),
        (b"\x12", ("key", "cut short", message)),
        (length_delimited(2, b"k" * 5)[:-2], ("key", "cut short", message)),
        (b"\x0b", ("ctx", "wire type 3", message)),
        (b"\x00\x01", ("field number 0", message)),
        (length_delimited(1, length_delimited(1, NOT_UTF8)), ("ctx.request_id", "not UTF-8", message)),
        (length_delimited(1, b"\x0a\x05ab"), ("ctx.request_id", "cut short", message)),
    ]


@pytest.mark.parametrize("method", sorted(REPLIES))
def test_malformed_messages_are_rejected(endpoints: Endpoints, method: str) -> None:
    """Garbage is the caller's mistake: INVALID_ARGUMENT with the field's name, never an internal error."""

    def all_of_them() -> None:
        for body, words in garbage(f"kvdb.gateway.{method}Request"):
            refused(endpoints.gateway.raw(GATEWAY + method, body), "INVALID_ARGUMENT", *words)

    changes_nothing(endpoints, all_of_them)


def test_unknown_method_is_unimplemented(endpoints: Endpoints) -> None:
    ports = [endpoints.gateway, endpoints.nodes[0], endpoints.leader(), endpoints.follower()]

    def all_of_them() -> None:
        for endpoint in ports:
            for method in (GATEWAY + "Scan", "/kvdb.nothing.Service/Method", "/x"):
                answer: Answer = endpoint.raw(method, b"")
                assert answer.code.name == "UNIMPLEMENTED", (endpoint.address, method, answer)
                names(answer.details)

    changes_nothing(endpoints, all_of_them)
