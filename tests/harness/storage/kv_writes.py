"""Encodes the writes of tests, one step after the other, as `log_entries.write_payload` does at once."""

from __future__ import annotations

from flotta_replica.codec import command_encoder
from flotta_replica.dedup import FINGERPRINT_BYTES
from flotta_storage.core.writes import DELETE, HEADER, IF_NOT_EXISTS, WRITE, WRITE_VERSION, Write

from tests.harness.storage import log_entries

encode_payload = command_encoder(WRITE, WRITE_VERSION)
"""`encode_payload(stamp_ms, args)`: the log entry of one write."""


def fingerprint(write: Write) -> bytes:
    return log_entries.fingerprint(
        _flags(write), write.ttl_ms, write.if_version_equals, write.key, write.request_id, write.value
    )


def _flags(write: Write) -> int:
    return (DELETE if write.delete else 0) | (IF_NOT_EXISTS if write.if_not_exists else 0)


def encode_write(write: Write) -> bytes:
    """The arguments of `kv.write@1`."""
    if len(write.fingerprint) != (FINGERPRINT_BYTES if write.request_id else 0):
        raise ValueError(f"a request id takes a fingerprint of {FINGERPRINT_BYTES} bytes, and nothing else does")
    header = HEADER.pack(
        _flags(write), write.epoch, write.ttl_ms, write.if_version_equals, len(write.key), len(write.request_id)
    )
    return b"".join((header, write.key, write.request_id, write.fingerprint, write.value))
