"""The pages of secondary indexes: a table's list with the progress of builds, and the query form of one index."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final

from fastapi import APIRouter
from flotta_cluster.errors import InvalidArgument, NotFound, ServiceError
from flotta_cluster.indexes.definitions import is_strict, type_name
from flotta_cluster.indexes.queries import set_prefix
from flotta_cluster.indexes.totals import group_value, is_summable, value_text
from flotta_cluster.indexes.values import NULL, NULL_TEXT, encode_field_part, parse_value
from flotta_cluster.text_format import byte_size
from flotta_proto.flotta.indexes_pb2 import QueryRequest, SumRequest
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition, IndexField
from flotta_proto.kvdb.gateway_pb2 import KeyValue
from starlette.responses import Response

from flotta_admin.console.indexed_fields import indexed_fields
from flotta_admin.console.key_display import link, needs_token, sentence
from flotta_admin.console.views import paging
from flotta_admin.console.views.keys import ROWS, describe_row
from flotta_admin.console.visits import ConsoleContext, SignedIn

PAGE_BYTES: Final = 2 << 20  # of the values, which hold the indexed fields


def add_routes(routes: APIRouter, parts: ConsoleContext) -> None:
    client = parts.context.keys

    async def totals(
        token: str, index: IndexDefinition, query: QueryRequest, form: Mapping[str, str]
    ) -> dict[str, Any]:
        query.ClearField("scan")
        request = SumRequest(query=query, field=form.get("sum", ""), group_by=form.get("group_by", ""))
        response = await client.sum(token, request)
        grouped = next((field for field in index.fields if field.path == request.group_by), None)
        groups = [
            ("" if grouped is None else value_text(group_value(grouped, group.value)), group.count, group.sum)
            for group in response.groups
        ]
        return {"groups": groups, "has_invalid_rows": response.has_invalid_rows}

    @routes.get("/indexes")
    async def indexes(visit: SignedIn, table: str, name: str = "", page: str = "") -> Response:
        """With a name, the page queries that index."""
        form = {field: text for field, text in visit.request.query_params.items() if field not in paging.FIELDS}
        content: dict[str, Any] = {"indexes": [], "index": None, "problem": "", "needs_token": False}
        content |= {"describe_type": _describe_type, "is_strict": is_strict, "is_summable": is_summable}
        status = 200
        try:
            content["indexes"] = listed = await client.indexes(visit.viewer.token, table)
            if name:
                selected = next((listing for listing in listed if listing.index.name == name), None)
                if selected is None:
                    raise NotFound(f"Index {name[:80]!r} not found. It may have been dropped.")
                content["index"] = selected.index
                query = _parse_query(table, selected.index, form)
                content["invalid_rows"] = selected.invalid_rows
                if not query.invalid and (form.get("sum") or form.get("group_by")):
                    content |= await totals(visit.viewer.token, selected.index, query, form)
                else:
                    query.scan.page_token = paging.parse_page_token(page)
                    result = await client.query(visit.viewer.token, query)
                    content["rows"] = [_describe_match(table, selected.index, row) for row in result.entries]
                    first = link("indexes", **form)
                    content["pages"] = paging.page_links(first, visit.request.query_params, result.next_page_token)
                    content["has_invalid_rows"] = result.has_invalid_rows
        except ServiceError as error:
            content |= {"problem": sentence(error), "needs_token": needs_token(visit.viewer, error)}
            status = error.http_status
        template = "index_query.html" if content["index"] else "indexes.html"
        return visit.show(template, status, table=table, form=form, **content)


def _describe_match(table: str, index: IndexDefinition, row: KeyValue) -> dict[str, Any]:
    return describe_row(table, row) | {"size": byte_size(len(row.value)), "fields": indexed_fields(index, row)}


def _parse_query(table: str, index: IndexDefinition, form: Mapping[str, str]) -> QueryRequest:
    query = QueryRequest(table=table, index=index.name, invalid="invalid" in form)
    query.scan.limit = ROWS
    query.scan.limit_bytes = PAGE_BYTES
    query.scan.reverse = form.get("order") == "descending"
    if query.invalid:
        return query
    for at, field in enumerate(index.fields):
        if text := form.get(f"value{at}"):
            if len(query.values) < at:
                raise InvalidArgument(f"To search by {field.path}, fill in the fields before it.")
            query.values.append(NULL if text == NULL_TEXT else _parse_part(field, text))
    if not any(form.get(bound) for bound in ("start", "end", "prefix")):
        return query
    if len(query.values) == len(index.fields):
        raise InvalidArgument("A range or prefix applies to the first empty field, but all are filled in.")
    for bound in ("start", "end"):
        if text := form.get(bound):
            setattr(query, bound, _parse_part(index.fields[len(query.values)], text, "Range of"))
    if prefix := form.get("prefix"):
        if query.start or query.end:
            raise InvalidArgument("Search by a range or by a prefix, not both.")
        set_prefix(query, _unquoted(prefix))
    return query


def _parse_part(field: IndexField, text: str, label: str = "Field") -> bytes:
    text = _unquoted(text)
    if field.type == IndexField.DATETIME:
        text = _iso_time(text)
    try:
        return encode_field_part("the value", parse_value(type_name(field), text))
    except InvalidArgument as error:
        raise InvalidArgument(f"{label} {field.path}: {error.message}") from None


def _unquoted(text: str) -> str:
    """Accepts a text as the results show it: as a JSON string. Anything else stands for itself."""
    if not text.startswith('"'):
        return text
    try:
        unquoted: str = json.loads(text)
        unquoted.encode()  # an escape may name half of a surrogate pair
    except ValueError:
        return text
    return unquoted


def _iso_time(text: str) -> str:
    """Accepts a time as the console shows it: `2026-01-31 09:00:00 UTC`, or with an offset after `UTC`."""
    time, has_zone, offset = text.strip().partition(" UTC")
    if not has_zone:
        return time
    return time + (offset or "Z")


def _describe_type(field: IndexField) -> str:
    text = type_name(field)
    if field.is_list:
        text = f"list of {text}"
    if field.type == IndexField.STR_IGNORE_CASE:
        text += ", ignoring case"
    return text
