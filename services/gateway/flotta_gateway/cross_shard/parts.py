"""Checks a transaction across shards, and divides it into one part for each shard. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import groupby
from typing import Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, PayloadTooLarge, PreconditionFailed
from flotta_cluster.hashing import DEFAULT_TABLE, has_tags, hashed_parts, is_within_one_tag, key_with_tag
from flotta_cluster.requests.query_checks import check_index_reads
from flotta_cluster.requests.request_checks import RequestLimits, check_size
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_cluster.requests.txn_checks import (
    HOLD_MS_MAX,
    KEYED_ANSWER_BYTES_MAX,
    SCANNED_ROWS_MAX,
    STEPS_MAX,
    step_key,
)
from flotta_cluster.shard_map import Route, ShardMap, TableRoutes
from flotta_cluster.tables.table_names import table_name_fault
from flotta_native import key_hashes
from flotta_proto.flotta.cross_shard_pb2 import IndexCompare
from flotta_proto.flotta.txn_pb2 import Compare, CrossShardRequest, IndexRead, Txn
from flotta_runtime.checks.requests import check_context, check_part

from flotta_gateway.core.shared_commits import check_shared

TXN_SHARDS_MAX: Final = 64
BYTES_MAX: Final = 4 << 20
FINGERPRINT_BYTES: Final = 16
IDEMPOTENCY_KEY_BYTES_MAX: Final = 256
_NO_VERSION: Final = (1 << 64) - 1
_NO_INDEX: Final = 0  # no shard has an index with this id, so its compare fails
_ANY_KEY: Final = b"!"
# A shard refuses such an id once it may have forgotten it, so a very late decide cannot commit a second time.
_TIMED_ID: Final = re.compile(r"flotta:[0-9]{1,16}:")


class NoRoute(Exception):
    """The map lacks a table or a shard of the transaction. A newer one may have it."""


@dataclass(slots=True)
class ShardPart:
    """The part of a transaction across shards that one shard carries out."""

    table: str
    key: bytes  # its first key
    route: Route
    group: int
    txn: Txn = field(default_factory=Txn)
    queries: list[IndexCompare] = field(default_factory=list)


def check_request(request: CrossShardRequest, limits: RequestLimits) -> None:
    """Validate a request, name the table `default`, and drop unknown fields. Raises InvalidArgument or
    PayloadTooLarge."""
    request.DiscardUnknownFields()
    check_context(request.ctx)
    if request.ctx.request_id and not _TIMED_ID.match(request.ctx.request_id):
        raise InvalidArgument("ctx.request_id must have the form flotta:<milliseconds>:<anything>")
    if not 0 < len(request.tables) <= TXN_SHARDS_MAX:
        raise InvalidArgument(f"tables has {len(request.tables)} entries; it must have 1 to {TXN_SHARDS_MAX}")
    _check_options(request)
    check_index_reads([query for table in request.tables for query in table.queries])
    if key := request.idempotency_key.encode():  # a compare that always holds makes the key's shard the home
        always = Compare(key=key, target=Compare.VERSION, relation=Compare.NOT_EQUAL, version=_NO_VERSION)
        request.tables[0].txn.compares.insert(0, always)
    count = sum(len(table.txn.compares) + len(table.txn.success) for table in request.tables)
    if count > STEPS_MAX:
        raise InvalidArgument(f"the transaction has {count} compares and steps; the limit is {STEPS_MAX}")
    size = sum(table.txn.ByteSize() for table in request.tables)
    if size > BYTES_MAX:
        raise PayloadTooLarge(f"the transaction has {size} bytes; the limit across shards is {BYTES_MAX}")
    names = set[str]()
    for table in request.tables:
        table.name = table.name or DEFAULT_TABLE
        if fault := table_name_fault(table.name):
            raise InvalidArgument(f"table {fault}")
        if table.name in names:
            raise InvalidArgument(f"tables has {table.name} twice")
        names.add(table.name)
        check_part(table.txn, limits, has_queries=bool(table.queries))


def _check_options(request: CrossShardRequest) -> None:
    check_size("idempotency_key", len(request.idempotency_key.encode()), IDEMPOTENCY_KEY_BYTES_MAX)
    check_size("answer", len(request.answer), KEYED_ANSWER_BYTES_MAX)
    if request.shared_shards:
        check_shared(request)
    if request.answer and not request.idempotency_key:
        raise InvalidArgument("answer needs an idempotency_key")
    if request.hold_ms > HOLD_MS_MAX:
        raise InvalidArgument(f"hold_ms is {request.hold_ms}; the limit is {HOLD_MS_MAX}")
    if len(request.scanned) > STEPS_MAX or sum(len(rows.keys) for rows in request.scanned) > SCANNED_ROWS_MAX:
        raise InvalidArgument(f"scanned is too long; the limit is {SCANNED_ROWS_MAX} rows")
    for rows in request.scanned:
        check_size("scanned", max(map(len, rows.keys), default=0), KEY_BYTES_MAX, "a key in scanned")
        if len(rows.keys) != len(rows.versions):
            raise InvalidArgument("scanned must have one version for each key")


def item_count(table: CrossShardRequest.Table) -> int:
    return len(table.txn.compares) + len(table.txn.success) + len(table.queries)


def writes_to(request: CrossShardRequest, table: CrossShardRequest.Table) -> bool:
    """The first table also keeps the record of an idempotency key."""
    return bool(table.txn.success or (request.idempotency_key and table.name == request.tables[0].name))


def check_table(name: str, routes: TableRoutes, *, writes: bool) -> None:
    """Raises PreconditionFailed for a table that cannot take part."""
    options = routes.options
    if options is None:
        return
    if options.HasField("mirror"):
        raise PreconditionFailed(
            f"table {name} is a mirror: send transactions across shards to its source", ErrorInfo(ErrorReason.IS_MIRROR)
        )
    if options.restoring:
        raise PreconditionFailed(
            f"table {name} is being restored: it takes no transactions until it has all rows",
            ErrorInfo(ErrorReason.TABLE_RESTORING),
        )
    if options.read_only and writes:
        raise PreconditionFailed(f"table {name} is read-only", ErrorInfo(ErrorReason.READ_ONLY))


def fingerprint_of(request: CrossShardRequest) -> bytes:
    """Hash a checked request. All its retries have this hash, however they are divided."""
    whole = CrossShardRequest(tables=request.tables, answer=request.answer).SerializeToString(deterministic=True)
    return blake2b(whole, digest_size=FINGERPRINT_BYTES, person=b"cross-shard").digest()


def needs_no_locks(request: CrossShardRequest) -> bool:
    """Whether the request only confirms versions of existing rows. A version never comes back, so each row was the same
    from its read to its confirmation. An absent key may have come and gone in between."""
    compares = (compare for table in request.tables for compare in table.txn.compares)
    return not any(table.txn.success or table.queries for table in request.tables) and all(
        (compare.target, compare.relation) == (Compare.VERSION, Compare.EQUAL) and compare.version
        for compare in compares
    )


def divide(request: CrossShardRequest, current: ShardMap) -> list[ShardPart]:
    """Divide a request by this map. The first part is the home's, and its key is the same by every map."""
    parts: dict[str, ShardPart] = {}
    scanned = {digest_of_rows(zip(rows.keys, rows.versions, strict=True)): rows for rows in request.scanned}
    rows_left = SCANNED_ROWS_MAX

    def part_of(name: str, route: Route | None, key: bytes) -> ShardPart:
        if route is None:
            raise NoRoute(f"a shard of table {name} is not in the shard map")
        if route.shard_id not in parts:
            parts[route.shard_id] = ShardPart(name, key, route, current.shards[route.shard_id].detail.group_id)
        return parts[route.shard_id]

    for table in request.tables:
        name = table.name
        routes = current.table(table.name)
        if routes is None:
            raise NoRoute(f"table {name} is not in the shard map")
        if table.queries and not parts and not request.idempotency_key:
            home_key = _queried_key(table)
            part_of(name, routes.route_of(home_key), home_key)
        for compare in table.txn.compares:
            first = part_of(name, routes.route_of(compare.key), compare.key).txn
            if not compare.HasField("range_end") or _is_in_one_shard(routes, compare):
                first.compares.append(compare)
                continue
            rows = scanned.get(compare.value) if compare.relation == Compare.EQUAL else None
            if rows is None or (rows_left := rows_left - len(rows.keys)) < 0 or routes.num_shards > TXN_SHARDS_MAX:
                raise InvalidArgument(
                    f"a scan covers all {routes.num_shards} shards of table {name}; a transaction can then have "
                    f"{TXN_SHARDS_MAX} shards and {SCANNED_ROWS_MAX} scanned rows, which its request must list: "
                    "use a snapshot, or a table with tags and a prefix such as {ann}:"
                )
            for route, digest in _digests_by_shard(routes, zip(rows.keys, rows.versions, strict=True)):
                bounds = {"key": compare.key, "range_end": compare.range_end}
                part_of(name, route, compare.key).txn.compares.add(**bounds, target=Compare.ROWS, value=digest)
        for step in table.txn.success:
            key = step_key(step)
            part_of(name, routes.route_of(key), key).txn.success.append(step)
        for query in table.queries:
            for route, index_compare in _index_compares(name, routes, query):
                part_of(name, route, _ANY_KEY).queries.append(index_compare)
    if len(parts) > TXN_SHARDS_MAX:
        text = f"the keys of the transaction are in {len(parts)} shards; the limit is {TXN_SHARDS_MAX}"
        raise InvalidArgument(text, ErrorInfo(ErrorReason.TOO_MANY_SHARDS, "tables", len(parts), TXN_SHARDS_MAX))
    return list(parts.values())


