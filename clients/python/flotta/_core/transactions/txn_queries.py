"""The result of an index query in a transaction, and the ranges and rows that the commit validates. Pure.

Invariant: a range lists all stored rows in it, including those that a write hides or an offset skips. An `AnyOf` has
a range for each value, even one without rows.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterable, Sequence
from itertools import groupby
from typing import NamedTuple

from flotta_cluster.indexes.queries import IndexRange, QueryRanges, ranges_of
from flotta_cluster.requests.query_checks import QUERIED_ROWS_MAX, QUERIES_MAX
from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.flotta.txn_pb2 import IndexRead
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition

from flotta._core.transactions.txn_accesses import RunAccesses, WrittenRow
from flotta._core.transactions.txn_scans import ScannedRange
from flotta.errors import InvalidArgumentError
from flotta.models import Entry


class StoredRows(NamedTuple):
    """The rows from a query's pages. The positions are as in a `ScanResponse`."""

    definition: IndexDefinition
    entries: list[Entry]
    positions: list[bytes]
    last_position: bytes


class ReadRange(NamedTuple):
    """A range of an index that a transaction has read, and the positions of its rows."""

    read: IndexRead
    positions: Sequence[bytes] | None  # of its rows, if they are known

    def implies(self, other: IndexRead) -> bool:
        """Whether `other`, a range of the same index, passes validation whenever this one does."""
        own = self.read
        if self.positions is None:
            return own == other
        if other.start < own.start or (own.end and not b"" < other.end <= own.end):
            return False
        bounds = ScannedRange(other.start, other.end)
        rows = zip(self.positions, own.keys, own.versions, strict=True)
        shared = [(key, version) for position, key, version in rows if bounds.has(position)]
        return shared == list(zip(other.keys, other.versions, strict=True))


class QueryResult(NamedTuple):
    """The entries of an index query in a transaction, and the rows and ranges that the commit validates."""

    entries: list[Entry]
    stored: list[Entry]  # the rows of `ranges`
    ranges: list[ReadRange]
    positions: Sequence[Sequence[bytes]] = ()  # of each of `entries`, in a merged result


class _Match(NamedTuple):
    """An entry that matches a query, with its place in the query's order."""

    tail: bytes
    entry: Entry
    positions: Sequence[bytes]  # one in each range that has it


def stored_result(query: QueryRequest, needed: int, stored: StoredRows) -> QueryResult:
    """For a query with one range, of a table without writes. It stops after `needed` rows; 0: never."""
    ranges = ranges_of(stored.definition, query)
    if 0 < needed <= len(stored.entries):
        ranges = _up_to(ranges, stored.last_position, query)
    (only,) = ranges.ranges()
    read = _index_read(stored.definition, only, stored.entries)
    return QueryResult(stored.entries, stored.entries, [ReadRange(read, None)])


def merged_result(
    query: QueryRequest, needed: int, stored: StoredRows, written_keys: Container[bytes], puts: Iterable[WrittenRow]
) -> QueryResult:
    """For any query. `stored` has all matching rows, or at least `needed` whose keys were not written."""
    ranges = ranges_of(stored.definition, query)
    stored_matches = _stored_matches(ranges, stored)
    matches = [match for match in stored_matches if match.entry.key not in written_keys]
    for put in puts:
        by_tail = defaultdict[bytes | None, list[bytes]](list)
        for position in put.positions:
            by_tail[ranges.tail_of(position)].append(position)
        matches += [_Match(tail, put.entry, positions) for tail, positions in by_tail.items() if tail is not None]
    matches.sort(key=lambda match: match.tail, reverse=query.scan.reverse)
    if 0 < needed <= len(matches):
        del matches[needed:]
        ranges = _up_to(ranges, matches[-1].tail, query)
    tail_bounds = ScannedRange(ranges.start, ranges.end)
    covered = [match for match in stored_matches if tail_bounds.has(match.tail)]
    return QueryResult(
        entries=[match.entry for match in matches],
        stored=[match.entry for match in covered],
        ranges=_read_ranges(stored.definition, ranges, covered),
        positions=[match.positions for match in matches],
    )


def record_query(run: RunAccesses, table_name: str, query: QueryRequest, result: QueryResult) -> None:
    """Add the result to what the commit validates, or raise InvalidArgumentError at a limit.

    A query replaces the same one before it if that proves nothing more. Otherwise a loop that checks and writes would
    list the same rows in each iteration, and soon reach the limit.
    """
    if not result.ranges:
        return
    table = run.tables[table_name]
    reads = [read_range.read for read_range in result.ranges]
    identity = (reads[0].index_id, query.SerializeToString())
    place = table.query_places.get(identity, len(table.queries))
    replaced = table.queries[place : place + len(reads)]
    if not all(map(ReadRange.implies, result.ranges, replaced)):
        place = len(table.queries)
        replaced = []
    _check_limits([*run.queries(), *reads], replaced)
    table.queries[place : place + len(replaced)] = reads
    table.query_places[identity] = place
    if not query.scan.keys_only:
        table.keep_range_rows(result.stored)


def _stored_matches(ranges: QueryRanges, stored: StoredRows) -> list[_Match]:
    matches = []
    for entry, (tail, positions) in zip(stored.entries, groupby(stored.positions, ranges.tail_of), strict=True):
        assert tail is not None, "a page has only positions in the ranges of its query"
        matches.append(_Match(tail, entry, list(positions)))
    return matches


def _up_to(ranges: QueryRanges, last_tail: bytes, query: QueryRequest) -> QueryRanges:
    start, end = ScannedRange(ranges.start, ranges.end).up_to(last_tail, reverse=query.scan.reverse)
    return ranges._replace(start=start, end=end)


def _read_ranges(definition: IndexDefinition, ranges: QueryRanges, stored: Iterable[_Match]) -> list[ReadRange]:
    by_head = defaultdict[bytes, dict[bytes, Entry]](dict)
    for match in stored:
        for position in match.positions:
            by_head[position.removesuffix(match.tail)][position] = match.entry
    read_ranges = []
    for head, bounds in zip(ranges.heads, ranges.ranges(), strict=True):
        rows = by_head[head]
        read_ranges.append(ReadRange(_index_read(definition, bounds, list(rows.values())), list(rows)))
    return read_ranges


def _index_read(definition: IndexDefinition, bounds: IndexRange, entries: Sequence[Entry]) -> IndexRead:
    return IndexRead(
        index_id=definition.id,
        index=definition.name,
        start=bounds.start,
        end=bounds.end,
        tag=bounds.tag,
        keys=[entry.key for entry in entries],
        versions=[entry.version for entry in entries],
    )


def _check_limits(reads: Sequence[IndexRead], replaced: Sequence[IndexRead]) -> None:
    if len(reads) - len(replaced) > QUERIES_MAX:
        raise InvalidArgumentError(
            f"the function makes more than {QUERIES_MAX} queries, which is the limit; each value of an AnyOf is one"
        )
    if sum(len(read.keys) for read in reads) - sum(len(read.keys) for read in replaced) > QUERIED_ROWS_MAX:
        raise InvalidArgumentError(
            f"the function's queries match more than {QUERIED_ROWS_MAX} rows, which is the limit: give a limit or "
            "a narrower range, or read a snapshot"
        )
