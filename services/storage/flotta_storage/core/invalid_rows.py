"""Finds the entries of a shard's invalid rows, for reports and for the checks of queries. Pure.

They may belong to expired or foreign rows. Rows of queues, to which the first extraction gives entries, never count.
"""

from __future__ import annotations

from flotta_cluster.hashing import has_tags
from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_cluster.ranges import after_prefix
from flotta_replica.api import View

from flotta_storage.core.index_catalog import FIRST_VALID, INVALID, IndexSpec, entry_prefix


def has_queue_entries(spec: IndexSpec, table_id: str) -> bool:
    """Whether readers of the index must skip the rows of queues."""
    return spec.rules is None and has_tags(table_id)


def count_invalid_rows(view: View, spec: IndexSpec, table_id: str, limit: int) -> int:
    """Stops at `limit`."""
    low = entry_prefix(spec.id) + INVALID
    high = entry_prefix(spec.id) + FIRST_VALID
    ranges = [(low, high)]
    if has_queue_entries(spec, table_id):
        ranges = [(low, low + QUEUE_PREFIX), (after_prefix(low + QUEUE_PREFIX), high)]
    count = sum(1 for start, end in ranges for _ in view.scan(start, end, limit=limit))
    return min(count, limit)
