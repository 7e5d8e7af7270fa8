"""The stored row of a key: a fixed header, then the value.

Invariants: `version` is the revision of the write that made the row. `create_ms <= update_ms`. `expire_ms` is 0, or the
group time from which the row counts as absent.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from itertools import islice
from typing import Final, NamedTuple

from flotta_replica.api import Overlay

FORMAT = 1
_HEADER = struct.Struct(">BQQQQ")
HEADER_BYTES = _HEADER.size
READ_AT_ONCE: Final = 16  # few rows, because each may have the greatest length
_new = tuple.__new__  # as `RowHeader._make`, in half the time


class RowHeader(NamedTuple):
    """The fixed header of a stored row: its version and its times."""

    version: int
    create_ms: int
    update_ms: int
    expire_ms: int

    def expired(self, now_ms: int) -> bool:
        return 0 < self.expire_ms <= now_ms


class UncachedView:
    """Reads an overlay without keeping the rows. `Overlay.get` keeps them until the overlay is written."""

    __slots__ = ("get", "multi_get", "scan")

    def __init__(self, overlay: Overlay) -> None:
        self.get = overlay.peek
        self.multi_get = overlay.peek_many
        self.scan = overlay.pass_over


def encode_row(version: int, create_ms: int, update_ms: int, expire_ms: int, value: bytes) -> bytes:
    return _HEADER.pack(FORMAT, version, create_ms, update_ms, expire_ms) + value


def header_of(row: bytes) -> RowHeader:
    """ValueError for a row of another format."""
    if len(row) < HEADER_BYTES or row[0] != FORMAT:
        raise ValueError(f"a stored row of {len(row)} bytes does not begin with format {FORMAT}")
    return _new(RowHeader, _HEADER.unpack_from(row)[1:])


def headers_of(overlay: Overlay, rows: Iterable[bytes]) -> dict[bytes, RowHeader | None]:
    """The headers of the rows with these keys; None: there is no row. The rows do not stay in memory."""
    headers: dict[bytes, RowHeader | None] = {}
    left = iter(dict.fromkeys(rows))
    while some := list(islice(left, READ_AT_ONCE)):
        for row, raw in zip(some, overlay.peek_many(some), strict=True):
            headers[row] = header_of(raw) if raw is not None else None
    return headers


def value_of(row: bytes) -> bytes:
    return row[HEADER_BYTES:]
