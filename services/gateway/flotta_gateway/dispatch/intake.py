"""The checks that a call passes once, before its first attempt: limits, rates, and this gateway's capacity.

The native router makes these checks itself for the simple requests that it sends (`fast_path_requests.py`). Such calls
never come here. So a new check belongs in the router too.

The dispatcher checks the caller's permissions before each attempt, because they may change while a call waits.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import RateLimited, ServiceError, Unavailable
from flotta_cluster.hashing import table_of
from flotta_cluster.permissions import ALL_TABLES
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_cluster.shard_map import Route
from flotta_proto.flotta.storage_pb2 import GET
from flotta_runtime.rpc.turn_service import PARK
from flotta_runtime.security.credentials import PRESENTED

from flotta_gateway.core import routing
from flotta_gateway.dispatch.attempt_failures import NO_SHARDS, OVERLOAD_RETRY_AFTER_MS
from flotta_gateway.dispatch.call import FROM_CONTEXT, GatewayCall
from flotta_gateway.dispatch.fast_path_requests import FastPathRequests
from flotta_gateway.dispatch.open_calls import OpenCalls
from flotta_gateway.dispatch.permissions import Permissions
from flotta_gateway.dispatch.tenant_rates import TenantRates
from flotta_gateway.dispatch.tracing import CallTracer

TOO_MANY: Final = "too many requests are open on this gateway"


@dataclass(slots=True)
class Intake:
    """Admits a call before its first attempt: checks its limits, its rates and this gateway's capacity."""

    open_calls: OpenCalls
    limits: RequestLimits
    calls_max: int
    bytes_max: int
    admission: TenantRates | None
    traces: CallTracer | None
    permissions: Permissions
    fast_path: FastPathRequests | None
    _routed: tuple[int, int] = (0, 0)  # calls and bytes that the native router has open, as of this turn

    def begin_turn(self) -> None:
        if self.fast_path is not None:
            self._routed = (self.fast_path.router.calls_open(), self.fast_path.router.bytes_open())

    def has_room(self, calls: int) -> bool:
        """Whether this gateway may have so many open calls more."""
        return len(self.open_calls.deadlines) + self._routed[0] + calls <= self.calls_max

    def admit(self, call: GatewayCall, route: Route | None, no_shards: bool, now_ms: float) -> None:
        """Make the request for a storage node, and count the call as open. Raises a ServiceError for a refused call."""
        if call.presented is FROM_CONTEXT:
            call.presented = PRESENTED.get()
        if call.park is None:
            call.park = PARK.get()
        node_request = call.to_node_request(self.limits)
        if self.traces is not None and node_request.traceparent:
            self.traces.follow(call, node_request)
        size = len(call.key) + len(node_request.value)
        open_bytes = self.open_calls.bytes + self._routed[1]
        if not self.has_room(1) or (open_bytes and open_bytes + size > self.bytes_max):
            raise RateLimited(TOO_MANY, retry_after_ms=OVERLOAD_RETRY_AFTER_MS)
        if no_shards:
            raise Unavailable(NO_SHARDS, ErrorInfo(ErrorReason.NO_SHARDS))
        # Limits come last: they count only what is sent on.
        if self.admission is not None:
            for _ in range(call.weight):
                self.admission.admit(call.caller())
        if self.permissions.are_enforced:
            self.permissions.spend(call, node_request, _table_of(route), now_ms)
        if call.kind == GET:
            call.any_replica = routing.any_replica_may_serve(node_request)
        call.node_request = node_request
        call.size = size
        self.open_calls.bytes += size

    def admit_to_shard(
        self, call: GatewayCall, route: Route | None, now_ms: float, spent: dict[str, ServiceError | None]
    ) -> None:
        """Check a call for one shard, which has its node request already. The caller has made sure that there is room.
        The limits of a credential count one request for all shards of a table: `spent` remembers the outcome. Raises a
        ServiceError for a refused call."""
        call.began_ms = now_ms
        if call.presented is FROM_CONTEXT:
            call.presented = PRESENTED.get()
        call.park = PARK.get()
        if call.node_request is None:
            return
        call.any_replica = routing.any_replica_may_serve(call.node_request)
        table_id = _table_of(route)
        if self.permissions.are_enforced and table_id not in spent:
            spent[table_id] = None
            try:
                self.permissions.spend(call, call.node_request, table_id, now_ms)
            except ServiceError as error:
                spent[table_id] = error
        if (refusal := spent.get(table_id)) is not None:
            raise refusal


def _table_of(route: Route | None) -> str:
    """The id of the table whose limits count; for a table that is not known yet, those for all tables."""
    return table_of(route.shard_id) if route is not None else ALL_TABLES
