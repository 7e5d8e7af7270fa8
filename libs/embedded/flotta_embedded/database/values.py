"""Packs arguments and results of commands with MessagePack, which keeps the order of a dict.

Equal values may have different bytes. Only `request_fingerprints.py` compares them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgpack

ARGUMENTS_BYTES_MAX: Final = 17_800_000  # with the command's name and request id, they fit into one gRPC message
RESULT_BYTES_MAX: Final = 1 << 20
DEPTH_MAX: Final = 500  # every supported version of msgpack packs this depth
_PLAIN_VALUES_MAX: Final = 256
_PLAIN_BYTES_MAX: Final = ARGUMENTS_BYTES_MAX - 9 * (_PLAIN_VALUES_MAX + 1)  # packing adds at most 9 bytes to a value
_KINDS: Final = "None, bool, int, float, str, bytes, lists and dicts"
_CONTAINERS: Final = (dict, list, tuple)
_INT_MIN: Final = -(1 << 63)
_INT_MAX: Final = (1 << 64) - 1


def is_plain(values: Sequence[Any]) -> bool:
    """Whether a leader may take the values unpacked: the program cannot change them, and `pack_arguments` certainly
    accepts them, as it must at the other nodes."""
    size = 0
    for value in values:
        kind = type(value)
        if kind is bytes:
            size += len(value)
        elif kind is str:
            size += len(value)
            if not value.isascii():  # it may have a surrogate, which UTF-8 lacks
                return False
        elif kind is int:
            if not _INT_MIN <= value <= _INT_MAX:
                return False
        elif value is not None and kind is not bool and kind is not float:
            return False
    return size <= _PLAIN_BYTES_MAX and len(values) <= _PLAIN_VALUES_MAX


def pack(value: Any) -> bytes:
    """TypeError or ValueError if a value has no encoding."""
    try:
        packed: bytes = msgpack.packb(value)
    except TypeError as error:
        raise TypeError(f"{error}; supported types are {_KINDS}") from None
    except OverflowError:
        raise ValueError("a number has more than 64 bits; send it as text or bytes") from None
    except UnicodeError:
        raise
    except ValueError as error:
        raise ValueError(f"a value cannot be encoded ({error}); for nesting, the limit is {DEPTH_MAX} levels") from None
    return packed


def pack_arguments(values: Sequence[Any]) -> bytes:
    """Like `pack`, with a limit, because a follower must be able to forward them."""
    packed = pack([list(values)])[1:]  # msgpack packs an empty list one level deeper than it unpacks one
    if len(packed) > ARGUMENTS_BYTES_MAX:
        text = f"the arguments have {len(packed)} bytes; the limit is {ARGUMENTS_BYTES_MAX}"
        raise ValueError(f"{text}. Send the data in several calls")
    return packed


def pack_result(value: Any) -> bytes:
    """Like `pack`, with a limit, because results are stored. Refuses a result that the caller could not unpack."""
    packed = pack(value)
    if len(packed) > RESULT_BYTES_MAX:
        raise ValueError(f"its result has {len(packed)} bytes; the limit is {RESULT_BYTES_MAX}")
    if isinstance(value, _CONTAINERS):
        try:
            unpack(packed)
        except TypeError:
            raise TypeError("a dict in its result has a tuple as a key; return a list of pairs instead") from None
    return packed


def unpack(data: bytes) -> Any:
    """ValueError if the bytes are not MessagePack. TypeError if a dict in them has a list or a dict as a key: `pack`
    takes tuples as keys, and they come back as lists."""
    return msgpack.unpackb(data, strict_map_key=False)


def unpack_sorted(data: bytes) -> Any:
    """Like `unpack`, with the keys of each dict in the order of their packed bytes."""
    return msgpack.unpackb(data, strict_map_key=False, object_pairs_hook=_sorted)


def _sorted(pairs: list[tuple[Any, Any]]) -> dict[Any, Any]:
    return dict(sorted(pairs, key=lambda pair: pack(pair[0])))


PACKED_NONE: Final = pack(None)
