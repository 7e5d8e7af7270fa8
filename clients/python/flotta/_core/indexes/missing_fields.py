"""Decides which stored rows and queries are affected when rows lack an indexed field. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from flotta_cluster.errors import InvalidArgument
from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition

from flotta._core.indexes.query_rules import ranges_at
from flotta._core.indexes.stored_fields import MISSING, parse_row, stored_member
from flotta._core.values import Values
from flotta.errors import DecodeError

if TYPE_CHECKING:
    from flotta._core.indexes.class_fields import DefaultConflict


def rows_under_default(index: IndexDefinition, query: QueryRequest, conflict: DefaultConflict) -> QueryRequest | None:
    """A query for all rows that could lack the field and affect `query`. None if that includes neither default."""
    place = conflict.place
    rows = QueryRequest(table=query.table, index=query.index, values=query.values[:place])
    rows.any_of.extend(any_of for any_of in query.any_of if any_of.field < place)
    if place > len(query.values):
        return rows
    ranges = ranges_at(index, query, place)
    if ranges.tail_of(conflict.index_part) is None and ranges.tail_of(conflict.class_part) is None:
        return None
    rows.values.append(conflict.index_part)
    return rows


def takes_default(path: str, values: Values, data: bytes) -> bool:
    """Whether the row lacks the field, and the class can read it."""
    try:
        return stored_member(parse_row(data), path) is MISSING and values.decode_once(b"", data) is not None
    except (InvalidArgument, DecodeError):
        return False  # such a row is reported as invalid, or when it is read


def missing_required_field(paths: Sequence[str], values: Values, data: bytes) -> str:
    """The first of these paths that an older row of the class lacks, or an empty string.

    A table may also have rows of other classes. Those have unknown fields, and also lack further ones.
    """
    from pydantic import ValidationError  # slow to import

    try:
        document = parse_row(data)
        missing = [path for path in paths if stored_member(document, path) is MISSING]
    except InvalidArgument:
        return ""
    if not missing:
        return ""
    try:
        values.decode_once(b"", data)
    except DecodeError as error:
        cause = error.__cause__
        lacks_only_these = isinstance(cause, ValidationError) and cause.error_count() <= len(missing)
        has_only_known_fields = values.json is not None and document.keys() <= values.json.names.stored
        if lacks_only_these or has_only_known_fields:
            return missing[0]
    return ""
