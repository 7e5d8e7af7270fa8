"""The codec of the types that are stored as JSON. Imported on first use: pydantic loads slower than the whole SDK."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Annotated, Any, get_origin

import pydantic
from typing_extensions import TypeAliasType

from flotta._core.field_names import FieldNames
from flotta._core.round_trips import first_change
from flotta._core.unknown_fields import UnknownFields, typed_dicts_in
from flotta.errors import InvalidArgumentError

_CONFIG = pydantic.ConfigDict(ser_json_bytes="base64", val_json_bytes="base64", ser_json_inf_nan="constants")


class JsonCodec:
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
        self._typed_dicts = set(typed_dicts_in(adapter.core_schema))

    def decode(self, data: bytes) -> Any:
        return self._validate(data, by_name=True)

    def encode(self, value: Any) -> bytes:
        data = self._dump(value, warnings="error")
        if where := first_change(value, self.decode(data)):
            raise TypeError(f"{where} would not survive a round trip")
        return data

    def is_same(self, value: Any, decoded: Any) -> bool:
        return not first_change(value, decoded)

    def encoder_after(self, stored: bytes, value: Any, matches: Callable[[Any, bytes], bool]) -> Callable[[Any], bytes]:
        """Like `encode`, but keeps the unknown fields of `stored`, which has just been decoded to `value`."""
        if (known := self._dump(value, warnings=False)) == stored:
            return self.encode
        if stored.endswith(b"}") and known.startswith(stored[:-1] + b","):  # the type has only appended fields
            return self.encode
        unknown = UnknownFields(stored, known, value, self._typed_dicts, self.names)
        return lambda new: unknown.add_to(self.encode(new), new, partial(matches, new))
