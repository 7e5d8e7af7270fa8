"""The rules for the definition of an index. Pure."""

from __future__ import annotations

import re
import string
from collections.abc import Iterable
from decimal import Decimal
from typing import Any, Final

from flotta_proto.flotta.indexes_pb2 import IndexStatus, ListIndexesResponse
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition, IndexField, TableOptions

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.indexes.values import (
    INDEXED_BYTES_MAX,
    TYPE_NAMES,
    decode_field_part,
    encode_field_part,
    type_name_of,
)

INDEXES_MAX: Final = 8  # of one table
FIELDS_MAX: Final = 4
LIST_ITEMS_MAX: Final = 1_000  # distinct ones, in a row's list field
POSITIONS_BYTES_MAX: Final = 256 << 10  # of a row in one index: its key and fields, once for each item
PATH_NAMES_MAX: Final = 8
PATH_BYTES_MAX: Final = 128
TAG: Final = "$tag"
BUILT_IN_FIELDS: Final = {"$created": "datetime", "$updated": "datetime", TAG: "str"}
_NAME: Final = re.compile(r"\w[\w.-]{0,63}", re.ASCII)
FIRST_EXTRACTION: Final = 0
SECOND_EXTRACTION: Final = 2
_EXTENDED_TYPES: Final = (IndexField.DECIMAL, IndexField.NAIVE_DATETIME, IndexField.STR_IGNORE_CASE)
_ASCII_LOWER: Final = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)


def type_name(field: IndexField) -> str:
    """One of `TYPE_NAMES`: the type of the field's values, or of its items."""
    if field.type == IndexField.STR_IGNORE_CASE:
        return "str"
    return IndexField.Type.Name(field.type).lower()


def fold_case(text: str) -> str:
    """Only ASCII letters, because Unicode's tables change between releases."""
    return text.translate(_ASCII_LOWER)


def has_extended_fields(index: IndexDefinition) -> bool:
    return any(field.is_list or field.type in _EXTENDED_TYPES for field in index.fields)


def is_extended(index: IndexDefinition) -> bool:
    """Whether the definition has an option that the first extraction lacks."""
    return index.strict or has_extended_fields(index)


def is_strict(index: IndexDefinition) -> bool:
    """Whether the build fails at an invalid row, and writes of such rows are refused."""
    return index.strict or (index.unique and index.extraction != FIRST_EXTRACTION)


def satisfies(existing: IndexDefinition, wanted: IndexDefinition) -> bool:
    """Whether a request to create `wanted` is met by an existing index, whichever extraction that has."""
    if existing.fields != wanted.fields or existing.unique != wanted.unique:
        return False
    if wanted.unique:
        return is_strict(existing) or not wanted.strict
    return existing.strict == wanted.strict


def statuses_in(listed: ListIndexesResponse) -> list[IndexStatus]:
    """All indexes of a listing, with their current definitions, in the order of their names."""
    statuses = [*listed.indexes, *listed.extended_indexes]
    for status in statuses:
        status.index.strict |= status.became_strict
    return sorted(statuses, key=lambda status: status.index.name)


def without_state(index: IndexDefinition) -> IndexDefinition:
    """The part of a definition that is the same in every cluster."""
    return IndexDefinition(
        name=index.name,
        fields=index.fields,
        unique=index.unique,
        strict=index.strict,
        extraction=index.extraction,
        skips_invalid=index.skips_invalid,
    )


def definitions_of(options: TableOptions | None) -> list[IndexDefinition]:
    """The indexes that a mirror of the table gets, by name."""
    return [] if options is None else [without_state(index) for index in options.indexes if not index.error]


def definitions_to_back_up(options: TableOptions) -> list[IndexDefinition]:
    """Omits an index whose build may still fail. A restore would make it ready, although the rows violate it."""
    return [without_state(index) for index in options.indexes if not index.error and not _may_fail(index)]


def _may_fail(index: IndexDefinition) -> bool:
    return (index.unique or index.strict) and not (index.ready or index.inherited)


def needs_second_extraction(indexes: Iterable[IndexDefinition]) -> bool:
    return any(index.extraction != FIRST_EXTRACTION for index in indexes)


