"""Failures as clients see them: each keeps its status code and its retry hints."""

from __future__ import annotations

import pytest
from flotta_cluster.requests.replies import RESPONSE_CLASS, failure_response
from flotta_cluster.retry import failure_of_reply
from flotta_proto.flotta.storage_pb2 import DELETE, GET, PUT, Reply
from flotta_proto.kvdb.gateway_pb2 import Status

NEVER_FROM_NODES = ("CODE_UNSPECIFIED", "WRITE_OUTCOME_UNKNOWN", "CANCELLED")
CODES = [code for name, code in Status.Code.items() if name not in ("OK", *NEVER_FROM_NODES)]
PASSING = (Status.UNAVAILABLE, Status.NOT_LEADER, Status.SHARD_MOVED)


def client_status(kind: int, reply: Reply) -> Status:
    return RESPONSE_CLASS[kind].FromString(failure_response(kind, failure_of_reply(reply, "h:1", 4))).status


@pytest.mark.parametrize("kind", [GET, PUT, DELETE])
@pytest.mark.parametrize("code", CODES)
def test_node_error_reaches_client(kind: int, code: Status.Code.ValueType) -> None:
    status = client_status(kind, Reply(code=code, message="why", shard_id="shard-2", leader_hint="h:2"))
    assert (status.code, status.message, status.shard_id, status.leader_hint) == (code, "why", "shard-2", "h:2")
    assert (status.retry_after_ms > 0) == (code in PASSING), "as long as it takes what is under way"


def test_moved_shard_reply_includes_a_hint() -> None:
    status = client_status(PUT, Reply(code=Status.SHARD_MOVED, shard_id="shard-2", new_node_hint="h:3"))
    assert status.leader_hint == "h:3"


def test_retry_delay_from_the_node_is_passed_on_unchanged() -> None:
    assert client_status(GET, Reply(code=Status.RATE_LIMITED, retry_after_ms=7)).retry_after_ms == 7
    assert client_status(GET, Reply(code=Status.UNAVAILABLE, retry_after_ms=7)).retry_after_ms == 7


def test_unknown_code_becomes_internal() -> None:
    assert client_status(GET, Reply(code=0)).code == Status.INTERNAL
    assert client_status(GET, Reply(code=77)).code == Status.INTERNAL  # type: ignore[arg-type]
