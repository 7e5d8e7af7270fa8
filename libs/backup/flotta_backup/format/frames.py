"""The frames in an archive's files of changes (`proto/flotta/archive.proto`). Pure."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from typing import Final
from zlib import crc32

from flotta_proto.flotta.archive_pb2 import Block
from google.protobuf.message import DecodeError

FIRST_LINE: Final = b"flotta archive 1\n"
BLOCK_BYTES_MAX: Final = 64 << 20  # a reader refuses longer ones
_HEAD: Final = struct.Struct(">II")
HEAD_BYTES: Final = _HEAD.size
_CATALOG, _SUMMARY = (bytes([field << 3 | 2]) for field in (Block.CATALOG_FIELD_NUMBER, Block.SUMMARY_FIELD_NUMBER))
"""The first byte of a serialised Block of this kind."""


def frame_of(block: Block) -> bytes:
    payload = block.SerializeToString()
    return _HEAD.pack(len(payload), crc32(payload)) + payload


def block_of(frame: bytes) -> Block:
    try:
        return Block.FromString(frame[HEAD_BYTES:])
    except DecodeError as error:
        raise ValueError("a block cannot be read") from error


def frames_in(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """The frames of a file that arrives in pieces of any size. A ValueError says what is wrong with the file, after
    the frames before the corruption."""
    rest = bytearray()
    has_begun = False
    for piece in pieces:
        rest += piece
        at = 0
        if not has_begun and len(rest) >= len(FIRST_LINE):
            if not rest.startswith(FIRST_LINE):
                raise ValueError("it does not begin like a file of an archive")
            has_begun = True
            at = len(FIRST_LINE)
        while has_begun and len(rest) - at >= HEAD_BYTES:
            size, checksum = _HEAD.unpack_from(rest, at)
            if size > BLOCK_BYTES_MAX:
                raise ValueError(f"a block of {size} bytes is above the limit of {BLOCK_BYTES_MAX}")
            end = at + HEAD_BYTES + size
            if end > len(rest):
                break
            frame, at = bytes(memoryview(rest)[at:end]), end
            if crc32(memoryview(frame)[HEAD_BYTES:]) != checksum:
                raise ValueError("a block does not match its checksum")
            yield frame
        del rest[:at]
    if rest or not has_begun:
        raise ValueError("it ends too early")


class Joiner:
    """Makes the body of a joined file: the frames of its parts, without summaries and repeated catalogs."""

    def __init__(self) -> None:
        self._tables = ""

    def frames(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """The frames to keep of the next part. A ValueError says what is wrong with it."""
        for frame in frames_in(pieces):
            kind = frame[HEAD_BYTES : HEAD_BYTES + 1]
            if kind == _CATALOG:
                before, self._tables = self._tables, block_of(frame).catalog.tables
                if self._tables == before:
                    continue
            if kind != _SUMMARY:
                yield frame
