"""An order-preserving text encoding of tuples, for keys. Pure.

Programs store these keys, so the format never changes. docs/reference/keys.md specifies it.

Invariant: each tuple has exactly one encoding.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import date
from typing import Any, Final, SupportsIndex
from uuid import UUID

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.indexes.values import ENCODERS, decode_part, encode_part
from flotta_cluster.requests.omitted import OMITTED
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX

from flotta._core import arguments
from flotta.errors import InvalidArgumentError
from flotta.models import Data

_PART_TYPES: Final = Data | int | UUID | date | SupportsIndex  # the protocol comes last, because its check is slow
_PART_ENCODERS: Final = {kind: encode for kind, encode in ENCODERS.items() if kind not in (bool, float)}


def key(*parts: Data | int | UUID | date, tag: Data | int | UUID | date = OMITTED) -> bytes:
    """Build a key from strings, integers, UUIDs, dates, aware datetimes and bytes.

    Keys sort like the tuples of their parts, and the key of the first parts is a prefix for scans. `tag` comes before
    the parts: in a table with `tags=True`, keys with the same tag share a shard. A tag of None raises
    InvalidArgumentError.
    """
    if tag is None:
        raise InvalidArgumentError("tag is None. Check the variable; omit the argument for a key without a tag")
    try:
        data = b"" if tag is OMITTED else b"{%b}" % _PART_ENCODERS.get(type(tag), _encode)("tag", tag)
        for part in parts:
            data += _PART_ENCODERS.get(type(part), _encode)("", part)
    except InvalidArgument as error:
        raise InvalidArgumentError(_first_problem(tag, parts) or error.message) from None
    if len(data) > KEY_BYTES_MAX:
        raise InvalidArgumentError(
            f"key is {len(data)} bytes long; the limit is {KEY_BYTES_MAX}", reason=ErrorReason.TOO_LONG
        )
    return data


def split_key(data: Data) -> tuple[Any, ...]:
    """Return the parts of a key that `key` built, starting with its tag if it has one. Datetimes are in UTC. Raises
    InvalidArgumentError for any other key."""
    data = arguments.data("key", data)
    with suppress(IndexError, InvalidArgument, InvalidArgumentError):
        parts = [decode_part("key", part + b"#") for part in data.translate(None, b"{}").split(b"#")[:-1]]
        if data == (key(*parts[1:], tag=parts[0]) if data.startswith(b"{") else key(*parts)):
            return tuple(parts)
    raise InvalidArgumentError(f"key {data!r:.80} was not built by flotta.key")


def _encode(name: str, part: object) -> bytes:
    if isinstance(part, bool) or not isinstance(part, _PART_TYPES):
        kinds = "str, int, UUID, date, datetime or bytes"
        raise InvalidArgument(f"{name} is of type {type(part).__name__}; it must be {kinds}")
    return encode_part(name, part)


def _first_problem(tag: object, parts: tuple[object, ...]) -> str:
    """The error of the first invalid argument, with its name. Formatting a name costs as much as encoding a part."""
    try:
        if tag is not OMITTED:
            _encode("tag", tag)
        for index, part in enumerate(parts):
            _encode(f"parts[{index}]", part)
    except InvalidArgument as error:
        return error.message
    return ""
