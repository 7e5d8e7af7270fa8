"""Converts between the caller's indexes and their messages."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from enum import Enum
from typing import Final, Literal

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.indexes.definitions import (
    BUILT_IN_FIELDS,
    check_definition,
    check_index_name,
    is_strict,
    part_for,
    type_name,
)
from flotta_cluster.indexes.values import NULL, TYPE_NAMES, decode_field_part, encode_field_part
from flotta_proto.flotta.indexes_pb2 import IndexStatus
from flotta_proto.kvdb import coordinator_pb2 as pb

from flotta._core import arguments
from flotta._core.indexes.decoded_fields import ABSENT, decoded_field
from flotta._core.values import Values
from flotta.errors import AlreadyExistsError, InvalidArgumentError
from flotta.models import IndexField, IndexInfo

_PYDANTIC_TYPES: Final = {"awaredatetime": "datetime", "naivedatetime": "naive_datetime"}


@contextmanager
def client_errors() -> Iterator[None]:
    try:
        yield
    except InvalidArgument as error:
        raise InvalidArgumentError(error.message) from None


def index_name(name: str) -> str:
    try:  # as in `part_of`: each query of a transaction comes here
        check_index_name(arguments.text("name", name))
    except InvalidArgument as error:
        raise InvalidArgumentError(error.message) from None
    return name


def part_of(name: str, value: object) -> bytes:
    try:  # each query comes here, and `client_errors` takes longer than the encoding
        return encode_field_part(name, value.value if isinstance(value, Enum) else value)
    except InvalidArgument as error:
        raise InvalidArgumentError(error.message) from None


class WantedIndex:
    """The arguments of `create_index`. Raises InvalidArgumentError if they can neither create nor match an index."""

    def __init__(
        self, name: str, fields: Sequence[str | IndexField], unique: bool, strict: bool | None, values: Values | None
    ) -> None:
        if isinstance(fields, str | bytes) or not isinstance(fields, Sequence):
            kind = type(fields).__name__
            raise InvalidArgumentError(f'fields is of type {kind}; it must be a list, such as ["email"]')
        self.name = name
        self._unique = arguments.flag("unique", unique)
        self.strict = None if strict is None else arguments.flag("strict", strict)
        if self._unique and self.strict is False:
            raise InvalidArgumentError("a unique index cannot skip rows, which could hide a duplicate: omit strict")
        self._values = values
        self._fields = [_checked_field(field) for field in fields]
        self.paths_with_default = {field.path for field in self._fields if field.default is not None}
        self._earlier = self._earlier_definition()
        if self._earlier is None:
            self.definition()

    def definition(self) -> pb.IndexDefinition:
        """That of a new index."""
        values = self._values
        if values is None or values.json is None:
            return self._define(lambda field: field)
        from flotta._core.indexes.class_fields import complete_field  # imports pydantic

        codec = values.json
        return self._define(lambda field: complete_field(field, codec, values.name))

    def check_matches(self, existing: pb.IndexDefinition) -> None:
        """An index that is not strict matches in any case, because it can be declared again."""
        is_same = self._earlier is not None and _has_same_fields(existing, self._earlier)
        is_same = is_same or _has_same_fields(existing, self._definition_like(existing))
        if not is_same or (self.strict is False and is_strict(existing)):
            raise AlreadyExistsError(
                f"index {self.name} has another definition: {_describe(existing)}, but this call asks for "
                f"{_describe(self.definition())}; drop it, or use another name"
            )

    def _definition_like(self, existing: pb.IndexDefinition) -> pb.IndexDefinition:
        """A class may have changed a default since the index was created. Queries check whether any row is affected."""
        wanted = self.definition()
        if self._values is None or self._values.json is None:
            return wanted
        for field, other in zip(wanted.fields, existing.fields, strict=False):
            is_declared = all(
                default is not ABSENT for default in decoded_field(self._values.json, field.path).defaults
            )
            if is_declared and field.path not in self.paths_with_default:
                field.default_part = other.default_part
        return wanted

    def _earlier_definition(self) -> pb.IndexDefinition | None:
        """The one that release 0.6 takes from the table's class, if it accepts the arguments."""
        values = self._values
        if values is None or values.json is None:
            return None
        from flotta._core.indexes.class_fields import complete_field_from_schema  # imports pydantic

        codec = values.json
        with suppress(InvalidArgumentError):
            return self._define(lambda field: complete_field_from_schema(field, codec, values.name))
        return None

    def _define(self, complete: Callable[[IndexField], IndexField]) -> pb.IndexDefinition:
        index = pb.IndexDefinition(name=self.name, unique=self._unique, skips_invalid=self.strict is False)
        index.strict = not self._unique if self.strict is None else self.strict  # `unique` implies it
        with client_errors():
            for field in self._fields:
                is_built_in = field.path.startswith("$")
                index.fields.append(_field_message(field if is_built_in else complete(field)))
            check_definition(index)
        return index


