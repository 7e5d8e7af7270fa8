"""A model of how the gateways of 0.10.0 fingerprint and divide a transaction across shards that has no scans.

Either release may get the retry of a request, so the home, its key and the fingerprint must stay the same.
"""

from collections.abc import Iterable, Iterator
from hashlib import blake2b

from flotta_cluster.hashing import hashed_parts, key_with_tag
from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_cluster.requests.txn_checks import step_key
from flotta_cluster.shard_map import Route, ShardMap, TableRoutes
from flotta_gateway.cross_shard.parts import ShardPart
from flotta_native import key_hashes
from flotta_proto.flotta.cross_shard_pb2 import IndexCompare
from flotta_proto.flotta.txn_pb2 import CrossShardRequest, IndexRead

FINGERPRINT_BYTES = 16
_NO_INDEX = 0
_ANY_KEY = b"!"


def fingerprint_of(request: CrossShardRequest) -> bytes:
    """Hash a checked request. All its retries have this hash, however they are divided."""
    whole = CrossShardRequest(tables=request.tables, answer=request.answer).SerializeToString(deterministic=True)
    return blake2b(whole, digest_size=FINGERPRINT_BYTES, person=b"cross-shard").digest()


def divide(request: CrossShardRequest, current: ShardMap) -> list[ShardPart]:
    """Divide a request by this map. The first part is the home's, and its key is the same by every map."""
    parts: dict[str, ShardPart] = {}

    def part_of(name: str, route: Route, key: bytes) -> ShardPart:
        if route.shard_id not in parts:
            parts[route.shard_id] = ShardPart(name, key, route, current.shards[route.shard_id].detail.group_id)
        return parts[route.shard_id]

    for table in request.tables:
        name = table.name
        routes = current.table(table.name)
        if table.queries and not parts and not request.idempotency_key:
            home_key = _queried_key(table)
            part_of(name, routes.route_of(home_key), home_key)
        for compare in table.txn.compares:
            part_of(name, routes.route_of(compare.key), compare.key).txn.compares.append(compare)
        for step in table.txn.success:
            key = step_key(step)
            part_of(name, routes.route_of(key), key).txn.success.append(step)
        for query in table.queries:
            for route, index_compare in _index_compares(name, routes, query):
                part_of(name, route, _ANY_KEY).queries.append(index_compare)
    return list(parts.values())


def _queried_key(table: CrossShardRequest.Table) -> bytes:
    """A key in a shard that the first query covers, by every map. That shard decides, and so needs no lock."""
    if tag := table.queries[0].tag:
        return key_with_tag(tag)
    for step in table.txn.success:
        return step_key(step)
    return _ANY_KEY


def _index_compares(name: str, routes: TableRoutes, query: IndexRead) -> Iterator[tuple[Route | None, IndexCompare]]:
    """The compare of each shard that can have rows of the query."""
    indexes = () if routes.options is None else routes.options.indexes
    # Shards may learn of a drop later than its caller.
    is_known = any(index.id == query.index_id and index.name == query.index for index in indexes)
    index_id = query.index_id if is_known else _NO_INDEX
    rows = sorted(zip(query.keys, query.versions, strict=True))
    digests: Iterable[tuple[Route | None, bytes]]
    if query.tag:
        digests = [(routes.route_of(key_with_tag(query.tag)), digest_of_rows(rows))]
    else:
        digests = _digests_by_shard(routes, rows)
    for route, digest in digests:
        yield route, IndexCompare(index_id=index_id, start=query.start, end=query.end, digest=digest)


def _digests_by_shard(routes: TableRoutes, rows: Iterable[tuple[bytes, int]]) -> Iterator[tuple[Route | None, bytes]]:
    """For every shard of the table, because one without rows must stay so. `rows` has keys and versions."""
    listed = list(rows)
    by_id = {route.shard_id if route else "": (route, list[tuple[bytes, int]]()) for route in routes.routes}
    owners = routes.routes_by(key_hashes(hashed_parts(routes.table_id, [key for key, _ in listed])))
    for route, row in zip(owners, listed, strict=True):
        by_id[route.shard_id if route else ""][1].append(row)
    return ((route, digest_of_rows(own)) for route, own in by_id.values())
