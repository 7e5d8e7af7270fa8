"""Codecs, which convert between the values of a typed table and the bytes that are stored."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

from flotta_runtime import library_errors

from flotta._core import arguments
from flotta._interruptions import is_interruption
from flotta.changes import Change
from flotta.errors import DecodeError, InvalidArgumentError

if TYPE_CHECKING:
    from flotta._core.typed.json_codec import JsonCodec
    from flotta._core.typed.merges import Merge

T = TypeVar("T")
_PROBLEMS_MAX = 3  # in one message
_QUOTED_ERRORS = ("TypeError", "MissingDefaultError")  # their texts have no data


class Values:
    """A table's codec, with errors that name the key. They never contain the value, which may be secret."""

    def __init__(self, kind: Any, by_alias: bool = False) -> None:
        self.kind = kind
        self.name = kind.__name__ if isinstance(kind, type) else repr(kind)
        self._encode: Callable[[Any], Any]
        self._decode: Callable[[bytes], Any]
        self.json: JsonCodec | None = None
        self.class_check: Any = None  # of `class_checks`, so that a put need not look it up
        self.is_ordered = kind is str or kind is int  # whether conditions can compare its values with < and >
        self.holds_any_sum = kind is str or kind is int  # whether `check_sum` is unnecessary
        if kind is str:
            self._encode = str.encode
            self._decode = bytes.decode
        elif kind is int:  # digits, as `increment` writes them
            self._encode = lambda value: b"%d" % operator.index(value)
            self._decode = int
        elif isinstance(kind, str | bytes | list | dict | set):
            raise InvalidArgumentError("values must be a type such as list[Order], or an object with encode and decode")
        elif not isinstance(kind, type) and hasattr(kind, "encode") and hasattr(kind, "decode"):
            self._encode = kind.encode
            self._decode = kind.decode
            self.name = type(kind).__name__
            self.is_ordered = True  # its author knows
        else:
            self.json = _json_of(_Type(kind), by_alias)
            self._encode = self.json.encode
            self._decode = self.json.read

    def __reduce__(self) -> tuple[type[Values], tuple[Any, ...]]:
        if self.json is not None and self.json.by_alias:
            return Values, (self.kind, True)
        return Values, (self.kind,)

    def encode(self, key: object, value: object) -> bytes:
        return arguments.value(self._convert(key, value, self._encode))

    def update(
        self, key: bytes, stored: bytes, function: Callable[[Any], Any], *, normalises: bool = False
    ) -> tuple[Any, bytes]:
        """Apply `function` to a stored value. Returns the result, and its bytes with what it keeps of `stored`.

        With `normalises`, it keeps only unknown fields and the digits of numbers.
        """
        value = self.decode_once(key, stored)
        merge = None
        if self.json is not None:
            merge_for = partial(self.json.merge_for, stored, is_shared=True, normalises=normalises)
            merge = self._convert(key, value, merge_for)
        value = arguments.new_value(function, value)
        data = self.encode(key, value)
        return value, data if merge is None else self._merged(key, value, data, merge)

    def encode_over(self, key: bytes, value: object, stored: bytes) -> bytes:
        """Like `encode`, for a value that was made from an earlier decoding of `stored`."""
        data = self.encode(key, value)
        if self.json is None or data == stored:
            return data
        try:
            old = self.decode_once(key, stored)
        except DecodeError:  # the transaction has since written the row with another type
            return data
        merge = self.json.merge_for(stored, old, is_shared=False)
        return data if merge is None else self._merged(key, value, data, merge)

    def _merged(self, key: bytes, value: object, data: bytes, merge: Merge) -> bytes:
        apply = partial(merge.apply, data, is_valid=partial(self.matches, value))
        return arguments.value(self._convert(key, value, apply))

    def check_sum(self, key: bytes, number: int) -> None:
        """Raise InvalidArgumentError unless the digits that an increment stores are a value of this type."""
        try:
            encoded = self.encode(key, self.decode(key, b"%d" % number))
        except DecodeError as error:
            problem = _problem(error.__cause__ or error)
        else:
            if _spells(encoded, number):
                return
            problem = "the type reads the digits as another value"
        raise InvalidArgumentError(
            f"the sum for {key!r:.80} does not fit {self.name}: {problem}. To count in a field or with other rules,"
            " use update"
        )

    def matches(self, value: object, data: bytes) -> bool:
        """Whether `data` is JSON that decodes to `value`."""
        try:
            return self.json is not None and self.json.is_same(value, self.decode_once(b"", data))
        except DecodeError:
            return False

    def _convert(self, key: object, value: object, convert: Callable[[Any], T]) -> T:
        if value is None:
            raise InvalidArgumentError(f"the value of {key!r:.80} is None, which stands for a missing key")
        try:
            return convert(value)
        except InvalidArgumentError:
            raise
        except Exception as error:
            if is_interruption(error, error.__context__, is_cancelled=False):
                raise
            problem = f"does not fit {self.name}"
            if self.kind is not str or isinstance(value, str):  # else the error only speaks of a descriptor
                problem += f": {_problem(error)}"
            if type(value).__name__ != self.name:
                problem = f"is of type {type(value).__name__}, and {problem}"
            raise InvalidArgumentError(f"the value of {key!r:.80} {problem}") from error

    def decode(self, key: bytes, data: bytes) -> Any:
        try:
            if (value := self._decode(data)) is None:
                raise TypeError("it is null")
            return value
        except Exception as error:
            self._raise_for_decoding(key, error)

    def decode_once(self, key: bytes, data: bytes) -> Any:
        """Like `decode`, but generates missing defaults. For a row that is written again, or a listed job."""
        if self.json is None:
            return self.decode(key, data)
        try:
            if (value := self.json.decode(data)) is None:
                raise TypeError("it is null")
            return value
        except Exception as error:
            self._raise_for_decoding(key, error)

    def decode_all(self, keys: Sequence[bytes], stored: Iterable[bytes]) -> list[Any]:
        """Like `decode` for each. A loop that does nothing else keeps the decoder in the CPU's caches."""
        decode = self._decode
        decoded: list[Any] = []
        for data in stored:
            try:
                if (value := decode(data)) is None:
                    raise TypeError("it is null")
            except Exception as error:
                self._raise_for_decoding(keys[len(decoded)], error)
            decoded.append(value)
        return decoded

    def _raise_for_decoding(self, key: bytes, error: Exception) -> NoReturn:
        if is_interruption(error, error.__context__, is_cancelled=False):
            raise error
        problem = f"does not fit {self.name}: {_problem(error)}"
        raise DecodeError(f"the stored value of {key!r} {problem}", key=key) from error


