"""Black-box tests that a real cluster honours every field of the gateway API."""

from __future__ import annotations

import itertools
import time
from typing import Any

import pytest
from flotta_proto.kvdb import gateway_pb2 as pb

from tests.harness.clock_steps import ClockSteps
from tests.harness.cluster.conformance_support import GATEWAY, Endpoints, Http, names
from tests.harness.waiting import wait_until

Status = pb.Status
REPLIES: dict[str, Any] = {"Get": pb.GetResponse, "Put": pb.PutResponse, "Delete": pb.DeleteResponse}
REQUESTS: dict[str, Any] = {"Get": pb.GetRequest, "Put": pb.PutRequest, "Delete": pb.DeleteRequest}
STRONG, EVENTUAL = pb.STRONG, pb.EVENTUAL
SESSION = pb.READ_YOUR_WRITES
_FRESH = itertools.count()


def call(endpoints: Endpoints, method: str, key: bytes, **fields: Any) -> Any:
    request = REQUESTS[method](key=key, **fields)
    return endpoints.gateway.ask(GATEWAY + method, request, REPLIES[method])


def done(endpoints: Endpoints, method: str, key: bytes, **fields: Any) -> Any:
    reply = call(endpoints, method, key, **fields)
    assert reply.status.code == Status.OK, reply
    return reply


def fresh(name: str) -> bytes:
    return f"{name} {next(_FRESH)} {time.time_ns()}".encode()


def once(request_id: str) -> dict[str, Any]:
    return {"ctx": pb.RequestContext(request_id=request_id)}


def test_row_reports_its_version_and_times(endpoints: Endpoints, clock_steps: ClockSteps) -> None:
    key = fresh("times")
    first = done(endpoints, "Put", key, value=b"1")
    created = done(endpoints, "Get", key).kv
    assert (created.key, created.value, created.version) == (key, b"1", first.version)
    assert created.create_time_ms == created.update_time_ms and created.expire_time_ms == 0
    assert abs(created.create_time_ms - time.time() * 1000) < 60_000 + abs(clock_steps.total_ms())
    second = done(endpoints, "Put", key, value=b"2", options=pb.WriteOptions(ttl_ms=3_600_000))
    changed = done(endpoints, "Get", key).kv
    assert first.version < second.version == changed.version
    assert changed.create_time_ms == created.create_time_ms <= changed.update_time_ms
    assert changed.expire_time_ms == changed.update_time_ms + 3_600_000
    gone = done(endpoints, "Delete", key)
    assert gone.version > second.version, "a delete has a version too"
    assert done(endpoints, "Put", key, value=b"3").version > gone.version
    assert done(endpoints, "Get", key).kv.expire_time_ms == 0, "no expiry is left over from the row before"


def test_head_only_omits_only_the_value(endpoints: Endpoints) -> None:
    key = fresh("head")
    done(endpoints, "Put", key, value=b"v" * 1000)
    whole, head = done(endpoints, "Get", key).kv, done(endpoints, "Get", key, head_only=True).kv
    assert (head.value, len(whole.value)) == (b"", 1000)
    whole.value = b""
    assert head == whole
    assert call(endpoints, "Get", fresh("head"), head_only=True).status.code == Status.NOT_FOUND


def test_expired_row_is_hidden_from_every_kind_of_read(endpoints: Endpoints) -> None:
    key = fresh("ttl")
    done(endpoints, "Put", key, value=b"v", options=pb.WriteOptions(ttl_ms=300))
    wait_until(lambda: call(endpoints, "Get", key).status.code == Status.NOT_FOUND, "the row expires")
    created = done(endpoints, "Put", key, value=b"w", options=pb.WriteOptions(if_not_exists=True))
    assert done(endpoints, "Get", key).kv.version == created.version, "what has expired does not stand in the way"


def test_conditions_decide_by_version(endpoints: Endpoints) -> None:
    key = fresh("conditions")
    options = pb.WriteOptions(if_version_equals=1)
    missing = call(endpoints, "Put", key, value=b"v", options=options).status
    assert missing.code == Status.VERSION_MISMATCH
    first = done(endpoints, "Put", key, value=b"1", options=pb.WriteOptions(if_not_exists=True, if_version_equals=0))
    again = call(endpoints, "Put", key, value=b"2", options=pb.WriteOptions(if_not_exists=True))
    assert again.status.code == Status.ALREADY_EXISTS
    names(again.status.message, "if_not_exists")
    second = done(endpoints, "Put", key, value=b"2", options=pb.WriteOptions(if_version_equals=first.version))
    for method, more in (("Put", {"value": b"3"}), ("Delete", {})):
        stale = call(endpoints, method, key, options=pb.WriteOptions(if_version_equals=first.version), **more)
        assert stale.status.code == Status.VERSION_MISMATCH
        names(stale.status.message, "if_version_equals")
        assert stale.status.shard_id.startswith("shard-")
    assert done(endpoints, "Get", key).kv.value == b"2"
    done(endpoints, "Delete", key, options=pb.WriteOptions(if_version_equals=second.version))
    assert call(endpoints, "Delete", key).status.code == Status.NOT_FOUND


def test_version_zero_is_that_of_an_absent_key(endpoints: Endpoints) -> None:
    key = fresh("zero")
    absent = pb.WriteOptions(if_version_equals=0)
    assert call(endpoints, "Delete", key, options=absent).status.code == Status.NOT_FOUND
    first = done(endpoints, "Put", key, value=b"1", options=absent)
    for method, more in (("Put", {"value": b"2"}), ("Delete", {})):
        status = call(endpoints, method, key, options=absent, **more).status
        assert status.code == Status.VERSION_MISMATCH
        names(status.message, "if_version_equals")
    both = pb.WriteOptions(if_version_equals=0, if_not_exists=True)
    assert call(endpoints, "Put", key, value=b"2", options=both).status.code == Status.ALREADY_EXISTS
    row = done(endpoints, "Get", key).kv
    assert (row.value, row.version) == (b"1", first.version)


