"""Key parts: the order-preserving text encoding of `flotta.key`, and of the values of indexed fields. Pure.

Parts are stored, so the format never changes. docs/reference/keys.md specifies it, and
docs/contributing/storage-internals.md the types that only indexes have.

Invariants: each value has exactly one encoding. `#` only ends parts, and sorts before every byte within a part.
"""

from __future__ import annotations

import math
import operator
import re
import struct
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any, Final, SupportsIndex
from urllib.parse import unquote
from uuid import UUID

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.indexes.decimals import NINES_COMPLEMENT, decode_decimal, encode_decimal

NULL: Final = b"-:#"
NULL_TEXT: Final = r"\N"  # on the command line and in the console
INDEXED_BYTES_MAX: Final = 512  # of all indexed fields of a row
DIGITS_MAX: Final = 26  # one letter gives the length
_TOO_LARGE = 10**DIGITS_MAX
_BEFORE_LENGTHS = ord("a") - 1
_BEFORE_NEGATIVE_LENGTHS = ord("Z") + 1
_SIGN_BIT = 1 << 63
_ALL_BITS = (1 << 64) - 1
# Each escape character lies within the range that it escapes, which keeps the order.
_ESCAPES = (
    *(f"%{code:02X}" for code in range(0x26)),
    *map(chr, range(0x26, 0x7B)),  # unchanged, but `translate` handles an exception for each character that is missing
    *(f"~{code:02X}" for code in range(0x7B, 0x80)),
)
_ESCAPED = re.compile(r"[\x00-\x25\x7b-\x7f]")


def _decode_float(text: str) -> Any:
    bits = int(text, 16)
    return struct.unpack(">d", (bits ^ (_SIGN_BIT if bits & _SIGN_BIT else _ALL_BITS)).to_bytes(8))[0]


_DECODERS: dict[bytes, Callable[[str], Any]] = {
    b"-:": lambda _: None,
    b"b:": lambda text: text == "1",
    b"d:": date.fromisoformat,
    b"f:": _decode_float,
    b"i:": lambda text: int(text[1:]) if text >= "a" else -int(text[1:].translate(NINES_COMPLEMENT)),
    b"l:": datetime.fromisoformat,
    b"n:": decode_decimal,
    b"s:": lambda text: unquote(text.replace("~", "%")),
    b"t:": datetime.fromisoformat,
    b"u:": UUID,
    b"x:": bytes.fromhex,
}
_PARSERS: dict[str, Callable[[str], Any]] = {
    "str": str,
    "int": int,
    "float": float,
    "bool": lambda text: {"true": True, "false": False}[text.lower()],
    "date": date.fromisoformat,
    "datetime": datetime.fromisoformat,
    "uuid": UUID,
    "decimal": Decimal,
    "naive_datetime": datetime.fromisoformat,
}
TYPE_NAMES: Final = tuple(_PARSERS)  # of indexed fields
_KEY_TYPE_NAMES: Final = ("str", "int", "float", "bool", "date", "datetime", "uuid")


def encode_part(name: str, value: object) -> bytes:
    """Raises InvalidArgument, which calls the value `name`."""
    if value is None:
        return NULL
    encode = ENCODERS.get(type(value)) or _inherited_encoder(name, value)
    return encode(name, value)


def encode_field_part(name: str, value: object) -> bytes:
    """Like `encode_part`, but also for the types that only indexed fields can have."""
    if isinstance(value, Decimal):
        return f"n:{encode_decimal(name, value)}#".encode()
    if isinstance(value, datetime) and value.utcoffset() is None:
        return f"l:{datetime.isoformat(value, timespec='microseconds')}#".encode()
    return encode_part(name, value)


def type_name_of(value: object) -> str:
    """The field type of a value that `decode_field_part` has returned."""
    if isinstance(value, datetime) and value.tzinfo is None:
        return "naive_datetime"
    return type(value).__name__.lower()


def encode_tag(tag: bytes) -> bytes:
    """A tag is indexed as a string, but need not be UTF-8."""
    return f"s:{tag.decode('latin-1').translate(_ESCAPES)}#".encode("latin-1")


