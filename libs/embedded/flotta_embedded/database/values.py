"""Packs arguments and results of commands with MessagePack, which keeps the order of a dict.

Equal values may have different bytes. Only `request_fingerprints.py` compares them.
"""

from __future__ import annotations

from typing import Any, Final

import msgpack

RESULT_BYTES_MAX: Final = 1 << 20
_KINDS: Final = "None, bool, int, float, str, bytes, lists and dicts"


def pack(value: Any) -> bytes:
    """TypeError or ValueError if a value has no encoding."""
    try:
        packed: bytes = msgpack.packb(value)
    except TypeError as error:
        raise TypeError(f"{error}; supported types are {_KINDS}") from None
    except OverflowError:
        raise ValueError("a number has more than 64 bits; send it as text or bytes") from None
    return packed


def pack_result(value: Any) -> bytes:
    """Like `pack`, with a limit, because results are stored."""
    packed = pack(value)
    if len(packed) > RESULT_BYTES_MAX:
        raise ValueError(f"its result has {len(packed)} bytes; the limit is {RESULT_BYTES_MAX}")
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
