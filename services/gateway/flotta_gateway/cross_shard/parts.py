"""Checks a transaction across shards, and has the router divide it into one part for each shard. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from typing import Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, PayloadTooLarge, PreconditionFailed
from flotta_cluster.hashing import DEFAULT_TABLE, has_tags, hashed_parts, is_within_one_tag
from flotta_cluster.requests.request_checks import RequestLimits, check_size
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_cluster.requests.txn_checks import (
    HOLD_MS_MAX,
    KEYED_ANSWER_BYTES_MAX,
    SCANNED_ROWS_MAX,
    STEPS_MAX,
    always_true_compare,
)
from flotta_cluster.shard_map import Route, ShardMap, TableRoutes
from flotta_cluster.tables.table_names import table_name_fault
from flotta_native import FastPathRouter, RequestRules, key_hashes
from flotta_proto.flotta.cross_shard_pb2 import IndexCompare
from flotta_proto.flotta.txn_pb2 import Compare, CrossShardRequest, Txn
from flotta_runtime.checks.requests import check_context, check_index_reads, check_part

from flotta_gateway.core.shared_commits import check_shared

TXN_SHARDS_MAX: Final = 64
BYTES_MAX: Final = 4 << 20
IDEMPOTENCY_KEY_BYTES_MAX: Final = 256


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

    def encode(self) -> tuple[bytes, int, bytes, bytes, list[bytes]]:
        """The part as `CommitAttempt` takes it."""
        queries = [query.SerializeToString() for query in self.queries]
        return self.route.request_head, self.group, self.key, self.txn.SerializeToString(), queries


def check_request(request: CrossShardRequest, limits: RequestLimits) -> None:
    """Validate a request, name the table `default`, and drop unknown fields. Raises InvalidArgument or
    PayloadTooLarge."""
    request.DiscardUnknownFields()
    check_context(request.ctx)
    # A shard refuses a timed id once it may have forgotten it, so a very late decide cannot commit a second time.
    if request.ctx.request_id and RequestRules.attempt_ms(request.ctx.request_id.encode()) is None:
        raise InvalidArgument("ctx.request_id must have the form flotta:<milliseconds>:<anything>")
    if not 0 < len(request.tables) <= TXN_SHARDS_MAX:
        raise InvalidArgument(f"tables has {len(request.tables)} entries; it must have 1 to {TXN_SHARDS_MAX}")
    _check_options(request)
    check_index_reads([query for table in request.tables for query in table.queries])
    if key := request.idempotency_key.encode():
        request.tables[0].txn.compares.insert(0, always_true_compare(key))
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


def needs_no_locks(request: CrossShardRequest) -> bool:
    """Whether the request only confirms versions of existing rows. A version never comes back, so each row was the same
    from its read to its confirmation. An absent key may have come and gone in between."""
    compares = (compare for table in request.tables for compare in table.txn.compares)
    return not any(table.txn.success or table.queries for table in request.tables) and all(
        (compare.target, compare.relation) == (Compare.VERSION, Compare.EQUAL) and compare.version
        for compare in compares
    )


def divide(request: CrossShardRequest, current: ShardMap, router: FastPathRouter) -> list[ShardPart]:
    """Divide a checked request by this map, which the router has too. The first part is the home's."""
    for table in request.tables:
        shard_count = _routes_of(table.name, current).num_shards
        if shard_count > TXN_SHARDS_MAX and not all(query.tag for query in table.queries):
            raise InvalidArgument(
                f"a query covers all {shard_count} shards of table {table.name}, "
                f"and a transaction can have {TXN_SHARDS_MAX}: "
                "use an index with $tag, and give the tag"
            )
    divided = router.divide(request.SerializeToString())
    if divided is None:
        raise NoRoute("a shard of the transaction is not in the shard map")
    parts: dict[str, ShardPart] = {}
    for name, shard_id, key, txn, queries in divided:
        route = current.route_at(_routes_of(name, current), current.shards[shard_id.decode()].detail.shard_index)
        part = _part_at(parts, current, name, route, key)
        part.txn.ParseFromString(txn)
        part.queries = [IndexCompare.FromString(query) for query in queries]
    _spread_scans(request, current, parts)
    if len(parts) > TXN_SHARDS_MAX:
        text = f"the keys of the transaction are in {len(parts)} shards; the limit is {TXN_SHARDS_MAX}"
        raise InvalidArgument(text, ErrorInfo(ErrorReason.TOO_MANY_SHARDS, "tables", len(parts), TXN_SHARDS_MAX))
    return list(parts.values())


