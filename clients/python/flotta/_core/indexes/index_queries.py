"""The request and the result of a query, in or outside a transaction. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.indexes.queries import ANY_OF_MAX, check_any_of, set_prefix
from flotta_cluster.indexes.values import NULL, decode_field_part
from flotta_cluster.requests.omitted import OMITTED
from flotta_proto.flotta.indexes_pb2 import QueryRequest

from flotta._core import arguments
from flotta._core.indexes.index_fields import client_errors, part_of
from flotta._core.key_ranges import RANGE_RULES
from flotta.any_of import AnyOf
from flotta.errors import DuplicateError, InvalidArgumentError
from flotta.models import Entry, V

_COLLECTIONS = (list, tuple, set, frozenset)


def query_of(
    table: str,
    index: str,
    values: Sequence[object],
    start: object = OMITTED,
    end: object = OMITTED,
    prefix: str = OMITTED,
) -> QueryRequest:
    query = QueryRequest()
    query.table = table
    query.index = index
    for at, value in enumerate(values):
        if isinstance(value, AnyOf):
            _add_any_of(query, value)
        elif isinstance(value, _COLLECTIONS):
            kind = type(value).__name__
            raise InvalidArgumentError(f"values[{at}] is of type {kind}; to match any of its items, wrap it in AnyOf")
        else:
            query.values.append(part_of(f"values[{at}]", value))
    for name, bound in (("start", start), ("end", end), ("prefix", prefix)):
        if bound is None:
            raise RANGE_RULES.blank_error(name, bound)
    if start is not OMITTED:
        query.start = part_of("start", start)
    if end is not OMITTED:
        query.end = part_of("end", end)
    if prefix is not OMITTED:
        if start is not OMITTED or end is not OMITTED:
            raise InvalidArgumentError("prefix cannot be combined with start or end")
        if prefix == "":
            raise InvalidArgumentError('prefix is empty. Check the variable; write start="" to match every string')
        with client_errors():
            set_prefix(query, arguments.text("prefix", prefix))
    return query


def _add_any_of(query: QueryRequest, any_of: AnyOf) -> None:
    at = len(query.values)
    parts = set[bytes]()
    for place, value in enumerate(any_of.values):
        parts.add(part_of(f"item {place} of the AnyOf in values[{at}]", value))
        if len(parts) > ANY_OF_MAX:
            count = len(any_of.values)
            raise InvalidArgumentError(
                f"the AnyOf in values[{at}] has {count} values; the limit is {ANY_OF_MAX}",
                reason=ErrorReason.TOO_MANY_ITEMS,
            )
    query.values.append(b"")
    query.any_of.add(field=at, values=sorted(parts))
    with client_errors():
        check_any_of(query)


def cursor_scope(query: QueryRequest) -> list[bytes]:
    """The index and the fixed values. The bounds are left out, so that a cursor survives when they move."""
    choices = [b"".join(any_of.values) for any_of in query.any_of]
    return [query.index.encode(), b"invalid" if query.invalid else b"valid", *query.values, *choices]


def describe_conditions(query: QueryRequest) -> list[str]:
    """For a repr."""
    if query.invalid:
        return ["invalid rows"]
    choices = {any_of.field: f"AnyOf({len(any_of.values)} values)" for any_of in query.any_of}
    values = [choices.get(at) or _describe_part(part) for at, part in enumerate(query.values)]
    conditions = [f"values=[{', '.join(values)}]"] if values else []
    bounds = {"prefix": query.prefix} if query.prefix else {"start": query.start, "end": query.end}
    return conditions + [f"{name}={_describe_part(part)}" for name, part in bounds.items() if part]


def _describe_part(part: bytes) -> str:
    return f"{decode_field_part('value', part)!r:.100}"


def only_entry(query: QueryRequest, entries: Sequence[Entry[V]]) -> Entry[V] | None:
    """The result of a `get`, from the first two entries of its query."""
    has_null = NULL in query.values or any(NULL in any_of.values for any_of in query.any_of)
    if entries and has_null:
        raise InvalidArgumentError(f"get cannot look up None in index {query.index}; use scan for rows with a null")
    if len(entries) > 1 and entries[0].key != entries[1].key:
        keys = f"{entries[0].key!r} and {entries[1].key!r}"
        raise DuplicateError(f"the rows {keys} both match in index {query.index}; use scan", index=query.index)
    return entries[0] if entries else None
