"""The rules for the definition of an index. Pure."""

from __future__ import annotations

import re
from typing import Final

from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition, IndexField, TableOptions

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.indexes.values import PARTS_BYTES_MAX, TYPE_NAMES, decode_part, encode_part

INDEXES_MAX: Final = 8  # of one table
FIELDS_MAX: Final = 4
PATH_NAMES_MAX: Final = 8
PATH_BYTES_MAX: Final = 128
TAG: Final = "$tag"
BUILT_IN_FIELDS: Final = {"$created": "datetime", "$updated": "datetime", TAG: "str"}
_NAME: Final = re.compile(r"\w[\w.-]{0,63}", re.ASCII)


def type_name(field: IndexField) -> str:
    return IndexField.Type.Name(field.type).lower()


def without_state(index: IndexDefinition) -> IndexDefinition:
    """The user's definition, which is the same in every cluster."""
    return IndexDefinition(name=index.name, fields=index.fields, unique=index.unique)


def definitions_of(options: TableOptions | None) -> list[IndexDefinition]:
    """The indexes that a backup or a mirror of the table gets, by name."""
    return [] if options is None else [without_state(index) for index in options.indexes if not index.error]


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
    for field in index.fields:
        names, name = field.path.split(".", PATH_NAMES_MAX), f"field {field.path[:PATH_BYTES_MAX]!r}"
        if not all(names) or len(names) > PATH_NAMES_MAX or len(field.path.encode()) > PATH_BYTES_MAX:
            raise InvalidArgument(f"{name} must be 1 to {PATH_NAMES_MAX} dotted names, in {PATH_BYTES_MAX} bytes")
        if not field.path.isprintable():
            raise InvalidArgument(f"{name} has a control character")
        if not field.type or field.type not in IndexField.Type.values():
            raise InvalidArgument(f"{name} needs one of the types {', '.join(TYPE_NAMES)}")
        if field.path[0] == "$" and (BUILT_IN_FIELDS.get(field.path) != type_name(field) or field.default_part):
            known = ", ".join(f"{path} ({kind})" for path, kind in BUILT_IN_FIELDS.items())
            raise InvalidArgument(f"{name}: the fields that begin with $ are {known}, and take no default")
        if field.default_part and part_for(field, field.default_part, "the default") != field.default_part:
            raise InvalidArgument(f"the default for {name} must be of type {type_name(field)}")


def part_for(field: IndexField, part: bytes, role: str) -> bytes:
    """The part as this field stores it. Raises InvalidArgument for another type, except an int for a float."""
    name, wanted = f"{role} for field {field.path!r}", type_name(field)
    if len(part) > PARTS_BYTES_MAX:
        raise InvalidArgument(f"{name} takes {len(part)} bytes; the limit is {PARTS_BYTES_MAX}")
    value = decode_part(name, part)
    if wanted == "float" and type(value) is int:
        return encode_part(name, float(value))
    if value is not None and type(value).__name__.lower() != wanted:
        raise InvalidArgument(f"{name} is of type {type(value).__name__}; it must be {wanted}")
    return part
