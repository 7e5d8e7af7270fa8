"""Turns replies of storage nodes to gets, puts and deletes into KvDB's responses. Gateways use it
for the requests that their native router leaves to Python. Pure.

As in KvDB, the field `status` of the response has the outcome of the request, also a failure.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache

from flotta_proto.flotta import storage_pb2 as storage
from flotta_proto.kvdb import gateway_pb2 as gateway

from flotta_cluster.errors import KvCode
from flotta_cluster.requests.node_requests import KeyRequest
from flotta_cluster.retry import Failure, status_of

KeyResponse = gateway.GetResponse | gateway.PutResponse | gateway.DeleteResponse

NOT_VERSION_ZERO = "key exists, and if_version_equals is 0"


def as_requested(request: KeyRequest, failure: Failure) -> Failure:
    """The failure in terms of the client's own condition. A put that expects version 0 has reached its shard with
    `if_not_exists`."""
    if failure.code != KvCode.ALREADY_EXISTS:
        return failure
    if isinstance(request, gateway.PutRequest) and not request.options.if_not_exists:
        return replace(failure, code=KvCode.VERSION_MISMATCH, message=NOT_VERSION_ZERO)
    return failure


def failure_message(response: type[KeyResponse], failure: Failure) -> KeyResponse:
    """The response to a request that failed, or whose outcome is unknown. It has the shard's revision if the shard
    returned it, because sessions follow revisions of refused requests, too."""
    said = response(status=status_of(failure), revision=failure.revision, shard_count=failure.shard_count)
    if failure.untimely and not isinstance(said, gateway.GetResponse):
        said.untimely = True
        said.time_ms = failure.time_ms
    return said


def _get_response(key: bytes, reply: storage.Reply, shard_count: int) -> bytes:
    kv = gateway.KeyValue(
        key=key,
        value=reply.value,
        version=reply.version,
        create_time_ms=reply.create_time_ms,
        update_time_ms=reply.update_time_ms,
        expire_time_ms=reply.expire_time_ms,
    )
    response = gateway.GetResponse(
        kv=kv,
        revision=reply.revision,
        guarantee=reply.guarantee,  # type: ignore[arg-type]  # numbers of one enumeration
    )
    return _done(reply.shard_id, shard_count) + response.SerializeToString()


def _write_response(_key: bytes, reply: storage.Reply, shard_count: int) -> bytes:
    """The response to a put or a delete. Both have the same fields."""
    response = gateway.PutResponse(version=reply.version, revision=reply.revision, time_ms=reply.time_ms)
    return _done(reply.shard_id, shard_count) + response.SerializeToString()


@lru_cache(maxsize=4096)
def _done(shard_id: str, shard_count: int) -> bytes:
    """The serialised fields `status` and `shard_count`. They have the same numbers in all three responses, and the
    parts of a protobuf message can be serialised one by one and then joined."""
    status = gateway.Status(code=gateway.Status.OK, shard_id=shard_id)
    return gateway.PutResponse(status=status, shard_count=shard_count).SerializeToString()


SUCCESS_RESPONSE: dict[int, Callable[[bytes, storage.Reply, int], bytes]] = {
    storage.GET: _get_response,
    storage.PUT: _write_response,
    storage.DELETE: _write_response,
}
"""By kind: the serialised response to a request that succeeded."""
RESPONSE_CLASS: dict[int, type[KeyResponse]] = {
    storage.GET: gateway.GetResponse,
    storage.PUT: gateway.PutResponse,
    storage.DELETE: gateway.DeleteResponse,
}


def failure_response(kind: int, failure: Failure) -> bytes:
    return failure_message(RESPONSE_CLASS[kind], failure).SerializeToString()
