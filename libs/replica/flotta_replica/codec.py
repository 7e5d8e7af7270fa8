"""The encoding of commands in log entries, and one canonical encoding of typed values.

A command is: format byte, stamp (u64, ms), length and bytes of its wire name (`name@version`), then its arguments.
Everything before the wire name is one fixed struct, because applying decodes it for each entry.

Invariant: each value has one encoding, and `decode_value` refuses any other. So encoded values can be compared, hashed
and replicated as bytes.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable
from typing import Any

FORMAT_COMMAND = 1
HEAD = struct.Struct(">BQB")
"""Format, stamp, and length of the wire name."""
NAME_AT = HEAD.size

ENCODED_BYTES_MAX = 24 << 20
VALUE_DEPTH_MAX = 32
INT_BYTES_MAX = 255
VERSION_MAX = 65_535

_NAME = re.compile(r"[a-z][a-z0-9_.\-]{0,63}")
_U64_MAX = (1 << 64) - 1


def wire_name(name: str, version: int) -> bytes:
    """The name as log entries have it: `name@version`."""
    if _NAME.fullmatch(name) is None:
        raise ValueError(f"command name {name!r} must be a lower-case letter and up to 63 of a-z 0-9 _ . -")
    if not 0 < version <= VERSION_MAX:
        raise ValueError(f"command version {version} of {name!r} must be between 1 and {VERSION_MAX}")
    return f"{name}@{version}".encode()


def wire_of(payload: bytes) -> bytes:
    """The wire name of a log entry's command; empty if the entry is no command."""
    if len(payload) < NAME_AT or payload[0] != FORMAT_COMMAND:
        return b""
    return payload[NAME_AT : NAME_AT + payload[NAME_AT - 1]]


def command_head(name: str, version: int) -> Callable[[int], bytes]:
    """A function that makes the beginning of a command's entries, up to the arguments, from a stamp."""
    wire = wire_name(name, version)
    name_bytes = len(wire)
    return lambda stamp_ms: HEAD.pack(FORMAT_COMMAND, stamp_ms, name_bytes) + wire


def command_encoder(name: str, version: int) -> Callable[[int, bytes], bytes]:
    """A function that makes whole entries of one command from a stamp and its arguments."""
    head = command_head(name, version)
    return lambda stamp_ms, args: head(stamp_ms) + args


def encode_command(name: str, version: int, stamp_ms: int, args: bytes) -> bytes:
    if not 0 <= stamp_ms <= _U64_MAX:
        raise ValueError(f"stamp_ms {stamp_ms} must fit in 64 bits")
    return command_encoder(name, version)(stamp_ms, args)


# --- values -----------------------------------------------------------------------------------------------------

_NONE, _FALSE, _TRUE, _INT, _STR, _BYTES, _LIST, _DICT = range(8)
_TAGS = tuple(bytes((tag,)) for tag in range(8))
_ENDS_EARLY = "encoded value ends early"


def encode_value(value: Any, *, bytes_max: int = ENCODED_BYTES_MAX) -> bytes:
    """The canonical bytes of None, bool, int, str, bytes, list (or tuple) and dict (with keys of str, bytes or int).
    TypeError for anything else, floats included, because these do not compare alike everywhere. ValueError over a
    limit."""
    parts: list[bytes] = []
    _encode(value, parts, 0)
    encoded = b"".join(parts)
    if len(encoded) > bytes_max:
        raise ValueError(f"encoded value has {len(encoded)} bytes, the limit is {bytes_max}")
    return encoded


