"""Parses a request for a scan, or refuses it. `native/src/fast_path/node_scan.rs` has the rules. Pure."""

from __future__ import annotations

from typing import Final

from flotta_native import NodeScan, Refused
from flotta_proto.flotta.storage_pb2 import SCAN_SHARDS, SCAN_SHARDS_EXTENDED, Operation, ScanRange
from flotta_runtime.checks.requests import known_bytes

from flotta_storage.core.limits import Refusal

SCAN_BYTES_MAX: Final = 8 << 20  # except for a single row; a reply is one message, and has each key twice
MERGED_SHARDS_MAX: Final = 32  # a chunk has an iterator for each
MERGED_KINDS: Final = (SCAN_SHARDS, SCAN_SHARDS_EXTENDED)


def parse_scan(request: Operation) -> NodeScan | Refusal:
    try:
        return NodeScan.of(known_bytes(request))
    except Refused as refused:
        return Refusal.of_native(refused)


def check_scan(scan: ScanRange) -> Refusal | None:
    """The first invalid field of a scan."""
    parsed = parse_scan(Operation(scan=scan))
    return parsed if isinstance(parsed, Refusal) else None
