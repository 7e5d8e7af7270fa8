"""The arguments and results of `kv.write`; `native/src/kv/entry.rs` makes its entries.

Arguments are one flat frame, read with one unpack and four slices, because that is done for every write: flags, epoch,
ttl_ms, if_version_equals, key length, request id length, key, request id, fingerprint, value. Invariant: the
fingerprint is there exactly when the request id is. Version 2 has the last two flags.
"""

from __future__ import annotations

import enum
import struct
from dataclasses import dataclass
from typing import Final, NamedTuple

from flotta_replica.codec import wire_name
from flotta_replica.dedup import FINGERPRINT_BYTES

WRITE: Final = "kv.write"
WRITE_VERSION: Final = 1
EXTENDED_WRITE: Final = wire_name(WRITE, 2)

HEADER = struct.Struct(">BQQQHH")
DELETE = 1
IF_NOT_EXISTS = 2
EXPIRES_AT = 4  # the field of the TTL has the expiry time
KEEPS_EXPIRY = 8
_KNOWN_FLAGS = DELETE | IF_NOT_EXISTS | EXPIRES_AT | KEEPS_EXPIRY
_new = tuple.__new__  # as calling a NamedTuple, in half the time


class Write(NamedTuple):
    """One put or delete. `epoch` 0: the sender knows none, so the key's ownership decides. `ttl_ms` 0: the row never
    expires. `if_version_equals` 0: the version does not matter."""

    key: bytes
    value: bytes = b""
    delete: bool = False
    epoch: int = 0
    ttl_ms: int = 0
    if_version_equals: int = 0
    if_not_exists: bool = False
    request_id: bytes = b""
    fingerprint: bytes = b""
    expire_at_ms: int = 0  # instead of `ttl_ms`
    keeps_expiry: bool = False  # `ttl_ms` is only for a new row


class WriteKind(enum.IntEnum):
    """The outcome of a committed write. Everything but OK left the row as it was."""

    OK = 1
    NOT_FOUND = 2  # a delete of an absent key
    ALREADY_EXISTS = 3
    VERSION_MISMATCH = 4
    SHARD_MOVED = 5
    DEDUP_CONFLICT = 6  # another payload for the same key and request id
    DEDUP_UNTIMELY = 7  # the request id's own time is too far from the shard's for exactly-once to be certain
    LOCKED = 8  # by a transaction across shards; the request id is not recorded
    VIOLATION = 9  # of a unique or strict index
    EXPIRY_PASSED = 10


@dataclass(slots=True)
class WriteResult:
    """The result of one put or delete. It is never changed, though not frozen, which would make it slower."""

    kind: WriteKind
    revision: int
    version: int = 0
    duplicate: bool = False
    violation: bytes = b""


def decode_write(args: bytes) -> Write:
    """ValueError if a flag is unknown, or the bytes end too early."""
    if len(args) < HEADER.size:
        raise ValueError(f"a write of {len(args)} bytes is shorter than its header")
    flags, epoch, ttl_ms, if_version, key_bytes, request_bytes = HEADER.unpack_from(args)
    if flags & ~_KNOWN_FLAGS:
        raise ValueError(f"a write has unknown flags {flags:#x}")
    key_end = HEADER.size + key_bytes
    request_end = key_end + request_bytes
    fingerprint_end = request_end + (FINGERPRINT_BYTES if request_bytes else 0)
    if fingerprint_end > len(args):
        raise ValueError(f"a write of {len(args)} bytes ends inside its own fields")
    return _new(
        Write,
        (
            args[HEADER.size : key_end],
            args[fingerprint_end:],
            flags & DELETE != 0,
            epoch,
            0 if flags & EXPIRES_AT else ttl_ms,
            if_version,
            flags & IF_NOT_EXISTS != 0,
            args[key_end:request_end],
            args[request_end:fingerprint_end],
            ttl_ms if flags & EXPIRES_AT else 0,
            flags & KEEPS_EXPIRY != 0,
        ),
    )
