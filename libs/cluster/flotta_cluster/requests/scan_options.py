"""The options of scans and queries that older releases would ignore, so they have their own methods. Pure."""

from __future__ import annotations

from typing import Final

from flotta_proto.flotta.kv_pb2 import ScanRequest

SCAN_OPTIONS: Final = "AnyOf, offsets and limits of counts"  # completes "... runs a release without"


def is_extended_scan(request: ScanRequest) -> bool:
    return bool(request.count_limit or request.skip)