def _routes_of(name: str, current: ShardMap) -> TableRoutes:
    routes = current.table(name)
    if routes is None:
        raise NoRoute(f"table {name} is not in the shard map")
    return routes


def _part_at(parts: dict[str, ShardPart], current: ShardMap, name: str, route: Route | None, key: bytes) -> ShardPart:
    if route is None:
        raise NoRoute(f"a shard of table {name} is not in the shard map")
    if route.shard_id not in parts:
        parts[route.shard_id] = ShardPart(name, key, route, current.shards[route.shard_id].detail.group_id)
    return parts[route.shard_id]


def _spread_scans(request: CrossShardRequest, current: ShardMap, parts: dict[str, ShardPart]) -> None:
    """Replace each compare of a range over several shards with one for each of them."""
    spread: list[tuple[str, Compare]] = []
    for part in parts.values():
        routes = _routes_of(part.table, current)
        if any(_is_spread(routes, compare) for compare in part.txn.compares):
            compares = part.txn.compares
            spread += [(part.table, compare) for compare in compares if _is_spread(routes, compare)]
            kept = [compare for compare in compares if not _is_spread(routes, compare)]
            part.txn = Txn(compares=kept, success=part.txn.success)
    scanned = {digest_of_rows(zip(rows.keys, rows.versions, strict=True)): rows for rows in request.scanned}
    rows_left = SCANNED_ROWS_MAX
    for name, compare in spread:
        routes = _routes_of(name, current)
        rows = scanned.get(compare.value) if compare.relation == Compare.EQUAL else None
        if rows is None or (rows_left := rows_left - len(rows.keys)) < 0 or routes.num_shards > TXN_SHARDS_MAX:
            raise InvalidArgument(
                f"a scan covers all {routes.num_shards} shards of table {name}; a transaction can then have "
                f"{TXN_SHARDS_MAX} shards and {SCANNED_ROWS_MAX} scanned rows, which its request must list: "
                "use a snapshot, or a table with tags and a prefix such as {ann}:"
            )
        for route, digest in _digests_by_shard(routes, zip(rows.keys, rows.versions, strict=True)):
            txn = _part_at(parts, current, name, route, compare.key).txn
            txn.compares.add(key=compare.key, range_end=compare.range_end, target=Compare.ROWS, value=digest)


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


def _digests_by_shard(routes: TableRoutes, rows: Iterable[tuple[bytes, int]]) -> Iterator[tuple[Route | None, bytes]]:
    """For every shard of the table, because one without rows must stay so. `rows` has keys and versions."""
    listed = list(rows)
    by_id = {route.shard_id if route else "": (route, list[tuple[bytes, int]]()) for route in routes.routes}
    owners = routes.routes_by(key_hashes(hashed_parts(routes.table_id, [key for key, _ in listed])))
    for route, row in zip(owners, listed, strict=True):
        by_id[route.shard_id if route else ""][1].append(row)
    return ((route, digest_of_rows(own)) for route, own in by_id.values())


def _is_spread(routes: TableRoutes, compare: Compare) -> bool:
    if not compare.HasField("range_end") or len(routes.routes) == 1:
        return False
    return not (has_tags(routes.table_id) and is_within_one_tag(compare.key, compare.range_end))
