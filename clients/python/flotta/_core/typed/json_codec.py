"""The codec of the types that are stored as JSON. Imported on first use: pydantic loads slower than the whole SDK."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence, Set
from functools import partial
from typing import Annotated, Any, get_origin

import pydantic
from pydantic_core import CoreConfig, PydanticSerializationError, from_json
from typing_extensions import TypeAliasType

from flotta._core.typed.field_names import FieldNames, Schema, schemas_in
from flotta._core.typed.generated_defaults import GeneratedDefaults
from flotta._core.typed.merges import Merge
from flotta._core.typed.misfits import (
    check_depth,
    describe_change,
    describe_invalid,
    describe_redefined,
    describe_unsupported,
)
from flotta._core.typed.round_trips import first_change
from flotta.errors import InvalidArgumentError

_CONFIG = pydantic.ConfigDict(ser_json_bytes="base64", val_json_bytes="base64", ser_json_inf_nan="constants")
_VALIDATOR_CONFIG = CoreConfig(val_json_bytes="base64")


class JsonCodec:
    """Encodes and decodes the values of a type that is stored as JSON."""

    def __init__(self, kind: Any, by_alias: bool) -> None:
        alias: Any = TypeAliasType  # hides `Annotated` from Python 3.11's unions, which hash their members
        member = alias("Value", kind) if get_origin(kind) is Annotated else kind
        try:
            # Models keep their own settings. The union passes ours on to dataclasses, for which an adapter takes none.
            adapter: pydantic.TypeAdapter[Any] = pydantic.TypeAdapter(member | None, config=_CONFIG)
            adapter.validate_python(None)  # raises if the type refers to one that is not defined
        except (pydantic.PydanticUserError, TypeError) as error:
            raise InvalidArgumentError(f"values of {kind!r} cannot be stored as JSON; give a codec: {error}") from error
        self.schema = adapter.core_schema
        self.by_alias = by_alias
        self.names = FieldNames(self.schema, by_alias)
        self._validate = adapter.validator.validate_json
        self._dump = partial(adapter.serializer.to_json, by_alias=by_alias, round_trip=True)
        self.read: Callable[[bytes], Any] = self.decode
        """Like `decode`, but raises if the next read of the same bytes would give another value."""
        if not _may_have_aliases(self.schema):
            self.read = self._validate  # `by_name` changes nothing, and passing it takes a sixth of a small row's time
        generated = GeneratedDefaults(self.schema, _VALIDATOR_CONFIG, self.read, partial(self._dump, warnings=False))
        if generated.exist:
            self.read = generated.read

    def decode(self, data: bytes) -> Any:
        return self._validate(data, by_name=True)

    def parse(self, data: bytes) -> Any:
        """The plain tree of a text that `decode` accepts, in a third of the time of `json.loads`."""
        return from_json(data)

    def encode(self, value: Any) -> bytes:
        try:
            data = self._dump(value, warnings="error")
        except PydanticSerializationError:
            if self._can_dump(value):  # so a signal has interrupted a serializer; pydantic keeps no cause to show that
                raise
            check_depth(value)
            data = self._dump(self._as_declared(value), warnings="error")
        try:
            decoded = self.decode(data)
        except pydantic.ValidationError:
            check_depth(value)
            raise
        if change := first_change(value, decoded):
            raise TypeError(describe_change(change, self.names.stored))
        return data

    def _can_dump(self, value: Any) -> bool:
        try:
            self._dump(value, warnings="error")
        except PydanticSerializationError:
            return False
        return True

    def _as_declared(self, value: Any) -> Any:
        """A copy whose parts have the declared types, so that equal values are stored alike."""
        declared = self.names.stored
        unsupported: list[Any] = []
        try:
            data = self._dump(value, warnings=False, fallback=partial(_plain_container, unsupported))
            if unsupported:
                raise TypeError(describe_unsupported(value, unsupported[0], declared))
            return self.decode(data)
        except (PydanticSerializationError, pydantic.ValidationError) as error:
            classes = {part["cls"] for part in schemas_in(self.schema) if "cls" in part}
            if problem := describe_redefined(value, classes, declared):
                raise TypeError(problem) from error
            if isinstance(error, pydantic.ValidationError):
                raise TypeError(describe_invalid(value, error.errors(), declared)) from error
            raise

    def is_same(self, value: Any, decoded: Any) -> bool:
        return not first_change(value, decoded)

    def merge_for(self, stored: bytes, value: Any, *, is_shared: bool, normalises: bool = False) -> Merge | None:
        """None if encoding `value`, to which `stored` was just decoded, loses nothing."""
        if (known := self._dump(value, warnings=False)) == stored:
            return None
        if stored.endswith(b"}") and known.startswith(stored[:-1] + b","):  # the type has only appended fields
            return None
        return Merge(stored, known, value, self.names, is_shared=is_shared, normalises=normalises)


def _may_have_aliases(schema: Schema) -> bool:
    """Older releases of pydantic describe a named tuple as arguments, whose aliases are in no schema of their own."""
    return any("validation_alias" in part or part["type"].startswith("arguments") for part in schemas_in(schema))


def _plain_container(unsupported: list[Any], part: Any) -> Any:
    """For a part that pydantic cannot write. If it is no container, it is added to `unsupported`."""
    if isinstance(part, Mapping):
        return dict(part)
    if isinstance(part, Sequence | Set):
        return list(part)
    unsupported.append(part)
    return None
