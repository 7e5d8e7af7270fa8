"""Compares what a class stores with the fields of its table's indexes. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

from flotta_cluster.indexes.definitions import is_strict, type_name
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition, IndexField

from flotta._core.indexes.decoded_fields import DecodedField, decoded_field

if TYPE_CHECKING:
    from flotta._core.typed.json_codec import JsonCodec

_JSON_TYPES: Final = {"int": "number", "float": "number", "bool": "boolean"}  # all others are strings


def find_mismatches(codec: JsonCodec, owner: str, indexes: Iterable[IndexDefinition]) -> Iterator[str]:
    """A message for each field by which an index would neither find nor check the rows that the class writes."""
    for index in indexes:
        for field in index.fields:
            if index.error or field.path.startswith("$"):
                continue
            if message := _mismatch(index, field, decoded_field(codec, field.path), owner):
                yield message


def _mismatch(index: IndexDefinition, field: IndexField, decoded: DecodedField, owner: str) -> str:
    """An index that skips invalid rows is for a table with several classes, so it objects only to a rename."""
    covers = f"index {index.name} covers {field.path!r}"
    may_store_both = decoded.may_be_stored and (decoded.type or decoded.has_serializer)
    if decoded.stored_instead and not may_store_both:
        return (
            f"{covers}, but {owner} stores that under {decoded.stored_instead!r}. "
            "To keep the stored name, make it the field's `alias`, and pass by_alias=True to `table`"
        )
    if index.skips_invalid:
        return ""
    if not decoded.may_be_stored:
        return (
            f"{covers}, which {owner} does not store. Add the field to the class, or drop the index. "
            "If the index is for another class, open the table with the union of both"
        )
    if not is_strict(index) and _has_other_type(field, decoded):  # otherwise the cluster refuses the rows
        indexed = _describe(type_name(field), field.is_list)
        stored = _describe(decoded.type, decoded.is_list)
        return f"{covers} as {indexed}, but {owner} stores it as {stored}. Change the class, or replace the index"
    return ""


def _has_other_type(field: IndexField, decoded: DecodedField) -> bool:
    if not decoded.type or decoded.has_serializer:
        return False
    if field.is_list != decoded.is_list:
        return True
    if field.type == IndexField.DECIMAL:
        return decoded.type == "bool"
    return _JSON_TYPES.get(decoded.type) != _JSON_TYPES.get(type_name(field))


def _describe(kind: str, is_list: bool) -> str:
    return f"a list of {kind}" if is_list else kind
