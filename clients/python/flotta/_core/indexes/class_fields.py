"""Completes the fields of an index from a table's type, and compares an existing index with that type."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.indexes.definitions import part_for, type_name
from flotta_cluster.indexes.values import NULL, TYPE_NAMES, decode_field_part, encode_field_part, parse_value
from flotta_proto.kvdb import coordinator_pb2 as pb

from flotta._core.indexes.decoded_fields import ABSENT, UNKNOWN, DecodedField, decoded_field, plain_value
from flotta._core.indexes.field_types import DeclaredField, declared_field
from flotta._core.indexes.written_fields import find_mismatches
from flotta.errors import InvalidArgumentError
from flotta.models import IndexField

if TYPE_CHECKING:
    from flotta._core.typed.json_codec import JsonCodec

_TIMES: Final = ("datetime", "naive_datetime")
_NUMBERS: Final = ("int", "float", "decimal")


class DefaultConflict(NamedTuple):
    """A conflict between the defaults of a field in an index and in a class.

    Rows that lack the field, if there are any, are indexed under one value and read as another.
    """

    place: int  # of the field in the index
    path: str
    index_part: bytes
    class_part: bytes
    message: str


class SuspectField(NamedTuple):
    """A field whose decoded value may differ from the indexed one. Only the rows can show whether it does."""

    field: pb.IndexField
    if_present: bool
    if_missing: bool
    if_long_number: bool  # pydantic reads a JSON number with a point through a float, also for a Decimal
    class_defaults: list[Any]
    attributes: list[str]


class ClassReview(NamedTuple):
    """The result of comparing an index with the class of a typed table."""

    conflicts: list[DefaultConflict]
    text_fields: dict[int, str]  # by place, with a message: indexed as text, which has another order than the values
    suspects: list[SuspectField]
    required: list[str]  # the paths without which a row does not decode
    mismatches: list[str]


def complete_field(field: IndexField, codec: JsonCodec, owner: str) -> IndexField:
    """Adds what the caller has left to the class. `field.type` is a name, or empty."""
    path = field.path
    stored = declared_field(codec, owner, path)
    decoded = decoded_field(codec, path)
    derived = _derived_type(stored, decoded)
    kind = str(field.type) or derived
    is_list = field.is_list
    if decoded.is_list and not stored.type:
        is_list = is_list or not (field.type and decoded.has_serializer)
    if not _can_store(kind, derived, decoded):
        raise InvalidArgumentError(f"field {path!r} of {owner} is of type {derived}, not {kind}")
    if field.is_list and decoded.type and not decoded.is_list and not decoded.has_serializer:
        raise InvalidArgumentError(f"field {path!r} of {owner} is of type {derived}, not a list")
    if kind not in TYPE_NAMES:
        return field
    if is_list or field.default is not None:
        return replace(field, type=kind, is_list=is_list)
    default = _class_default(field, kind, stored, decoded)
    return replace(field, type=kind, default=default)


def complete_field_from_schema(field: IndexField, codec: JsonCodec, owner: str) -> IndexField:
    """Like `complete_field`, by the rules of release 0.6, which trust the JSON Schema. Indexes of that release must
    still match their `create_index`."""
    stored = declared_field(codec, owner, field.path)
    kind = str(field.type) or stored.type
    if stored.type and kind != stored.type:
        raise InvalidArgumentError(f"field {field.path!r} of {owner} is of type {stored.type}, not {kind}")
    if not field.type:
        if stored.aliases:
            raise InvalidArgumentError(f"field {field.path!r} has an alias, and needs a type")
        if len(stored.defaults) > 1:
            raise _several_defaults(field.path)
    default = _schema_default(kind, stored) if field.default is None else field.default
    return replace(field, type=kind, default=default)


def review_class(codec: JsonCodec, owner: str, index: pb.IndexDefinition) -> ClassReview:
    """Compares an index with the class that reads the rows."""
    review = ClassReview([], {}, [], [], list(find_mismatches(codec, owner, [index])))
    for place, field in enumerate(index.fields):
        if field.path.startswith("$"):
            continue
        decoded = decoded_field(codec, field.path)
        if not decoded.may_be_stored:
            continue
        if decoded.type and not decoded.defaults:
            review.required.append(field.path)
        if type_name(field) == "str" and _missorts_as_text(decoded):
            review.text_fields[place] = (
                f"index {index.name} compares {field.path!r} as text, but {owner} reads it as {decoded.type}, which "
                "has another order. Leave the field's type to the class, in a new index"
            )
        parts = _default_parts(field, decoded)
        is_certain = len(parts) <= 1 and None not in parts and not decoded.has_alias
        if_missing = not is_certain or (decoded.has_validator and not field.default_part)
        if_long_number = type_name(field) == decoded.type == "decimal"
        if if_missing or decoded.has_validator or if_long_number:
            review.suspects.append(
                SuspectField(
                    field, decoded.has_validator, if_missing, if_long_number, decoded.defaults, decoded.attributes
                )
            )
        if len(parts) == 1 and any(default is not ABSENT for default in decoded.defaults):
            _review_default(review, index, place, parts.pop(), owner)
    return review


def _review_default(
    review: ClassReview, index: pb.IndexDefinition, place: int, class_part: bytes | None, owner: str
) -> None:
    field = index.fields[place]
    index_part = field.default_part or NULL
    if class_part is None or class_part == index_part:
        return
    index_default = decode_field_part(field.path, index_part)
    class_default = decode_field_part(field.path, class_part)
    message = (
        f"index {index.name} finds rows that lack {field.path!r} under {index_default!r:.80}, but {owner} reads "
        f"them as {class_default!r:.80}. Rewrite such rows, or create an index with a new name"
    )
    review.conflicts.append(DefaultConflict(place, field.path, index_part, class_part, message))


def _derived_type(stored: DeclaredField, decoded: DecodedField) -> str:
    """The type whose order is that of the decoded values. A number that stands for another type stays a number."""
    if not stored.type or (stored.type == "datetime" and decoded.type in _TIMES):
        return decoded.type
    if stored.type == "str" and not decoded.is_list and _missorts_as_text(decoded):
        return "decimal" if decoded.type in _NUMBERS else decoded.type  # only decimals are read from text
    return stored.type


def _missorts_as_text(decoded: DecodedField) -> bool:
    if decoded.type == "date":
        return decoded.has_validator and decoded.has_serializer  # only then can it have a format other than ISO 8601
    return decoded.type in _TIMES or decoded.type in _NUMBERS


def _can_store(kind: str, derived: str, decoded: DecodedField) -> bool:
    if not derived or kind == derived or decoded.has_serializer:
        return True
    return (derived, kind) in (("datetime", "naive_datetime"), ("decimal", "str"))


def _several_defaults(path: str) -> InvalidArgumentError:
    return InvalidArgumentError(f"field {path!r} has several defaults; pass IndexField(path, type, default)")


def _class_default(field: IndexField, kind: str, stored: DeclaredField, decoded: DecodedField) -> Any:
    message = pb.IndexField(path=field.path, type=pb.IndexField.Type.Value(kind.upper()))
    known = [default for default in decoded.defaults if default is not UNKNOWN]
    parts = {_default_part(message, default) for default in known}
    if len(parts) > 1 and not field.type:
        raise _several_defaults(field.path)
    if len(parts) == 1 and (part := parts.pop()) is not None:
        return decode_field_part(field.path, part)
    if len(known) == 1 and not stored.defaults and not field.type:
        raise InvalidArgumentError(
            f"field {field.path!r} is stored as {kind}, but its default is not one; "
            f"pass IndexField({field.path!r}, {kind!r}, default)"
        )
    return _schema_default(kind, stored)


def _schema_default(kind: str, stored: DeclaredField) -> Any:
    if len(stored.defaults) != 1 or kind not in TYPE_NAMES:
        return None
    default = stored.defaults[0]
    return parse_value(kind, default) if isinstance(default, str) else default


def _default_parts(field: pb.IndexField, decoded: DecodedField) -> set[bytes | None]:
    return {_default_part(field, default) for default in decoded.defaults}


def _default_part(field: pb.IndexField, default: Any) -> bytes | None:
    """None if the default is unknown, or the field cannot hold it."""
    if default is UNKNOWN:
        return None
    value = plain_value(default)
    if field.is_list:
        return None if value else NULL
    try:
        if isinstance(value, str):
            value = parse_value(type_name(field), value)
        return part_for(field, encode_field_part("the default", value), "the default")
    except InvalidArgument:
        return None