def _encode(value: Any, parts: list[bytes], depth: int) -> None:
    if depth > VALUE_DEPTH_MAX:
        raise ValueError(f"value is nested deeper than {VALUE_DEPTH_MAX}")
    if value is None:
        parts.append(_TAGS[_NONE])
    elif value is True:
        parts.append(_TAGS[_TRUE])
    elif value is False:
        parts.append(_TAGS[_FALSE])
    elif isinstance(value, bytes):
        parts += (_TAGS[_BYTES], len(value).to_bytes(4, "big"), value)
    elif isinstance(value, str):
        text = value.encode()
        parts += (_TAGS[_STR], len(text).to_bytes(4, "big"), text)
    elif isinstance(value, int):
        parts += (_TAGS[_INT], _encode_int(value))
    elif isinstance(value, (list, tuple)):
        parts += (_TAGS[_LIST], len(value).to_bytes(4, "big"))
        for item in value:
            _encode(item, parts, depth + 1)
    elif isinstance(value, dict):
        parts += (_TAGS[_DICT], len(value).to_bytes(4, "big"), *_encode_items(value, depth))
    else:
        raise TypeError(f"{type(value).__name__} is not one of None, bool, int, str, bytes, list, dict")


def _encode_int(value: int) -> bytes:
    length = value.bit_length() // 8 + 1
    if length > INT_BYTES_MAX:
        raise ValueError(f"integer needs {length} bytes, the limit is {INT_BYTES_MAX}")
    return bytes((length,)) + value.to_bytes(length, "big", signed=True)


def _encode_items(value: dict[Any, Any], depth: int) -> list[bytes]:
    items: list[tuple[bytes, bytes]] = []
    for key, item in value.items():
        if isinstance(key, bool) or not isinstance(key, (str, bytes, int)):
            raise TypeError(f"dict key of type {type(key).__name__} has no canonical encoding (str, bytes, int have)")
        encoded_key: list[bytes] = []
        _encode(key, encoded_key, depth + 1)
        encoded_item: list[bytes] = []
        _encode(item, encoded_item, depth + 1)
        items.append((b"".join(encoded_key), b"".join(encoded_item)))
    items.sort()
    return [part for pair in items for part in pair]


def decode_value(encoded: bytes) -> Any:
    """The inverse of `encode_value`, but tuples become lists, and dicts get the order of their encoded keys. ValueError
    for bytes that `encode_value` never makes. Their length is not limited here."""
    value, end = _decode(encoded, 0, 0)
    if end != len(encoded):
        raise ValueError(f"{len(encoded) - end} bytes after the encoded value")
    return value


def _decode(encoded: bytes, at: int, depth: int) -> tuple[Any, int]:
    if depth > VALUE_DEPTH_MAX:
        raise ValueError(f"value is nested deeper than {VALUE_DEPTH_MAX}")
    size = len(encoded)
    if at >= size:
        raise ValueError(_ENDS_EARLY)
    tag = encoded[at]
    at += 1
    if tag <= _TRUE:
        return (None, False, True)[tag], at
    if tag == _INT:
        if at >= size or (end := at + 1 + encoded[at]) > size:
            raise ValueError(_ENDS_EARLY)
        number = int.from_bytes(encoded[at + 1 : end], "big", signed=True)
        if encoded[at] != number.bit_length() // 8 + 1:
            raise ValueError("integer is not in its shortest encoding")
        return number, end
    if tag > _DICT:
        raise ValueError(f"unknown value tag {tag}")
    count = int.from_bytes(encoded[at : at + 4], "big")
    at += 4
    if count > size - at:  # also if the count itself is cut off; each item has at least one byte
        raise ValueError(_ENDS_EARLY)
    if tag == _STR:
        return encoded[at : at + count].decode(), at + count
    if tag == _BYTES:
        return encoded[at : at + count], at + count
    if tag == _LIST:
        items: list[Any] = []
        for _ in range(count):
            item, at = _decode(encoded, at, depth + 1)
            items.append(item)
        return items, at
    return _decode_dict(encoded, at, count, depth)


def _decode_dict(encoded: bytes, at: int, count: int, depth: int) -> tuple[dict[Any, Any], int]:
    items: dict[Any, Any] = {}
    previous = b""
    for _ in range(count):
        key_at = at
        key, at = _decode(encoded, at, depth + 1)
        if type(key) not in (str, bytes, int):
            raise ValueError(f"dict key of type {type(key).__name__}")
        encoded_key = encoded[key_at:at]
        if encoded_key <= previous:
            raise ValueError("dict keys are not in their canonical order")
        previous = encoded_key
        items[key], at = _decode(encoded, at, depth + 1)
    return items, at
