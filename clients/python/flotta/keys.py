"""An order-preserving text encoding of tuples, for keys. Pure.

Programs store these keys, so the format never changes. docs/keys.md specifies it.

Invariants: each tuple has exactly one encoding. `#` only ends parts, and sorts before every byte within a part.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime
from typing import Any, SupportsIndex
from urllib.parse import unquote
from uuid import UUID

from flotta_cluster.requests.request_limits import KEY_BYTES_MAX

from flotta._core import arguments
from flotta.errors import InvalidArgumentError
from flotta.models import Data

_DIGITS_MAX = 26  # one letter gives the length
# Each escape character lies within the range that it escapes, which keeps the order.
_ESCAPES = {code: f"%{code:02X}" for code in range(0x26)} | {code: f"~{code:02X}" for code in range(0x7B, 0x80)}
_NINES_COMPLEMENT = str.maketrans("0123456789", "9876543210")
_DECODERS: dict[str, Callable[[str], Any]] = {
    "d:": date.fromisoformat,
    "i:": lambda text: int(text[1:]) if text >= "a" else -int(text[1:].translate(_NINES_COMPLEMENT)),
    "s:": lambda text: unquote(text.replace("~", "%")),
    "t:": datetime.fromisoformat,
    "u:": UUID,
    "x:": bytes.fromhex,
}


def key(*parts: Data | int | UUID | date, tag: Data | int | UUID | date | None = None) -> bytes:
    """Build a key from strings, integers, UUIDs, dates, aware datetimes and bytes.

    Keys sort like the tuples of their parts, and the key of the first parts is a prefix for scans. `tag` comes before
    the parts: in a table with `tags=True`, keys with the same tag share a shard.
    """
    text = "" if tag is None else f"{{{_encode('tag', tag)}#}}"
    text += "".join(f"{_encode(f'parts[{index}]', part)}#" for index, part in enumerate(parts))
    if len(data := text.encode()) > KEY_BYTES_MAX:
        raise InvalidArgumentError(f"key is {len(data)} bytes long; the limit is {KEY_BYTES_MAX}")
    return data


def split_key(data: Data) -> tuple[Any, ...]:
    """Return the parts of a key that `key` built, starting with its tag if it has one. Datetimes are in UTC. Raises
    InvalidArgumentError for any other key."""
    data = arguments.data("key", data)
    with suppress(ValueError, LookupError, InvalidArgumentError):
        parts = [_DECODERS[text[:2]](text[2:]) for text in data.translate(None, b"{}").decode().split("#")[:-1]]
        if data == (key(*parts[1:], tag=parts[0]) if data.startswith(b"{") else key(*parts)):
            return tuple(parts)
    raise InvalidArgumentError(f"key {data!r:.80} was not built by flotta.key")


def _encode(name: str, part: object) -> str:
    if isinstance(part, str):
        return f"s:{arguments.data(name, part).decode().translate(_ESCAPES)}"
    if isinstance(part, bytes | bytearray | memoryview):
        return f"x:{part.hex()}"
    if isinstance(part, UUID):
        return f"u:{UUID.__str__(part)}"
    if isinstance(part, datetime):
        with suppress(OverflowError):
            if part.utcoffset() is not None:
                return f"t:{datetime.isoformat(part.astimezone(UTC), timespec='microseconds').removesuffix('+00:00')}Z"
        raise InvalidArgumentError(f"{name} must have a time zone, and a year from 1 to 9999 in UTC")
    if isinstance(part, date):
        return f"d:{date.isoformat(part)}"
    if isinstance(part, bool) or not isinstance(part, SupportsIndex):
        kinds = "str, int, UUID, date, datetime or bytes"
        raise InvalidArgumentError(f"{name} is of type {type(part).__name__}; it must be {kinds}")
    if abs(number := operator.index(part)) >= 10**_DIGITS_MAX:
        raise InvalidArgumentError(f"{name} has too many digits; the limit is {_DIGITS_MAX}")
    digits = str(abs(number))
    if number < 0:
        return f"i:{chr(ord('Z') + 1 - len(digits))}{digits.translate(_NINES_COMPLEMENT)}"
    return f"i:{chr(ord('a') - 1 + len(digits))}{digits}"