def reserved_txn(request: CrossShardRequest, part: ShardPart, ticket: int) -> Txn:
    """The keys that a part reserves. Transactions that query and write one table may conflict, but each in
    other shards. So they also reserve a *ticket key*, which makes them writers of their queried ranges in every shard.
    Those with overlapping queries then queue at the first shard, while they hold nothing. Each has its own key, so that
    the others do not queue."""
    if not _has_ticket_key(request, part):
        return part.txn
    txn = Txn(compares=part.txn.compares, success=part.txn.success)
    txn.success.add().delete.key = b"\0%d" % ticket
    return txn


def reservation_rounds(request: CrossShardRequest, ordered: Sequence[ShardPart]) -> list[list[ShardPart]]:
    """The parts to reserve together. Each is a round of its own, except that the holder of a ticket key has no such
    rival in its table's further shards. One by one, the first reservations would expire before the last is granted."""
    rounds: list[list[ShardPart]] = []
    for (_, has_ticket_key), parts in groupby(ordered, lambda part: (part.table, _has_ticket_key(request, part))):
        first, *others = parts
        rounds.append([first])
        if has_ticket_key and others:
            rounds.append(others)
        else:
            rounds += [[part] for part in others]
    return rounds


def _has_ticket_key(request: CrossShardRequest, part: ShardPart) -> bool:
    return bool(part.queries) and any(table.name == part.table and table.txn.success for table in request.tables)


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
    elif routes.num_shards > TXN_SHARDS_MAX:
        raise InvalidArgument(
            f"a query covers all {routes.num_shards} shards of table {name}, "
            f"and a transaction can have {TXN_SHARDS_MAX}: "
            "use an index with $tag, and give the tag"
        )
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


def _is_in_one_shard(routes: TableRoutes, compare: Compare) -> bool:
    return len(routes.routes) == 1 or (has_tags(routes.table_id) and is_within_one_tag(compare.key, compare.range_end))