def _has_same_fields(existing: pb.IndexDefinition, wanted: pb.IndexDefinition) -> bool:
    return existing.fields == wanted.fields and existing.unique == wanted.unique


def _describe(index: pb.IndexDefinition) -> str:
    return f"{[public_field(field) for field in index.fields]}, unique={index.unique}, strict={is_strict(index)}"


def _checked_field(given: str | IndexField) -> IndexField:
    """The field with its type as a name, which is empty if the table's class must supply it."""
    field = given if isinstance(given, IndexField) else IndexField(given)
    path = arguments.text("field", field.path)
    arguments.flag("ignore_case", field.ignore_case)
    arguments.flag("is_list", field.is_list)
    kind = str(getattr(field.type, "__name__", field.type)).lower()
    if path.startswith("$") and not kind:
        kind = BUILT_IN_FIELDS.get(path, "str")
    return replace(field, type=_PYDANTIC_TYPES.get(kind, kind))


def _field_message(field: IndexField) -> pb.IndexField:
    path = field.path
    kind = str(field.type)
    if kind not in TYPE_NAMES:
        advice = f"if it is stored as one, pass IndexField({path!r:.80}, type), with is_list=True for a list of them"
        raise InvalidArgumentError(f"field {path!r:.80} needs one of the types {', '.join(TYPE_NAMES)}: {advice}")
    message = pb.IndexField(path=path, type=pb.IndexField.Type.Value(kind.upper()), is_list=field.is_list)
    if field.ignore_case:
        if kind != "str":
            raise InvalidArgumentError(f"ignore_case needs a string, but field {path!r:.80} is of type {kind}")
        message.type = pb.IndexField.STR_IGNORE_CASE
    if field.default is not None and field.default is not IndexField.NO_DEFAULT:
        part = part_of(f"the default for field {path!r}", field.default)
        message.default_part = part_for(message, part, "the default")
    return message


def public_field(field: pb.IndexField) -> IndexField:
    default = decode_field_part(field.path, field.default_part or NULL)
    ignore_case = field.type == pb.IndexField.STR_IGNORE_CASE
    return IndexField(field.path, type_name(field), default, ignore_case, field.is_list)


def info_of(status: IndexStatus) -> IndexInfo:
    index = status.index
    return IndexInfo(
        name=index.name,
        fields=tuple(map(public_field, index.fields)),
        unique=index.unique,
        state=_state_of(status),
        shards=status.shards,
        shards_ready=status.shards_ready,
        rows=status.rows,
        error=status.error,
        invalid_rows=status.invalid_rows,
        waits_for=status.waits_for,
        strict=is_strict(index),
        skips_invalid=index.skips_invalid,
    )


def _state_of(status: IndexStatus) -> Literal["building", "ready", "failed"]:
    if status.index.error:
        return "failed"
    if status.index.ready and status.shards_ready == status.shards:
        return "ready"
    return "building"
