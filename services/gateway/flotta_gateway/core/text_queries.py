"""Turns a query whose values are text into one with key parts, so that clients need not know that encoding. Pure."""

from __future__ import annotations

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.indexes.definitions import type_name
from flotta_cluster.indexes.queries import ANY_OF_MAX, set_prefix
from flotta_cluster.indexes.values import NULL, encode_field_part, parse_value
from flotta_cluster.requests.request_checks import check_size
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_proto.flotta.indexes_pb2 import QueryRequest, TextQueryRequest
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition, IndexField

from flotta_gateway.core.known_fields import check_known_fields


def parse_query(request: TextQueryRequest, index: IndexDefinition) -> QueryRequest:
    """Raises InvalidArgument for a request that does not fit the index."""
    check_known_fields("request", request)
    bounds = [name for name in ("start", "end", "prefix") if request.HasField(name)]
    if len(request.equals) + bool(bounds) > len(index.fields):
        paths = ", ".join(field.path for field in index.fields)
        asked = f"equals has {len(request.equals)} entries" + (f", and {bounds[0]} needs another" if bounds else "")
        raise InvalidArgument(f"index {index.name} has the fields ({paths}), but {asked}", ErrorInfo(field="equals"))
    query = QueryRequest(table=request.table, index=request.index, scan=request.scan)
    for place, match in enumerate(request.equals):
        parts = _parse_match(f"equals[{place}]", index.fields[place], match)
        if len(parts) == 1:
            query.values.extend(parts)
        else:
            query.values.append(b"")
            query.any_of.add(field=place, values=parts)
    if "prefix" in bounds:
        _check_prefix(request.prefix, is_alone=len(bounds) == 1)
        set_prefix(query, request.prefix)
    if "start" in bounds:
        query.start = _parse_part("start", index.fields[len(request.equals)], request.start)
    if "end" in bounds:
        query.end = _parse_part("end", index.fields[len(request.equals)], request.end)
    return query


def _parse_match(name: str, field: IndexField, match: TextQueryRequest.Match) -> list[bytes]:
    check_known_fields(name, match)
    if (count := len(match.values)) > ANY_OF_MAX:
        info = ErrorInfo(ErrorReason.TOO_MANY_ITEMS, name, count, ANY_OF_MAX)
        raise InvalidArgument(f"{name} has {count} values; the limit is {ANY_OF_MAX}", info)
    parts = [_parse_part(name, field, text) for text in match.values]
    return [*parts, NULL] if match.or_null else parts


def _check_prefix(prefix: str, *, is_alone: bool) -> None:
    check_size("prefix", len(prefix.encode()), KEY_BYTES_MAX)
    if not is_alone:
        raise InvalidArgument("prefix cannot be combined with start or end", ErrorInfo(field="prefix"))
    if not prefix:
        raise InvalidArgument("prefix is empty; send an empty start to match every string", ErrorInfo(field="prefix"))


def _parse_part(name: str, field: IndexField, text: str) -> bytes:
    check_size(name, len(text.encode()), KEY_BYTES_MAX)
    try:
        return encode_field_part("the value", parse_value(type_name(field), text))
    except InvalidArgument as error:
        raise InvalidArgument(f"{name}, for field {field.path}: {error.message}", ErrorInfo(field=name)) from None
