"""Decides whether a query could miss a row that does not fit its index. Pure.

A field that does not fit could stand for any value. A row that is no JSON object has no value in any field.

Invariant: in doubt, the query could miss the row.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.hashing import DEFAULT_TABLE, tag_of
from flotta_cluster.indexes.definitions import FIRST_EXTRACTION, LIST_ITEMS_MAX, POSITIONS_BYTES_MAX, TAG, is_strict
from flotta_cluster.indexes.values import INDEXED_BYTES_MAX, NULL, encode_part, encode_tag
from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.flotta.txn_pb2 import Step
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition, IndexField
from flotta_proto.kvdb.gateway_pb2 import KeyValue

from flotta._core.indexes.query_rules import constrained_fields, ranges_at
from flotta._core.indexes.stored_fields import parse_row, stored_member, stored_parts
from flotta.errors import InvalidArgumentError

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)

Parts = set[bytes] | None
"""The key parts of a field; None if it does not fit."""


class _ReadRow(NamedTuple):
    """The fields of an invalid row."""

    fields: list[Parts]
    reason: str  # why it is invalid; empty if only a storage node can tell
    has_entry: bool  # for the fields before the first that does not fit


def refuse_missed_rows(index: IndexDefinition, query: QueryRequest, rows: Sequence[KeyValue], is_whole: bool) -> None:
    """Raises InvalidArgumentError if the query could miss one of these invalid rows.

    A row that is found by its leading fields is out of order. So it may be missed unless the result `is_whole`.
    """
    conditions = [ranges_at(index, query, place) for place in range(constrained_fields(query))]
    for row in rows:
        read = _read(index, row)
        matching = [
            parts and {part for part in parts if ranges.tail_of(part) is not None}
            for parts, ranges in zip(read.fields, conditions, strict=False)
        ]
        if set() in matching:
            continue
        if is_whole and read.has_entry and _fits(matching or read.fields[:1]):
            continue
        reason = read.reason and f" ({read.reason})"
        raise incomplete_query(index, query, f"row {row.key!r:.200} does not fit the index{reason}")


def refuse_missed_puts(index: IndexDefinition, query: QueryRequest, steps: Iterable[Step], is_whole: bool) -> None:
    """Like `refuse_missed_rows`, for those of a transaction's writes that are invalid."""
    rows = (KeyValue(key=step.put.key, value=step.put.value) for step in steps if step.HasField("put"))
    refuse_missed_rows(index, query, [row for row in rows if invalid_reason(index, row)], is_whole)


def incomplete_query(index: IndexDefinition, query: QueryRequest, cause: str) -> InvalidArgumentError:
    advice = "Repair the rows that `invalid()` or `flotta index scan --invalid` lists"
    if not is_strict(index) and not index.unique:
        advice += ". To skip them instead, call create_index with strict=False and exist_ok=True (--no-strict)"
    table = query.table or DEFAULT_TABLE
    return InvalidArgumentError(f"the query of index {index.name} of {table} could miss rows: {cause}. {advice}")


def invalid_reason(index: IndexDefinition, row: KeyValue) -> str:
    """Why the index cannot hold a row. Empty if only a storage node can tell."""
    return _read(index, row).reason


def _read(index: IndexDefinition, row: KeyValue) -> _ReadRow:
    try:
        document = parse_row(row.value)
    except InvalidArgument as error:
        absent: list[Parts] = [_built_in_parts(field, row) or {NULL} for field in index.fields]
        return _ReadRow(absent, error.message, has_entry=False)
    fields: list[Parts] = []
    reasons = []
    for field in index.fields:
        try:
            fields.append(_built_in_parts(field, row) or _member_parts(field, document))
        except InvalidArgument as error:
            fields.append(None)
            reasons.append(error.message)
    if _is_list_too_long(fields, row.key):
        limits = f"{LIST_ITEMS_MAX} items, and {POSITIONS_BYTES_MAX} bytes of entries"
        return _ReadRow(fields, f"its list exceeds the limits of {limits}", has_entry=False)
    if not reasons and not _fits(fields):
        reasons.append(f"its fields take more than {INDEXED_BYTES_MAX} bytes")
    has_entry = bool(reasons) and index.extraction != FIRST_EXTRACTION
    return _ReadRow(fields, next(iter(reasons), ""), has_entry)


def _built_in_parts(field: IndexField, row: KeyValue) -> set[bytes]:
    """Empty for a field of the value."""
    if field.path == TAG:
        tag = tag_of(row.key)
        return {NULL if tag == row.key else encode_tag(tag)}
    if not field.path.startswith("$"):
        return set()
    time_ms = row.create_time_ms if field.path == "$created" else row.update_time_ms
    return {encode_part(field.path, _EPOCH + timedelta(milliseconds=time_ms))}


def _member_parts(field: IndexField, document: dict[str, Any]) -> set[bytes]:
    return stored_parts(field, stored_member(document, field.path), f"field {field.path!r}")


def _fits(fields: Sequence[Parts]) -> bool:
    sizes = [max(map(len, parts)) for parts in fields if parts]
    return len(sizes) == len(fields) and sum(sizes) <= INDEXED_BYTES_MAX


def _is_list_too_long(fields: Sequence[Parts], key: bytes) -> bool:
    known = [parts for parts in fields if parts]
    items = max(known, key=len, default=set[bytes]())
    if len(items) <= 1:
        return False
    repeated = len(key) + sum(len(part) for parts in known if parts is not items for part in parts)
    return len(items) > LIST_ITEMS_MAX or sum(repeated + len(item) for item in items) > POSITIONS_BYTES_MAX
