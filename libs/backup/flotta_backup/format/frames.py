"""The frames in an archive's files of changes (`proto/flotta/archive.proto`). Pure."""

from __future__ import annotations

import struct
from typing import Final
from zlib import crc32

from flotta_proto.flotta.archive_pb2 import Block
from google.protobuf.message import DecodeError

FIRST_LINE: Final = b"flotta archive 1\n"
BLOCK_BYTES_MAX: Final = 64 << 20  # a reader refuses longer ones
_HEAD: Final = struct.Struct(">II")


def frame_of(block: Block) -> bytes:
    payload = block.SerializeToString()
    return _HEAD.pack(len(payload), crc32(payload)) + payload


class FrameReader:
    """Decodes blocks from pieces of any size. A ValueError says what is wrong with the file."""

    def __init__(self) -> None:
        self._rest = bytearray()
        self._begun = False

    def feed(self, piece: bytes) -> list[Block]:
        """The blocks that this piece completes."""
        rest = self._rest
        rest += piece
        if not self._begun and len(rest) >= len(FIRST_LINE):
            if not rest.startswith(FIRST_LINE):
                raise ValueError("it does not begin like a file of an archive")
            self._begun = True
            del rest[: len(FIRST_LINE)]
        found: list[Block] = []
        at = 0
        while self._begun and len(rest) - at >= _HEAD.size:
            size, checksum = _HEAD.unpack_from(rest, at)
            if size > BLOCK_BYTES_MAX:
                raise ValueError(f"a block of {size} bytes is above the limit of {BLOCK_BYTES_MAX}")
            end = at + _HEAD.size + size
            if end > len(rest):
                break
            payload = bytes(memoryview(rest)[at + _HEAD.size : end])
            at = end
            if crc32(payload) != checksum:
                raise ValueError("a block does not match its checksum")
            try:
                found.append(Block.FromString(payload))
            except DecodeError as error:
                raise ValueError("a block cannot be read") from error
        del rest[:at]
        return found

    def finish(self) -> None:
        """Call this at the end of the file."""
        if self._rest or not self._begun:
            raise ValueError("it ends too early")
