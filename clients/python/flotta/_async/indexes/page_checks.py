"""Makes a page of a query, or a sum, complete, or raises.

A page carries the definition and a hint of invalid rows, so a query needs no further request unless the index has such
rows, or another default than the class.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.indexes.definitions import is_strict
from flotta_proto.flotta.indexes_pb2 import QueryRequest, SumRequest
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition

from flotta._async.calls import AsyncCalls
from flotta._async.indexes.default_checks import check_default
from flotta._async.indexes.index_calls import read_rows, send_query, send_sum
from flotta._core.indexes.client_indexes import indexes_of
from flotta._core.indexes.index_totals import result_of
from flotta._core.indexes.invalid_rows import incomplete_query, refuse_missed_rows
from flotta._core.indexes.misplaced_rows import refuse_misplaced_rows
from flotta._core.indexes.query_rules import QueryRules, depends_on_order, refuse_ambiguous_tag, rules_for
from flotta._core.messages import raise_unless_read
from flotta._core.paging.pages import ScanReply
from flotta._core.requests.attempts import Attempts
from flotta.errors import InvalidArgumentError

if TYPE_CHECKING:
    from flotta._core.indexes.class_fields import ClassReview

INVALID_ROWS_MAX: Final = 1_000  # that a query reads to rule them out


def needs_check(calls: AsyncCalls, query: QueryRequest, reply: ScanReply) -> bool:
    """Applies the rules that need no request. Each page comes here, so this is no coroutine."""
    columns = reply.columns
    rules = _rules(calls, columns.index_definition)
    if rules.tag_place is not None:
        refuse_ambiguous_tag(query, rules.tag_place)
    return rules.review is not None or (columns.has_invalid_rows and not rules.definition.skips_invalid)


async def checked_page(calls: AsyncCalls, query: QueryRequest, reply: ScanReply, attempts: Attempts) -> ScanReply:
    """The page, which may have been read again. Raises InvalidArgumentError if it could lack a row."""
    stored = _rules(calls, reply.columns.index_definition).definition
    index = indexes_of(calls.connections).as_declared(calls.table, stored)
    if reply.columns.has_invalid_rows and not index.skips_invalid:
        reply = await _rule_out_invalid_rows(calls, index, query, reply, attempts)
    review = _rules(calls, index.SerializeToString()).review
    if review is not None:
        await _check_class(calls, index, review, query, attempts)
        if review.suspects and not query.scan.keys_only:
            assert calls.values is not None, "only a class has a review"
            refuse_misplaced_rows(index.name, review.suspects, calls.values, reply.response.entries[reply.dropped :])
    return reply


async def checked_sum(calls: AsyncCalls, request: SumRequest, attempts: Attempts) -> Any:
    """The result of a sum, with the checks of a page. The leading fields of an invalid row do not suffice for it."""
    query = request.query
    response = await send_sum(calls, request, attempts)
    rules = _rules(calls, response.index_definition)
    if rules.tag_place is not None:
        refuse_ambiguous_tag(query, rules.tag_place)
    index = indexes_of(calls.connections).as_declared(calls.table, rules.definition)
    if response.has_invalid_rows and not index.skips_invalid:
        await _look_up_invalid_rows(calls, index, query, attempts, is_whole=False)
        if not query.HasField("snapshot"):  # as in `_rule_out_invalid_rows`
            response = await send_sum(calls, request, attempts)
            await _look_up_invalid_rows(calls, index, query, attempts, is_whole=False)
    if (review := _rules(calls, index.SerializeToString()).review) is not None:
        await _check_class(calls, index, review, query, attempts)
    return result_of(_rules(calls, response.index_definition).definition, request, response.groups)


def may_miss_own_puts(calls: AsyncCalls, index: IndexDefinition) -> bool:
    """Whether the index accepts invalid rows, although its owner has not chosen to skip them."""
    return not is_strict(index) and not indexes_of(calls.connections).as_declared(calls.table, index).skips_invalid


def _rules(calls: AsyncCalls, definition: bytes) -> QueryRules:
    values = calls.values
    return rules_for(definition, None, "") if values is None else rules_for(definition, values.json, values.name)


async def _rule_out_invalid_rows(
    calls: AsyncCalls, index: IndexDefinition, query: QueryRequest, reply: ScanReply, attempts: Attempts
) -> ScanReply:
    """A row may be repaired after the page has missed it, and before the lookup. So without a snapshot, the page is
    read again, between two lookups."""
    await _look_up_invalid_rows(calls, index, query, attempts, is_whole=_is_whole(query, reply))
    if query.HasField("snapshot"):
        return reply
    repeated: ScanReply = await calls.retry_on_overload(partial(send_query, calls, query, attempts), attempts)
    raise_unless_read(repeated.status)
    repeated.dropped = reply.dropped
    if repeated.columns.has_invalid_rows:
        await _look_up_invalid_rows(calls, index, query, attempts, is_whole=_is_whole(query, repeated))
    return repeated


def _is_whole(query: QueryRequest, reply: ScanReply) -> bool:
    scan = query.scan
    is_paged = reply.columns.next_page_token or scan.page_token or scan.skip or scan.HasField("seek")
    return scan.count_only or not is_paged


async def _look_up_invalid_rows(
    calls: AsyncCalls, index: IndexDefinition, query: QueryRequest, attempts: Attempts, *, is_whole: bool
) -> None:
    lookup = QueryRequest(invalid=True)
    count = 0
    while count < INVALID_ROWS_MAX:
        lookup.scan.limit = INVALID_ROWS_MAX - count
        page = await read_rows(calls, query, lookup, attempts)
        refuse_missed_rows(index, query, page.entries, is_whole)
        if not page.next_page_token:
            return
        count += len(page.entries)
        lookup.scan.page_token = page.next_page_token
    raise incomplete_query(index, query, f"{count:,} or more rows do not fit the index, which is too many to check")


async def _check_class(
    calls: AsyncCalls, index: IndexDefinition, review: ClassReview, query: QueryRequest, attempts: Attempts
) -> None:
    values = calls.values
    assert values is not None, "only a class has a review"
    misordered = [message for place, message in review.text_fields.items() if depends_on_order(query, place)]
    if problems := review.mismatches or misordered:
        raise InvalidArgumentError(f"table {calls.table or DEFAULT_TABLE}: {problems[0]}")
    chosen_defaults = indexes_of(calls.connections).chosen_defaults
    for conflict in review.conflicts:
        if (calls.table, index.name, values.name, conflict.path, conflict.index_part) not in chosen_defaults:
            await check_default(calls, values, query, index, conflict, attempts)
