"""A quick test of whether a commit with queries will conflict anyway, so that it need not queue in every shard.

It serves progress only: a wrong answer costs a reservation or a run of the function, and the shards check every commit.
"""

from __future__ import annotations

from typing import Final

from flotta_cluster.errors import ServiceError
from flotta_proto.flotta.indexes_pb2 import QueryRange
from flotta_proto.flotta.kv_pb2 import ScanRequest
from flotta_proto.flotta.storage_pb2 import Operation
from flotta_proto.flotta.txn_pb2 import CrossShardRequest

from flotta_gateway.core.scans import PagePlan
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.scans.scanner import Scanner

RECOUNTED_MAX: Final = 3  # queries of one request


async def has_outdated_query(scanner: Scanner, request: CrossShardRequest, deadline_ms: float) -> bool:
    """Whether one of the first queries matches another number of rows now. False if that cannot be counted in time."""
    caller = (request.ctx.tenant_id, request.ctx.principal)
    queries = [(table.name, query) for table in request.tables for query in table.queries]
    for table, query in queries[:RECOUNTED_MAX]:
        bounds = QueryRange(start=query.start, end=query.end, tags=[query.tag] if query.tag else [])
        try:
            plan = PagePlan(ScanRequest(count_only=True), 1, 1, bounds, query.index_id)
            async with scanner.page(plan, Operation(), caller, deadline_ms, table, counts_keys=False) as page:
                if not page.rest and page.count != len(query.keys):
                    return True
        except (ServiceError, RequestFailed):
            return False  # the attempt reports any lasting problem
    return False
