"""The range and rows of an index query, for its transaction's commit. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from flotta_cluster.indexes.queries import range_of
from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.flotta.txn_pb2 import IndexRead
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition


def index_read(
    definition: IndexDefinition, query: QueryRequest, rows: Sequence[tuple[bytes, int]], last_position: bytes = b""
) -> IndexRead:
    """`rows`: the keys and versions that the query has returned. `last_position`: of the last of them, if the query has
    stopped there at its limit. Rows beyond it cannot change the result, so the range ends with it."""
    start, end, tag = range_of(definition, query)
    if last_position and query.scan.reverse:
        start = last_position
    elif last_position:
        end = last_position + b"\x00"
    keys = [key for key, _ in rows]
    versions = [version for _, version in rows]
    return IndexRead(
        index_id=definition.id, index=definition.name, start=start, end=end, tag=tag, keys=keys, versions=versions
    )