def decode_part(name: str, part: bytes) -> Any:
    """Raises InvalidArgument unless `encode_part` can have made this part."""
    return _decode(name, part, encode_part)


def decode_field_part(name: str, part: bytes) -> Any:
    """Raises InvalidArgument unless `encode_field_part` can have made this part."""
    return _decode(name, part, encode_field_part)


def _decode(name: str, part: bytes, encode: Callable[[str, object], bytes]) -> Any:
    with suppress(ValueError, LookupError, OverflowError, InvalidArgument):
        value = _DECODERS[part[:2]](part[2:-1].decode())
        if encode(name, value) == part:
            return value
    raise InvalidArgument(f"{name} is not a key part, such as s:ann#")


def parse_value(type_name: str, text: str) -> Any:
    """The value of a field from its usual text, such as `42` or `2026-01-31`."""
    try:
        return _PARSERS[type_name](text)
    except (ValueError, KeyError, ArithmeticError):
        raise InvalidArgument(f"{text!r:.80} is not a valid {type_name}") from None


def _encode_text(name: str, value: str) -> bytes:
    if type(value) is not str or (not value.isalnum() and _ESCAPED.search(value)):  # most ids need no escapes
        value = str.translate(value, _ESCAPES)
    try:
        return b"s:%b#" % value.encode()
    except UnicodeEncodeError:
        raise InvalidArgument(f"{name} has a lone surrogate, so it cannot be encoded as UTF-8") from None


def _encode_bytes(_name: str, value: bytes | bytearray | memoryview) -> bytes:
    return f"x:{value.hex()}#".encode()


def _encode_uuid(_name: str, value: UUID) -> bytes:
    return f"u:{UUID.__str__(value)}#".encode()


def _encode_datetime(name: str, value: datetime) -> bytes:
    try:
        in_utc = None if value.utcoffset() is None else value.astimezone(UTC)
    except OverflowError:
        in_utc = None
    if in_utc is None:
        raise InvalidArgument(f"{name} must have a time zone, and a year from 1 to 9999 in UTC")
    text = datetime.isoformat(in_utc, "T", "microseconds")
    return f"t:{text.removesuffix('+00:00')}Z#".encode()


def _encode_date(_name: str, value: date) -> bytes:
    return f"d:{date.isoformat(value)}#".encode()


def _encode_bool(_name: str, value: bool) -> bytes:
    return b"b:%d#" % value


def _encode_float(name: str, value: float) -> bytes:
    if not math.isfinite(value):
        raise InvalidArgument(f"{name} must be a finite number")
    bits = int.from_bytes(struct.pack(">d", value or 0.0))
    return b"f:%016x#" % (bits ^ (_ALL_BITS if bits & _SIGN_BIT else _SIGN_BIT))


def _encode_int(name: str, value: SupportsIndex) -> bytes:
    number = operator.index(value)
    if abs(number) >= _TOO_LARGE:
        raise InvalidArgument(f"{name} has too many digits; the limit is {DIGITS_MAX}")
    if number < 0:
        text = str(-number).translate(NINES_COMPLEMENT)
        return b"i:%c%b#" % (_BEFORE_NEGATIVE_LENGTHS - len(text), text.encode())
    digits = b"%d" % number
    return b"i:%c%b#" % (_BEFORE_LENGTHS + len(digits), digits)


Encoder = Callable[[str, Any], bytes]
"""Takes the value's name for errors, and the value."""
ENCODERS: Final[dict[type, Encoder]] = {  # a subclass comes before its base
    str: _encode_text,
    bytes: _encode_bytes,
    bytearray: _encode_bytes,
    memoryview: _encode_bytes,
    UUID: _encode_uuid,
    datetime: _encode_datetime,
    date: _encode_date,
    bool: _encode_bool,
    float: _encode_float,
    int: _encode_int,
}


def _inherited_encoder(name: str, value: object) -> Encoder:
    for kind, encode in ENCODERS.items():
        if isinstance(value, kind):
            return encode
    if isinstance(value, SupportsIndex):
        return _encode_int
    raise InvalidArgument(f"{name} is of type {type(value).__name__}; it must be one of {', '.join(_KEY_TYPE_NAMES)}")
