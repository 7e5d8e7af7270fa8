"""Cursors: places in the order of a scan, as URL-safe text. Pure.

A cursor is the unpadded base64url of a CRC-32 and `<kind>:<origin>:<sort key>`. Cursors outlive processes in links, so
another format needs another kind.

The checksum also covers the scan's *scope*: its table, its index and its fixed values. It detects mistakes, and is no
signature. A forged cursor is harmless because the gateway uses it only to narrow the range of the scan.
"""

from __future__ import annotations

import base64
import zlib
from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from flotta_cluster.hashing import table_of
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition

from flotta._core import arguments
from flotta._core.paging.pages import ScanReply
from flotta.errors import InvalidArgumentError

CURSOR_CHARS_MAX: Final = 4_096
ROW: Final = b"r"  # the row with the sort key, which belongs to neither side
GAP: Final = b"g"  # just below the sort key, so every row is on one side
_CHECKSUM_BYTES: Final = 4


class Cursor(NamedTuple):
    """A place in the order of a scan."""

    kind: bytes
    origin: bytes  # see `origin_of`
    sort_key: bytes

    def seek(self, *, reverse: bool) -> bytes:
        """The `seek` of a request for the rows beyond the cursor. A range includes its start, but not its end."""
        return self.sort_key + b"\x00" if self.kind == ROW and not reverse else self.sort_key


class CursorCodec:
    """Converts the cursors of one scope to and from text."""

    def __init__(self, scope: Iterable[bytes]) -> None:
        self._seed = zlib.crc32(b"".join(b"%d:%b" % (len(part), part) for part in scope))

    def encode(self, cursor: Cursor) -> str:
        body = b":".join(cursor)
        checksum = zlib.crc32(body, self._seed).to_bytes(_CHECKSUM_BYTES, "big")
        return base64.urlsafe_b64encode(checksum + body).decode().rstrip("=")

    def decode(self, name: str, given: str | None) -> Cursor | None:
        """None if the argument `name` is None or empty. Accepts only what `encode` returns."""
        text = arguments.text(name, given)
        if not text:
            return None
        if len(text) > CURSOR_CHARS_MAX:
            raise InvalidArgumentError(f"{name} has {len(text)} characters; a cursor has at most {CURSOR_CHARS_MAX}")
        with suppress(ValueError):
            data = base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
            kind, origin, sort_key = data[_CHECKSUM_BYTES:].split(b":", 2)
            cursor = Cursor(kind, origin, sort_key)
            if kind in (ROW, GAP) and sort_key and self.encode(cursor) == text:
                return cursor
        raise InvalidArgumentError(
            f"{name} is corrupt, or is a cursor of another table, index, key prefix or values: start over without it"
        )


def origin_of(reply: ScanReply) -> bytes:
    """The ids of the table and the index that were read. Unlike their names, ids are never reused."""
    table_id = table_of(reply.columns.shards.shard_id[0])
    index_id = IndexDefinition.FromString(reply.columns.index_definition).id
    return f"{table_id}.{index_id}".encode()
