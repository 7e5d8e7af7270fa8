"""Joins files of changes: their blocks follow each other. Catalogs with the tables of the one before are left out.
Pure."""

from __future__ import annotations

import struct
from typing import Final
from zlib import crc32

from flotta_proto.flotta.archive_pb2 import Block

from flotta_backup.format.frames import BLOCK_BYTES_MAX, FIRST_LINE

_HEAD: Final = struct.Struct(">II")
_CATALOG: Final = Block.DESCRIPTOR.fields_by_name["catalog"].number << 3 | 2
"""The first byte of a serialised Block with a catalog."""


class Joiner:
    """Call `begin` before each file, and `end` after it. A ValueError says what is wrong with the file."""

    def __init__(self) -> None:
        self._rest = bytearray()
        self._tables = ""

    def begin(self) -> None:
        self._rest.clear()
        self._is_first = True

    def feed(self, piece: bytes) -> bytes:
        """The frames that this piece completes, without the first line of the file."""
        rest = self._rest
        rest += piece
        at = 0
        if self._is_first:
            if len(rest) < len(FIRST_LINE):
                return b""
            if not rest.startswith(FIRST_LINE):
                raise ValueError("it does not begin like a file of an archive")
            self._is_first, at = False, len(FIRST_LINE)
        kept: list[bytes] = []
        while at + _HEAD.size <= len(rest):
            size, checksum = _HEAD.unpack_from(rest, at)
            end = at + _HEAD.size + size
            if size > BLOCK_BYTES_MAX:
                raise ValueError(f"a block of {size} bytes is above the limit of {BLOCK_BYTES_MAX}")
            if end > len(rest):
                break
            frame = bytes(memoryview(rest)[at:end])
            payload = memoryview(frame)[_HEAD.size :]
            if crc32(payload) != checksum:
                raise ValueError("a block does not match its checksum")
            if size == 0 or payload[0] != _CATALOG or self._is_news(bytes(payload)):
                kept.append(frame)
            at = end
        del rest[:at]
        return b"".join(kept)

    def end(self) -> None:
        if self._rest or self._is_first:
            raise ValueError("it ends too early")

    def _is_news(self, payload: bytes) -> bool:
        before, self._tables = self._tables, Block.FromString(payload).catalog.tables
        return self._tables != before
