"""Finds the invalid fields of a request for a scan. `native/src/fast_path/node_scan.rs` has the same rules. Pure."""

from __future__ import annotations

import operator
from functools import lru_cache
from typing import Final

from flotta_cluster.indexes.queries import ANY_OF_MAX
from flotta_cluster.indexes.values import INDEXED_BYTES_MAX
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX, POSITION_BYTES_MAX, SCAN_ROWS_MAX
from flotta_proto.flotta.storage_pb2 import SCAN_SHARDS, SCAN_SHARDS_EXTENDED, Operation, ScanRange

from flotta_storage.core.limits import Refusal

SCAN_BYTES_MAX: Final = 8 << 20  # except for a single row; a reply is one message, and has each key twice
MERGED_SHARDS_MAX: Final = 32  # a chunk has an iterator for each
MERGED_KINDS: Final = (SCAN_SHARDS, SCAN_SHARDS_EXTENDED)


def check_scan_request(request: Operation) -> Refusal | None:
    if request.kind in MERGED_KINDS:
        others = request.more_shard_ids
        if not len({request.shard_id, *others}) - 1 == len(others) == len(request.more_epochs) < MERGED_SHARDS_MAX:
            text = f"more_shard_ids must name fewer than {MERGED_SHARDS_MAX} other shards, each with an epoch"
            return Refusal("more_shard_ids", text)
        if request.session_revision or not request.scan.bytes_max:
            return Refusal("scan", "a scan of several shards needs scan.bytes_max, and takes no session_revision")
    return check_scan(request.scan)


def check_scan(scan: ScanRange) -> Refusal | None:
    """The first invalid field of a scan."""
    if not 0 < scan.rows_max <= SCAN_ROWS_MAX:
        return Refusal("scan.rows_max", f"scan.rows_max is {scan.rows_max}, it must be 1 to {SCAN_ROWS_MAX}")
    if scan.bytes_max > SCAN_BYTES_MAX:
        return Refusal("scan.bytes_max", f"scan.bytes_max is {scan.bytes_max}, the limit is {SCAN_BYTES_MAX}")
    limit = POSITION_BYTES_MAX if scan.index_id else KEY_BYTES_MAX + 1  # the successor of a key has one byte more
    for name, bound in (("start", scan.start), ("end", scan.end)):
        if len(bound) > limit:
            return Refusal(f"scan.{name}", f"scan.{name} has {len(bound)} bytes, the limit is {limit}")
    if scan.positions_only and not scan.keys_only:
        return Refusal("scan.positions_only", "scan.positions_only needs scan.keys_only")
    return _check_heads(scan) if scan.heads else None


def _check_heads(scan: ScanRange) -> Refusal | None:
    if not scan.index_id or len(scan.heads) > ANY_OF_MAX:
        return Refusal("scan.heads", f"scan.heads needs scan.index_id, and the limit is {ANY_OF_MAX} heads")
    if not _are_valid_heads(tuple(scan.heads[:])):
        text = f"scan.heads must ascend, each with the same number of key parts in at most {INDEXED_BYTES_MAX} bytes"
        return Refusal("scan.heads", text)
    return None


@lru_cache(maxsize=1)  # the shards of a node get the same heads, one after the other
def _are_valid_heads(heads: tuple[bytes, ...]) -> bool:
    parts = heads[0].count(b"#")
    are_alike = all(head.count(b"#") == parts and head.endswith(b"#") for head in heads)
    return are_alike and max(map(len, heads)) <= INDEXED_BYTES_MAX and all(map(operator.lt, heads, heads[1:]))
