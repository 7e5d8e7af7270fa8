"""Finds the rows that a table's class reads differently than an index does. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Sequence
from functools import reduce
from typing import TYPE_CHECKING, Any, Final

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.indexes.definitions import (
    part_for,
    type_name,
)
from flotta_cluster.indexes.values import NULL, encode_field_part
from flotta_proto.kvdb.coordinator_pb2 import IndexField
from flotta_proto.kvdb.gateway_pb2 import KeyValue

from flotta._core.indexes.decoded_fields import member_of, plain_value
from flotta._core.indexes.stored_fields import MISSING, parse_row, stored_member, stored_parts
from flotta._core.values import Values
from flotta.errors import DecodeError, InvalidArgumentError
from flotta.models import Entry

if TYPE_CHECKING:
    from flotta._core.indexes.class_fields import SuspectField

_LONG_NUMBER: Final = re.compile(rb"[0-9.]{16}|[0-9][eE]-[0-9]{3}")  # any other number survives a float


def refuse_misplaced_rows(
    index: str, suspects: Sequence[SuspectField], values: Values, rows: Iterable[KeyValue | Entry[bytes]]
) -> None:
    for row in rows:
        if path := misplaced_field(suspects, values, row.value):
            raise InvalidArgumentError(
                f"{values.name} reads another value for {path!r} than row {row.key!r:.200} stores, so index {index} "
                "would miss or misplace such rows: it runs no validator, alias or default_factory, and rounds no "
                "number. Store what the class reads, with the table's rewrite(lambda row: row)"
            )


def misplaced_field(suspects: Sequence[SuspectField], values: Values, data: bytes) -> str:
    """The path of a field that the class decodes to another value than the index has. Empty if there is none."""
    relevant = [suspect for suspect in suspects if suspect.if_missing or _may_differ_if_present(suspect, data)]
    if not relevant:
        return ""
    try:
        document = parse_row(data)
        for suspect in relevant:
            member = stored_member(document, suspect.field.path)
            may_differ = suspect.if_missing if member is MISSING else _may_differ_if_present(suspect, data)
            if may_differ and _is_misplaced(suspect, member, values.decode_once(b"", data)):
                return suspect.field.path
    except (InvalidArgument, DecodeError):
        return ""  # such a row is reported as invalid, or when it is read
    return ""


def _may_differ_if_present(suspect: SuspectField, data: bytes) -> bool:
    return suspect.if_present or (suspect.if_long_number and _LONG_NUMBER.search(data) is not None)


def _is_misplaced(suspect: SuspectField, member: Any, row: object) -> bool:
    field = suspect.field
    indexed = stored_parts(field, member, field.path)
    value = plain_value(reduce(member_of, suspect.attributes, row))
    items: Collection[Any] = [value]
    if field.is_list and isinstance(value, Collection):
        items = value or [None]
    try:
        decoded = {part_for(field, encode_field_part(field.path, plain_value(item)), "the value") for item in items}
    except InvalidArgument:
        if member is MISSING and value not in map(plain_value, suspect.class_defaults):
            return True
        return indexed == {NULL} or not _is_stored_as_another_type(field, items)
    return decoded != indexed


def _is_stored_as_another_type(field: IndexField, items: Collection[Any]) -> bool:
    """Such as a time as a number. Only the serializer could compare the two."""
    indexed_type = type_name(field).removeprefix("naive_")
    return all(type(plain_value(item)).__name__.lower() != indexed_type for item in items)