def check_index_name(name: str) -> None:
    if not _NAME.fullmatch(name):
        rule = "1 to 64 letters, digits, '_', '.' and '-', and cannot begin with '.' or '-'"
        raise InvalidArgument(f"index name {name[:80]!r} must have {rule}")


def check_definition(index: IndexDefinition) -> None:
    """Raises InvalidArgument for a definition that no table can have."""
    check_index_name(index.name)
    if not 0 < len(index.fields) <= FIELDS_MAX:
        raise InvalidArgument(f"fields has {len(index.fields)} entries; it must have 1 to {FIELDS_MAX}")
    if len({field.path for field in index.fields}) < len(index.fields):
        raise InvalidArgument("fields names a field twice")
    if sum(field.is_list for field in index.fields) > 1:
        raise InvalidArgument("fields has several lists; an index can have one")
    if index.extraction not in (FIRST_EXTRACTION, SECOND_EXTRACTION):
        raise InvalidArgument(f"index {index.name} is from a newer release: its extraction is {index.extraction}")
    if index.skips_invalid and (index.strict or index.unique):
        raise InvalidArgument(f"index {index.name} is strict or unique, so it cannot skip invalid rows")
    for field in index.fields:
        _check_field(field)


def _check_field(field: IndexField) -> None:
    name = f"field {field.path[:PATH_BYTES_MAX]!r}"
    names = field.path.split(".", PATH_NAMES_MAX)
    if not all(names) or len(names) > PATH_NAMES_MAX or len(field.path.encode()) > PATH_BYTES_MAX:
        raise InvalidArgument(f"{name} must be 1 to {PATH_NAMES_MAX} dotted names, in {PATH_BYTES_MAX} bytes")
    if not field.path.isprintable():
        raise InvalidArgument(f"{name} has a control character")
    if not field.type or field.type not in IndexField.Type.values():
        raise InvalidArgument(f"{name} needs one of the types {', '.join(TYPE_NAMES)}")
    if field.path.startswith("$"):
        _check_built_in_field(name, field)
    if not field.default_part:
        return
    if field.is_list:
        raise InvalidArgument(f"{name} is a list, which takes no default")
    if part_for(field, field.default_part, "the default") != field.default_part:
        raise InvalidArgument(f"the default for {name} must be of type {type_name(field)}")


def _check_built_in_field(name: str, field: IndexField) -> None:
    if BUILT_IN_FIELDS.get(field.path) != type_name(field) or field.default_part:
        known = ", ".join(f"{path} ({kind})" for path, kind in BUILT_IN_FIELDS.items())
        raise InvalidArgument(f"{name}: the fields that begin with $ are {known}, and take no default")
    if field.is_list or field.type == IndexField.STR_IGNORE_CASE:
        raise InvalidArgument(f"{name} cannot be a list or ignore case")


def part_for(field: IndexField, part: bytes, role: str) -> bytes:
    """The part as this field stores it. Raises InvalidArgument for another type, unless the field can hold the
    number."""
    name = f"{role} for field {field.path!r}"
    if len(part) > INDEXED_BYTES_MAX:
        raise InvalidArgument(f"{name} takes {len(part)} bytes; the limit is {INDEXED_BYTES_MAX}")
    value = decode_field_part(name, part)
    if value is None:
        return part
    value = _converted(field, value)
    wanted = type_name(field)
    given = type_name_of(value)
    if given == wanted:
        return encode_field_part(name, value)
    if (wanted, given) == ("datetime", "naive_datetime"):
        raise InvalidArgument(f"{name} must have a time zone")
    if (wanted, given) == ("naive_datetime", "datetime"):
        raise InvalidArgument(f"{name} must have no time zone")
    raise InvalidArgument(f"{name} is of type {type(value).__name__}; it must be {wanted}")


def _converted(field: IndexField, value: Any) -> Any:
    if field.type == IndexField.FLOAT and type(value) is int:
        return float(value)
    if field.type == IndexField.DECIMAL and type(value) in (int, float):
        return Decimal(repr(value))  # the number as it was typed, and as JSON has it
    if field.type == IndexField.STR_IGNORE_CASE and type(value) is str:
        return fold_case(value)
    return value