@pytest.mark.parametrize("durability", [0, pb.WAL_SYNC, pb.QUORUM_SYNC, pb.WAL_ASYNC])
def test_each_durability_is_acknowledged_and_read_back(endpoints: Endpoints, durability: Any) -> None:
    key = fresh("durability")
    put = done(endpoints, "Put", key, value=b"v", options=pb.WriteOptions(durability=durability))
    assert done(endpoints, "Get", key, options=pb.ReadOptions(consistency=STRONG)).kv.version == put.version
    done(endpoints, "Delete", key, options=pb.WriteOptions(durability=durability))


def test_retried_write_is_deduplicated(endpoints: Endpoints) -> None:
    key = fresh("once")
    first = done(endpoints, "Put", key, value=b"1", **once("a"))
    done(endpoints, "Put", key, value=b"someone else's")
    assert done(endpoints, "Put", key, value=b"1", **once("a")).version == first.version
    assert done(endpoints, "Get", key).kv.value == b"someone else's"
    other = call(endpoints, "Put", key, value=b"2", **once("a")).status
    assert other.code == Status.INVALID_ARGUMENT
    names(other.message, "request_id")
    gone = done(endpoints, "Delete", key, **once("b"))
    assert done(endpoints, "Delete", key, **once("b")).version == gone.version, "not NOT_FOUND"
    required = pb.WriteOptions(require_idempotency=True)
    assert done(endpoints, "Put", key, value=b"1", options=required, **once("a")).version == first.version
    for method, fields in (("Delete", {}), ("Put", {"value": b"1", "options": pb.WriteOptions(if_version_equals=0)})):
        assert call(endpoints, method, key, **fields, **once("a")).status.code == Status.INVALID_ARGUMENT
    assert call(endpoints, "Get", key).status.code == Status.NOT_FOUND


READS = [
    pb.ReadOptions(),
    pb.ReadOptions(consistency=STRONG),
    pb.ReadOptions(read_mode=SESSION),
    pb.ReadOptions(read_mode=pb.LOW_LATENCY),
    pb.ReadOptions(consistency=STRONG, read_mode=SESSION),
    pb.ReadOptions(consistency=STRONG, read_mode=pb.LOW_LATENCY),
    pb.ReadOptions(consistency=STRONG, max_staleness_ms=1),
    pb.ReadOptions(consistency=EVENTUAL, read_mode=SESSION),
]


def test_consistent_reads_see_the_last_write(endpoints: Endpoints) -> None:
    key = fresh("reads")
    for turn in range(10):
        value = b"%d" % turn
        put = done(endpoints, "Put", key, value=value)
        assert put.revision >= put.version > 0
        session = pb.ReadOptions(consistency=EVENTUAL, read_mode=SESSION, session_revision=put.revision)
        for options in [*READS, session]:
            got = done(endpoints, "Get", key, options=options)
            assert got.kv.value == value, (turn, options)
            assert got.revision >= put.revision, options


def test_stale_reads_return_past_values_and_catch_up(endpoints: Endpoints) -> None:
    key = fresh("lag")
    done(endpoints, "Put", key, value=b"0")
    versions = [done(endpoints, "Put", key, value=b"%d" % turn).version for turn in range(1, 6)]
    for options in (
        pb.ReadOptions(consistency=EVENTUAL),
        pb.ReadOptions(consistency=EVENTUAL, read_mode=pb.LOW_LATENCY),
        pb.ReadOptions(consistency=EVENTUAL, max_staleness_ms=50),
    ):
        deadline = time.monotonic() + 30
        while (response := call(endpoints, "Get", key, options=options)).kv.version != versions[-1]:
            # Of the first moment too: a follower may not know yet that the key has been made.
            assert response.status.code in (Status.OK, Status.NOT_FOUND), response
            assert time.monotonic() < deadline, f"never caught up: {options}"


def test_session_revision_ahead_of_the_shard_is_rejected(endpoints: Endpoints) -> None:
    key = fresh("session")
    put = done(endpoints, "Put", key, value=b"v")
    far = pb.ReadOptions(consistency=EVENTUAL, read_mode=SESSION, session_revision=put.revision + 1_000_000)
    status = call(endpoints, "Get", key, options=far).status
    assert status.code == Status.PRECONDITION_FAILED
    names(status.message, "session_revision", str(put.revision + 1_000_000))
    assert status.shard_id == put.status.shard_id


def test_metrics_name_the_caller_and_trace_context_is_accepted(endpoints: Endpoints) -> None:
    key = fresh("who")
    trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
    for traceparent in (trace, "nonsense", ""):
        ctx = pb.RequestContext(tenant_id="conformance", principal="tester", traceparent=traceparent)
        done(endpoints, "Put", key, value=b"v", ctx=ctx)
        done(endpoints, "Get", key, ctx=ctx)
    metrics = Http(int(endpoints.gateway.address.rpartition(":")[2]) + 10_000)
    _, text, _ = metrics.call("GET", "/metrics")
    counted = 'flotta_gateway_caller_requests_total{principal="tester",tenant="conformance"}'
    assert f"{counted} 6.0" in text


def test_every_answer_names_the_shard(endpoints: Endpoints) -> None:
    for number in range(8):
        key = b"shard of %d" % number
        shard_ids = {
            call(endpoints, method, key).status.shard_id for method in ("Get", "Put", "Get", "Delete", "Delete")
        }
        assert len(shard_ids) == 1 and shard_ids < set(endpoints.state().shards), shard_ids
