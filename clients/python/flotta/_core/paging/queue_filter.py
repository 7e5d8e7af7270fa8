"""Keeps the rows of queues out of counts, range deletions, and a typed table's scans, watches and live copies. Pure.

Queues store their jobs in the table, under keys that start with `QUEUE_PREFIX`, and those rows do not have the table's
type. The prefix is reserved only in tables with tags. A range that begins or ends among these keys asks for them.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from flotta_cluster.hashing import has_tags, table_of
from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_cluster.ranges import after_prefix, bounds_of
from flotta_cluster.requests.range_rules import KeyRange
from flotta_proto.flotta.kv_pb2 import ScanRequest

from flotta._core.paging.pages import ScanReply
from flotta._core.values import Values
from flotta.changes import Change

QUEUES_END: Final = after_prefix(QUEUE_PREFIX)


def spans_queues(prefix: bytes, start: bytes = b"", end: bytes = b"") -> bool:
    """Whether a range includes the keys of queues, and reaches beyond them on both sides."""
    if prefix > QUEUE_PREFIX:
        return False
    low, high = bounds_of(prefix, start, end)
    return low < QUEUE_PREFIX and (not high or high > QUEUES_END)


def spares_queues(keys: KeyRange, *, everything: bool) -> bool:
    """Whether a count or a deletion must leave out the rows of queues, if its table has tags."""
    return spans_queues(*keys) and (any(keys) or not everything)


def around_queues(keys: KeyRange) -> list[KeyRange]:
    """The parts of a range before and after the keys of queues, which it spans."""
    low, high = keys.bounds()
    return [KeyRange(start=low, end=QUEUE_PREFIX), KeyRange(start=QUEUES_END, end=high)]


class QueueFilter:
    """The filter of one scan. `has_tags` is known after the first reply."""

    has_tags = False

    def matches(self, reply: ScanReply) -> bool:
        """Whether the reply has rows of queues."""
        if shard_ids := reply.columns.shards.shard_id:
            self.has_tags = has_tags(table_of(shard_ids[0]))
        keys = reply.keys
        if not self.has_tags or not keys or min(keys[0], keys[-1]) >= QUEUES_END:
            return False
        return any(key.startswith(QUEUE_PREFIX) for key in keys)


def queue_filter_for(scan: ScanRequest, values: Values | None) -> QueueFilter | None:
    """None if the scan needs none. A table of bytes returns all rows."""
    if values is None or not spans_queues(scan.prefix, scan.start, scan.end):
        return None
    return QueueFilter()


def without_queue_rows(reply: ScanReply) -> ScanReply:
    response = reply.response
    for position in reversed(range(len(reply.keys))):
        if reply.keys[position].startswith(QUEUE_PREFIX):
            del response.entries[position]
    filtered = ScanReply(response.SerializeToString())
    filtered.dropped = reply.dropped
    return filtered


def beyond_queues(scan: ScanRequest) -> ScanRequest:
    """The request for the rows that follow those of queues. Its tokens are valid for `scan`, whose range it keeps."""
    request = ScanRequest()
    request.CopyFrom(scan)
    request.seek = QUEUE_PREFIX if scan.reverse else QUEUES_END
    return request


def count_before_queues(scan: ScanRequest) -> ScanRequest:
    """The request to count the rows that precede those of queues, in the direction of `scan`."""
    request = _count_of(scan)
    if scan.reverse:
        request.start = QUEUES_END
    else:
        request.end = QUEUE_PREFIX
    return request


def count_queue_rows(scan: ScanRequest) -> ScanRequest:
    request = _count_of(scan)
    request.prefix = QUEUE_PREFIX
    return request


def _count_of(scan: ScanRequest) -> ScanRequest:
    request = ScanRequest()
    request.CopyFrom(scan)
    request.keys_only = False
    request.count_only = True
    request.ClearField("limit")
    return request


def has_queue_keys(change: Change) -> bool:
    return any(key.startswith(QUEUE_PREFIX) for key, _ in change.rows)


def change_without_queue_rows(change: Change) -> Change | None:
    """The change to the table's own rows. None if it concerns only queues."""
    kept = [position for position, (key, _) in enumerate(change.rows) if not key.startswith(QUEUE_PREFIX)]
    if not kept and not change.cleared:
        return None
    rows = [change.rows[position] for position in kept]
    return replace(change, rows=rows, _times=[change._times[position] for position in kept])
