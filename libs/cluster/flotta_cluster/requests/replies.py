"""The responses to gets, puts and deletes that failed, in KvDB's messages. Pure.

As in KvDB, the field `status` of the response has the outcome of the request, also a failure.
"""

from __future__ import annotations

from dataclasses import replace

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


RESPONSE_CLASS: dict[int, type[KeyResponse]] = {
    storage.GET: gateway.GetResponse,
    storage.PUT: gateway.PutResponse,
    storage.DELETE: gateway.DeleteResponse,
}


def failure_response(kind: int, failure: Failure) -> bytes:
    return failure_message(RESPONSE_CLASS[kind], failure).SerializeToString()
