"""Codecs, which convert between the values of a typed table and the bytes that are stored."""

from __future__ import annotations

import operator
import re
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Protocol, TypeVar

from flotta import arguments
from flotta.errors import DecodeError, InvalidArgumentError
from flotta.interruptions import is_interruption

T = TypeVar("T")
_PROBLEMS_MAX = 3  # in one message
_MASKED = b'"**********"'  # what pydantic writes for a secret


class Codec(Protocol[T]):
    """Any object with these two methods can be given to `Client.table` in place of a type. Preview."""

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
        if kind is str:
            self._encode, self._decode = str.encode, bytes.decode
        elif kind is int:  # digits, as `increment` writes them
            self._encode, self._decode = lambda value: b"%d" % operator.index(value), int
        elif isinstance(kind, str | bytes | list | dict | set):
            raise InvalidArgumentError("values must be a type such as list[Order], or an object with encode and decode")
        elif not isinstance(kind, type) and hasattr(kind, "encode") and hasattr(kind, "decode"):
            self._encode, self._decode, self.name = kind.encode, kind.decode, type(kind).__name__
        else:
            self._encode, self._decode = _json_of(kind)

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


@lru_cache(maxsize=256)  # a schema takes milliseconds to build, and programs call `table` for each request
def _json_of(kind: Any) -> tuple[Callable[[Any], bytes], Callable[[bytes], Any]]:
    import pydantic  # takes longer than the rest of the SDK

    # Models keep their own settings. The union passes these on to dataclasses, for which an adapter takes none.
    config = pydantic.ConfigDict(ser_json_bytes="base64", val_json_bytes="base64", ser_json_inf_nan="constants")
    try:
        adapter: pydantic.TypeAdapter[Any] = pydantic.TypeAdapter(kind | None, config=config)
        adapter.validate_python(None)  # raises if the type refers to one that is not defined
    except (pydantic.PydanticUserError, TypeError) as error:
        raise InvalidArgumentError(f"values of {kind!r} cannot be stored as JSON; give a codec: {error}") from error
    decode = adapter.validator.validate_json

    def encode(value: Any) -> bytes:
        data = adapter.dump_json(value, by_alias=True, round_trip=True, warnings="error")
        again = decode(data)  # what cannot be read is not stored
        if _MASKED in data and again != value:
            raise TypeError("pydantic masks its secrets; give them a serializer")
        return data

    return encode, decode


def _problem(error: Exception) -> str:
    """pydantic's and Python's own texts quote the value."""
    if type(error).__name__ == "ValidationError" and hasattr(error, "errors"):
        found = error.errors()[:_PROBLEMS_MAX]
        return "; ".join(f"{'.'.join(map(str, one['loc'])) or 'the value'}: {one['msg']}" for one in found)
    if fields := re.findall(r"Expected `([^`]*)`[^[]*\[field_name='(\w+)'", str(error)):
        return "; ".join(f"{field} must be {kind}" for kind, field in fields[:_PROBLEMS_MAX])
    return str(error) if type(error) is TypeError else type(error).__name__
