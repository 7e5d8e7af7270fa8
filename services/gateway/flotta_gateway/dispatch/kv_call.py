"""Requests in KvDB's messages, alone or in a batch."""

from __future__ import annotations

from flotta_cluster.requests.node_requests import NODE_REQUEST, KeyRequest
from flotta_cluster.requests.replies import SUCCESS_RESPONSE, as_requested, failure_response
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_cluster.retry import Failure
from flotta_proto.flotta.storage_pb2 import Operation

from flotta_gateway.dispatch.call import Caller, GatewayCall, Respond


class KvCall(GatewayCall):
    """A get, put or delete in KvDB's messages. `done` takes the serialised response."""

    fails_fast = True

    def __init__(self, kind: int, request: KeyRequest, deadline_ms: float, done: Respond) -> None:
        # The same as `GatewayCall.__init__`, without the time that another Python call would take for each request.
        self.kind = kind
        self.key = request.key
        self.deadline_ms = deadline_ms
        self.answer = SUCCESS_RESPONSE[kind]
        self.done = done
        self._request = request

    def to_node_request(self, limits: RequestLimits) -> Operation:
        return NODE_REQUEST[self.kind](self._request, limits)

    def caller(self) -> Caller:
        ctx = self._request.ctx
        return ctx.tenant_id, ctx.principal

    def session_shards(self) -> int:
        return self._request.options.session_shard_count  # type: ignore[union-attr]  # asked of reads alone

    def refusal(self, failure: Failure) -> bytes:
        return failure_response(self.kind, as_requested(self._request, failure))
