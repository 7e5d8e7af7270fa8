"""Encodes the rows of backups, in their files and between processes.

A row is a fixed header (key size, value size, version, three times in ms), then the key, then the value. Rows follow
each other directly.

Invariants: a reader holds at most one row and one chunk in memory. An invalid header raises a ValueError before the
reader waits for its row.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from functools import cached_property
from itertools import pairwise
from operator import itemgetter
from typing import Final, Literal, NamedTuple

from flotta_cluster.requests.request_limits import KEY_BYTES_MAX, MESSAGE_BYTES_MAX

_HEAD: Final = struct.Struct(">HIQQQQ")
HEAD_BYTES: Final = _HEAD.size

NumberField = Literal["version", "create_ms", "update_ms", "expire_ms"]
_Head = tuple[int, ...]  # like a `SavedRow`, with the sizes of the key and the value in their places


class SavedRow(NamedTuple):
    """A row in a backup. `expire_ms` is 0 for a row that never expires."""

    key: bytes
    value: bytes
    version: int
    create_ms: int
    update_ms: int
    expire_ms: int

    @property
    def size(self) -> int:
        """Size of the encoded row."""
        return HEAD_BYTES + len(self.key) + len(self.value)


def encode_row(row: tuple[bytes, bytes, int, int, int, int]) -> bytes:
    """Encode a `SavedRow`, or a plain tuple of its fields."""
    key, value, version, create_ms, update_ms, expire_ms = row
    return b"".join((_HEAD.pack(len(key), len(value), version, create_ms, update_ms, expire_ms), key, value))


class RowBlock:
    """Some complete, valid rows in their encoded form. Most users need only a field or two of each row, so a field is
    decoded on demand, for all rows at once."""

    def __init__(self, encoded: bytes | bytearray) -> None:
        """Take the complete rows with which `encoded` begins. Raises ValueError for invalid bytes."""
        heads: list[_Head] = []
        bounds = [0]
        at = 0
        last_head_at = len(encoded) - HEAD_BYTES
        unpack = _HEAD.unpack_from
        while at <= last_head_at:
            head = unpack(encoded, at)
            at += HEAD_BYTES + head[0] + head[1]
            heads.append(head)
            bounds.append(at)
        _check(heads)
        if at > len(encoded):
            del heads[-1], bounds[-1]
        self._heads = heads
        self._bounds = bounds
        self.encoded = bytes(encoded[: bounds[-1]])

    @classmethod
    def of(cls, rows: Iterable[SavedRow]) -> RowBlock:
        return cls(b"".join(map(encode_row, rows)))

    def __len__(self) -> int:
        return len(self._heads)

    def __iter__(self) -> Iterator[SavedRow]:
        for key, value, head in zip(self.keys, self.values(), self._heads, strict=True):
            yield SavedRow(key, value, *head[2:])

    @cached_property
    def keys(self) -> list[bytes]:
        encoded = self.encoded
        starts = zip(self._bounds, self._heads, strict=False)
        return [encoded[at + HEAD_BYTES : at + HEAD_BYTES + head[0]] for at, head in starts]

    def values(self) -> list[bytes]:
        encoded = self.encoded
        return [encoded[end - head[1] : end] for end, head in zip(self._bounds[1:], self._heads, strict=True)]

    def column(self, field: NumberField) -> list[int]:
        """One field of each row."""
        return list(map(itemgetter(SavedRow._fields.index(field)), self._heads))

    def encoded_rows(self) -> list[bytes]:
        encoded = self.encoded
        return [encoded[start:end] for start, end in pairwise(self._bounds)]


class RowReader:
    """Decodes rows from pieces of any size."""

    def __init__(self) -> None:
        self._rest = bytearray()

    def feed(self, piece: bytes | memoryview) -> RowBlock:
        """The rows that this piece completes. Raises ValueError for invalid bytes."""
        self._rest += piece
        rows = RowBlock(self._rest)
        del self._rest[: len(rows.encoded)]
        return rows

    def finish(self) -> None:
        """Raises ValueError if the last row is incomplete."""
        if self._rest:
            raise ValueError(f"the last row is cut off: {len(self._rest)} bytes of it are there")


def read_rows(encoded: bytes) -> RowBlock:
    reader = RowReader()
    rows = reader.feed(encoded)
    reader.finish()
    return rows


def _check(heads: list[_Head]) -> None:
    for key_bytes, value_bytes, version, create_ms, update_ms, _ in heads:
        if not 0 < key_bytes <= KEY_BYTES_MAX:
            raise ValueError(f"a row's key has {key_bytes} bytes, which is not between 1 and {KEY_BYTES_MAX}")
        if value_bytes > MESSAGE_BYTES_MAX:
            raise ValueError(f"a row's value has {value_bytes} bytes, the limit is {MESSAGE_BYTES_MAX}")
        if not version or create_ms > update_ms:
            raise ValueError(f"a row has version {version}, was made at {create_ms} and changed at {update_ms}")
