"""Converts between the caller's indexes and their messages, and checks fields against the table's type."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime
from enum import Enum

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.indexes.definitions import (
    BUILT_IN_FIELDS,
    check_definition,
    check_index_name,
    is_strict,
    part_for,
    type_name,
)
from flotta_cluster.indexes.values import (
    NULL,
    PARTS_BYTES_MAX,
    TYPE_NAMES,
    decode_field_part,
    encode_field_part,
    parse_value,
)
from flotta_proto.flotta.indexes_pb2 import IndexStatus
from flotta_proto.kvdb import coordinator_pb2 as pb

from flotta._core import arguments
from flotta._core.values import Values
from flotta.errors import InvalidArgumentError
from flotta.models import IndexField, IndexInfo


@contextmanager
def client_errors() -> Iterator[None]:
    try:
        yield
    except InvalidArgument as error:
        raise InvalidArgumentError(error.message) from None


def index_name(name: str) -> str:
    with client_errors():
        check_index_name(arguments.text("name", name))
    return name


def part_of(name: str, value: object) -> bytes:
    with client_errors():
        return encode_field_part(name, value.value if isinstance(value, Enum) else value)


def definition_of(
    name: str, fields: Sequence[str | IndexField], unique: bool, values: Values | None, strict: bool = False
) -> pb.IndexDefinition:
    if isinstance(fields, str | bytes) or not isinstance(fields, Sequence):
        raise InvalidArgumentError(f'fields is of type {type(fields).__name__}; it must be a list, such as ["email"]')
    index = pb.IndexDefinition(
        name=name, unique=arguments.flag("unique", unique), strict=arguments.flag("strict", strict)
    )
    with client_errors():
        for field in fields:
            index.fields.append(_field_of(field if isinstance(field, IndexField) else IndexField(field), values))
        check_definition(index)
    return index


def _field_of(field: IndexField, values: Values | None) -> pb.IndexField:
    path, default = arguments.text("field", field.path), field.default
    kind = str(getattr(field.type, "__name__", field.type)).lower()
    if path.startswith("$"):
        kind = kind or BUILT_IN_FIELDS.get(path, "str")
    elif values is not None and values.json is not None:
        from flotta._core.field_types import declared_field  # imports pydantic

        declared, defaults, aliases = declared_field(values.json.schema, values.name, path)
        if kind and declared and kind != declared:
            raise InvalidArgumentError(f"field {path!r} of {values.name} is of type {declared}, not {kind}")
        if len(defaults) > 1 and not kind:
            raise InvalidArgumentError(f"field {path!r} has several defaults; pass IndexField(path, type, default)")
        if aliases and not kind:
            raise InvalidArgumentError(
                f"field {path!r} is also read through the alias {aliases[0]!r}, and the index would miss rows that are "
                f"stored that way. Rewrite any such rows with `put`, then pass IndexField({path!r}, {declared!r})"
            )
        kind = kind or declared
        if default is None and len(defaults) == 1 and kind in TYPE_NAMES:
            default = parse_value(kind, defaults[0]) if isinstance(defaults[0], str) else defaults[0]
    if kind not in TYPE_NAMES:
        advice = f"if it is stored as one, pass IndexField({path!r:.80}, type)"
        raise InvalidArgumentError(f"field {path!r:.80} needs one of the types {', '.join(TYPE_NAMES)}: {advice}")
    message = pb.IndexField(path=path, type=pb.IndexField.Type.Value(kind.upper()))
    message.is_list = arguments.flag("is_list", field.is_list)
    if arguments.flag("ignore_case", field.ignore_case):
        if kind != "str":
            raise InvalidArgumentError(f"ignore_case needs a string, but field {path!r:.80} is of type {kind}")
        message.type = pb.IndexField.STR_IGNORE_CASE
    if default is not None:
        message.default_part = part_for(message, part_of(f"the default for field {path!r}", default), "the default")
    return message


def check_indexable(name: str, paths: Sequence[str], value: object) -> None:
    """Refuse what the table's type allows but the index cannot hold, such as a naive datetime."""
    size = 0
    for path in paths:
        member = value
        for step in path.split("."):
            member = member.get(step) if isinstance(member, Mapping) else getattr(member, step, None)
        if isinstance(member, str | int | float | datetime):
            size += len(part_of(f"field {path!r} of index {name}", member))
    if size > PARTS_BYTES_MAX:
        raise InvalidArgumentError(f"the fields of index {name} take {size} bytes; the limit is {PARTS_BYTES_MAX}")


def public_field(field: pb.IndexField) -> IndexField:
    default = decode_field_part(field.path, field.default_part or NULL)
    ignore_case = field.type == pb.IndexField.STR_IGNORE_CASE
    return IndexField(field.path, type_name(field), default, ignore_case, field.is_list)


def info_of(status: IndexStatus) -> IndexInfo:
    index = status.index
    return IndexInfo(
        index.name,
        tuple(map(public_field, index.fields)),
        index.unique,
        "failed" if index.error else "ready" if index.ready and status.shards_ready == status.shards else "building",
        *(status.shards, status.shards_ready, status.rows, status.error, status.invalid_rows, status.waits_for),
        strict=is_strict(index),
    )