class _Unread(Values):
    """A codec that decodes every value as None, for reads that fetch no values."""

    def __init__(self) -> None:
        """Needs no codec."""

    def decode(self, key: bytes, data: bytes) -> None:
        return None

    def decode_all(self, keys: Sequence[bytes], stored: Iterable[bytes]) -> list[None]:
        return [None] * len(keys)


UNREAD = _Unread()
"""For the entries of a typed table that were read without their values."""


def values_of(kind: Any, by_alias: bool = False) -> Values | None:
    """None for plain bytes."""
    return None if kind is bytes else Values(kind, arguments.flag("by_alias", by_alias))


def lacks_default(error: DecodeError) -> bool:
    """Whether the value only lacks a field with a generated default."""
    from flotta._core.typed.generated_defaults import MissingDefaultError  # it imports pydantic

    return isinstance(error.__cause__, MissingDefaultError)


def decode_change(change: Change, values: Values | None) -> Change[Any]:
    if values is None:
        return change
    rows = [(key, data if data is None else values.decode(key, data)) for key, data in change.rows]
    return replace(change, rows=rows)


class _Type:
    """A type, as a key of the codec cache.

    `A | B` equals `B | A`, but reads differently, and `Annotated` may have no hash.
    """

    def __init__(self, kind: Any) -> None:
        self.kind = kind
        self._name = repr(kind)

    def __hash__(self) -> int:
        return hash(self._name)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Type) and (self._name, self.kind) == (other._name, other.kind)


@lru_cache(maxsize=256)  # a schema takes milliseconds to build, and programs call `table` for each request
def _json_of(key: _Type, by_alias: bool) -> JsonCodec:
    from flotta._core.typed.json_codec import JsonCodec

    return JsonCodec(key.kind, by_alias)


def _spells(data: bytes, number: int) -> bool:
    """Whether an encoding is this number, as a float or a Decimal writes it."""
    try:
        return float(data.strip(b'"')) == float(number)
    except ValueError:
        return False


def _problem(error: BaseException) -> str:
    """pydantic's and Python's own texts quote the value."""
    if type(error).__name__ == "ValidationError" and hasattr(error, "errors"):
        problems = error.errors()[:_PROBLEMS_MAX]
        return "; ".join(
            f"{'.'.join(map(str, problem['loc'])) or 'the value'}: {problem['msg']}" for problem in problems
        )
    if fields := library_errors.mistyped_fields(str(error)):
        return "; ".join(f"{field} must be {kind}" for kind, field in fields[:_PROBLEMS_MAX])
    if type(error).__name__ == "PydanticSerializationError":
        return "it has another type, or a part without a JSON form"
    return str(error) if type(error).__name__ in _QUOTED_ERRORS else type(error).__name__
