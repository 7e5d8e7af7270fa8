"""Encodes the log entries of writes and transactions for tests, independently of the native code."""

from __future__ import annotations

import hashlib
import struct

from flotta_replica import dedup
from flotta_replica.codec import command_encoder
from flotta_replica.dedup import FINGERPRINT_BYTES
from flotta_storage.core.writes import DELETE, HEADER, IF_NOT_EXISTS, WRITE, WRITE_VERSION
from flotta_storage.txns.txn_command import TXN

_encode_write = command_encoder(WRITE, WRITE_VERSION)
_ENCODERS = {version: command_encoder(TXN, version) for version in (1, 2, 3)}
_HEADER = struct.Struct(">BQHH")  # of a transaction


def fingerprint(flags: int, ttl_ms: int, if_version_equals: int, key: bytes, request_id: bytes, value: bytes) -> bytes:
    """Distinguishes two payloads under one request id. The epoch is not part of the payload, since a retry may have
    another one."""
    header = HEADER.pack(flags, 0, ttl_ms, if_version_equals, len(key), len(request_id))
    return hashlib.blake2b(b"".join((header, key, request_id, value)), digest_size=FINGERPRINT_BYTES).digest()


def write_payload(
    stamp_ms: int,
    key: bytes,
    value: bytes,
    delete: bool,
    epoch: int,
    ttl_ms: int,
    if_version_equals: int,
    if_not_exists: bool,
    request_id: str,
) -> bytes:
    """The log entry of one write."""
    flags = (DELETE if delete else 0) | (IF_NOT_EXISTS if if_not_exists else 0)
    request = request_id.encode()
    header = HEADER.pack(flags, epoch, ttl_ms, if_version_equals, len(key), len(request))
    mark = fingerprint(flags, ttl_ms, if_version_equals, key, request, value) if request else b""
    return _encode_write(stamp_ms, b"".join((header, key, request, mark, value)))


def txn_payload(stamp_ms: int, epoch: int, key: bytes, request_id: str, txn: bytes, version: int = 1) -> bytes:
    """The log entry of a transaction that was checked."""
    request = request_id.encode()
    mark = dedup.fingerprint(b"txn", key, request, txn) if request else b""
    header = _HEADER.pack(0, epoch, len(key), len(request))
    return _ENCODERS[version](stamp_ms, b"".join((header, key, request, mark, txn)))
