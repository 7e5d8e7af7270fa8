"""Requests in KvDB's messages, alone or in a batch."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from flotta_cluster.errors import KvCode
from flotta_cluster.requests.node_requests import KeyRequest
from flotta_cluster.requests.replies import as_requested, failure_response
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_cluster.retry import Failure
from flotta_native import RequestRules
from flotta_proto.flotta.storage_pb2 import DELETE, GET, PUT, TXN, Operation, Reply
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.checks.requests import known_bytes, node_request_of

from flotta_gateway.dispatch.call import Caller, GatewayCall, Respond


def _response(kind: int, key: bytes, reply: Reply, shard_count: int) -> bytes:
    return RequestRules.response(kind, key, known_bytes(reply), shard_count)


RESPONSES: Final[dict[int, Callable[[bytes, Reply, int], bytes]]] = {
    kind: partial(_response, kind) for kind in (GET, PUT, DELETE, TXN)
}
"""By kind: makes the serialised response to a request that was done, or found no such key."""


class KvCall(GatewayCall):
    """A get, put or delete in KvDB's messages. `done` takes the serialised response."""

    fails_fast = True

    def __init__(self, kind: int, request: KeyRequest, deadline_ms: float, done: Respond) -> None:
        # The same as `GatewayCall.__init__`, without the time that another Python call would take for each request.
        self.kind = kind
        self.key = request.key
        self.deadline_ms = deadline_ms
        self.answer = RESPONSES[kind]
        self.done = done
        self._request = request

    def to_node_request(self, limits: RequestLimits) -> Operation:
        return node_request_of(self.kind, self._request, limits)

    def caller(self) -> Caller:
        ctx = self._request.ctx
        return ctx.tenant_id, ctx.principal

    def session_shards(self) -> int:
        return self._request.options.session_shard_count  # type: ignore[union-attr]  # asked of reads alone

    def refusal(self, failure: Failure) -> bytes:
        if failure.code == KvCode.NOT_FOUND:
            reply = Reply(
                code=Status.NOT_FOUND, message=failure.message, shard_id=failure.shard_id, revision=failure.revision
            )
            return _response(self.kind, self.key, reply, failure.shard_count)
        return failure_response(self.kind, as_requested(self._request, failure))
