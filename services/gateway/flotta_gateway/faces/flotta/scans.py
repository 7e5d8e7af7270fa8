"""`Kv/Scan`: pages of rows in key order. The token of a page says where the next one begins.

Invariant: a page that failed returns no rows.
"""

from __future__ import annotations

from typing import Any

from flotta_cluster.errors import ServiceError
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.requests.node_requests import add_trace
from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.flotta.kv_pb2 import ScanRequest, ScanResponse
from flotta_proto.flotta.storage_pb2 import Operation
from flotta_proto.kvdb.gateway_pb2 import READ_YOUR_WRITES
from flotta_runtime.checks.requests import check_scan_options
from flotta_runtime.rpc.turn_service import was_routed

from flotta_gateway.core.routing import make_strong
from flotta_gateway.core.scans import PagePlan
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.face_context import FaceContext
from flotta_gateway.scans.scanner import ScanSource


async def page(
    gateway: FaceContext,
    request: ScanRequest,
    context: Any,
    table: str = DEFAULT_TABLE,
    source: ScanSource | None = None,
    *,
    query: QueryRequest | None = None,
    index_id: int = 0,
) -> ScanResponse:
    """One page. Errors are in the status of the response. With `query`, its range in that index is read."""
    deadline_ms = gateway.deadline_ms(context)
    settings = gateway.settings
    try:
        check_scan_options(request)
        bounds = None if query is None else query.range
        plan = PagePlan(request, settings.scan_rows_max, settings.scan_page_bytes_max, bounds, index_id)
        async with gateway.scanner.page(
            plan,
            node_request_of(request),
            (request.ctx.tenant_id, request.ctx.principal),
            deadline_ms,
            table,
            source,
            client=context.peer(),
            continues=bool(request.page_token),
            is_counted=was_routed(context),
        ) as scan_page:
            response = plan.response(scan_page)
            if query is not None and query.wants_position and scan_page.rows:
                response.last_position, _ = scan_page.rows[-1]
            if query is not None and query.wants_positions:
                response.positions.extend(position for position, _ in scan_page.rows)
            if scan_page.has_waited:  # all pages that waited for the shard are ready together
                gateway.watches.memory.admit_answer(response.ByteSize())
            return response
    except (ServiceError, RequestFailed) as error:
        return ScanResponse(status=gateway.refusal(error, context, "" if source else table))


def node_request_of(request: ScanRequest) -> Operation:
    """The request to each shard, without its kind and range."""
    options = request.options
    node_request = Operation(
        consistency=options.consistency,
        read_mode=options.read_mode,
        max_staleness_ms=options.max_staleness_ms,
    )
    add_trace(node_request, request.ctx)
    if options.read_mode == READ_YOUR_WRITES:
        make_strong(node_request)
    return node_request
