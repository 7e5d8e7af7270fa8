"""Codecs, which convert between the values of a typed table and the bytes that are stored."""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Mapping
from dataclasses import fields, is_dataclass
from datetime import datetime
from functools import lru_cache, partial
from typing import Annotated, Any, Protocol, TypeVar, get_origin

from flotta._core import arguments
from flotta._core.interruptions import is_interruption
from flotta.errors import DecodeError, InvalidArgumentError

T = TypeVar("T")
_CLASS = "its class"
_PROBLEMS_MAX = 3  # in one message


class Codec(Protocol[T]):
    """Any object with these two methods can be given to `Client.table` in place of a type."""

    def encode(self, value: T, /) -> bytes:
        """The bytes to store. An exception becomes an InvalidArgumentError."""
        ...

    def decode(self, data: bytes, /) -> T:
        """The value for stored bytes. An exception becomes a DecodeError."""
        ...


class Values:
    """A table's codec, with errors that name the key. They never contain the value, which may be secret."""

    def __init__(self, kind: Any) -> None:
        self.kind = kind
        self.name = kind.__name__ if isinstance(kind, type) else repr(kind)
        self._encode: Callable[[Any], Any]
        self._decode: Callable[[bytes], Any]
        self.is_ordered = kind is str  # whether its bytes sort as its values do
        if kind is str:
            self._encode, self._decode = str.encode, bytes.decode
        elif kind is int:  # digits, as `increment` writes them
            self._encode, self._decode = lambda value: b"%d" % operator.index(value), int
        elif isinstance(kind, str | bytes | list | dict | set):
            raise InvalidArgumentError("values must be a type such as list[Order], or an object with encode and decode")
        elif not isinstance(kind, type) and hasattr(kind, "encode") and hasattr(kind, "decode"):
            self._encode, self._decode, self.name = kind.encode, kind.decode, type(kind).__name__
            self.is_ordered = True  # its author knows
        else:
            self._encode, self._decode = _json_of(_Type(kind))

    def __reduce__(self) -> tuple[type[Values], tuple[Any]]:
        return Values, (self.kind,)

    def encode(self, key: object, value: object) -> bytes:
        if value is None:
            raise InvalidArgumentError(f"the value of {key!r:.80} is None, which stands for a missing key")
        try:
            return arguments.value(self._encode(value))
        except InvalidArgumentError:
            raise
        except Exception as error:
            if is_interruption(error, error.__context__, is_cancelled=False):
                raise
            problem = f"is of type {type(value).__name__}, and does not fit {self.name}: {_problem(error)}"
            raise InvalidArgumentError(f"the value of {key!r:.80} {problem}") from error

    def decode(self, key: bytes, data: bytes) -> Any:
        try:
            if (value := self._decode(data)) is None:
                raise TypeError("it is null")
            return value
        except Exception as error:
            if is_interruption(error, error.__context__, is_cancelled=False):
                raise
            message = f"the stored value of {key!r} does not fit {self.name}: {_problem(error)}"
            raise DecodeError(message, key=key) from error


class _Unread(Values):
    def __init__(self) -> None:
        """Needs no codec."""

    def decode(self, key: bytes, data: bytes) -> None:
        return None


UNREAD = _Unread()
"""For the entries of a typed table that were read without their values."""


def values_of(kind: Any) -> Values | None:
    """None for plain bytes."""
    return None if kind is bytes else Values(kind)


class _Type:
    """A key of the cache. `A | B` equals `B | A`, but reads differently, and `Annotated` may have no hash."""

    def __init__(self, kind: Any) -> None:
        self.kind, self._name = kind, repr(kind)

    def __hash__(self) -> int:
        return hash(self._name)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Type) and (self._name, self.kind) == (other._name, other.kind)


@lru_cache(maxsize=256)  # a schema takes milliseconds to build, and programs call `table` for each request
def _json_of(key: _Type) -> tuple[Callable[[Any], bytes], Callable[[bytes], Any]]:
    import pydantic  # takes longer than the rest of the SDK
    from typing_extensions import TypeAliasType

    kind = key.kind
    alias: Any = TypeAliasType  # hides `Annotated` from Python 3.11's unions, which hash their members
    member = alias("Value", kind) if get_origin(kind) is Annotated else kind
    # Models keep their own settings. The union passes these on to dataclasses, for which an adapter takes none.
    config = pydantic.ConfigDict(ser_json_bytes="base64", val_json_bytes="base64", ser_json_inf_nan="constants")
    try:
        adapter: pydantic.TypeAdapter[Any] = pydantic.TypeAdapter(member | None, config=config)
        adapter.validate_python(None)  # raises if the type refers to one that is not defined
    except (pydantic.PydanticUserError, TypeError) as error:
        raise InvalidArgumentError(f"values of {kind!r} cannot be stored as JSON; give a codec: {error}") from error
    decode = partial(adapter.validator.validate_json, by_name=True)

    def encode(value: Any) -> bytes:
        data = adapter.dump_json(value, by_alias=False, round_trip=True, warnings="error")
        if (again := decode(data)) != value and (where := _first_change(value, again, "the value")):
            raise TypeError(f"{where} would not come back as it is")
        return data

    return encode, decode


def _first_change(before: Any, after: Any, path: str) -> str:
    """Where a round trip has changed a value; empty if it has not. A tuple may become a list."""
    parts: list[dict[Any, Any]] = []
    for value in (before, after):
        if is_dataclass(value) and not isinstance(value, type):
            parts.append({_CLASS: type(value)} | {field.name: getattr(value, field.name) for field in fields(value)})
        elif hasattr(value, "model_fields_set") and not isinstance(value, type):
            parts.append({_CLASS: type(value)} | dict(value))
        elif isinstance(value, Mapping | list | tuple):
            parts.append(dict(value if isinstance(value, Mapping) else enumerate(value)))
        elif isinstance(value, datetime) and value.tzinfo is not None:  # in a repeated hour, other zones never equal it
            parts.append({"time": value.timestamp()})
    if len(parts) < 2:
        return "" if before == after or (before != before and after != after) else path  # NaN
    if parts[0].keys() != parts[1].keys():
        return path
    is_named = _CLASS in parts[0]  # keys of dicts are data, which messages do not show
    changes = (_first_change(part, parts[1][name], f"{name}" if is_named else path) for name, part in parts[0].items())
    return next(filter(None, changes), "")


def _problem(error: Exception) -> str:
    """pydantic's and Python's own texts quote the value."""
    if type(error).__name__ == "ValidationError" and hasattr(error, "errors"):
        found = error.errors()[:_PROBLEMS_MAX]
        return "; ".join(f"{'.'.join(map(str, one['loc'])) or 'the value'}: {one['msg']}" for one in found)
    if fields := re.findall(r"Expected `([^`]*)`[^[]*\[field_name='(\w+)'", str(error)):
        return "; ".join(f"{field} must be {kind}" for kind, field in fields[:_PROBLEMS_MAX])
    if type(error).__name__ == "PydanticSerializationError":
        return "it has another type, or a part without a JSON form"
    return str(error) if type(error) is TypeError else type(error).__name__
